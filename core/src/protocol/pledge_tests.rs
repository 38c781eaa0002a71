//! The rules of a bootstrap: single cases, all sizes, and random interleavings.

use std::collections::BTreeMap;

use super::*;
use crate::protocol::command::ClusterSettings;
use crate::util::prng::Prng;

const LEASE: Duration = Duration::from_secs(1);

fn at(seconds: u64) -> Mono {
    Mono(0) + Duration::from_secs(seconds)
}

fn addr(n: usize) -> SocketAddr {
    ([10, 0, 0, 1], u16::try_from(n).unwrap()).into()
}

fn quorum(peers: usize) -> BootstrapQuorum {
    BootstrapQuorum { peers, lease: LEASE, may_start_short: true, excuses_silence: false }
}

struct TestFounder {
    pledger: Pledger,
    signed: Option<Charter>,
    has_entry: bool,
}

struct TestFounders {
    all: Vec<TestFounder>,
    now: Mono,
    /// Every attempt so far. Its request may arrive at any later time.
    attempts: Vec<(Ballot, Charter)>,
}

impl TestFounders {
    fn new(count: usize, seconds: u64) -> Self {
        let founder = |n| TestFounder {
            pledger: Pledger::new((n as u128) << 64, at(0), LEASE),
            signed: None,
            has_entry: false,
        };
        Self { all: (0..count).map(founder).collect(), now: at(seconds), attempts: vec![] }
    }

    fn ask(&mut self, which: &[usize], request: &FounderRequest) -> Vec<FounderStatus> {
        let ask = |n: &usize| {
            let TestFounder { pledger, signed, .. } = &mut self.all[*n];
            pledger.handle(request.clone(), addr(*n), signed.as_ref().and_then(Charter::cluster_id), self.now)
        };
        which.iter().map(ask).collect()
    }

    fn tally(&mut self, which: &[usize], quorum: BootstrapQuorum, silent: usize) -> Result<(), Objection> {
        quorum.tally(&self.ask(which, &FounderRequest::Status), silent, None)
    }

    /// The first of `which` drafts a charter, and asks all of them for their pledges.
    fn attempt(&mut self, which: &[usize], max_voters: usize) -> Result<ClusterId, Objection> {
        let id = ClusterId((self.attempts.len() as u128).to_le_bytes());
        let found = self.ask(which, &FounderRequest::Status);
        let charter =
            Charter::draft(id, ClusterSettings { lease_ms: 1000, max_voters }, BTreeMap::new(), &found);
        let ballot = self.all[which[0]].pledger.begin_attempt(addr(which[0]), &charter, self.now);
        let ballot = ballot.ok_or(Objection::Listening)?;
        self.attempts.push((ballot, charter.clone()));
        let pledged = self.ask(which, &FounderRequest::Pledge(ballot, charter.clone()));
        let outcome = quorum(self.all.len()).ratify(&pledged, 0, ballot, &charter);
        outcome.inspect_err(|_| self.all[which[0]].pledger.abandon_attempt()).map(|()| id)
    }

    fn sign(&mut self, n: usize, cluster: ClusterId) {
        if let Some((charter, _)) = self.all[n].pledger.sign(cluster) {
            self.all[n].signed = Some(charter);
        }
    }

    /// A process asks the seats that it can reach, and acts on the answers.
    fn follow(&mut self, n: usize, reached: &[usize], revokes: bool) {
        let pledger = &self.all[n].pledger;
        let Some((ballot, charter)) = pledger.pledge().zip(pledger.charter().cloned()) else { return };
        let mut outcomes = vec![];
        for (addr, ticket) in
            charter.seats().into_iter().filter(|(addr, _)| reached.contains(&addr.port().into()))
        {
            let request = if revokes { FounderRequest::Revoke(ticket) } else { FounderRequest::Status };
            let status = self.ask(&[addr.port().into()], &request).remove(0);
            self.all[n].pledger.review(ballot, &status.pledger);
            outcomes.push(charter.outcome(ticket, &status));
        }
        if outcomes.contains(&SeatOutcome::Signed) {
            self.sign(n, charter.cluster_id().unwrap());
        }
        self.all[n].pledger.review_seats(ballot, &outcomes);
    }

