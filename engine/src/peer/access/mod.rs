//! The port for programs outside the cluster: a socket and a thread of its own, so that whatever comes there delays no
//! heartbeat and no other peer.
//!
//! - `calls`: a client's message goes into the mailbox of an actor that runs here, or is passed on (`ports`: whose
//!   client learns where to send the next one)
//! - `actors`: what clients let actors do beside that: begin, end, run again, go elsewhere
//! - `load`: how much of that may be under way
//! - `permission`: whether a client may use an actor
//! - `questions`: what people and programs ask who run a cluster, or look at it
//! - `sessions`: reliable messages of programs outside

mod actors;
mod calls;
mod load;
mod permission;
mod ports;
mod questions;
mod sessions;

use bytes::Bytes;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use tokio::runtime::{Handle, Runtime};

use crate::client::farewell;
use crate::client::protocol::{Asked, answer};
use crate::error::{CallError, Reason};
use crate::id::NodeId;
use crate::identity::{Identity, Role};
use crate::limits::DEFAULT_CALL_DEADLINE;
use crate::peer::Peer;
use crate::peer::access::load::ClientLoad;
use crate::peer::access::ports::OtherPorts;
use crate::peer::builder::StartError;
use crate::peer::shared::Shared;
use crate::task::Spawner;
use crate::transport::{
    FramedStream, Hello, Lane, Refusal, Remote, Reply, RequestHandler, Transport, TransportConfig,
    TransportError,
};
use crate::util::lock::lock;

impl Peer {
    /// Returns the address on which this peer accepts [clients](crate::Client), or `None` if it accepts none. See
    /// [`Builder::clients`](crate::Builder::clients).
    pub fn client_addr(&self) -> Option<SocketAddr> {
        self.shared.client_port.get().map(|port| port.addr)
    }
}

/// Where a peer accepts clients.
pub(crate) struct ClientPort {
    transport: Transport,
    /// What other peers tell clients of it.
    addr: SocketAddr,
    others: OtherPorts,
    load: Arc<ClientLoad>,
    /// Calls whose replies may be deferred. They are counted separately, so that they cannot keep other calls out.
    deferred: Arc<ClientLoad>,
    /// Where its tasks run.
    tasks: Spawner,
    /// None if that is its peer's.
    own: Mutex<Option<Runtime>>,
}

impl ClientPort {
    /// Begins to accept clients.
    ///
    /// # Errors
    /// If the address cannot be used, or the machine refuses a thread.
    pub(super) fn open(shared: &Arc<Shared>, config: TransportConfig) -> Result<Self, StartError> {
        let own = match config.network {
            Some(_) => None,
            None => Some(thread_for(shared).map_err(|e| StartError::Machine(e.to_string()))?),
        };
        let runtime = own.as_ref().map_or_else(Handle::current, |own| own.handle().clone());
        let _inside = runtime.enter();
        let transport = match Transport::bind(config, Arc::new(ClientServer(Arc::downgrade(shared)))) {
            Ok(transport) => transport,
            Err(error) => {
                // Dropping a runtime in async code panics.
                if let Some(own) = own {
                    own.shutdown_background();
                }
                return Err(error.into());
            }
        };
        let mut addr = transport.advertised_addr();
        if let Some(own) = shared.rpc.transport().filter(|_| addr.ip().is_unspecified()) {
            addr.set_ip(own.advertised_addr().ip());
        }
        let (others, tasks) = (OtherPorts::default(), Spawner::on(runtime.clone()));
        Ok(Self {
            transport,
            addr,
            others,
            load: Arc::default(),
            deferred: Arc::default(),
            tasks,
            own: Mutex::new(own),
        })
    }

    /// Where it is, as other peers tell it to clients.
    pub(super) fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// See [`Peer::set_identity`].
    pub(super) fn set_identity(&self, identity: &Identity) -> Result<(), TransportError> {
        self.transport.set_identity(identity)
    }

