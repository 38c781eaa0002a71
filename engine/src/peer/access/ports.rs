//! Where the other peers accept clients. Each process is asked once, and again after a while if it named no port: it
//! may just have been starting, or be of a release that has none.

use std::sync::{Arc, Mutex};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::client::protocol::PeerPort;
use crate::id::{Incarnation, NodeId};
use crate::limits::{CLIENT_PORTS_KEPT, CLIENT_PORTS_TOLD, MAX_MEMBERS};
use crate::peer::shared::Shared;
use crate::protocol::state::Member;
use crate::transport::{Dest, Lane, RequestError};
use crate::util::collections::VecMap;
use crate::util::lock::lock;
use crate::wire::{Answer, Request};

/// What was found out.
#[derive(Default)]
pub(super) struct OtherPorts {
    known: Mutex<VecMap<Incarnation, KnownPort>>,
    /// One of those that were asked has answered, or did not in time.
    answered: Notify,
}

enum KnownPort {
    Port(PeerPort),
    /// It is being asked since then.
    Asked(Instant),
    /// It accepts no clients, as it said then.
    Nothing(Instant),
}

impl OtherPorts {
    /// What is known of a process, or that it is to be asked, by whoever hears that.
    fn get(&self, process: Incarnation) -> Result<Option<PeerPort>, ToBeAsked> {
        let mut known = lock(&self.known);
        match known.get(&process) {
            Some(KnownPort::Port(port)) => return Ok(Some(port.clone())),
            Some(KnownPort::Asked(at) | KnownPort::Nothing(at)) if at.elapsed() < CLIENT_PORTS_KEPT => {
                return Ok(None);
            }
            _ => {}
        }
        if known.len() >= MAX_MEMBERS {
            known.clear();
        }
        known.insert(process, KnownPort::Asked(Instant::now()));
        Err(ToBeAsked)
    }

    /// Waits for the answers of those that are being asked, by whomever.
    async fn all_answered(&self, processes: &[Incarnation]) {
        let is_asked = |process| matches!(lock(&self.known).get(process), Some(KnownPort::Asked(_)));
        loop {
            let answered = self.answered.notified();
            if !processes.iter().any(is_asked) {
                return;
            }
            answered.await;
        }
    }
}

struct ToBeAsked;

impl Shared {
    /// Where the host of an actor accepts clients, if that is known by now.
    pub(super) fn port_of(self: &Arc<Self>, process: Incarnation) -> Option<PeerPort> {
        let port = self.client_port.get()?;
        port.others.get(process).unwrap_or_else(|ToBeAsked| {
            // Not within the question of a client, which may go away.
            let shared = self.clone();
            port.tasks.spawn(async move { shared.ask_for_port(process).await });
            None
        })
    }

    /// All ports for clients, this peer's own first.
    pub(super) async fn all_ports(self: &Arc<Self>) -> Vec<PeerPort> {
        let Some(port) = self.client_port.get() else { return vec![] };
        let me = self.own.incarnation();
        let others = |(_, m): (&NodeId, &Member)| (Some(m.incarnation) != me).then_some(m.incarnation);
        let others: Vec<_> = self
            .own
            .state(|s| s.living().filter_map(others).take(CLIENT_PORTS_TOLD).collect())
            .unwrap_or_default();
        others.iter().for_each(|process| drop(self.port_of(*process)));
        // Many clients may ask at once, and who hears of this peer only is lost without it.
        drop(timeout(self.own.timing.heartbeat * 2, port.others.all_answered(&others)).await);
        let others = others.into_iter().filter_map(|process| self.port_of(process));
        self.own_port().into_iter().chain(others).collect()
    }

    pub(super) fn own_port(&self) -> Option<PeerPort> {
        Some(PeerPort {
            node: self.own.node.clone(),
            addr: self.client_port.get()?.addr,
            process: self.own.incarnation(),
            applied: Some(self.own.applied_index()),
        })
    }

    async fn ask_for_port(&self, process: Incarnation) {
        let Some(port) = self.client_port.get() else { return };
        let found = self.find_port(process).await;
        let mut known = lock(&port.others.known);
        match found {
            Some(found) => drop(known.insert(process, found)),
            None => drop(known.remove(&process)),
        }
        drop(known);
        port.others.answered.notify_waiters();
    }

    /// What a process says of its port; none if it is gone, or does not answer.
    async fn find_port(&self, process: Incarnation) -> Option<KnownPort> {
        let member = |(node, m): (&NodeId, &Member)| (node.clone(), m.addr);
        let (node, addr) = self.own.state(|s| s.member_of(process).map(member)).flatten()?;
        let dest = Dest { node_id: Some(node.clone()), addr, incarnation: Some(process) };
        match self.rpc.ask(&dest, &Request::ClientPort, Lane::Control, self.own.answer_timeout()).await {
            Ok(Answer::ClientPort(Some(addr))) => {
                Some(KnownPort::Port(PeerPort { node, addr, process: Some(process), applied: None }))
            }
            // Those of an earlier release know no such request.
            Ok(_) | Err(RequestError::Refused(_)) => Some(KnownPort::Nothing(Instant::now())),
            Err(_) => None,
        }
    }
}
