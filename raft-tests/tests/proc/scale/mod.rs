//! Ten times the size, and ten times that, with a process for each machine. `make scale` runs these one after the
//! other, and they write the tables of `docs/reference/scale.md`.

pub mod load;
mod table;

use standin::Event;
use std::time::Duration;
use tokio::time::{Instant, sleep};

use self::load::Load;
use self::table::{Table, grouped};
use super::fleet::{Fleet, Port};
use super::words::{Answer, Want};
use crate::support::usage::{peak_memory, processor_time};

impl Fleet {
    /// How long a peer takes for it.
    async fn run(&self, at: usize, load: Load) -> Duration {
        match self.process(at).ask(Want::Load(load.clone())).await {
            Ok(Answer::Timed(Ok(took))) => took,
            other => panic!("{load:?} at {}: {other:?}", self.node(at)),
        }
    }

    /// Three peers with so many counters, the first of them on the first peer; who leads; how long they took to make.
    async fn with_counters(count: usize) -> (Self, usize, Duration) {
        let fleet = Self::start(3).await;
        fleet.calm().await;
        // Now: the look would be too long a line with all actors in it.
        let leader = fleet.leader().await;
        let took = fleet.run(0, Load::Create(0..count, (0..3).map(|at| fleet.node(at)).collect())).await;
        (fleet, leader, took)
    }

    /// Kills a peer, and waits until an empty one has its place. When that began.
    async fn lose(&mut self, at: usize) -> Instant {
        let begun = Instant::now();
        self.kill(at).await;
        self.replace(at, Port::Other).await;
        self.run(at, Load::UntilJoined).await;
        begun
    }

    /// What two peers take of a core while nobody asks anything, in percent.
    async fn idle(&self, peers: [usize; 2]) -> [f64; 2] {
        let (span, used) = (Duration::from_secs(4), |at| processor_time(self.process(at).pid()));
        let before = peers.map(|at| (at, used(at)));
        sleep(span).await;
        before.map(|(at, before)| 100.0 * (used(at) - before).div_duration_f64(span))
    }

    fn megabytes(&self, at: usize) -> usize {
        peak_memory(self.process(at).pid()) / 1_000_000
    }

    fn pauses(&self, at: usize) -> usize {
        self.process(at).events().iter().filter(|event| matches!(event, Event::LeasePaused)).count()
    }
}

