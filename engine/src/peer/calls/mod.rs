//! Calls to actors, wherever they run.
//!
//! - `call`: what users do, and the short way to an actor that runs here
//! - `attempts`: the long way, for all kinds of messages: one attempt after the other, until one comes to something
//! - `route`: where the next attempt goes; `remote_call`: one at another peer; `flow_control`: how many there may be
//! - `order`: keeps abandoned calls from taking effect after later ones
//! - `coarse_timer`: deadlines of those who wait for an actor of this peer
//! - `delivery`: reliable messages, a batch at a time; `postponed`: those that need a newer program
//! - `read`, `late`: messages that may run twice, and those whose reply may come late
//! - `scope`: the plain calls that a task depends on; `confirmation`: whether their effects are durable
//! - `escalation`: when such calls are sent as durable calls instead
//! - `dead_actors`: calls to actors that are lost or have failed

pub(crate) mod attempts;
pub(crate) mod call;
pub(crate) mod coarse_timer;
pub(crate) mod confirmation;
pub(crate) mod dead_actors;
pub(crate) mod delivery;
mod escalation;
pub(crate) mod flow_control;
mod late;
pub(crate) mod order;
pub(crate) mod postponed;
mod read;
pub(crate) mod remote_call;
pub(crate) mod route;
pub(crate) mod scope;
pub(crate) mod stalled_receivers;

use futures_util::future::BoxFuture;
use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::actor::Host;
use crate::actor::call_stamps::CallStamps;
use crate::error::CallError;
use crate::id::ActorId;
use crate::limits::MAX_HELD_CALLS;
use crate::peer::calls::coarse_timer::CoarseTimer;
use crate::peer::calls::confirmation::Confirmations;
use crate::peer::calls::dead_actors::DeadActors;
use crate::peer::calls::flow_control::FlowControl;
use crate::peer::calls::order::CallOrder;
use crate::peer::calls::postponed::PostponedReports;
use crate::peer::calls::scope::CallScopes;
use crate::peer::calls::stalled_receivers::StalledReceiver;
use crate::peer::hosting::Hosting;
use crate::peer::leader::linearizable_read::LinearizableReads;
use crate::peer::own_process::OwnProcess;
use crate::peer::rpc::client::RpcClient;

/// Brings actors into being that are called and do not exist.
pub(crate) trait CreateOnCall: Send + Sync {
    /// An error if there is none, and none is to be. If `message` is given, the kind must handle it.
    fn create<'a>(
        &'a self,
        actor: &'a ActorId,
        message: Option<&'a str>,
        end: Instant,
    ) -> BoxFuture<'a, Result<(), CallError>>;
}

/// What calls need of their peer. See the module.
pub(crate) struct Calls {
    pub(crate) own: Arc<OwnProcess>,
    /// What runs here: for all who look at every call.
    pub(crate) host: Arc<Host>,
    pub(crate) rpc: Arc<RpcClient>,
    pub(crate) reads: Arc<LinearizableReads>,
    pub(crate) hosting: Arc<Hosting>,
    pub(crate) on_call: Box<dyn CreateOnCall>,
    /// How many requests one actor may have under way to one process.
    pub(crate) flow_control: FlowControl,
    /// Who waits here for an actor of this peer.
    pub(crate) timer: CoarseTimer,
    /// Calls that wait here for actors that are away.
    pub(crate) held: Semaphore,
    /// The number of this peer's program.
    pub(crate) program: u64,
    pub(crate) postponed: PostponedReports,
    pub(crate) stalled_receiver: StalledReceiver,
    pub(crate) dead_actors: DeadActors,
    pub(crate) scopes: CallScopes,
    pub(crate) confirmations: Confirmations,
    pub(crate) stamps: CallStamps,
    pub(crate) order: CallOrder,
}

impl Calls {
    /// How many calls wait here for actors that are away.
    pub(crate) fn held(&self) -> usize {
        MAX_HELD_CALLS.saturating_sub(self.held.available_permits())
    }
}
