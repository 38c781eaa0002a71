//! A restored cluster works and takes savepoints while it downloads a job's values.

use serde_bytes::ByteBuf;
use standin::job::{self, Job, Stored};
use standin::testing::{IdenticalMachines, MemoryLocation, RequestFate, World};
use standin::{Builder, Peer};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::support::bulk::noise;
use crate::support::{PATIENCE, logs, on_simulated_ground, until};

const LONG: Duration = Duration::from_mins(10);

/// Machines whose reads of shared packs are slow, and are counted.
struct SlowStore {
    machines: IdenticalMachines,
    count: usize,
    reads: Arc<AtomicU64>,
}

impl SlowStore {
    async fn start(count: usize, latency: Duration, setup: fn(Builder) -> Builder) -> Self {
        logs();
        let (store, reads) = (MemoryLocation::new("job"), Arc::<AtomicU64>::default());
        let counter = reads.clone();
        let describe = move |peer: Builder| {
            let counter = counter.clone();
            let location = store.with_faults(move |path, writes| {
                let mut fate = RequestFate::default();
                if path.starts_with("packs/") && !writes {
                    counter.fetch_add(1, Ordering::Relaxed);
                    fate.reply_delay = latency;
                }
                fate
            });
            let peer =
                job::kinds(peer).contacts((0..count).map(IdenticalMachines::addr)).bootstrap_expect(count);
            setup(peer).savepoints(location).savepoint_every(LONG).recover_after(Duration::from_secs(4))
        };
        let machines = IdenticalMachines::new(World::new(1), describe).unwrap();
        let mut site = Self { machines, count, reads };
        site.start_all().await;
        site
    }

    async fn start_all(&mut self) {
        for at in 0..self.count {
            self.machines.start(at, None).await.unwrap();
        }
        while (0..self.count).any(|at| self.machines.peer(at).is_none_or(|peer| !peer.status().holds_lease)) {
            sleep(Duration::from_millis(200)).await;
        }
    }

    async fn lose_all(&mut self) {
        for at in 0..self.count {
            self.machines.kill(at);
            self.machines.destroy(at);
        }
        tokio::time::timeout(LONG, self.start_all()).await.expect("no recovery");
    }

    fn peer(&self) -> Peer {
        self.machines.peer(0).unwrap()
    }

    async fn store(&self, name: &str, count: u64, value: fn(u64) -> ByteBuf) -> Vec<Stored<ByteBuf>> {
        let job = Job::on(self.peer()).await.unwrap();
        job.run(name, 0..count, move |n, task| Ok(task.store(&value(*n))?)).await.unwrap()
    }

    /// The number of values that no disk has.
    fn undownloaded(&self) -> usize {
        let values = self.peer().actor_reports("standin.value/*", None, usize::MAX);
        values.iter().filter(|value| value.copies == 0).count()
    }
}

#[test]
fn new_work_is_protected_before_the_old_values_are_downloaded() {
    on_simulated_ground(async {
        let value = |n| noise(n, 20_000);
        let mut site = SlowStore::start(3, Duration::from_secs(2), |peer| peer.cut_from(2000)).await;
        let old = site.store("old", 250, value).await;
        site.peer().savepoint(LONG).await.unwrap();
        site.lose_all().await;
        let new = site.store("new", 3, value).await;
        site.peer().savepoint(LONG).await.unwrap();
        assert!(site.undownloaded() > 100, "the savepoint has waited for the download");
        site.lose_all().await;
        let job = Job::on(site.peer()).await.unwrap();
        for (handle, n) in old.iter().zip(0..).chain(new.iter().zip(0..)) {
            assert!(job.fetch(handle).await.unwrap() == value(n), "value {n} differs");
        }
    });
}

#[test]
fn a_value_that_all_machines_read_is_downloaded_once() {
    on_simulated_ground(async {
        let mut site = SlowStore::start(5, Duration::from_secs(1), |peer| peer.cut_from(2000)).await;
        let handles = site.store("old", 200, |n| noise(n, 20_000)).await;
        site.peer().savepoint(LONG).await.unwrap();
        site.lose_all().await;
        site.reads.store(0, Ordering::Relaxed);
        let readers = (0..5).map(|at| {
            let (peer, handles) = (site.machines.peer(at).unwrap(), &handles);
            async move {
                let job = Job::on(peer).await.unwrap();
                let fetches = handles.iter().map(|handle| job.fetch(handle));
                futures_util::future::try_join_all(fetches).await.unwrap();
            }
        });
        futures_util::future::join_all(readers).await;
        until("all values are downloaded", || site.undownloaded() == 0).await;
        // Each machine reads the index of every part. A reader and a repair may download the same value.
        let downloads = site.reads.load(Ordering::Relaxed).saturating_sub(5 * 200);
        assert!(downloads < 2 * 200 + 50, "{downloads} downloads of 200 values");
    });
}

#[test]
#[ignore = "make test-long"]
fn soak_eleven_machines_download_much_faster_than_three() {
    // Parts of 4 MiB that are cheap to simulate.
    let sparse = |n| ByteBuf::from([noise(n, 40_000).into_vec(), vec![0; 4_100_000]].concat());
    let times = [3, 11].map(|count| {
        let (sender, took) = std::sync::mpsc::channel();
        on_simulated_ground(async move {
            let mut site = SlowStore::start(count, Duration::from_secs(2), |peer| peer).await;
            site.store("old", 600, sparse).await;
            site.peer().savepoint(LONG).await.unwrap();
            site.lose_all().await;
            let begun = Instant::now();
            while site.undownloaded() > 0 && begun.elapsed() < PATIENCE * 10 {
                sleep(Duration::from_millis(200)).await;
            }
            sender.send(begun.elapsed()).unwrap();
        });
        took.recv().unwrap()
    });
    println!("{times:?}");
    assert!(times[1] * 2 < times[0], "{times:?}");
}
