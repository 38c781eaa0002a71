//! Connects the supervisor to the processes, the cluster and the clock.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use standin::identity::{Identity, Token};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::console::{Console, PrefixedOutput};
use super::progress;
use super::route::{ClusterConnection, ClusterRoute};
use super::supervisor::{JobSupervisor, ProcessExit, RunAction, RunEnd, RunEvent};

/// The supervisor's timers have this resolution.
const TICK: Duration = Duration::from_millis(100);
/// Senders wait while this many events are queued.
const EVENT_CAPACITY: usize = 64;

/// Runs the processes of a job, on this machine or on hosts.
pub trait ProcessLauncher: 'static {
    /// Starts the slot's process unless it is running, and prints its output until it exits.
    async fn run(&self, slot: usize, events: &mpsc::Sender<RunEvent>) -> ProcessExit;
    /// Sends SIGKILL if `is_forced`, and otherwise SIGTERM.
    async fn stop(&self, slot: usize, is_forced: bool);
    /// Whether a peer holds the lock of the slot's data directory.
    async fn has_peer(&self, slot: usize) -> bool;
    /// The addresses at which the peers accept clients.
    fn client_addresses(&self) -> Vec<SocketAddr>;

    async fn connect(&self, identity: Identity) -> Option<ClusterConnection> {
        ClusterRoute::direct(&self.client_addresses()).connect(identity).await.ok()
    }
}

/// Ends the standard output and the standard error of a process, before its exit is reported.
pub async fn close_outputs(
    slot: usize,
    [stdout, stderr]: [PrefixedOutput; 2],
    exit: &ProcessExit,
    events: &mpsc::Sender<RunEvent>,
) {
    stdout.close(false).await;
    drop(events.send(RunEvent::LastError(slot, stderr.close(exit.is_error()).await)).await);
}

/// Runs until the supervisor has no process left. `next_order` waits for an event that should stop the job.
pub async fn supervise(
    supervisor: &mut JobSupervisor,
    launcher: &Rc<impl ProcessLauncher>,
    token: &Token,
    console: &Console,
    mut next_order: impl AsyncFnMut() -> RunEvent,
) -> RunEnd {
    let (events, mut received) = mpsc::channel(EVENT_CAPACITY);
    let mut tasks = JoinSet::new();
    tasks.spawn_local(progress::watch(launcher.clone(), token.clone(), console.clone(), events.clone()));
    let (started, mut event) = (Instant::now(), RunEvent::Tick);
    loop {
        for action in supervisor.handle(event, started.elapsed()) {
            match action {
                RunAction::Notify(text) => console.notify(&text),
                action => drop(tasks.spawn_local(perform(action, launcher.clone(), events.clone()))),
            }
        }
        console.tick();
        while tasks.try_join_next().is_some() {}
        if let Some(end) = supervisor.end() {
            tasks.shutdown().await;
            console.show_progress(None);
            return end;
        }
        event = tokio::select! {
            order = next_order() => order,
            event = timeout(TICK, received.recv()) => event.ok().flatten().unwrap_or(RunEvent::Tick),
        };
    }
}

async fn perform(action: RunAction, launcher: Rc<impl ProcessLauncher>, events: mpsc::Sender<RunEvent>) {
    let event = match action {
        RunAction::Start(slot) => RunEvent::Exited(slot, launcher.run(slot, &events).await),
        RunAction::Probe(slot) => RunEvent::Probed { slot, has_peer: launcher.has_peer(slot).await },
        RunAction::Terminate(slot) => return launcher.stop(slot, false).await,
        RunAction::Kill(slot) => return launcher.stop(slot, true).await,
        RunAction::Notify(_) => return,
    };
    drop(events.send(event).await);
}
