//! Tests of what a leader knows and decides.

use super::*;
use crate::clock::HandClock;
use crate::id::ClusterId;
use crate::protocol::command::{Admission as Place, Admit, ClusterSettings};
use std::collections::VecDeque;

const LEASE: Duration = Duration::from_secs(1);
const HEARTBEAT: Duration = Duration::from_millis(100);

/// Three voters, of which the first asks. Commands are applied, unless the test has said what becomes of the next.
struct FakeGroup {
    view: Mutex<View>,
    applied: Arc<Applied>,
    outcomes: Mutex<VecDeque<ProposeError>>,
}

impl Group for FakeGroup {
    fn view(&self) -> View {
        lock(&self.view).clone()
    }

    fn applied(&self) -> &Applied {
        &self.applied
    }

    fn follows(&self, term: u64, leader: RaftId) -> bool {
        let view = self.view();
        view.term == term && view.leader == Some(leader)
    }

    fn propose(&self, command: Command) -> BoxFuture<'_, Result<(u64, Response), ProposeError>> {
        async move {
            if let Some(failed) = lock(&self.outcomes).pop_front() {
                return Err(failed);
            }
            let response = self.applied.apply(&command);
            Ok((self.applied.read_at(|_, index, _| index), response))
        }
        .boxed()
    }
}

struct Rig {
    clock: Arc<HandClock>,
    group: FakeGroup,
    leadership: Leadership,
    places: Vec<Place>,
    seq: u64,
}

fn node(at: usize) -> NodeId {
    NodeId::new(format!("peer-{at}")).unwrap()
}

fn admit(applied: &Applied, at: usize) -> Place {
    let admit = Admit {
        node: node(at),
        addr: ([127, 0, 0, 1], 1).into(),
        raft_id: (at == 0).then_some(RaftId(0)),
        nonce: at as u128,
        kinds: BTreeSet::new(),
        labels: Default::default(),
        replaces: None,
        term: 1,
        silent_ms: 0,
    };
    match applied.apply(&Command::Admit(admit)) {
        Response::Admitted(place) => place,
        other => panic!("{other:?}"),
    }
}

/// A leader of term 1 that has waited for the leases of its predecessor.
fn rig() -> Rig {
    let applied = Applied::without_log();
    let settings = ClusterSettings { lease_ms: LEASE.as_millis() as u64, max_voters: 3 };
    applied.apply(&Command::Found { cluster_id: ClusterId([1; 16]), settings });
    let places: Vec<Place> = (0..3).map(|at| admit(&applied, at)).collect();
    let me = places[0].raft_id;
    let mut view = View {
        me,
        term: 1,
        leader: Some(me),
        last_log: None,
        committed: None,
        configuration: Default::default(),
        matched: VecMap::new(),
        stopped: None,
    };
    view.configuration.voters = vec![places.iter().map(|place| place.raft_id).collect()];
    let group = FakeGroup { view: Mutex::new(view), applied, outcomes: Mutex::default() };
    let clock = Arc::new(HandClock::default());
    clock.advance(Duration::from_secs(1_000));
    let leadership = Leadership::new(clock.clone(), HEARTBEAT);
    let mut rig = Rig { clock, group, leadership, places, seq: 0 };
    rig.update();
    for _ in 0..15 {
        rig.beat(&[1, 2]);
    }
    rig
}

impl Rig {
    fn update(&self) {
        self.leadership.update(&self.group, LEASE, || true);
    }

    fn wait(&self, time: Duration) {
        self.clock.advance(time);
    }

    /// One interval, in which some peers are heard beside the leader's own, and answer the newest probe. What they
    /// are told.
    fn beat(&mut self, from: &[usize]) -> Vec<HeartbeatAnswer> {
        self.wait(HEARTBEAT);
        self.update();
        let probe = self.leadership.start_probe(&self.group).map(|(probe, _)| probe);
        self.heartbeat(0, probe);
        from.iter().map(|at| self.heartbeat(*at, probe)).collect()
    }

    fn heartbeat(&mut self, at: usize, probe: Option<Probe>) -> HeartbeatAnswer {
        self.seq += 1;
        let Place { incarnation, raft_id } = self.places[at];
        let applied = self.group.applied.read_at(|_, index, _| index);
        let ack = probe.map(|probe| (probe.term, probe.n));
        let heartbeat = Heartbeat {
            node: node(at),
            incarnation,
            raft_id,
            seq: self.seq,
            applied,
            ack,
            load: 0,
            extension: Default::default(),
        };
        self.leadership.answer(heartbeat, |term, leader| self.group.follows(term, leader))
    }

