//! Runs restores: no more than so many at once, those that somebody waits for first, and those that fail again later.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::clock::Mono;
use crate::id::{ActorId, Epoch};
use crate::limits::{MAX_PARALLEL_RESTORES, RESTORE_RETRY, SHORT_RESTORES};
use crate::protocol::restore_queue::{Restore, Restores};
use crate::util::backoff::backoff;
use crate::util::lock::lock;

/// A failed restore counts as failing for this long. An attempt that lasts longer is probably transferring data.
const FAILURE_LIFETIME: Duration = Duration::from_secs(7);
/// How long restores run before other tasks do.
const TURN: Duration = Duration::from_millis(1);
/// What a restore counts as at least, because a simulated clock stands still while it runs.
const SHORTEST_RESTORE: Duration = Duration::from_micros(8);

/// Restores one actor after the other. A peer does; unit tests have one of their own.
pub(crate) trait Restorer: Send + Sync {
    /// Whether there is nothing more to do: the actor runs, or is not to run here any more.
    fn restore<'a>(&'a self, restore: &'a Restore) -> BoxFuture<'a, bool>;

    /// Runs a task until it ends or this peer does.
    fn spawn(&self, task: BoxFuture<'static, ()>);

    /// Waits for a while. False if this peer was told to stop meanwhile.
    fn pause(&self, time: Duration) -> BoxFuture<'static, bool>;
}

/// The restores of one peer.
pub(crate) struct RestoreRunner {
    queue: Mutex<Restores>,
    restorer: Box<dyn Restorer>,
    /// See [`RestoreRunner::cooperatively`].
    turns: Semaphore,
    /// The time spent since the last turn of other tasks.
    worked: Mutex<Duration>,
    last_failure: Mutex<Option<(ActorId, String, Mono)>>,
}

impl RestoreRunner {
    /// For a runtime with so many threads.
    pub(crate) fn new(restorer: Box<dyn Restorer>, threads: usize) -> Arc<Self> {
        let queue = Mutex::new(Restores::new(MAX_PARALLEL_RESTORES * SHORT_RESTORES));
        Arc::new(Self {
            queue,
            restorer,
            turns: Semaphore::new(threads),
            worked: Mutex::default(),
            last_failure: Mutex::default(),
        })
    }

    /// An actor is to be restored under an activation, since now.
    pub(crate) fn add(self: &Arc<Self>, actor: &ActorId, epoch: Epoch, is_short: bool, now: Mono) {
        let weight = if is_short { 1 } else { SHORT_RESTORES };
        lock(&self.queue).add(actor, epoch, weight, now);
        self.begin_more();
    }

    /// Somebody waits for an actor: if it is to run here, it comes before others.
    pub(crate) fn prioritize(&self, actor: &ActorId) {
        lock(&self.queue).prioritize(actor);
    }

    /// Whether an actor is to be restored, and is not back yet.
    pub(crate) fn is_wanted(&self, actor: &ActorId) -> bool {
        lock(&self.queue).is_wanted(actor)
    }

    pub(super) fn note_failure(&self, actor: &ActorId, why: String, now: Mono) {
        *lock(&self.last_failure) = Some((actor.clone(), why, now));
    }

    /// An actor whose restore has just failed and is being retried, with the error.
    pub(crate) fn recent_failure(&self, now: Mono) -> Option<(ActorId, String)> {
        let (actor, why, at) = lock(&self.last_failure).clone()?;
        (now.since(at) < FAILURE_LIFETIME && self.is_wanted(&actor)).then_some((actor, why))
    }

    /// Whether any restore is running.
    pub(crate) fn is_busy(&self) -> bool {
        lock(&self.queue).is_busy()
    }

    /// Begins as many as may run at once.
    fn begin_more(self: &Arc<Self>) {
        while let Some(restore) = self.next() {
            self.restorer.spawn(self.clone().run_in_turn(restore).boxed());
        }
    }

    fn next(&self) -> Option<Restore> {
        lock(&self.queue).begin()
    }

