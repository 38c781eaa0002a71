//! The fence between the generations of a cluster that recovers from savepoints.
//!
//! Each generation has a record in the store, which is created with put-if-absent and never deleted. A peer may run
//! actors for one fence lease after it has *sent* a request that showed its generation to be the newest. The process
//! that creates the next record waits longer than that after it has *seen* its record. So the old generation has
//! stopped before the new one starts, even if the two cannot reach each other.
//!
//! Every peer reads the records twelve times per fence lease.

use std::time::Duration;

use crate::canary::{Mistake, made};
use crate::clock::Mono;

/// A longer fence lease would only delay recovery.
const MAX_LEASE: Duration = Duration::from_secs(60);
/// The store is read this many times per fence lease.
const POLLS_PER_LEASE: u32 = 12;
/// A claimant waits longer by this fraction of the lease, because clocks drift.
const DRIFT_DIVISOR: u32 = 40;

/// For how long a peer may run actors after it has read the store.
pub fn fence_lease(recover_after: Duration) -> Duration {
    recover_after.min(MAX_LEASE)
}

/// How often peers read the store, and how often the leader writes its sign of life.
pub fn poll_interval(recover_after: Option<Duration>) -> Duration {
    recover_after.map_or(MAX_LEASE, fence_lease) / POLLS_PER_LEASE
}

/// What a member has learned from the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum FenceReading {
    /// Its generation has a record, and the next one has none.
    Newest,
    /// No generation has a record.
    Unrecorded,
    /// The next generation has a record.
    Superseded,
    /// The store did not answer.
    Failed,
}

/// One member's permission to run actors.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Fence {
    lease: Duration,
    /// The end of the permission from the last [`FenceReading::Newest`].
    recorded_until: Mono,
    /// The end of the permission from the last [`FenceReading::Unrecorded`].
    unrecorded_until: Mono,
    is_superseded: bool,
}

impl Fence {
    pub fn new(recover_after: Duration) -> Self {
        let lease = fence_lease(recover_after);
        Self { lease, recorded_until: Mono(0), unrecorded_until: Mono(0), is_superseded: false }
    }

    /// Takes in the outcome of requests that were sent at `sent` or later, and that have completed at `now`.
    pub fn step(&mut self, sent: Mono, now: Mono, reading: FenceReading) {
        let until = if made(Mistake::FenceLeaseFromReply) { now } else { sent } + self.lease;
        match reading {
            FenceReading::Failed if !made(Mistake::StoreErrorAsNotFound) => {}
            FenceReading::Newest | FenceReading::Failed => {
                self.recorded_until = self.recorded_until.max(until);
            }
            FenceReading::Unrecorded => self.unrecorded_until = self.unrecorded_until.max(until),
            FenceReading::Superseded => self.is_superseded = true,
        }
    }

    /// Until when actors may run. A cluster that has a savepoint has a record too, so a store without one is not the
    /// store that claimants see: for example, a shared directory is not mounted.
    pub fn until(&self, has_savepoint: bool) -> Mono {
        match (self.is_superseded, has_savepoint) {
            (true, _) => Mono(0),
            (false, true) => self.recorded_until,
            (false, false) => self.recorded_until.max(self.unrecorded_until),
        }
    }
}

/// What a process without a disk of the newest generation has learned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ClaimInput {
    /// The newest generation is another process's. `sign_of_life` changes while it has a leader or a founder.
    Open { generation: u64, sign_of_life: u64 },
    /// The newest record has no cluster.
    Closed,
    /// This process has created the newest record. `longest_lease` is the longest fence lease of an earlier generation.
    Won { generation: u64, longest_lease: Duration },
    /// A leader has answered its request to join.
    LeaderAnswered,
    /// The store did not answer, or rejects writes.
    Failed,
}

/// What such a process does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ClaimStep {
    /// It reads the store again after the poll interval.
    Wait,
    /// It tries to create the record after the newest one that it has read.
    Claim,
    /// It writes a sign of life, and reads the store again at this time at the latest.
    HoldUntil(Mono),
    /// It starts the new generation.
    Found,
}

/// Decides when a process claims the next generation, and when it may start it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Claimant {
    /// `None` if only an operator starts a recovery.
    recover_after: Option<Duration>,
    /// The generation and the sign of life that were read last.
    seen: Option<(u64, u64)>,
    /// For how long that has been unchanged. Time in which the store did not answer does not count.
    silent_for: Duration,
    /// When the store last answered, unless it has failed since.
    read_at: Option<Mono>,
    /// The generation that this process has won, and when all earlier ones have stopped.
    won: Option<(u64, Mono)>,
}

