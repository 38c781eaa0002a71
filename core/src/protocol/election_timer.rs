//! When a voter campaigns, and when it refuses to help another one.
//!
//! The timeouts are short, so that leases outlast the death of a leader. They double after a term that commits nothing,
//! and when a deposed leader turns out to be alive. They shrink again under a steady leader.

use std::time::Duration;

use crate::clock::Mono;

const MAX_DOUBLINGS: u8 = 4;
/// One doubling ends after a leader has lasted for this many timeouts.
const STEADY_TIMEOUTS: u32 = 5;
/// A deposed leader that is silent for more timeouts than this was not merely slow.
const RETURN_TIMEOUTS: u32 = 4;
/// The next step of an election is a sync on another disk, which may first have to finish an earlier one.
const SYNCS_AWAITED: u32 = 3;
/// The shortest timeout, divided by this, exceeds the usual difference between two round trips.
const LATER_GRANT_DIVISOR: u32 = 16;

/// The timeouts before any doubling.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ElectionTimeouts {
    /// The least wait after a vote.
    pub shortest: Duration,
    /// The least wait after a message of a leader.
    pub after_leader: Duration,
    pub longest: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum VoteSync {
    Idle,
    Running,
    /// It took this long, and no leader of its term has been heard.
    Done(Duration),
}

/// The election of the current term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Election {
    Began(Mono),
    /// This voter has won it after this time.
    Won(Duration),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ElectionTimer {
    timeouts: ElectionTimeouts,
    voter: u64,
    doublings: u8,
    /// The doublings of the cluster's lease, which apply here too.
    least_doublings: u8,
    /// The current term, unless that is still the one that was read from the disk.
    term: Option<u64>,
    committed_term: u64,
    /// The last term in which a leader was heard.
    led_term: Option<u64>,
    /// Since when the current doublings have had a leader.
    steady_since: Option<Mono>,
    /// When a leader was last heard or a vote was last stored.
    contact_at: Mono,
    sync: VoteSync,
    election: Election,
    /// The wait for this voter's own campaign counts from here at the earliest.
    postponed_at: Mono,
    /// Whether another voter's campaign has postponed this one's, in this term and since a leader was heard.
    has_yielded: bool,
    /// Whether a stall has postponed it since a leader was heard.
    has_excused_stall: bool,
    /// On a leader, the last term in which a quorum has answered, and for how long none has.
    answered_term: u64,
    unanswered: Duration,
    /// The last term that ended with its leader's silence, and until when that leader's return counts.
    deposed: Option<(u64, Mono)>,
}

impl ElectionTimer {
    pub fn new(timeouts: ElectionTimeouts, voter: u64, now: Mono) -> Self {
        Self {
            timeouts,
            voter,
            doublings: 0,
            least_doublings: 0,
            term: None,
            committed_term: 0,
            led_term: None,
            steady_since: None,
            contact_at: now,
            sync: VoteSync::Idle,
            election: Election::Began(now),
            postponed_at: now,
            has_yielded: false,
            has_excused_stall: false,
            answered_term: 0,
            unanswered: Duration::ZERO,
            deposed: None,
        }
    }

    fn scaled(&self, timeout: Duration) -> Duration {
        timeout.saturating_mul(1 << self.doublings.max(self.least_doublings).min(MAX_DOUBLINGS))
    }

    fn back_off(&mut self) {
        self.doublings = (self.doublings + 1).min(MAX_DOUBLINGS);
        self.steady_since = None;
    }

    /// The cluster's lease has been doubled this often.
    pub fn note_lease(&mut self, doublings: u8) {
        self.least_doublings = doublings;
    }

    fn enter(&mut self, term: u64, now: Mono) {
        if self.term < Some(term) {
            self.election = Election::Began(now);
        }
        let Some(ended) = self.term.replace(term).filter(|ended| *ended < term) else { return };
        self.has_yielded = false;
        self.unanswered = Duration::ZERO;
        if self.committed_term < ended {
            self.back_off();
        } else if now.since(self.contact_at) >= self.timeouts.after_leader {
            self.deposed = Some((ended, now + self.scaled(self.timeouts.longest) * RETURN_TIMEOUTS));
        }
    }

    /// A request of this term's leader has arrived, or this voter leads and a quorum has answered.
    /// `committed_term` is the term of its newest committed entry.
    pub fn hear_leader(&mut self, term: u64, committed_term: u64, now: Mono) {
        self.committed_term = self.committed_term.max(committed_term);
        if self.term > Some(term) {
            if self.deposed.take_if(|(ended, _)| *ended == term).is_some_and(|(_, until)| now < until) {
                self.back_off();
            }
            return;
        }
        self.enter(term, now);
        self.led_term = Some(term);
        self.contact_at = now;
        self.has_excused_stall = false;
        self.has_yielded = false;
        if self.sync != VoteSync::Running {
            self.sync = VoteSync::Idle;
        }
        let since = *self.steady_since.get_or_insert(now);
        let is_steady = now.since(since) >= self.scaled(self.timeouts.longest) * STEADY_TIMEOUTS;
        if is_steady && self.committed_term == term {
            self.doublings = self.doublings.saturating_sub(1);
            self.steady_since = Some(now);
        }
    }

