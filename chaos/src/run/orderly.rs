//! Processes that end in good order: they stop, leave, or are drained.

use std::time::Duration;
use tokio::time::Instant;

use super::stage::{Act, Departure, Ending, Stage};
use super::words::{Answer, Want};
use crate::plan::{Back, Farewell, Who};

/// How long a peer may take to leave, and how long it is waited for beyond that.
const DEADLINE: Duration = Duration::from_secs(8);
const GRACE: Duration = Duration::from_secs(4);
/// How often its end is looked for.
const LOOK_MS: u64 = 100;
/// How long a rolling restart waits for each peer.
const ROLL_PATIENCE: Duration = Duration::from_secs(10);

impl Stage {
    /// Tells a peer to stop, after it has moved its actors away and left or at once.
    pub fn begin_end(&mut self, id: u64, who: Who, away_ms: u64, how: Departure, detail: &str) {
        let Some(at) = self.find(who) else { return };
        // It may be the one that is to stay.
        if how.way.leaves() && self.operator.unsettled.is_some() {
            return;
        }
        let kind = match how {
            Departure { is_for_good: true, .. } => "another machine",
            Departure { way: Farewell::Drain, .. } => "drain",
            _ => "orderly stop",
        };
        self.struck(id, kind, &[at], detail);
        self.order_end(id, at, away_ms, how);
    }

    /// Notes that a process is about to end. What it has to be told for that.
    pub fn prepare_end(&mut self, at: usize, way: Farewell) -> Want {
        if way.leaves() {
            // What it moved away stays there, if it cannot leave.
            self.by_hand = true;
            self.fleet.seats[at].wiped = Some(Instant::now());
        }
        // Whatever comes between, it needs a restart.
        self.fleet.seats[at].sick = true;
        self.desk.set(at, None);
        Want::End { way, deadline_ms: DEADLINE.as_millis() as u64 }
    }

    /// Tells a process to end, and looks for that from now on.
    pub fn order_end(&mut self, id: u64, at: usize, away_ms: u64, how: Departure) {
        let Some(process) = self.fleet.seats[at].process.clone() else { return };
        let (want, told) = (self.prepare_end(at, how.way), process.clone());
        let end = tokio::spawn(async move { matches!(told.ask(want).await, Ok(Answer::Done(Ok(())))) });
        let until = Instant::now() + DEADLINE + GRACE;
        self.later(LOOK_MS, id, Act::End(Ending { at, process, end, until, away_ms, how }));
    }

    /// Starts a machine again whose process has ended in good order, or did not in time.
    pub async fn end(&mut self, id: u64, ending: Ending) {
        if !self.fleet.has(ending.at, &ending.process) {
            return; // something else struck it first
        }
        if !ending.end.is_finished() && Instant::now() < ending.until {
            return self.later(LOOK_MS, id, Act::End(ending));
        }
        let has_left = ending.end.is_finished() && ending.end.await.unwrap_or(false);
        self.fleet.end(ending.at).await;
        if ending.how.way.leaves() {
            // Only now it surely votes no more.
            self.fleet.seats[ending.at].wiped = Some(Instant::now());
        }
        // The operator may forget its name, or leave that to the cluster if no actor waits for it.
        if ending.how.is_for_good
            && has_left
            && let Some(node) = self.rename(ending.at)
            && (self.operator.has_orphans || self.random.chance(50))
        {
            self.later(ending.away_ms, id, Act::Forget(node));
        }
        self.later(ending.away_ms, id, Act::Return(ending.at, Back::Disk));
    }

    /// Restarts one peer of a rolling restart, or waits for the one before.
    pub async fn roll(&mut self, id: u64, next: usize, before: Instant, way: Farewell) {
        let is_back = |at: usize| {
            let seat = &self.fleet.seats[at];
            let sight = seat.process.as_ref().and_then(|process| process.sight_since(before));
            !seat.sick && sight.is_some_and(|sight| sight.ailment().is_none())
        };
        if next > 0 && !is_back(next - 1) && before.elapsed() < ROLL_PATIENCE {
            return self.later(LOOK_MS, id, Act::Roll(next, before, way));
        }
        if next == self.fleet.size() {
            return;
        }
        if way != Farewell::Kill {
            let way = if self.is_settled() { way } else { Farewell::Stop };
            self.order_end(id, next, 0, Departure { way, is_for_good: false });
        } else if self.fleet.runs(next) {
            self.kill(next).await;
            self.bring_back(next, Back::Disk).await;
        }
        self.later(LOOK_MS, id, Act::Roll(next + 1, Instant::now(), way));
    }
}
