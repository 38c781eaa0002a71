//! Sessions of programs outside the cluster. Their messages wait in the program, so every peer can bring them.

use standin_core::ActorIdExt;
use std::sync::{Arc, OnceLock};

use crate::actor::{ReliableLink, Resolved};
use crate::client::protocol::{Delivered, PeerPort};
use crate::clock::moment;
use crate::error::{CallError, Reason, unavailable};
use crate::id::ActorId;
use crate::identity::Role;
use crate::limits::{DEFAULT_CALL_DEADLINE, MAX_PARCELS};
use crate::peer::access::{Asker, allow};
use crate::peer::calls::delivery::ReliableDelivery;
use crate::peer::rpc::propose::undecided_read;
use crate::peer::shared::Shared;
use crate::protocol::command::Command;
use crate::protocol::reliable::{MessageSource, ReliableBatch, SenderStanding};

impl Asker {
    /// Whose a session is can be seen by the upper half of its nonce in the log, a hash of role and name.
    fn mark(&self) -> u64 {
        let hash = blake3::hash(format!("{}/{}", self.role, self.name).as_bytes());
        let (first, _) = hash.as_bytes().split_first_chunk().unwrap_or((&[0; 8], &[]));
        u64::from_be_bytes(*first)
    }

    fn nonce(&self, number: u64) -> u128 {
        u128::from(self.mark()) << 64 | u128::from(number)
    }

    fn has_begun(&self, session: u64, nonce: u128) -> Result<(), CallError> {
        if nonce >> 64 == u128::from(self.mark()) {
            return Ok(());
        }
        let why = format!("session {session} was opened by another client; this client is {}", self.name);
        Err(CallError::not_executed(Reason::NotAllowed(why)))
    }
}

impl Shared {
    pub(super) async fn open_client_session(&self, from: &Asker, number: u64) -> Result<u64, CallError> {
        allow(from, Role::Client, "opening a session")?;
        let by = self.as_member()?;
        let command = Command::OpenSession { by, nonce: from.nonce(number), resume: None };
        let session = self.propose_session(command).await?;
        self.dropped.keep(session, 0, self.own.now());
        Ok(session)
    }

    /// Makes sure that the log has the session as this peer's, which sees to its end when its client is gone.
    pub(super) async fn keep_client_session(
        self: &Arc<Self>,
        from: &Asker,
        session: u64,
        generation: Option<u64>,
        number: u64,
    ) -> Result<u64, CallError> {
        allow(from, Role::Client, "using a session")?;
        let by = self.as_member()?;
        self.reads.catch_up(moment(DEFAULT_CALL_DEADLINE)).await.map_err(undecided_read)?;
        let found =
            self.own.state(|s| s.sessions.get(&session).map(|s| (s.by, s.nonce, s.extension.generation)));
        let (host, nonce, current) = found.flatten().ok_or(CallError::not_executed(Reason::NoSuchSession))?;
        from.has_begun(session, nonce)?;
        let generation = if host == by && generation == Some(current) {
            current
        } else {
            let generation = generation.unwrap_or(current);
            let nonce = from.nonce(number);
            self.propose_session(Command::ResumeSession { by, nonce, session, generation }).await?
        };
        self.dropped.keep(session, generation, self.own.now());
        Ok(generation)
    }

    pub(super) async fn end_client_session(
        self: Arc<Self>,
        from: &Asker,
        session: u64,
        generation: u64,
        number: u64,
    ) -> Result<(), CallError> {
        // Only who has it in the log may end it.
        let generation = self.keep_client_session(from, session, Some(generation), number).await?;
        self.close_session(session, generation).await
    }

    /// Which life the receiver of a client's messages is in. It may come into being because of them.
    pub(super) async fn resolve_for_client(
        self: &Arc<Self>,
        from: &Asker,
        actor: ActorId,
        host: &OnceLock<PeerPort>,
    ) -> Result<Option<u64>, CallError> {
        self.may_send(from, &actor, host)?;
        match ReliableDelivery(Arc::downgrade(&self.calls)).resolve_receiver(actor).await {
            Resolved::Life(life) => Ok(Some(life)),
            Resolved::NoSuchActor => Ok(None),
            Resolved::Later => Err(unavailable("the state of the session cannot be determined right now")),
        }
    }

    /// Brings a client's messages to their receiver, wherever that is.
    pub(super) async fn deliver_for_client(
        self: &Arc<Self>,
        from: &Asker,
        batch: ReliableBatch,
        host: &OnceLock<PeerPort>,
    ) -> Result<Delivered, CallError> {
        self.may_send(from, &batch.to, host)?;
        let MessageSource::Client(session) = batch.from else {
            return Err(CallError::not_executed(Reason::Codec(
                "a client can send reliable messages only through a session".into(),
            )));
        };
        if batch.items.len() > MAX_PARCELS {
            let why = format!("more than {MAX_PARCELS} messages in one request");
            return Err(CallError::not_executed(Reason::Codec(why)));
        }
        let standing = self.calls.standing(&batch.from);
        let nonce = self.own.state(|s| s.sessions.get(&session).map(|session| session.nonce)).flatten();
        match (standing, nonce) {
            (SenderStanding::Current(current), _) if current > batch.extension.generation => {
                return Err(CallError::not_executed(Reason::SessionTaken));
            }
            (SenderStanding::Over, _) => return Err(CallError::not_executed(Reason::NoSuchSession)),
            (SenderStanding::Current(_), Some(nonce)) => from.has_begun(session, nonce)?,
            // This peer has not heard of it yet.
            (SenderStanding::Current(_) | SenderStanding::NotYet, _) => return Ok(Delivered::Later),
        }
        let (to, last) = (batch.to.clone(), batch.items.last().map_or(0, |last| last.seq));
        let receipt = self.calls.deliver(batch, true).await;
        let process = self.own.state(|s| s.actors.line(&to)?.host).flatten();
        let elsewhere = process.filter(|process| Some(*process) != self.own.incarnation());
        if let Some(port) = elsewhere.and_then(|process| self.port_of(process)) {
            drop(host.set(port));
        }
        Ok(Delivered::told(receipt, last))
    }

    /// Whether a client may send to an actor; and who knows that, if this peer does not.
    fn may_send(
        self: &Arc<Self>,
        from: &Asker,
        to: &ActorId,
        host: &OnceLock<PeerPort>,
    ) -> Result<(), CallError> {
        self.may_call(from, to.name()).map_err(|why| {
            let (why, port) = self.refer(why, to.name());
            if let Some(port) = port {
                drop(host.set(port));
            }
            why
        })
    }
}
