//! A peer in a child process, and the conditions that tests wait for in it.

use chaos_process::{NoAnswer, Notice};
use standin::id::NodeId;
use standin::{CallError, Event, Outcome, PhaseStatus, Reason};
use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

use super::child::command;
use super::words::{Answer, PeerRole, Role, Sight, Want};
use crate::support::PATIENCE;

/// How often a condition is looked at.
pub const LOOK_EVERY: Duration = Duration::from_millis(20);

/// A handle on a child; clones are the same one. It dies with the last of them, or with the parent.
#[derive(Clone)]
pub struct Process(Arc<Inner>);

struct Inner {
    node: NodeId,
    child: chaos_process::Process<Want, Answer>,
    events: watch::Sender<Vec<Event>>,
}

impl Process {
    /// Starts a peer, and waits until it listens.
    pub async fn start(role: PeerRole, environment: &[(&str, &str)]) -> Result<Self, String> {
        Self::start_command(command(environment), role.config.node.clone(), &Role::Peer(role)).await
    }

    /// Starts a peer through a command that runs this test binary as a child.
    pub async fn start_command(command: Command, node: NodeId, role: &Role) -> Result<Self, String> {
        let events = watch::Sender::<Vec<Event>>::default();
        let seen = events.clone();
        let observer = move |notice| {
            if let Notice::Event { event, .. } = notice {
                seen.send_modify(|seen| seen.push(event));
            }
        };
        let child = chaos_process::spawn(command)?;
        let child = chaos_process::Process::start(child, role, observer).await?;
        Ok(Self(Arc::new(Inner { node, child, events })))
    }

    pub fn node(&self) -> &NodeId {
        &self.0.node
    }

    pub fn addr(&self) -> SocketAddr {
        self.0.child.addr()
    }

    pub fn pid(&self) -> u32 {
        self.0.child.pid().as_raw_pid().cast_unsigned()
    }

    pub async fn ask(&self, want: Want) -> Result<Answer, NoAnswer> {
        self.0.child.ask(want).await
    }

    /// What this peer sees. None if it is dead, or takes too long (it may be frozen).
    pub async fn look(&self) -> Option<Sight> {
        match tokio::time::timeout(PATIENCE, self.ask(Want::Look)).await {
            Ok(Ok(Answer::Sight(sight))) => Some(*sight),
            _ => None,
        }
    }

    /// Waits until a condition on what this peer sees holds.
    pub async fn wait(&self, what: &str, condition: impl Fn(&Sight) -> bool) -> Sight {
        self.wait_looking(what, condition, LOOK_EVERY).await
    }

    /// The same, without a pause between two looks: for what must be caught in the act.
    pub async fn wait_closely(&self, what: &str, condition: impl Fn(&Sight) -> bool) -> Sight {
        self.wait_looking(what, condition, Duration::ZERO).await
    }

    async fn wait_looking(&self, what: &str, condition: impl Fn(&Sight) -> bool, every: Duration) -> Sight {
        let end = Instant::now() + PATIENCE;
        loop {
            let sight = self.look().await;
            match sight {
                Some(sight) if condition(&sight) => return sight,
                Some(sight) if Instant::now() < end => drop(sight),
                sight => panic!("{}: not {what} in time; it sees {sight:?}", self.node()),
            }
            tokio::time::sleep(every).await;
        }
    }

    pub async fn joined(&self) -> Sight {
        self.wait("a member", |s| s.status.phase == PhaseStatus::Member && s.status.holds_lease).await
    }

    /// Waits until this peer has reported an event, now or before.
    pub async fn wait_event(&self, what: &str, which: impl Fn(&Event) -> bool) -> Event {
        self.wait_events(what, 1, which).await
    }

    /// The same, so many times. Returns the last.
    pub async fn wait_events(&self, what: &str, times: usize, which: impl Fn(&Event) -> bool) -> Event {
        let mut events = self.0.events.subscribe();
        let found = events.wait_for(|seen| seen.iter().filter(|e| which(e)).count() >= times);
        match tokio::time::timeout(PATIENCE, found).await {
            Ok(Ok(seen)) => seen.iter().rfind(|e| which(e)).unwrap().clone(),
            _ => panic!("{}: no event of {what} in time, but {:?}", self.node(), self.events()),
        }
    }

    pub fn events(&self) -> Vec<Event> {
        self.0.events.borrow().clone()
    }

    /// How often this peer has seen a peer marked down.
    pub fn lapses(&self) -> usize {
        self.0.events.borrow().iter().filter(|event| is_lapse(event)).count()
    }

    /// Fails unless a lease lapse explains why a call to `key` failed. On a loaded machine any lease can lapse, and a
    /// call to an actor that then fails over has an unknown outcome. `before` is [`Process::lapses`] before the call.
    pub async fn expect_lapse(&self, before: usize, key: &str, error: &CallError) {
        assert!(error.outcome == Outcome::Unknown && error.reason != Reason::Deadline, "{key}: {error}");
        self.wait_events(&format!("a lapse that explains `{error}` from {key}"), before + 1, is_lapse).await;
    }

    /// Sends SIGKILL; [`Process::wait_dead`] waits for the end.
    pub fn kill(&self) {
        self.0.child.kill();
    }

    /// Waits until the process is gone, and its files and ports with it.
    pub async fn wait_dead(&self) {
        self.0.child.exited().await.unwrap_or_else(|why| panic!("{}: {why}", self.node()));
    }

    /// SIGSTOP: not an instruction more.
    pub async fn freeze(&self) {
        self.0.child.freeze();
        self.0.child.frozen().await.unwrap_or_else(|why| panic!("{}: {why}", self.node()));
    }

    /// SIGCONT: on from where it stood.
    pub fn thaw(&self) {
        self.0.child.thaw();
    }
}

fn is_lapse(event: &Event) -> bool {
    matches!(event, Event::PeerDown { .. })
}
