//! Sessions of clients in numbers: many at once, with long replies, dropped without a word, or resumed by two.

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use standin::actor::{Actor, ActorRef, Context, Handler, Kind, Message};
use standin::limits::{IDLE_SWEEP, MAX_CLIENT_SESSIONS, SESSION_EXPIRY, SESSIONS_LOOK};
use standin::testing::Cluster;
use standin::{Builder, CallError, Outcome, Placement, Reason};
use std::ops::Range;
use std::time::Duration;
use tokio::time::sleep;

use crate::support::ground::Simulation;
use crate::support::heap;
use crate::support::*;

const MIB: usize = 1 << 20;

/// Gives out long texts, and counts them.
#[derive(Serialize, Deserialize)]
struct Library {
    asked: u64,
}

impl Actor for Library {
    const KIND: &'static str = "library";
}

/// So many bytes. The answer says how many were asked for before.
#[derive(Serialize, Deserialize)]
struct Page(usize);

impl Message for Page {
    const NAME: &'static str = "page";
    type Reply = (u64, String);
}

impl Handler<Page> for Library {
    async fn handle(&mut self, Page(bytes): Page, _: &mut Context<Self>) -> (u64, String) {
        self.asked += 1;
        (self.asked - 1, "x".repeat(bytes))
    }
}

fn libraries(builder: Builder) -> Builder {
    counters(builder).kind(Kind::of::<Library>().handles::<Page>())
}

async fn library(cluster: &Cluster, at: usize) -> ActorRef<Library> {
    cluster.peer(0).create("l", Library { asked: 0 }, Placement::On(cluster.node(at))).await.unwrap()
}

fn why<T>(result: Result<T, CallError>) -> (Outcome, Reason) {
    let error = result.map(drop).unwrap_err();
    (error.outcome, error.reason)
}

