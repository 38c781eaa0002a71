//! The checkpoints that confirm the calls of tasks leave an actor time for its messages.

use serde::{Deserialize, Serialize, Serializer};
use standin::Placement;
use standin::actor::{Actor, Context, Handler, Kind, Message};
use standin::job::{self, Job};
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::support::*;

const ENCODING: Duration = Duration::from_millis(200);

#[derive(Deserialize)]
struct CostlyTally(u64);

impl Serialize for CostlyTally {
    #[expect(clippy::disallowed_methods, reason = "it stands for the encoding of a large state")]
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        std::thread::sleep(ENCODING);
        serializer.serialize_newtype_struct("CostlyTally", &self.0)
    }
}

impl Actor for CostlyTally {
    const KIND: &'static str = "costly";
}

#[derive(Serialize, Deserialize)]
struct RaiseTally;

impl Message for RaiseTally {
    const NAME: &'static str = "raise";
    type Reply = ();
}

impl Handler<RaiseTally> for CostlyTally {
    async fn handle(&mut self, RaiseTally: RaiseTally, _: &mut Context<Self>) {
        self.0 += 1;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn short_tasks_do_not_keep_an_actor_busy_with_checkpoints() {
    let mut cluster =
        start(3, |peer| job::kinds(peer).kind(Kind::of::<CostlyTally>().handles::<RaiseTally>())).await;
    let peer = cluster.peer(0).clone();
    let tally = peer.create("all", CostlyTally(0), Placement::Here).await.unwrap();
    let job = Job::on(peer.clone()).await.unwrap();
    let task = move |n: u64, _| {
        let (peer, tally) = (peer.clone(), tally.clone());
        async move {
            sleep(Duration::from_millis(10 + n % 20)).await;
            Ok(peer.ask(&tally, RaiseTally).await?)
        }
    };
    let started = Instant::now();
    job.run_async("raise", 0..400_u64, task).concurrency(4).await.unwrap();
    let checkpoints = job.peer().report().process.kinds["costly"].checkpoints;
    let (encoding, took) = (ENCODING * u32::try_from(checkpoints - 1).unwrap(), started.elapsed());
    assert!(encoding < took / 2, "the actor was encoded for {encoding:?} of {took:?}");
    cluster.shutdown().await;
}
