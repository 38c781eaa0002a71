//! Whatever a release left behind when its power went out is there when this one starts.

use standin::actor::Actor;
use standin::id::NodeId;
use standin::{ActorChange, ActorStatus, Event, Outcome, Peer, Placement, Reason, Standing, Status};
use std::collections::BTreeMap;
use std::time::Duration;

use super::DIRECTORIES;
use super::kinds::{Fussy, Grow, Leaf, Show, Sieve};
use super::post::{Aside, Befriend, Post, Ring, Unwind};
use super::record::{Fate, Letters};
use super::reopened::{Reopened, named};
use crate::support::{PATIENCE, logs, until};

#[tokio::test(flavor = "multi_thread")]
async fn the_directories_of_every_release_open_with_all_that_was_acknowledged() {
    logs();
    let releases = DIRECTORIES.releases();
    for release in ["c205d37", "2a3b924", "ca39c9c", "f4bc557"] {
        assert!(releases.contains(&release.to_owned()), "{releases:?}");
    }
    futures_util::future::join_all(releases.iter().map(|release| open(release))).await;
}

async fn open(release: &str) {
    let began = tokio::time::Instant::now();
    let stage = |what: &str| println!("{release} {:>6.2} s  {what}", began.elapsed().as_secs_f64());
    let mut town = Reopened::unpack(release);
    town.start(&town.record.nodes(&[Fate::Cut, Fate::Stopped])).await;
    stage("those are back that ran when the power went out");
    town.members_are_as_they_were().await;
    town.directory_is_whole();
    let lines = town.record.lines.clone();
    let runs = |actor: &str, town: &Reopened| {
        lines[actor].host.as_ref().is_some_and(|host| town.peers.contains_key(host))
    };
    let failed = format!("fussy/{}", town.record.failed);
    let found = town.states_are_there(|actor| runs(actor, &town) && actor != failed).await;
    stage(&format!("{found} states are what they were"));
    town.absent_ones_wait(|actor| !runs(actor, &town) && actor != failed).await;
    town.ended_and_failed_ones_are_known().await;
    town.sessions_remember_replies().await;
    town.others_are_as_they_were().await;
    stage("sessions, timers, and what was put aside");

    town.start(&town.record.nodes(&[Fate::Down])).await;
    for node in town.record.nodes(&[Fate::Lost]) {
        town.replace(&node).await;
    }
    town.start(&town.record.nodes(&[Fate::Left])).await;
    stage("the others are back, one on an empty disk");
    // One has grown, by a session.
    let found = town.states_are_there(|_| true).await;
    stage(&format!("{found} states are what they were"));
    town.letters_arrive_once().await;
    town.unsent_messages_arrive_once().await;
    town.timers_and_watches_go_on().await;
    town.all_is_well().await;
    stage("all is well");
    futures_util::future::join_all(town.peers.values().map(Peer::shutdown)).await;
}

impl Reopened {
    /// Soon: on a busy machine one may be taken for dead for a moment.
    async fn members_are_as_they_were(&self) {
        let standings: BTreeMap<NodeId, Standing> = (self.record.seats.iter())
            .map(|(node, seat)| {
                let standing = match seat.fate {
                    Fate::Cut | Fate::Stopped => Standing::Up,
                    Fate::Down | Fate::Lost => Standing::Down,
                    Fate::Left => Standing::Left,
                };
                (node.clone(), standing)
            })
            .collect();
        let now = |status: &Status| -> BTreeMap<NodeId, Standing> {
            status.members.iter().map(|(node, member)| (node.clone(), member.standing)).collect()
        };
        drop(self.one().wait_until(|status| now(status) == standings, PATIENCE).await);
        assert_eq!(now(&self.one().status()), standings);
    }

    /// Nothing is lost, and nothing goes back.
    fn directory_is_whole(&self) {
        let now = self.lines();
        assert_eq!(now.keys().collect::<Vec<_>>(), self.record.lines.keys().collect::<Vec<_>>());
        for (actor, before) in &self.record.lines {
            let line = &now[actor];
            let checkpoint = line.checkpoint.map(|(epoch, seq)| (epoch.0, seq));
            assert!(!line.lost && line.home == before.home, "{actor}: {line:?}, and was {before:?}");
            assert!(line.epoch.0 >= before.epoch, "{actor}: {line:?}, and was {before:?}");
            assert!(checkpoint >= before.checkpoint, "{actor}: {line:?}, and was {before:?}");
        }
    }

    async fn absent_ones_wait(&self, which: impl Fn(&str) -> bool) {
        let absent: Vec<_> = self.record.lines.keys().filter(|actor| which(actor)).collect();
        assert!(!absent.is_empty());
        let ask = async |actor: &String| {
            let (kind, key) = actor.split_once('/').unwrap();
            let e = self.shown(kind, key, Duration::from_millis(200)).await.unwrap_err();
            assert_eq!((e.outcome, e.reason), (Outcome::NotExecuted, Reason::Deadline), "{actor}");
        };
        futures_util::future::join_all(absent.into_iter().map(ask)).await;
    }

    async fn ended_and_failed_ones_are_known(&self) {
        for actor in &self.record.ended {
            let (kind, key) = actor.split_once('/').unwrap();
            let e = self.shown(kind, key, PATIENCE).await.unwrap_err();
            assert_eq!(e.reason, Reason::NoSuchActor, "{actor}");
        }
        let fussy = named::<Fussy>(&self.record.failed);
        assert_eq!(self.one().ask(&fussy, Show).await.unwrap_err().reason, Reason::Failed);
        self.one().revive(&fussy).await.unwrap();
        assert_eq!(self.states_are_there(|actor| *actor == fussy.id().to_string()).await, 1);
    }

