//! Where tasks begin. In a simulation each belongs to a [`Process`], which is frozen or killed as a whole.
//!
//! A panic in a task or in blocking work fails the peer that it belongs to: see [`PanicMonitor`].

#[cfg(test)]
mod counting_waker;
mod inline_task;
mod panic_monitor;
#[cfg(feature = "testing")]
mod process;
#[cfg(feature = "testing")]
pub(crate) mod simulation;
mod spawn_mark;

#[cfg(test)]
pub(crate) use counting_waker::Woken;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
pub(crate) use inline_task::{InlineTask, at_once};
pub(crate) use panic_monitor::{
    PanicMonitor, describe_library_panic, drop_caught, panic_text, whole_panic_text,
};
#[cfg(feature = "testing")]
pub use process::Process;
pub(crate) use spawn_mark::SpawnMark;
use std::any::Any;
use std::cell::Cell;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::runtime::{self, Handle};
use tokio::task::{AbortHandle, JoinHandle};

/// Starts tasks on one runtime, as parts of the process that it was made in.
#[derive(Clone)]
pub struct Spawner {
    runtime: Handle,
    panics: PanicMonitor,
    #[cfg(feature = "testing")]
    process: Option<Process>,
}

impl Spawner {
    /// Starts tasks on a runtime.
    pub fn on(runtime: Handle) -> Self {
        Self {
            runtime,
            panics: PanicMonitor::current(),
            #[cfg(feature = "testing")]
            process: Process::current(),
        }
    }

    /// The runtime.
    pub fn runtime(&self) -> &Handle {
        &self.runtime
    }

    pub(crate) fn panics(&self) -> &PanicMonitor {
        &self.panics
    }

    /// The runtime whose threads may poll these tasks on the way. None in a simulation, whose processes are frozen and
    /// killed task by task.
    pub(crate) fn home(&self) -> Option<runtime::Id> {
        #[cfg(feature = "testing")]
        if self.process.is_some() {
            return None;
        }
        Some(self.runtime.id())
    }

    /// Starts a task. It is boxed: tokio's own part of a task is compiled for each type of future, and takes longer to
    /// compile than most tasks here.
    pub fn spawn<F>(&self, task: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        self.spawn_boxed(task.boxed())
    }

    fn spawn_boxed<T: Send + 'static>(&self, task: BoxFuture<'static, T>) -> JoinHandle<T> {
        let task = self.panics.clone().watch(task);
        #[cfg(feature = "testing")]
        if let Some(process) = &self.process {
            return process.spawn_on(&self.runtime, task.boxed());
        }
        self.runtime.spawn(task)
    }

    /// [`Spawner::spawn`] without a box, for futures of a single type.
    pub(crate) fn spawn_unboxed(&self, task: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        self.spawn_unmonitored(self.panics.clone().watch(task))
    }

    /// Starts an actor's task, whose panic does not fail the peer. It is not boxed, because there are many actors.
    pub(crate) fn spawn_unmonitored<F>(&self, task: F) -> AbortHandle
    where
        F: Future<Output = ()> + Send + 'static,
    {
        #[cfg(feature = "testing")]
        if let Some(process) = &self.process {
            return process.spawn_on(&self.runtime, task.boxed()).abort_handle();
        }
        self.runtime.spawn(task).abort_handle()
    }
}

/// Starts a task where the caller runs, as a part of the caller's process.
pub(crate) fn spawn<F>(task: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    Spawner::on(Handle::current()).spawn(task)
}

/// Whether the caller runs in a simulation, where nothing may depend on other threads or on the real machine.
pub(crate) fn is_simulated() -> bool {
    #[cfg(feature = "testing")]
    return simulation::is_running() || Process::current().is_some();
    #[cfg(not(feature = "testing"))]
    false
}

/// The number of CPU cores that this process may use. A simulated machine has two, wherever the simulation runs.
pub(crate) fn cores() -> usize {
    if is_simulated() { 2 } else { std::thread::available_parallelism().map_or(1, usize::from) }
}

