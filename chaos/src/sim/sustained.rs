//! Keeps a fault in effect for its whole length, although other faults end meanwhile, or the fault phase would.

use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

use super::moments::{Sign, Then};
use super::stage::{Act, Stage};
use crate::plan::{Fault, Outage, Situation, Who};

/// The fault phase continues this long after a sustained fault, so that the machines of a power cut are back.
const AFTERMATH: Duration = Duration::from_secs(1);

/// What a sustained fault holds. The end of another fault does not restore it.
#[derive(Default)]
pub(super) struct Held {
    pub(super) links: BTreeSet<(usize, usize)>,
    pub(super) frozen: Option<usize>,
    pub(super) dead: Vec<usize>,
    /// The fault phase lasts at least until then.
    pub(super) until: Option<Instant>,
}

impl Stage {
    pub(super) async fn sustain(&mut self, outage: Outage, who: Who, for_ms: u64, when: Option<Situation>) {
        if let Some(situation) = when {
            let then = Then::StrikeAnyway(Fault::Sustained { outage, who, for_ms, when: None });
            let latest = self.wait_for(Sign::Is(situation), then);
            self.held.until = Some(latest + AFTERMATH);
            return;
        }
        let (was_up, target) = (self.up(), self.find(who));
        // Scheduled first, so that it precedes the end of the fault itself.
        self.later(for_ms, Act::Release);
        self.newly_cut.take();
        Box::pin(self.begin(outage.against(who, for_ms))).await;
        self.held = Held {
            links: self.newly_cut.take(),
            frozen: target.filter(|_| outage == Outage::Freeze),
            dead: was_up.into_iter().filter(|at| !self.running[*at]).collect(),
            until: Some(Instant::now() + Duration::from_millis(for_ms) + AFTERMATH),
        };
    }

    pub(super) fn release(&mut self) {
        self.held = Held { until: self.held.until, ..Held::default() };
    }
}