    /// The number of charters of which a majority has stored an entry.
    fn clusters(&self) -> usize {
        let stores = |charter| {
            self.all.iter().filter(|it| it.has_entry && it.signed.as_ref() == Some(charter)).count()
        };
        self.attempts.iter().filter(|(_, charter)| stores(charter) * 2 > charter.seats().len()).count()
    }
}

#[test]
fn a_bootstrap_needs_enough_distinct_processes_that_have_listened_and_heard_nothing() {
    let mut founders = TestFounders::new(3, 3);
    assert_eq!(founders.tally(&[0, 1, 2], quorum(3), 0), Err(Objection::Listening));
    founders.now = at(4);
    assert_eq!(founders.tally(&[0, 1, 1], quorum(3), 0), Err(Objection::TooFew(2)));
    assert_eq!(founders.tally(&[0, 1, 2], quorum(3), 1), Err(Objection::SilentContacts));
    assert_eq!(founders.tally(&[0, 1, 2], quorum(3), 0), Ok(()));
    founders.all[2].pledger.note_cluster(true, at(4));
    founders.now = at(7);
    assert_eq!(founders.tally(&[0, 1, 2], quorum(3), 0), Err(Objection::ClusterExists));
    founders.now = at(8);
    assert_eq!(founders.tally(&[0, 1, 2], quorum(3), 0), Ok(()));
}

#[test]
fn fewer_than_peers_need_a_job_a_minute_a_majority_and_no_sign_of_a_cluster() {
    for (peers, met) in (2..12).flat_map(|peers| (1..peers).map(move |met| (peers, met))) {
        let (which, job) = (Vec::from_iter(0..met), quorum(peers));
        assert!(TestFounders::new(met, 59).tally(&which, job, 0).is_err());
        let mut founders = TestFounders::new(met, 60);
        for silent in 0..peers {
            assert_eq!(founders.tally(&which, job, silent).is_ok(), met * 2 > peers && silent == 0);
            let excused = BootstrapQuorum { excuses_silence: true, ..job };
            assert_eq!(founders.tally(&which, excused, silent).is_ok(), met * 2 > peers && silent < met);
        }
        assert!(founders.tally(&which, BootstrapQuorum { may_start_short: false, ..job }, 0).is_err());
        founders.all[met - 1].pledger.note_cluster(true, at(0));
        assert!(founders.tally(&which, job, 0).is_err());
    }
    assert!(TestFounders::new(1, 600).tally(&[0], quorum(1), 1).is_err());
}

#[test]
fn a_silent_contact_is_excused_only_if_a_majority_has_seen_it_empty() {
    let mut founders = TestFounders::new(3, 60);
    for witness in 0..3 {
        founders.all[witness].pledger.note_empty_contact(addr(4), at(1));
        let statuses = founders.ask(&[0, 0, 1, 2], &FounderRequest::Status);
        assert_eq!(quorum(5).has_witnesses(&statuses, addr(4)), witness == 2);
        assert!(!quorum(5).has_witnesses(&statuses, addr(3)));
    }
}

#[test]
fn a_signer_keeps_a_vote_that_a_silent_founder_may_need() {
    let mut founders = TestFounders::new(3, 60);
    founders.attempt(&[0, 1, 2], 5).unwrap();
    let charter = founders.attempts[0].1.clone();
    let ticket = founders.ask(&[1], &FounderRequest::Status)[0].ticket.unwrap();
    let revoked = charter.outcome(ticket, &founders.ask(&[1], &FounderRequest::Revoke(ticket))[0]);
    assert!(charter.calls_for_withdrawal(&[revoked, SeatOutcome::Open]));
    founders.all[1].pledger = Pledger::new(9 << 64, at(60), LEASE);
    let replaced = charter.outcome(ticket, &founders.ask(&[1], &FounderRequest::Status)[0]);
    assert!(!charter.calls_for_withdrawal(&[replaced, SeatOutcome::Open]));
    assert!(charter.calls_for_withdrawal(&[replaced, replaced]));
}