    /// A runtime must not wait for its threads where others wait for it.
    fn end_thread(&self) {
        if let Some(own) = lock(&self.own).take() {
            own.shutdown_background();
        }
    }

    /// Ends as a killed process does.
    #[cfg(feature = "testing")]
    pub(super) fn kill(&self) {
        self.transport.kill();
        self.end_thread();
    }
}

impl Drop for ClientPort {
    /// For a peer that nobody shut down.
    fn drop(&mut self) {
        self.end_thread();
    }
}

impl Shared {
    /// Answers clients what can be answered, tells them where others are, and ends their port.
    pub(super) async fn dismiss_clients(self: &Arc<Self>) {
        let Some(port) = self.client_port.get() else { return };
        let ports = if port.transport.accepted() > 0 { self.all_ports().await } else { vec![] };
        let others = ports.into_iter().skip(1).map(|other| other.addr);
        port.transport.shutdown_with(farewell::write(others).as_bytes()).await;
        port.end_thread();
    }
}

/// One thread: clients may keep it busy, and no more.
fn thread_for(shared: &Shared) -> std::io::Result<Runtime> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .max_blocking_threads(1)
        .thread_name(format!("clients-{}", shared.own.node))
        .on_thread_start(crate::log::mark_library_thread)
        .enable_all()
        .build()
}

/// The peer as clients see it.
struct ClientServer(Weak<Shared>);

impl RequestHandler for ClientServer {
    fn on_hello(&self, _: &Hello) -> Result<(), Refusal> {
        match self.0.upgrade() {
            Some(_) => Ok(()),
            None => Err(Refusal::Overloaded),
        }
    }

    fn on_request(&self, _: &Arc<Remote>, _: Lane, _: Bytes, reply: Reply) {
        // Nobody may do anything here whose role is not known.
        reply.refuse(&Refusal::Malformed);
    }

    fn on_request_as(&self, role: Role, from: &Arc<Remote>, _: Lane, body: Bytes, mut reply: Reply) {
        let from = Asker { role, name: from.hello.node_id.clone() };
        let Some(shared) = self.0.upgrade() else { return };
        match Asked::read(&body) {
            Ok(Asked::Call(call)) => shared.on_client_call(&from, &call, reply),
            Ok(Asked::Question(question)) => {
                let task = shared.clone();
                let Some(port) = shared.client_port.get() else { return };
                let admitted = match question.long_poll() {
                    Some(wait) => port
                        .admit_deferred(body.len(), wait + DEFAULT_CALL_DEADLINE, &mut reply)
                        .map(|()| None),
                    None => port.admit(body.len(), &reply).map(Some),
                };
                let share = match admitted {
                    Ok(share) => share,
                    Err(why) => return reply.send(answer(Err(why), None)),
                };
                let caller = reply.caller();
                port.tasks.spawn(async move {
                    let host = OnceLock::new();
                    tokio::select! {
                        biased;
                        answered = task.answer_client(from, question, &host) => {
                            reply.send(answer(answered, host.get()));
                        }
                        () = caller.gone() => {}
                    }
                    drop(share);
                });
            }
            // One of a later release may be at the other end.
            Err(e) => {
                let why = format!("{e}; this peer may run an older release than the client");
                reply.send(answer(Err(CallError::not_executed(Reason::Codec(why))), None));
            }
        }
    }

    fn on_stream(&self, _: &Arc<Remote>, _: Bytes, _: FramedStream) {}
}

/// Who asks, as the certificate says.
struct Asker {
    role: Role,
    name: NodeId,
}

/// An error if a certificate is not for that.
fn allow(from: &Asker, least: Role, what: &str) -> Result<(), CallError> {
    if from.role >= least {
        return Ok(());
    }
    let why = format!(
        "{what} requires a certificate with the role {least}, but the certificate of {} has the role {}",
        from.name,
        from.role.label()
    );
    Err(CallError::not_executed(Reason::NotAllowed(why)))
}