impl Claimant {
    pub fn new(recover_after: Option<Duration>) -> Self {
        Self { recover_after, seen: None, silent_for: Duration::ZERO, read_at: None, won: None }
    }

    /// Whether this reading would count towards a claim.
    pub fn is_silence(&self, generation: u64, sign_of_life: u64) -> bool {
        self.recover_after.is_some() && self.seen == Some((generation, sign_of_life))
    }

    /// `now` is the time at which the input has arrived.
    pub fn step(&mut self, now: Mono, input: ClaimInput) -> ClaimStep {
        match input {
            ClaimInput::Open { generation, sign_of_life } => {
                let is_unchanged =
                    self.seen.replace((generation, sign_of_life)) == Some((generation, sign_of_life));
                let elapsed = self.read_at.replace(now).map_or(Duration::ZERO, |before| now.since(before));
                self.silent_for = if is_unchanged { self.silent_for + elapsed } else { Duration::ZERO };
                if self.recover_after.is_some_and(|after| self.silent_for >= after) {
                    return ClaimStep::Claim;
                }
            }
            ClaimInput::Closed => return ClaimStep::Claim,
            ClaimInput::Won { generation, longest_lease } => {
                let earlier = self.won.filter(|(won, _)| *won == generation);
                let first = (generation, now + longest_lease + longest_lease / DRIFT_DIVISOR);
                let (_, safe_at) = *self.won.insert(earlier.unwrap_or(first));
                let is_safe = now >= safe_at || made(Mistake::NoWaitAfterClaim);
                return if is_safe { ClaimStep::Found } else { ClaimStep::HoldUntil(safe_at) };
            }
            ClaimInput::LeaderAnswered => (self.silent_for, self.read_at) = (Duration::ZERO, None),
            ClaimInput::Failed => self.read_at = None,
        }
        ClaimStep::Wait
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn at(seconds: u64) -> Mono {
        Mono(0) + Duration::from_secs(seconds)
    }

    #[test]
    fn the_permission_counts_from_the_request_and_ends_with_the_next_generation() {
        let mut fence = Fence::new(MINUTE * 10);
        fence.step(at(10), at(30), FenceReading::Unrecorded);
        assert_eq!([fence.until(false), fence.until(true)], [at(70), at(0)]);
        fence.step(at(20), at(40), FenceReading::Newest);
        fence.step(at(50), at(50), FenceReading::Failed);
        assert_eq!([fence.until(false), fence.until(true)], [at(80), at(80)]);
        fence.step(at(55), at(55), FenceReading::Superseded);
        fence.step(at(54), at(56), FenceReading::Newest);
        assert_eq!(fence.until(false), at(0));
    }

    #[test]
    fn only_observed_silence_leads_to_a_claim() {
        let open = |sign_of_life| ClaimInput::Open { generation: 1, sign_of_life };
        let script = [
            (0, open(1), ClaimStep::Wait),
            (50, open(2), ClaimStep::Wait),
            (100, open(2), ClaimStep::Wait),
            (101, ClaimInput::LeaderAnswered, ClaimStep::Wait),
            (110, open(2), ClaimStep::Wait),
            (160, open(2), ClaimStep::Wait),
            (165, ClaimInput::Failed, ClaimStep::Wait),
            (900, open(2), ClaimStep::Wait),
            (910, open(2), ClaimStep::Claim),
        ];
        let (mut automatic, mut manual) = (Claimant::new(Some(MINUTE)), Claimant::new(None));
        for (seconds, input, step) in script {
            assert_eq!(automatic.step(at(seconds), input), step, "at {seconds} s");
            assert_eq!(manual.step(at(seconds), input), ClaimStep::Wait);
        }
        assert_eq!(manual.step(at(911), ClaimInput::Closed), ClaimStep::Claim);
    }

    #[test]
    fn each_claim_is_followed_by_its_own_wait() {
        let won = |generation| ClaimInput::Won { generation, longest_lease: Duration::from_secs(40) };
        let mut claimant = Claimant::new(None);
        assert_eq!(claimant.step(at(0), won(2)), ClaimStep::HoldUntil(at(41)));
        assert_eq!(claimant.step(at(40), won(2)), ClaimStep::HoldUntil(at(41)));
        assert_eq!(claimant.step(at(41), won(2)), ClaimStep::Found);
        assert_eq!(claimant.step(at(50), won(4)), ClaimStep::HoldUntil(at(91)));
    }
}