#[test]
fn two_candidates_cannot_both_count_one_process() {
    let mut founders = TestFounders::new(5, 60);
    founders.attempt(&[0, 1, 2], 5).unwrap();
    founders.now = at(500);
    assert_eq!(founders.attempt(&[4, 3, 2], 5), Err(Objection::OtherCandidate(addr(0))));
    assert_eq!(founders.attempt(&[1], 5), Err(Objection::Listening));
}

#[test]
fn a_pledge_without_a_charter_ends_only_with_an_attempt_that_made_no_cluster() {
    let ballot = Ballot { candidate: 9, attempt: 1, addr: addr(0) };
    let mut pledger = Pledger::new(1, at(0), LEASE);
    let running = pledger.answer(Some(ballot), false, at(5));
    let restarted = |has_data| Pledger::new(7, at(5), LEASE).answer(None, has_data, at(5));
    for (status, pledge) in
        [(running, Some(ballot)), (restarted(true), Some(ballot)), (restarted(false), None)]
    {
        pledger.review(ballot, &status);
        assert_eq!(pledger.pledge(), pledge);
    }
}

#[test]
fn a_late_request_does_not_revive_an_abandoned_attempt() {
    let mut founders = TestFounders::new(2, 5);
    founders.attempt(&[0, 1], 5).unwrap();
    let (ballot, charter) = founders.attempts[0].clone();
    let request = FounderRequest::Pledge(ballot, charter);
    for pledge in [Some(ballot), None] {
        let status = founders.ask(&[0], &request).remove(0);
        founders.all[1].pledger.review(ballot, &status.pledger);
        assert_eq!(founders.all[1].pledger.pledge(), pledge);
        founders.all[0].pledger.abandon_attempt();
    }
}

/// Each step has its own partition, and timeouts expire at arbitrary times.
#[test]
fn no_interleaving_of_peers_processes_makes_two_clusters() {
    let mut after_failure = 0;
    for seed in 0..1500 {
        let mut random = Prng::new(seed);
        let (peers, max_voters) = (*random.pick(&[2, 3, 4, 5, 7]), *random.pick(&[1, 2, 3, 15]));
        let (mut founders, everyone) = (TestFounders::new(peers, 60), Vec::from_iter(0..peers));
        let mut ratified = vec![];
        for _ in 0..200 {
            let n = *random.pick(&everyone);
            let reached = Vec::from_iter([n].into_iter().chain((0..peers).filter(|_| random.chance(60))));
            let own = &mut founders.all[n];
            match random.below(10) {
                0 => ratified.extend(founders.attempt(&reached, max_voters).map(|id| (n, id))),
                1 => ratified.iter().for_each(|(candidate, id)| founders.sign(*candidate, *id)),
                2 => own.has_entry = own.signed.is_some(),
                3 if !own.has_entry && own.signed.take().is_some() => own.pledger.give_up_seat(),
                4 if !founders.attempts.is_empty() => {
                    let (ballot, charter) = random.pick(&founders.attempts).clone();
                    founders.ask(&[n], &FounderRequest::Pledge(ballot, charter));
                }
                _ => founders.follow(n, &reached, random.chance(15)),
            }
        }
        assert!(founders.clusters() <= 1, "seed {seed}");
        after_failure += usize::from(founders.clusters() == 1 && ratified.len() > 1);
    }
    assert!(after_failure > 50, "only {after_failure} clusters followed a charter that failed");
}
