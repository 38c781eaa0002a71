//! Whether clients got what they were promised who use sessions badly, and whose alarms matter.

use standin::limits::{SESSION_EXPIRY, SESSIONS_LOOK};
use std::collections::BTreeSet;
use tokio::time::{Instant, sleep};

use super::stage::Stage;
use super::{Violation, draw, promises};
use crate::plan::Fault;
use crate::trace::now_ms;
use crate::work::punctual::{self, Meanwhile};
use crate::work::{Member, alarms, visits};

/// What it may take to save a state, or to begin with a message, while nothing is in the way, in milliseconds.
const GRACE_MS: u64 = 2000;

impl Stage {
    pub(super) async fn judge_visits(&self, diary: &visits::Diary) -> Result<(), Violation> {
        if self.plan.visitors == 0 {
            return Ok(());
        }
        let judged = visits::judge(diary, self.anybody(), self.patience()).await;
        judged.map_err(|what| Violation::new(promises::SESSIONS, what))
    }

    /// An hour after all clients have gone.
    pub(super) async fn sessions_end(&mut self) -> Result<(), Violation> {
        if self.plan.visitors == 0 {
            return Ok(());
        }
        // The hour of a session that nobody claims begins when its peer next looks.
        sleep(SESSIONS_LOOK).await;
        self.cluster.expect_wild_clocks();
        self.cluster.suspend_all(SESSION_EXPIRY + SESSIONS_LOOK).await;
        let running = self.up();
        let left = || running.iter().map(|at| self.cluster.sessions(*at)).max().unwrap_or(0);
        let begun = Instant::now();
        while left() > 0 {
            if begun.elapsed() > self.patience() + SESSIONS_LOOK * 2 {
                return Err(Violation::new(promises::SESSIONS_END, format!("{} are left", left())));
            }
            sleep(SESSIONS_LOOK / 10).await;
        }
        Ok(())
    }

    pub(super) async fn judge_alarms(&self, set: &BTreeSet<u64>) -> Result<(), Violation> {
        if !self.plan.alarms {
            return Ok(());
        }
        let rung = alarms::rung(set, self.anybody(), self.patience()).await;
        let records = rung.map_err(|what| Violation::new(promises::ALARMS, what))?;
        // Where a clock runs much too fast or too slow, so do the alarms.
        if self.plan.wild_clocks {
            return Ok(());
        }
        let line = draw(&self.trace.entries(), self.running.len(), now_ms());
        let mut faults: Vec<_> = line.faults.iter().map(|fault| fault.from_ms..fault.to_ms).collect();
        // While a majority is healed the others are killed.
        let healed = line.phases.iter().find(|phase| phase.name == promises::MAJORITY);
        faults.extend(healed.map(|phase| phase.at_ms..u64::MAX - 1_000_000));
        let stalls = line.faults.iter().filter(|fault| fault.family == "Stall" || fault.family == "Lag");
        let mut hung: Vec<_> = stalls.map(|fault| fault.from_ms..fault.to_ms).collect();
        // Of some machines without which the others are to go on only the disk hangs.
        let operated = healed.filter(|_| self.plan.operator.is_some());
        hung.extend(operated.map(|phase| phase.at_ms..phase.at_ms));
        let meanwhile = Meanwhile {
            faults,
            hung,
            grace_ms: if self.plan.wide { 4 * GRACE_MS } else { GRACE_MS },
            was_paused: self.plan.steps.iter().any(|step| matches!(step.fault, Fault::Suspend { .. })),
        };
        for (number, record) in (0..).zip(records) {
            let clock = Member::Clock(number);
            let name = format!("{}/{}", clock.kind(), clock.key());
            let spans = line.actors.iter().filter(|actor| actor.name == name).flat_map(|actor| &actor.spans);
            let ran: Vec<_> =
                spans.map(|span| self.operator.before_ending(span.peer, span.from_ms..span.to_ms)).collect();
            let judged = punctual::judge(&record, &ran, &meanwhile);
            judged.map_err(|what| Violation::new(promises::IN_TIME, format!("{name}: {what}")))?;
        }
        Ok(())
    }
}