    /// Many restores wait for the network concurrently, but each thread works on one at a time, and yields to other
    /// tasks after [`TURN`]. A heartbeat would otherwise wait behind hundreds of restores at each of its steps.
    /// Yielding after every restore would send each request for a copy in a separate packet.
    async fn cooperatively<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            let turn = self.turns.acquire().await;
            let started = Instant::now();
            if let Poll::Ready(done) = futures_util::poll!(work.as_mut()) {
                if self.ends_turn(started.elapsed()) {
                    // The restores that wait for the turn wait for this, too.
                    tokio::task::yield_now().await;
                }
                return done;
            }
            *lock(&self.worked) += started.elapsed();
            drop(turn);
            futures_util::pending!();
        }
    }

    fn ends_turn(&self, took: Duration) -> bool {
        let mut worked = lock(&self.worked);
        *worked += took.max(SHORTEST_RESTORE);
        (*worked >= TURN).then(|| *worked = Duration::ZERO).is_some()
    }

    /// One after the other, for as long as there are any: a task for each would be a good part of all that there is to
    /// do, where many come back at once.
    async fn run_in_turn(self: Arc<Self>, mut restore: Restore) {
        loop {
            if self.cooperatively(self.restorer.restore(&restore)).await {
                lock(&self.queue).done(&restore);
            } else {
                lock(&self.queue).failed(&restore);
                self.restorer.spawn(self.clone().run_later(restore).boxed());
            }
            let Some(next) = self.next() else { return };
            restore = next;
            // A long one has made room for several.
            self.begin_more();
        }
    }

    async fn run_later(self: Arc<Self>, restore: Restore) {
        if self.restorer.pause(backoff(RESTORE_RETRY, restore.failures)).await {
            lock(&self.queue).again(&restore);
            self.begin_more();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    /// Takes as long as it is let, and fails as often as it is told.
    #[derive(Default)]
    struct Fake {
        failures: BTreeMap<String, usize>,
        tried: Mutex<Vec<(String, Duration)>>,
        begun: Option<Instant>,
        may_end: Option<Semaphore>,
        /// How long each restore occupies its thread.
        work: Duration,
    }

    impl Restorer for Arc<Fake> {
        fn restore<'a>(&'a self, restore: &'a Restore) -> BoxFuture<'a, bool> {
            async move {
                let key = restore.actor.key().to_owned();
                let at = self.begun.map_or(Duration::ZERO, |begun| begun.elapsed());
                lock(&self.tried).push((key.clone(), at));
                #[expect(clippy::disallowed_methods, reason = "models work that occupies the thread")]
                std::thread::sleep(self.work);
                if let Some(may_end) = &self.may_end {
                    may_end.acquire().await.unwrap().forget();
                }
                let tries = lock(&self.tried).iter().filter(|(tried, _)| *tried == key).count();
                tries > self.failures.get(&key).copied().unwrap_or(0)
            }
            .boxed()
        }

        fn spawn(&self, task: BoxFuture<'static, ()>) {
            drop(tokio::spawn(task));
        }

        fn pause(&self, time: Duration) -> BoxFuture<'static, bool> {
            async move {
                tokio::time::sleep(time).await;
                true
            }
            .boxed()
        }
    }

    fn id(key: &str) -> ActorId {
        ActorId::new("kind", key).unwrap()
    }

    async fn until_done(runner: &RestoreRunner, keys: &[&str]) {
        let end = Instant::now() + Duration::from_secs(60);
        while keys.iter().any(|key| runner.is_wanted(&id(key))) {
            assert!(Instant::now() < end, "all are restored");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn one_that_fails_is_tried_again_later_and_later_and_holds_up_nobody() {
        let failures = BTreeMap::from([("a".to_owned(), 3)]);
        let fake = Arc::new(Fake { failures, begun: Some(Instant::now()), ..Fake::default() });
        let runner = RestoreRunner::new(Box::new(fake.clone()), 1);
        for key in ["a", "b"] {
            runner.add(&id(key), Epoch(1), true, Mono(0));
        }
        until_done(&runner, &["a", "b"]).await;
        let tried = lock(&fake.tried).clone();
        let at = |key: &str| -> Vec<u128> {
            tried.iter().filter(|(tried, _)| tried == key).map(|(_, at)| at.as_millis()).collect()
        };
        assert_eq!(at("b"), [0]);
        let waits: Vec<u128> = at("a").windows(2).map(|two| two[1] - two[0]).collect();
        // tokio's timers are up to a millisecond late.
        let expected = [50, 100, 200];
        assert!(waits.iter().zip(expected).all(|(wait, at_least)| (at_least..at_least + 3).contains(wait)));
        assert_eq!(waits.len(), 3);
    }

    /// The most restores that run before another task does.
    async fn longest_run(work: Duration) -> usize {
        let fake = Arc::new(Fake { work, ..Fake::default() });
        let runner = RestoreRunner::new(Box::new(fake.clone()), 1);
        let names: Vec<String> = (0..2_000).map(|n| n.to_string()).collect();
        names.iter().for_each(|key| runner.add(&id(key), Epoch(1), true, Mono(0)));
        let heartbeat = tokio::spawn(async move {
            let (mut done, mut most) = (0, 0);
            while done < names.len() {
                tokio::task::yield_now().await;
                let before = std::mem::replace(&mut done, lock(&fake.tried).len());
                most = most.max(done - before);
            }
            most
        });
        heartbeat.await.unwrap()
    }

    #[tokio::test]
    async fn others_get_their_turn_between_restores_however_many_there_are() {
        let most = longest_run(TURN).await;
        assert!(most <= 4, "{most} restores ran before anything else did");
    }

    #[tokio::test(start_paused = true)]
    async fn quick_restores_share_a_turn() {
        let most = longest_run(Duration::ZERO).await;
        assert!((32..=256).contains(&most), "{most} restores ran before anything else did");
    }

    #[tokio::test(start_paused = true)]
    async fn long_ones_take_the_room_of_several_and_whoever_is_waited_for_comes_first() {
        let fake = Arc::new(Fake { may_end: Some(Semaphore::new(0)), ..Fake::default() });
        let runner = RestoreRunner::new(Box::new(fake.clone()), 1);
        let names: Vec<String> = (0..MAX_PARALLEL_RESTORES + 10).map(|n| n.to_string()).collect();
        names.iter().for_each(|key| runner.add(&id(key), Epoch(1), false, Mono(0)));
        let last = names.last().unwrap();
        runner.prioritize(&id(last));
        let tried = || lock(&fake.tried).iter().map(|(key, _)| key.clone()).collect::<Vec<_>>();
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(tried().len(), MAX_PARALLEL_RESTORES);
        fake.may_end.as_ref().unwrap().add_permits(1);
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!((tried().len(), tried().last()), (MAX_PARALLEL_RESTORES + 1, Some(last)));
        fake.may_end.as_ref().unwrap().add_permits(names.len());
        until_done(&runner, &names.iter().map(String::as_str).collect::<Vec<_>>()).await;
        assert_eq!(tried().len(), names.len());
    }
}