    /// This voter begins to store a vote. The time that its disk takes is nobody's silence.
    pub fn begin_vote(&mut self, term: u64, now: Mono) {
        self.enter(self.term.map_or(term, |own| own.max(term)), now);
        self.sync = VoteSync::Running;
    }

    pub fn end_vote(&mut self, took: Duration, now: Mono) {
        self.sync = if self.led_term == self.term { VoteSync::Idle } else { VoteSync::Done(took) };
        self.contact_at = now;
    }

    /// This process was paused, and could not hear anybody. One that is always late must still campaign.
    pub fn note_stall(&mut self, now: Mono) {
        if !std::mem::replace(&mut self.has_excused_stall, true) {
            self.postponed_at = now;
        }
    }

    /// This voter has promised another one its vote. Two campaigns would split the votes, but a voter that cannot win
    /// must not delay this one repeatedly.
    ///
    /// Returns how long to delay the pre-vote's grant. An earlier candidate may still be storing its vote, which only
    /// its own answer reveals, so that answer must arrive first.
    pub fn yield_to_other(&mut self, now: Mono) -> Duration {
        if std::mem::replace(&mut self.has_yielded, true) {
            return self.timeouts.shortest / LATER_GRANT_DIVISOR;
        }
        self.postponed_at = now;
        Duration::ZERO
    }

    fn least_wait(&self) -> Duration {
        match self.sync {
            VoteSync::Idle => self.timeouts.after_leader,
            VoteSync::Running | VoteSync::Done(_) => self.timeouts.shortest,
        }
    }

    fn sync_allowance(&self) -> Duration {
        if let VoteSync::Done(took) = self.sync { took * SYNCS_AWAITED } else { Duration::ZERO }
    }

    /// Whether this voter still waits for a leader, or for the outcome of an election.
    pub fn refuses_campaigns(&self, now: Mono) -> bool {
        let has_contact = self.term.is_some()
            && now.since(self.contact_at) < self.scaled(self.least_wait()) + self.sync_allowance();
        has_contact || self.sync == VoteSync::Running
    }

    /// When this voter campaigns, unless it hears a leader first.
    fn deadline(&self, now: Mono) -> Mono {
        let least = self.least_wait();
        let extra = self.timeouts.longest.saturating_sub(least);
        let wait = self.scaled(least + extra.mul_f64(share(self.voter, self.term.unwrap_or(0))));
        let from = if self.sync == VoteSync::Running { now } else { self.contact_at + self.sync_allowance() };
        from.max(self.postponed_at) + wait
    }

    /// Whether to campaign now. The next attempt is another timeout away.
    pub fn take_campaign(&mut self, now: Mono) -> bool {
        let is_due = now >= self.deadline(now);
        if is_due {
            self.postponed_at = now;
        }
        is_due
    }

    /// When to call [`Self::take_campaign`] again. A message of a leader can shorten a long wait.
    pub fn next_check(&self, now: Mono) -> Duration {
        self.deadline(now).since(now).min(self.timeouts.longest)
    }

    /// For how long a leader counts a follower's last answer.
    pub fn answer_lifetime(&self) -> Duration {
        self.scaled(self.timeouts.after_leader)
    }

    /// How long this leader's election has taken. A pause of its process must not make that arbitrarily long.
    fn election_time(&mut self, now: Mono) -> Duration {
        let took = match self.election {
            Election::Began(at) => now.since(at).min(self.timeouts.longest * (1 << MAX_DOUBLINGS)),
            Election::Won(took) => took,
        };
        self.election = Election::Won(took);
        took
    }

    /// Whether a leader sends heartbeats, after this much more time without an answer of a quorum. It then alternates
    /// between pauses and attempts, so that followers which it cannot hear elect another leader.
    pub fn sends_heartbeats(&mut self, term: u64, unanswered: Option<Duration>, now: Mono) -> bool {
        match unanswered {
            None => (self.answered_term, self.unanswered) = (term, Duration::ZERO),
            Some(passed) if self.sync != VoteSync::Running => self.unanswered += passed,
            Some(_) => {}
        }
        let phase = self.scaled(self.timeouts.longest) * RETURN_TIMEOUTS;
        let limit = if self.answered_term == term {
            self.answer_lifetime() + self.sync_allowance()
        } else {
            // The first answers need the same disks as the votes, which may be slower than this one.
            phase + self.sync_allowance().max(self.election_time(now) * SYNCS_AWAITED)
        };
        let overdue = self.unanswered.checked_sub(limit);
        overdue.is_none_or(|overdue| overdue.as_nanos() / phase.as_nanos().max(1) % 2 == 1)
    }
}