    /// Until the lease of a peer that is not heard has ended.
    fn lapse(&mut self, others: &[usize]) -> Lapse {
        for _ in 0..30 {
            self.beat(others);
            if let Some(lapse) = self.leadership.lapses().pop() {
                return lapse;
            }
        }
        panic!("no lease has ended")
    }
}

#[tokio::test]
async fn who_is_silent_is_marked_down_and_gets_no_lease_until_that_is_decided() {
    let mut rig = rig();
    assert!(rig.beat(&[1, 2]).iter().all(|answer| answer.lease.is_ok()));
    let lapse = rig.lapse(&[2]);
    assert_eq!(lapse.node, node(1));
    assert_eq!(rig.beat(&[1])[0].lease, Err(GrantRefusal::InFlight));
    // It was certainly not written: that peer is as good as before.
    lock(&rig.group.outcomes).push_back(ProposeError::NotLeader);
    rig.leadership.mark_down(&rig.group, lapse).await;
    assert!(rig.beat(&[1, 2])[0].lease.is_ok());
    let lapse = rig.lapse(&[2]);
    rig.leadership.mark_down(&rig.group, lapse).await;
    assert_eq!(rig.beat(&[1, 2])[0].lease, Err(GrantRefusal::Down));
}

#[tokio::test]
async fn while_an_outcome_is_unknown_there_is_no_lease() {
    let mut rig = rig();
    let lapse = rig.lapse(&[2]);
    lock(&rig.group.outcomes).push_back(ProposeError::Unknown);
    rig.leadership.mark_down(&rig.group, lapse).await;
    for _ in 0..50 {
        assert_eq!(rig.beat(&[1, 2])[0].lease, Err(GrantRefusal::InFlight));
    }
}

#[test]
fn a_leader_is_followed_for_as_long_as_voters_answer_fresh_probes() {
    let mut rig = rig();
    assert!(rig.leadership.is_followed_now());
    rig.wait(Duration::from_millis(1));
    let asked = rig.clock.now();
    assert!(!rig.leadership.is_followed(asked), "an older answer proves nothing of this moment");
    let old = rig.heartbeat(1, None).probe.unwrap();
    rig.wait(HEARTBEAT);
    let fresh = rig.heartbeat(1, Some(old)).probe.unwrap();
    assert!(fresh.n > old.n, "the answer to an old probe would be an old proof");
    rig.leadership.credit_probe(rig.places[2].raft_id, fresh);
    assert!(rig.leadership.is_followed(asked));
    rig.wait(4 * HEARTBEAT);
    assert!(!rig.leadership.is_followed_now());
}

#[test]
fn who_leads_no_more_grants_nothing() {
    let mut rig = rig();
    (lock(&rig.group.view).term, lock(&rig.group.view).leader) = (2, Some(rig.places[1].raft_id));
    let answers = rig.beat(&[1, 2]);
    assert!(
        answers.iter().all(|answer| answer.lease == Err(GrantRefusal::NotLeader) && answer.probe.is_none())
    );
    assert!(!rig.leadership.is_followed_now() && rig.leadership.lapses().is_empty());
    assert!(rig.leadership.has_led());
    rig.leadership.reset();
    assert!(!rig.leadership.has_led());
}

#[test]
fn one_change_of_the_voters_is_under_way_in_each_term() {
    let leadership = Leadership::new(Arc::new(HandClock::default()), HEARTBEAT);
    let first = leadership.begin_voter_change().unwrap();
    assert!(leadership.begin_voter_change().is_none() && leadership.is_changing_voters());
    leadership.begin_term();
    let second = leadership.begin_voter_change().unwrap();
    drop(first);
    assert!(leadership.is_changing_voters(), "the end of an older term's change is not this one's");
    drop(second);
    assert!(!leadership.is_changing_voters());
}

#[test]
fn a_vote_is_needed_while_the_other_voters_that_answer_are_not_a_quorum() {
    let mut rig = rig();
    let needed = |rig: &Rig| {
        [0, 1, 2].map(|at| rig.leadership.needs_vote_of(rig.places[at].raft_id, &rig.group.view()))
    };
    assert_eq!(needed(&rig), [false; 3]);
    for _ in 0..3 {
        rig.beat(&[1]);
    }
    assert_eq!(needed(&rig), [true, true, false]);
    let (probe, _) = rig.leadership.start_probe(&rig.group).unwrap();
    rig.leadership.credit_probe(rig.places[2].raft_id, probe);
    assert_eq!(needed(&rig), [false; 3]);
}
