//! An upgrade of the user's program that is under way: some machines have states that the others cannot read.

use standin::Builder;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::task::JoinHandle;

use super::stage::Stage;
use crate::plan::{Back, Fault, Plan};
use crate::work::versioned;

/// How far the upgrade has come.
#[derive(Default)]
pub(super) struct Upgrade {
    /// Processes that start from now on run the newer program.
    is_deployed: Arc<AtomicBool>,
    /// Each ends with its actor's number, if that was created.
    creations: Vec<JoinHandle<Option<u64>>>,
    created: Vec<u64>,
}

impl Upgrade {
    /// Gives each peer the program that is deployed when it starts.
    pub(super) fn setup(&self, plan: &Plan) -> impl Fn(Builder) -> Builder + use<> {
        let is_planned = plan.steps.iter().any(|step| matches!(step.fault, Fault::Upgrade { .. }));
        let is_deployed = self.is_deployed.clone();
        move |peer| match is_planned {
            true => versioned::hosted_by(peer, is_deployed.load(Ordering::Relaxed)),
            false => peer,
        }
    }

    /// The actors of the newer program whose creation was acknowledged.
    pub(super) async fn actors(&mut self) -> Vec<u64> {
        for creation in std::mem::take(&mut self.creations) {
            self.created.extend(creation.await.ok().flatten());
        }
        self.created.clone()
    }
}

impl Stage {
    /// Restarts a machine with the newer program, which creates an actor. The others get it with their next start.
    pub(super) async fn upgrade(&mut self, at: usize) {
        self.upgrade.is_deployed.store(true, Ordering::Relaxed);
        self.kill(at);
        self.bring_back(at, Back::Disk).await;
        if !self.running[at] {
            return;
        }
        let (peer, number, patience) = (self.cluster.peer(at).clone(), self.struck, self.patience());
        self.upgrade.creations.push(self.cluster.process(at).spawn(async move {
            peer.joined(patience).await.ok()?;
            versioned::create(&peer, number).await.ok().map(|()| number)
        }));
    }
}