/// The CPU time that all threads of this process have used. A simulated process uses none.
pub(crate) fn cpu_time() -> std::time::Duration {
    let used = || rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    (!is_simulated()).then(used).and_then(|time| time.try_into().ok()).unwrap_or_default()
}

/// Does what may take long on a thread of its own, so that nothing else waits for it. In a simulation, where only the
/// clock says how long something takes, at once.
///
/// # Errors
/// If it panicked, or the runtime ends first.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    if is_simulated() {
        return Ok(work());
    }
    // Boxed both ways, for the reason that `Spawner::spawn` gives.
    let work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send> = Box::new(move || Box::new(work()));
    let done = spawn_blocking(work).await.map_err(io::Error::other)?;
    done.downcast().map(|done| *done).map_err(|_| io::ErrorKind::InvalidData.into())
}

fn spawn_blocking<T: Send + 'static>(work: Box<dyn FnOnce() -> T + Send>) -> JoinHandle<T> {
    let mut panics = PanicMonitor::current();
    tokio::task::spawn_blocking(move || panics.run(work))
}

/// Runs a user's function on a new thread that neither the runtime nor the process waits for. In a simulation it runs
/// immediately, like [`run_blocking`]. `work` must catch the panics of the user's code.
///
/// # Errors
/// If no thread can be started, or the function panicked.
pub(crate) async fn run_detached(work: Box<dyn FnOnce() + Send>) -> io::Result<()> {
    /// Only the part that is used takes memory.
    const STACK_BYTES: usize = 32 << 20;
    if is_simulated() {
        work();
        return Ok(());
    }
    let (runtime, (done, ended)) = (Handle::current(), tokio::sync::oneshot::channel());
    let mut panics = PanicMonitor::current();
    std::thread::Builder::new().name("standin-task".into()).stack_size(STACK_BYTES).spawn(move || {
        let _entered = runtime.enter();
        panics.run(work);
        let _ = done.send(());
    })?;
    ended.await.map_err(io::Error::other)
}

/// Waits for all of some futures, which run at the same time. What they came to, in their order.
///
/// They are boxed, because the set that polls them is compiled for each type of future.
pub(crate) fn join_all<'a, F>(futures: impl IntoIterator<Item = F>) -> BoxFuture<'a, Vec<F::Output>>
where
    F: Future<Output: Send> + Send + 'a,
{
    let futures: Vec<F> = futures.into_iter().collect();
    Box::pin(async move {
        let mut outputs: Vec<Option<F::Output>> = Vec::new();
        outputs.resize_with(futures.len(), || None);
        let mut running = FuturesUnordered::new();
        for (future, output) in futures.into_iter().zip(&mut outputs) {
            running.push(async move { *output = Some(future.await) }.boxed());
        }
        while running.next().await.is_some() {}
        drop(running);
        outputs.into_iter().flatten().collect()
    })
}

/// A number of this thread's own, to choose among things that threads should not share.
pub(crate) fn own_number() -> usize {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    thread_local! {
        static OWN: Cell<Option<usize>> = const { Cell::new(None) };
    }
    OWN.get().unwrap_or_else(|| {
        let own = NEXT.fetch_add(1, Ordering::Relaxed);
        OWN.set(Some(own));
        own
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::time::{Instant, sleep};

    #[tokio::test(start_paused = true)]
    async fn joined_futures_run_at_once_and_answer_in_the_order_given() {
        let begun = Instant::now();
        let after = |seconds| sleep(Duration::from_secs(seconds)).map(move |()| seconds);
        assert_eq!(join_all([3, 1, 2].map(after)).await, [3, 1, 2]);
        assert_eq!(begun.elapsed(), Duration::from_secs(3));
    }

    #[tokio::test]
    async fn blocking_work_runs_on_another_thread_and_its_panic_is_an_error() {
        let thread = || std::thread::current().id();
        assert_ne!(run_blocking(thread).await.unwrap(), thread());
        assert!(run_blocking(|| panic!("on purpose")).await.is_err());
    }
}