/// `ACTORS` in the environment gives another size.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "make scale"]
async fn among_many_actors_questions_and_machines_that_come_and_go_pause_nobody() {
    let actors = std::env::var("ACTORS").map_or(100_000, |actors| actors.parse().unwrap());
    let (mut fleet, leader, _) = Fleet::with_counters(actors).await;
    let (other, goes) = ((leader + 1) % 3, (leader + 2) % 3);
    let mut table = Table::new("Event");
    table.column(format!("Duration with {} actors", grouped(actors)));
    let mut since = Instant::now();
    let mut nobody_paused = |fleet: &Fleet, what: &str| {
        table.time(what, since.elapsed());
        assert_eq!([leader, other].map(|at| fleet.pauses(at)), [0, 0], "{what}");
        since = Instant::now();
    };
    for at in [other, leader] {
        fleet.run(at, Load::AskMissing(10_000)).await;
    }
    nobody_paused(&fleet, "Two peers in turn make 10,000 concurrent asks to actors that do not exist");
    fleet.lose(goes).await;
    fleet.run(goes, Load::UntilRunning(actors / 3)).await;
    fleet.run(goes, Load::UntilWhole).await;
    nobody_paused(&fleet, "A machine dies and is replaced, and all copies are repaired");
    for _ in 0..100 {
        let new = fleet.add().await;
        fleet.run(new, Load::UntilJoined).await;
        fleet.run(new, Load::Leave).await;
        fleet.kill(new).await;
    }
    nobody_paused(&fleet, "100 machines join and leave, one at a time");
    fleet.run(goes, Load::Leave).await;
    nobody_paused(&fleet, "A machine that is home to a third of the actors leaves");
    println!("{actors} actors: idle then, leader and other: {:.1?}%", fleet.idle([leader, other]).await);
    assert_eq!([leader, other].map(|at| fleet.pauses(at)), [0, 0], "those names are gone");
    table.publish();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make scale"]
async fn more_peers() {
    let mut fleet = Fleet::start(1).await;
    let (mut table, mut last) = (Table::new("Peers"), 0);
    for peers in [5, 11, 30] {
        table.column(peers);
        let mut begun = Instant::now();
        while last + 1 < peers {
            begun = Instant::now();
            last = fleet.add().await;
            fleet.run(last, Load::UntilJoined).await;
        }
        table.time("Adding a peer", begun.elapsed());
        let leader = fleet.leader().await;
        let other = (leader + 1) % peers;
        table.time("Replacing a follower", fleet.lose(other).await.elapsed());
        let idle = fleet.idle([leader, other]).await;
        table.time("Replacing the leader", fleet.lose(leader).await.elapsed());
        table.cell("Idle CPU use of the leader, of one core", format!("{:.1}%", idle[0]));
        table.cell("Idle CPU use of another peer, of one core", format!("{:.1}%", idle[1]));
    }
    table.publish();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make scale"]
async fn more_actors() {
    let mut table = Table::new("Small actors on three machines");
    for actors in [1_000, 10_000, 100_000] {
        table.column(grouped(actors));
        let (mut fleet, leader, took) = Fleet::with_counters(actors).await;
        let (other, all_run) = ((leader + 1) % 3, Load::UntilRunning(actors / 3));
        println!("{actors} actors: created: {took:.2?}");
        table.time("`status()`", fleet.run(other, Load::Status).await);
        let memory = (0..3).map(|at| fleet.megabytes(at)).max().unwrap();
        table.time("`actors()`", fleet.run(other, Load::List).await);
        table.cell("Peak memory of a peer after creation", format!("{memory} MB"));
        let idle = fleet.idle([leader, other]).await;
        table.cell("Highest idle CPU use, of one core", format!("{:.1}%", idle[0].max(idle[1])));

        let begun = fleet.lose(other).await;
        table.time("Replacement with an empty disk: joined", begun.elapsed());
        fleet.run(other, all_run.clone()).await;
        table.time("Replacement with an empty disk: its third of the actors runs", begun.elapsed());
        fleet.run(other, Load::UntilWhole).await;
        table.time("Replacement with an empty disk: all copies repaired", begun.elapsed());

        let begun = Instant::now();
        fleet.kill(other).await;
        fleet.restart(other, Port::Same).await;
        fleet.run(other, Load::UntilJoined).await;
        table.time("Restart on the same disk: joined", begun.elapsed());
        fleet.run(other, all_run.clone()).await;
        table.time("Restart on the same disk: its third of the actors runs", begun.elapsed());

        let begun = Instant::now();
        fleet.kill_all().await;
        fleet.restart_all(Port::Same).await;
        for at in 0..3 {
            fleet.run(at, all_run.clone()).await;
        }
        table.time("Restart of all three peers after a kill: all actors run", begun.elapsed());
        fleet.run(0, Load::AskAll(0..1_000, 0)).await;
    }
    table.publish();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make scale"]
async fn larger_states() {
    let mut table = Table::new("State of one actor");
    for megabytes in [1, 10, 100, 1_000] {
        table.column(format!("{} MB", grouped(megabytes)));
        let (mut fleet, leader, _) = Fleet::with_counters(0).await;
        let (host, bytes) = ((leader + 1) % 3, megabytes * 1_000_000);
        fleet.run(host, Load::CreateSource).await;
        fleet.run(host, Load::Fill(bytes)).await;
        for what in ["first checkpoint", "after 0.1% changed"] {
            println!("{megabytes} MB: {what}: {:.2?}", fleet.run(host, Load::Change(bytes)).await);
        }
        let memory = [host, leader].map(|at| fleet.megabytes(at));
        println!("{megabytes} MB: most memory, host and holder: {memory:?} MB");
        let begun = fleet.lose(host).await;
        fleet.run(host, Load::Change(bytes)).await;
        table.time("From the kill of its host to the next durable reply", begun.elapsed());
        table.cell("Peak memory of a process that stores a copy", format!("{} MB", memory[1]));
    }
    table.publish();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make scale"]
async fn more_messages() {
    let sizes = [100, 1_000, 10_000, 30_000, 60_000];
    let (fleet, ..) = Fleet::with_counters(sizes.iter().sum()).await;
    for callers in [1, 10, 100, 1_000, 10_000] {
        for (counter, place, asks) in [(1, "remote", (callers * 5_000).min(200_000)), (0, "local", 1_000_000)]
        {
            let took = fleet.run(0, Load::AskOne { counter, callers, asks }).await;
            println!(
                "{callers} callers of one {place} actor: {:.0} a second",
                asks as f64 / took.as_secs_f64()
            );
        }
    }
    fleet.run(0, Load::CreateSource).await;
    let (mut table, mut first) = (Table::new("Receivers"), 0);
    for actors in sizes {
        table.column(grouped(actors));
        let all = first..first + actors;
        first = all.end;
        let sent = fleet.run(0, Load::SendToAll(all.clone())).await;
        let asked = fleet.run(0, Load::AskAll(all, 1)).await;
        table.time("Asking all of them concurrently", asked);
        table.time("One reliable message from one actor to each, confirmed by an ask", sent);
    }
    table.publish();
}