    async fn sessions_remember_replies(&self) {
        let known = &self.record.replied;
        let session = self.one().resume_session(known.session, known.next).await.unwrap();
        for (number, reply) in &known.grown {
            let again = session.ask(&named::<Leaf>(&known.leaf), Grow(*number)).await;
            assert_eq!(again, Ok(*reply), "the same reply, and it did not grow again");
        }
        session.close().await.unwrap();
    }

    async fn others_are_as_they_were(&self) {
        let (harmed, aside) = &self.record.harmed;
        assert_eq!(self.ask::<Post, _>(harmed, Aside).await, *aside);
        let (forgetful, numbers) = &self.record.forgetful;
        let grown = self.one().ask(&named::<Sieve>(forgetful), Grow(0)).await.unwrap();
        assert_eq!(grown, numbers + 1, "it begins as it was created");
        self.post_is(&self.record.wound, |post| post.rung == ["durable"]).await;
        assert!(self.ask::<Post, _>(&self.record.wound, Unwind).await, "this timer still waits");
    }

    async fn letters_arrive_once(&self) {
        for Letters { from, to, number } in &self.record.letters {
            self.post_is(to, |post| post.got.get(from) == Some(number)).await;
        }
        for Letters { from, to, number } in &self.record.endless {
            self.ask::<Post, _>(from, Befriend(None)).await;
            let written = self.post(from).await.sent[to];
            assert!(written >= *number, "{from} has written {written} of {number} letters that were read");
            self.post_is(to, |post| post.got[from] == written).await;
        }
        for actor in self.record.lines.keys().filter_map(|actor| actor.strip_prefix("post/")) {
            assert_eq!(self.post(actor).await.faults, 0, "{actor}");
        }
    }

    async fn unsent_messages_arrive_once(&self) {
        let unsent = &self.record.unsent;
        let before = Leaf::decode(&self.ask::<Leaf, _>(&unsent.leaf, Show).await).unwrap();
        let session = self.one().resume_session(unsent.session, 1).await.unwrap();
        session.send(&named::<Leaf>(&unsent.leaf), Grow(77)).await.unwrap();
        session.send(&named::<Post>(&unsent.post), Ring("from a session".to_owned())).await.unwrap();
        let after = Leaf::decode(&self.ask::<Leaf, _>(&unsent.leaf, Show).await).unwrap();
        assert_eq!(after.numbers, [before.numbers, vec![77]].concat());
        assert_eq!(self.post(&unsent.post).await.rung, ["from a session"]);
    }

    /// No ordinary timer fired, and no durable one twice. A watcher knows what became of a leaf at the lost machine.
    async fn timers_and_watches_go_on(&self) {
        assert_eq!(self.post(&self.record.wound).await.rung, ["durable"]);
        let (watcher, watched) = &self.record.watches;
        let id = named::<Leaf>(watched).id().clone();
        let is_back =
            |(of, change): &(_, ActorChange)| *of == id && matches!(change, ActorChange::Recovered { .. });
        // A lease that lapses afterwards adds `Recovering` and `Resumed`.
        let runs = |(_, change): &(_, ActorChange)| !matches!(change, ActorChange::Recovering);
        self.post_is(watcher, |post| post.told.iter().any(is_back) && post.told.last().is_some_and(runs))
            .await;
    }

    /// What [`standin::testing::Cluster::check_invariants`] looks at, as far as it can be seen from outside.
    async fn all_is_well(&mut self) {
        let voters = self.record.voters;
        self.wait(|s| s.members.values().all(|m| m.standing == Standing::Up)).await;
        self.wait(|s| !s.joint && s.members.values().filter(|m| m.votes).count() == voters).await;
        self.wait(|s| s.actors_hosted == s.actors && s.actors_lost == 0 && s.short_of_copies == 0).await;
        for (node, peer) in &self.peers {
            let fresh =
                peer.create(format!("fresh-{node}"), Leaf::default(), Placement::On(node.clone())).await;
            assert_eq!(self.one().ask_durable(&fresh.unwrap(), Grow(1), PATIENCE).await, Ok(1), "{node}");
        }
        self.all_are_home().await;
        let bad = |e: &Event| {
            use Event as E;
            matches!(
                e,
                E::ActorLost { .. } | E::ActorFailed { .. } | E::DeadLetter { .. } | E::Undelivered { .. }
            ) || matches!(e, E::Failed { .. } | E::Retired { .. } | E::OldDisk { .. })
        };
        let bad: Vec<_> = self.happened().into_iter().filter(bad).collect();
        assert!(bad.is_empty(), "{bad:?}");
    }

    /// Every peer sees every actor at its home, but for the one that was moved: it may still be where it was.
    async fn all_are_home(&self) {
        let members = self.one().status().members;
        let runs_at = |line: &ActorStatus, node: &NodeId| line.host == Some(members[node].incarnation);
        let moved = format!("leaf/{}", self.record.moved);
        let place = self.record.lines[&moved].host.as_ref().unwrap();
        assert_ne!(*place, self.record.lines[&moved].home);
        let is_home = |line: &ActorStatus| {
            runs_at(line, &line.home) || line.id.to_string() == moved && runs_at(line, place)
        };
        for peer in self.peers.values() {
            let away = || peer.actors().into_iter().find(|line| !is_home(line));
            until("all actors are home", || away().is_none()).await;
        }
        let lines = || self.peers.values().map(Peer::actors).collect::<Vec<_>>();
        until("all peers see one directory", || lines().windows(2).all(|two| two[0] == two[1])).await;
    }
}
