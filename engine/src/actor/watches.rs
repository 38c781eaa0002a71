//! The actors that an actor watches.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::{Context as Task, Poll};
use tokio::sync::mpsc;

use crate::actor::instance::{ActorInstance, Hook};
use crate::actor::mailbox::{Envelope, HandlerFuture, telling};
use crate::actor::reliable::link::{ReliableLink, Resolved};
use crate::actor::side_tasks::SideTasks;
use crate::clock::Mono;
use crate::error::CallError;
use crate::id::ActorId;
use crate::limits::MAX_WATCHED;
use crate::protocol::actor_watch::{ActorChange, Watching};

/// The reason why a watch could not be added.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WatchError {
    /// This actor already watches [`MAX_WATCHED`] actors.
    #[error("this actor already watches {MAX_WATCHED} actors, which is the limit")]
    Full,
}

/// The watches of one activation. Its checkpoints hold them.
pub(super) struct WatchList {
    link: Arc<dyn ReliableLink>,
    list: BTreeMap<ActorId, Watching>,
    /// Watches of recreated actors. Each enters `list` when the stop of its predecessor is reported.
    successors: BTreeMap<ActorId, Watching>,
    /// Is told when one of them may have changed.
    notify: mpsc::Sender<()>,
    changes: mpsc::Receiver<()>,
    /// Questions to the leader: this peer may be the last to hear of an actor's creation.
    asking: SideTasks<(ActorId, Resolved)>,
    absent: BTreeSet<ActorId>,
    /// Whether a watch got its baseline outside a handler, so that no checkpoint is due for it yet.
    has_late_baseline: bool,
}

impl WatchList {
    pub(super) fn restored(
        link: Arc<dyn ReliableLink>,
        list: BTreeMap<ActorId, Watching>,
        successors: BTreeMap<ActorId, Watching>,
    ) -> Self {
        let (notify, changes) = mpsc::channel(1);
        let (asking, absent) = <_>::default();
        let mut watches =
            Self { link, list, successors, notify, changes, asking, absent, has_late_baseline: false };
        let all: Vec<ActorId> = watches.list.keys().cloned().collect();
        for id in &all {
            watches.has_late_baseline |= watches.listen(id);
        }
        watches
    }

    pub(super) fn saved(&self) -> &BTreeMap<ActorId, Watching> {
        &self.list
    }

    pub(super) fn successors(&self) -> &BTreeMap<ActorId, Watching> {
        &self.successors
    }

    pub(super) fn watch(&mut self, id: &ActorId) -> Result<(), WatchError> {
        if let Some(newest) = self.successors.get(id).or(self.list.get(id)) {
            if let Some(current) = self.link.look(id)
                && newest.clone().step(Some(current.clone()), Mono(0)) == Some(ActorChange::Stopped)
            {
                self.successors.insert(id.clone(), Watching::since(current));
            }
            return Ok(());
        }
        if self.list.len() >= MAX_WATCHED {
            return Err(WatchError::Full);
        }
        self.list.insert(id.clone(), Watching::default());
        self.listen(id);
        Ok(())
    }

    pub(super) fn unwatch(&mut self, id: &ActorId) -> bool {
        self.absent.remove(id);
        self.successors.remove(id);
        self.list.remove(id).is_some()
    }

    /// Subscribes to changes of `id`, and returns whether its watch got a baseline.
    ///
    /// The baseline is taken here so that the checkpoint that holds the watch also holds it. A restored watch without
    /// one cannot tell what has changed since that checkpoint.
    fn listen(&mut self, id: &ActorId) -> bool {
        self.link.watch(id, self.notify.clone());
        // Full: it rings already.
        let _ = self.notify.try_send(());
        let Some(watching) = self.list.get_mut(id).filter(|watching| !watching.has_seen()) else {
            return false;
        };
        let Some(baseline) = self.link.look(id) else {
            self.ask(id.clone());
            return false;
        };
        *watching = Watching::since(baseline);
        true
    }

    fn ask(&mut self, id: ActorId) {
        let resolved = self.link.resolve(id.clone());
        self.asking.push(Box::pin(async move { (id, resolved.await) }));
    }

    /// Whether to look again.
    pub(super) fn poll_changes(&mut self, task: &mut Task<'_>) -> Poll<()> {
        if self.list.is_empty() {
            return Poll::Pending;
        }
        if let Poll::Ready((id, resolved)) = self.asking.poll(task) {
            match resolved {
                Resolved::Life(_) => {}
                Resolved::NoSuchActor => drop(self.absent.insert(id)),
                Resolved::Later => self.ask(id),
            }
            return Poll::Ready(());
        }
        self.changes.poll_recv(task).map(drop)
    }

    /// What has changed since the look before.
    pub(super) fn changes(&mut self, now: Mono) -> Vec<WatchedChange> {
        let mut changes = vec![];
        for (id, watching) in &mut self.list {
            let had_baseline = watching.has_seen();
            let is_absent = self.absent.contains(id) && !had_baseline;
            let change = watching.step(self.link.look_since(id, watching.last_seen()), now);
            self.has_late_baseline |= !had_baseline && watching.has_seen();
            if let Some(change) = change.or(is_absent.then_some(ActorChange::Stopped)) {
                changes.push(WatchedChange { of: id.clone(), change });
            }
        }
        for WatchedChange { of, change } in &changes {
            if *change == ActorChange::Stopped {
                let successor = self.successors.remove(of);
                self.unwatch(of);
                if let Some(successor) = successor {
                    self.list.insert(of.clone(), successor);
                    self.listen(of);
                    self.has_late_baseline = true;
                }
            }
        }
        changes
    }

    /// Whether a watch has got its baseline outside a handler since the last call.
    pub(super) fn take_late_baseline(&mut self) -> bool {
        std::mem::take(&mut self.has_late_baseline)
    }
}

/// A change of a watched actor, on its way to the watcher.
#[derive(Clone)]
pub(super) struct WatchedChange {
    pub(super) of: ActorId,
    pub(super) change: ActorChange,
}

/// It is told like a message.
impl Envelope for WatchedChange {
    fn open<'a>(&mut self, instance: &'a mut dyn ActorInstance) -> HandlerFuture<'a> {
        let Self { of, change } = self.clone();
        telling(instance.run_hook(Hook::Change(of, change)))
    }

    fn refuse(&mut self, _: CallError) {}
}
