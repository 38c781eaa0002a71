//! Reports what is postponed because this peer runs an outdated program. Senders retry every second, possibly for
//! days, so the reports are rate-limited.

use std::sync::Mutex;
use std::time::Duration;

use crate::clock::Mono;
use crate::id::ActorId;
use crate::lock::lock;
use crate::peer::calls::Calls;
use crate::protocol::event::Event;

/// Each reason is reported once within this time.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// The number of different reasons that are reported within that time.
const MAX_REASONS: usize = 8;
/// A decoding error can quote the message.
const MAX_REASON_BYTES: usize = 512;

/// The reasons that were reported recently, and when.
#[derive(Default)]
pub(crate) struct PostponedReports(Mutex<Vec<(Mono, String)>>);

impl PostponedReports {
    fn admits(&self, why: &str, now: Mono) -> bool {
        let mut recent = lock(&self.0);
        recent.retain(|(at, _)| now.since(*at) < REPORT_INTERVAL);
        let is_new = recent.len() < MAX_REASONS && recent.iter().all(|(_, other)| other != why);
        if is_new {
            recent.push((now, why.to_owned()));
        }
        is_new
    }
}

impl Calls {
    /// Whether a newer program than this one may have left messages, timers or states, as far as this peer knows.
    pub(crate) fn is_outdated(&self) -> bool {
        self.own.state(|s| s.newest_program() > self.program) == Some(true)
    }

    pub(super) fn report_postponed(&self, actor: ActorId, mut why: String) {
        why.truncate(why.floor_char_boundary(MAX_REASON_BYTES));
        if self.postponed.admits(&why, self.own.now()) {
            crate::warn!(%actor, why, program = self.program,
                "a reliable message or durable timer is postponed until a newer program can handle it");
            self.own.emit(Event::Postponed { actor, why });
        }
    }
}