#[test]
fn asks_at_once_are_all_answered_however_long_the_replies_are_together() {
    on_either_ground(async {
        let mut cluster = start(3, libraries).await;
        let library = library(&cluster, 1).await;
        let session = cluster.peer(0).session().await.unwrap();
        for (asks, bytes) in [(20, MIB), (5, 15 * MIB), (1000, 20 << 10)] {
            let before = session.ask(&library, Page(0)).await.unwrap().0;
            let pages = join_all((0..asks).map(|_| session.ask(&library, Page(bytes)))).await;
            let mut pages: Vec<_> = pages.into_iter().map(Result::unwrap).collect();
            assert!(pages.iter().all(|(_, text)| text.len() == bytes));
            pages.sort_unstable();
            assert!(
                pages.into_iter().map(|(number, _)| number).eq(before + 1..=before + asks),
                "each ran once"
            );
        }
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

#[test]
fn long_replies_of_clients_that_are_done_or_idle_stop_nobody() {
    on_either_ground(async {
        let mut cluster = start(3, libraries).await;
        let library = library(&cluster, 1).await;
        let mut open = vec![];
        for request in 0..14 {
            let session = cluster.peer(0).session().await.unwrap();
            assert_eq!(session.ask(&library, Page(14 * MIB)).await.unwrap().0, request);
            match request % 3 {
                0 => session.close().await.unwrap(),
                1 => drop(session),
                _ => open.push(session),
            }
        }
        // What there is fits into a checkpoint: it can be restored.
        assert_eq!(cluster.peer(0).ask_durable(&library, Page(0), PATIENCE).await.unwrap().0, 14);
        cluster.kill(1);
        cluster.restart(1).await.unwrap();
        for (n, session) in (15..).zip(&open) {
            assert_eq!(session.ask(&library, Page(1)).await.unwrap().0, n);
        }
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

#[test]
fn nothing_that_a_client_sends_counts_once_another_has_resumed_its_session() {
    on_either_ground(async {
        let mut cluster = cluster(3).await;
        let counter = counter(&cluster, 1, "c", 0).await;
        let slow = cluster.peer(0).session().await.unwrap();
        assert_eq!(slow.ask(&counter, Add(1)).await, Ok(1));
        let next = cluster.peer(2).resume_session(slow.id(), 2).await.unwrap();
        assert_eq!(next.ask(&counter, Add(10)).await, Ok(11));
        // It was thought dead, and is not.
        for error in [slow.ask(&counter, Add(100)).await.map(drop), slow.send(&counter, Add(1000)).await] {
            assert_eq!(why(error).1, Reason::SessionTaken);
        }
        assert_eq!(next.ask(&counter, Add(20)).await, Ok(31), "its own reply, and no other");
        assert_eq!(why(slow.close().await), (Outcome::NotExecuted, Reason::SessionTaken));
        assert_eq!(next.ask(&counter, Add(0)).await, Ok(31), "who has lost it cannot close it");
        assert_eq!(sum(&cluster, 0, &counter).await, 31);
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

#[test]
fn a_call_that_waits_ends_when_its_session_is_taken_over_or_closed() {
    on_either_ground(async {
        let mut cluster = cluster(3).await;
        let counter = counter(&cluster, 1, "c", 0).await;
        let session = cluster.peer(0).session().await.unwrap();
        let id = session.id();
        let (busy, next) = tokio::join!(session.ask(&counter, AddSlowly(1, 3000)), async {
            tokio::time::sleep(Duration::from_millis(500)).await;
            cluster.peer(2).resume_session(id, 1).await.unwrap()
        });
        assert_eq!(why(busy), (Outcome::Unknown, Reason::SessionTaken));
        assert_eq!(
            next.ask(&counter, AddSlowly(1, 3000)).await,
            Ok(1),
            "the same message again: it ran once"
        );
        next.close().await.unwrap();
        assert_eq!(
            why(cluster.peer(0).resume_session(id, 2).await),
            (Outcome::NotExecuted, Reason::NoSuchSession)
        );
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

#[test]
fn a_successor_gets_the_replies_that_there_were_or_hears_that_they_are_gone() {
    on_either_ground(async {
        let mut cluster = start(3, libraries).await;
        let (counter, library) = (counter(&cluster, 1, "c", 0).await, library(&cluster, 1).await);
        let session = cluster.peer(0).session().await.unwrap();
        for n in 1..=4 {
            assert_eq!(session.ask(&counter, Add(n)).await.unwrap(), n * (n + 1) / 2);
        }
        for n in 0..2 {
            assert_eq!(session.ask(&library, Page(MIB)).await.unwrap().0, n);
        }
        let next = cluster.peer(2).resume_session(session.id(), 1).await.unwrap();
        for n in 1..=3 {
            assert_eq!(next.ask(&counter, Add(n)).await.unwrap(), n * (n + 1) / 2, "as before");
        }
        // This client is not what the first one was.
        assert!(matches!(
            why(next.ask(&counter, Add(70)).await),
            (Outcome::Unknown, Reason::OtherMessage(4))
        ));
        assert_eq!(why(next.ask(&library, Page(MIB)).await), (Outcome::Executed, Reason::ReplyGone));
        let (number, text) = next.ask(&library, Page(MIB)).await.unwrap();
        assert_eq!((number, text.len()), (1, MIB), "the last one is there");
        assert_eq!(next.ask(&counter, Add(5)).await, Ok(15));
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

/// Requests that are served at once.
const AT_ONCE: u64 = 256;

/// What a server does with the session of a request when that is answered.
#[derive(Clone, Copy)]
enum Habit {
    Close,
    Drop,
    /// It has written the id into a log, say, and might come back.
    NoteAndDrop,
}

/// A session for each request; so many times [`AT_ONCE`], after others. The habits take turns.
async fn serve(cluster: &Cluster, to: &ActorRef<Counter>, rounds: Range<u64>, habits: &[Habit]) {
    for n in rounds {
        let request = async |n| {
            let session = cluster.peer(0).session().await.unwrap();
            let sum = session.ask(to, Add(1)).await.unwrap();
            match habits[n as usize % habits.len()] {
                Habit::Close => session.close().await.unwrap(),
                Habit::Drop => {}
                Habit::NoteAndDrop => assert_ne!(session.id(), 0),
            }
            sum
        };
        let mut sums = join_all((0..AT_ONCE).map(request)).await;
        sums.sort_unstable();
        assert!(sums.into_iter().eq(n * AT_ONCE + 1..=(n + 1) * AT_ONCE), "each once");
    }
}

#[test]
fn a_server_may_drop_a_session_for_each_request() {
    on_either_ground(async {
        let mut cluster = cluster(3).await;
        let counter = counter(&cluster, 1, "c", 0).await;
        let requests = if is_simulated() { MAX_CLIENT_SESSIONS as u64 + 1024 } else { 2048 };
        serve(&cluster, &counter, 0..requests / AT_ONCE, &[Habit::Drop, Habit::NoteAndDrop]).await;
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

/// Serves so many rounds of requests after others, and looks at what they leave.
fn requests_leave_nothing_in_memory(before: u64, rounds: u64, habits: &[Habit]) {
    let simulation = Simulation::default();
    let (mut cluster, counter) = simulation.play(async {
        // Few enough entries in the log that it does not matter how many there are at the moment.
        let cluster = start(3, |peer| counters(peer).snapshots(1000, 250)).await;
        let counter = counter(&cluster, 1, "c", 0).await;
        (cluster, counter)
    });
    let play = |rounds: Range<u64>| {
        simulation.play(async {
            let last = rounds.end - 1;
            serve(&cluster, &counter, rounds.start..last, habits).await;
            // The actor forgets who has ended, and what it saves next is without them.
            sleep(3 * IDLE_SWEEP).await;
            serve(&cluster, &counter, last..last + 1, habits).await;
        });
    };
    play(0..before);
    let stays = heap::growth(|| play(before..before + rounds));
    println!("{stays} bytes more after {} requests", rounds * AT_ONCE);
    simulation.play(async move { cluster.shutdown().await });
    // The tests themselves remember some of the log.
    assert!(stays < MIB as i64, "{stays} bytes stay of {} requests", rounds * AT_ONCE);
}

/// The cluster remembers sessions that may be resumed, up to a bound. That must be reached first.
#[test]
#[ignore = "make test-long"]
fn soak_requests_with_sessions_of_their_own_leave_nothing_in_memory() {
    let before = 2 * MAX_CLIENT_SESSIONS as u64 / AT_ONCE;
    requests_leave_nothing_in_memory(before, 64, &[Habit::NoteAndDrop, Habit::Drop]);
}

#[test]
#[ignore = "make test-long"]
fn soak_a_million_requests_leave_nothing_in_memory() {
    let before = 3 * MAX_CLIENT_SESSIONS as u64 / AT_ONCE;
    requests_leave_nothing_in_memory(before, 4096, &[Habit::Close, Habit::Drop, Habit::NoteAndDrop]);
}

#[test]
fn who_knows_its_id_can_resume_a_session_that_was_dropped() {
    on_either_ground(async {
        let mut cluster = cluster(3).await;
        let counter = counter(&cluster, 1, "c", 0).await;
        let session = cluster.peer(0).session().await.unwrap();
        session.ask(&counter, Add(1)).await.unwrap();
        let id = session.id();
        drop(session);
        tokio::time::sleep(Duration::from_secs(if is_simulated() { 60 } else { 1 })).await;
        let next = cluster.peer(2).resume_session(id, 1).await.unwrap();
        assert_eq!(next.ask(&counter, Add(1)).await, Ok(1), "the same reply");
        assert_eq!(next.ask(&counter, Add(1)).await, Ok(2));
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

#[test]
fn a_session_that_was_opened_after_its_caller_gave_up_ends_and_one_in_use_stays() {
    on_simulated_ground(async {
        let cluster = cluster(3).await;
        cluster.everything_lives_again().await.unwrap();
        let leader = cluster.leader().await.unwrap();
        let apples = counter(&cluster, leader, "apples", 0).await;
        let used = cluster.peer(leader).session().await.unwrap();
        (0..3).for_each(|at| cluster.isolate(at));
        assert_eq!(cluster.peer(leader).session().await.err().unwrap().outcome, Outcome::Unknown);
        cluster.heal(leader, other_than(&cluster, &[leader]));
        until("the log has it after all", || cluster.sessions(leader) == 2).await;
        cluster.heal_all();

        sleep(SESSIONS_LOOK).await;
        cluster.expect_wild_clocks();
        cluster.suspend_all(SESSION_EXPIRY).await;
        until("it has ended", || cluster.sessions(leader) == 1).await;
        assert_eq!(used.ask(&apples, Add(1)).await, Ok(1));
        cluster.check_invariants().await.unwrap();
    });
}