/// From 0 to 1, and different for each voter and term.
fn share(voter: u64, term: u64) -> f64 {
    let mixed = (voter ^ term.rotate_left(32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed >> 40) as f64 / f64::from(1 << 24)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn at(time: u64) -> Mono {
        Mono(0) + ms(time)
    }

    /// A follower that has heard the leader of term 1 at time 0.
    fn follower() -> ElectionTimer {
        let timeouts = ElectionTimeouts { shortest: ms(300), after_leader: ms(400), longest: ms(600) };
        let mut timer = ElectionTimer::new(timeouts, 7, at(0));
        timer.hear_leader(1, 1, at(0));
        timer
    }

    #[test]
    fn terms_that_commit_nothing_double_the_timeout_until_a_leader_is_steady() {
        let mut timer = follower();
        for (term, expected) in (2..).zip([400, 800, 1600, 3200, 6400, 6400]) {
            timer.begin_vote(term, at(term));
            assert_eq!(timer.answer_lifetime(), ms(expected), "term {term}");
        }
        timer.end_vote(ms(1), at(10));
        let is_normal = |time: &u64| {
            timer.hear_leader(7, 7, at(*time));
            timer.answer_lifetime() == ms(400)
        };
        assert_eq!((1000..200_000).step_by(100).find(is_normal), Some(91_000));
    }

    #[test]
    fn only_a_leader_that_was_deposed_for_a_short_silence_doubles_the_timeout() {
        for (elected, heard, expected) in [(500, 1500, 800), (500, 20_000, 400), (50, 60, 400)] {
            let mut timer = follower();
            timer.hear_leader(2, 1, at(elected));
            timer.hear_leader(1, 1, at(heard));
            timer.hear_leader(1, 1, at(heard + 1));
            assert_eq!(timer.answer_lifetime(), ms(expected), "{elected}, {heard}");
        }
    }

    #[test]
    fn an_election_gets_the_time_that_its_syncs_take() {
        let mut timer = follower();
        timer.begin_vote(2, at(500));
        assert!(timer.refuses_campaigns(at(5000)) && timer.deadline(at(5000)) > at(5000));
        timer.end_vote(ms(4500), at(5000));
        assert!(timer.refuses_campaigns(at(18_000)) && !timer.refuses_campaigns(at(19_000)));
        timer.hear_leader(2, 1, at(10_000));
        assert!((at(10_400)..=at(10_600)).contains(&timer.deadline(at(10_000))));
    }

    #[test]
    fn an_election_that_has_ended_during_the_sync_is_not_awaited() {
        let mut timer = follower();
        timer.begin_vote(2, at(500));
        timer.hear_leader(2, 2, at(600));
        timer.end_vote(ms(4500), at(5000));
        assert!(!timer.refuses_campaigns(at(5400)));
    }

    #[test]
    fn another_campaign_postpones_this_one_once_in_a_term() {
        let mut timer = follower();
        assert_eq!(timer.yield_to_other(at(410)), ms(0));
        let deadline = timer.deadline(at(410));
        assert_eq!(timer.yield_to_other(at(800)), ms(300) / 16);
        assert!(deadline >= at(810) && timer.deadline(at(800)) == deadline);
        assert!(!timer.refuses_campaigns(at(800)));
        timer.hear_leader(1, 1, at(900));
        assert!(timer.yield_to_other(at(1400)).is_zero() && timer.deadline(at(1400)) >= at(1800));
    }

    #[test]
    fn a_leader_that_no_quorum_answers_alternates_between_pauses_and_attempts() {
        let mut timer = follower();
        assert!(timer.sends_heartbeats(1, None, at(0)));
        let sends =
            [300, 100, 2300, 100, 2400].map(|passed| timer.sends_heartbeats(1, Some(ms(passed)), at(0)));
        assert_eq!(sends, [true, false, false, true, false]);
        assert!(timer.sends_heartbeats(1, None, at(0)));
    }

    #[test]
    fn a_new_leader_gives_slow_voters_the_time_that_their_votes_have_taken() {
        for (election, timeout) in [(1, 2500), (2000, 8400), (600_000, 31_200)] {
            let mut timer = follower();
            timer.begin_vote(2, at(0));
            timer.end_vote(ms(1), at(1));
            let pauses = |time: &u64| !timer.sends_heartbeats(2, Some(ms(100)), at(election + time - 100));
            assert_eq!((100..60_000).step_by(100).find(pauses), Some(timeout));
        }
    }

    #[test]
    fn voters_wait_for_different_times() {
        for term in 1..200 {
            let shares = [0, 5, 7, 300].map(|id| share(id, term));
            assert!(shares.iter().all(|share| (0.0..=1.0).contains(share)), "{shares:?}");
            let differ = |a: f64, b: f64| (a - b).abs() > 0.001;
            assert!(differ(shares[0], shares[1]) && differ(shares[1], shares[2]), "term {term}: {shares:?}");
        }
    }
}
