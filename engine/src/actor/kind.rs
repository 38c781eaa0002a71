//! What a peer can host: kinds of actors, and the messages that each handles.

use std::any::{Any, TypeId};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::actor::api::{Actor, Handler, Message};
use crate::actor::catch_panic::begin_caught;
use crate::actor::codec::{CodecError, StateError, decode_state, encode_state};
use crate::actor::context::Context;
use crate::actor::copies::{Copies, PolicyChoices, PolicyDefaults};
use crate::actor::instance::{ActorInstance, TypedInstance};
use crate::actor::mailbox::{Letter, Readers};
use crate::actor::policy::{FailoverPolicy, Policy};
use crate::actor::resources::ResourceType;
use crate::actor::supervise::Revived;
use crate::limits::{MAX_KIND_BYTES, MAX_KINDS, MAX_MAILBOX, MAX_MESSAGE_NAME_BYTES, MAX_MESSAGES_PER_KIND};
use crate::protocol::values::VALUE_KIND;
use crate::util::collections::VecMap;

/// The reason why a kind could not be registered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KindError {
    /// The kind's name is empty or longer than 64 bytes.
    #[error("the kind name {0:?} must be 1 to {MAX_KIND_BYTES} bytes long")]
    KindName(&'static str),
    /// A message's name is empty or longer than 128 bytes.
    #[error("the message name {1:?} of kind {0} must be 1 to {MAX_MESSAGE_NAME_BYTES} bytes long")]
    MessageName(&'static str, &'static str),
    /// Two kinds have the same name.
    #[error("two kinds are named {0}")]
    TwoKinds(&'static str),
    /// Two messages of the same kind have the same name.
    #[error("kind {0} handles two messages named {1}")]
    TwoMessages(&'static str, &'static str),
    /// The peer has more than 1,024 kinds.
    #[error("more than {MAX_KINDS} kinds are registered")]
    ManyKinds,
    /// The kind handles more than 1,024 message types.
    #[error("kind {0} handles more than {MAX_MESSAGES_PER_KIND} messages")]
    ManyMessages(&'static str),
}

/// A builder for a kind. Use it to register every message that other peers may send to actors of this kind.
pub struct KindOf<A: Actor> {
    table: HandlerTable,
    needed: Vec<ResourceType>,
    fault: Option<KindError>,
    make: Option<Make<A>>,
    on_call: Option<OnCall>,
    is_private: bool,
    chosen: PolicyChoices,
}

/// Makes an actor from its key. Its panics are caught where it is called, and leave nothing behind.
type Make<A> = AssertUnwindSafe<Box<dyn Fn(&str) -> A + Send + Sync>>;

/// Whether an actor has capacity for a reliable message with the given name. The flag is set if a subscription of the
/// sender waits behind the message.
type AcceptCheck = AssertUnwindSafe<Box<dyn Fn(&dyn ActorInstance, &str, bool) -> bool + Send + Sync>>;

/// How often a call may bring an actor of one name into being.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnCall {
    /// Not after it was stopped.
    Once,
    Always,
}

impl<A: Actor> KindOf<A> {
    /// Creates actors of this kind on demand: calling an actor that does not exist creates it. `make` receives the key
    /// and returns the initial state. Concurrent callers all reach the same actor, which is placed as with
    /// [`Placement::Spread`](crate::Placement::Spread).
    ///
    /// Any call with a message that the kind handles creates the actor, even a read. A call with any other message does
    /// not. A reliable message always creates its receiver, and becomes a dead letter if the kind does not handle it.
    /// If that creation panics five times, the waiting messages are reported as undelivered. The actor exists until it
    /// is stopped.
    ///
    /// A call does not recreate an actor that was [stopped](crate::Peer::stop). It fails with
    /// [`Reason::NoSuchActor`](crate::Reason::NoSuchActor) until you [create](crate::Peer::create) the actor
    /// explicitly. The cluster remembers at least the last 1,000,000 such names, across all kinds. It eventually
    /// forgets older ones, and a call to one of those creates a new actor. Use [`KindOf::created_on_call`] if calls
    /// should always recreate stopped actors.
    ///
    /// ```
    /// # use standin_engine as standin;
    /// # use serde::{Deserialize, Serialize};
    /// # use standin::actor::{Actor, Kind};
    /// # #[derive(Serialize, Deserialize)]
    /// # struct Player { name: String, points: u64 }
    /// # impl Actor for Player { const KIND: &'static str = "player"; }
    /// let players = Kind::of::<Player>()
    ///     .created_on_first_call(|key| Player { name: key.to_owned(), points: 0 });
    /// ```
    #[must_use]
    pub fn created_on_first_call(self, make: impl Fn(&str) -> A + Send + Sync + 'static) -> Self {
        Self { make: Some(AssertUnwindSafe(Box::new(make))), on_call: Some(OnCall::Once), ..self }
    }

    /// Like [`KindOf::created_on_first_call`], but a call also creates a new actor if the previous one was stopped.
    #[must_use]
    pub fn created_on_call(self, make: impl Fn(&str) -> A + Send + Sync + 'static) -> Self {
        Self { make: Some(AssertUnwindSafe(Box::new(make))), on_call: Some(OnCall::Always), ..self }
    }

    /// Allows only members of the cluster to call actors of this kind. Calls from clients are rejected.
    ///
    /// Clients cannot create, stop or watch them either. Every peer that registers the kind must mark it private. Kinds
    /// whose names start with `standin.` belong to the library and are always private.
    #[must_use]
    pub fn private(self) -> Self {
        Self { is_private: true, ..self }
    }

    /// Sets how many copies of this kind's checkpoints are stored. It overrides [`Policy::copies`] and
    /// [`Builder::default_copies`](crate::Builder::default_copies).
    #[must_use]
    pub fn copies(mut self, copies: Copies) -> Self {
        self.chosen.copies = Some(copies);
        self
    }

    /// Sets the failover policy of this kind's actors that this peer creates. It overrides [`Policy::down`] and
    /// [`Builder::default_failover`](crate::Builder::default_failover), so it can keep actors on their home nodes
    /// whatever the peer's default is.
    #[must_use]
    pub fn failover(mut self, failover: FailoverPolicy) -> Self {
        self.chosen.failover = Some(failover);
        self
    }

    /// Applies backpressure: a reliable message stays with its sender, which retries, while `accepts` returns false.
    pub(crate) fn accepting(mut self, accepts: fn(&A, &Context<A>, &str, bool) -> bool) -> Self {
        self.table.accepts = Some(AssertUnwindSafe(Box::new(move |instance, name, precedes_barrier| {
            let typed = (instance as &dyn Any).downcast_ref::<TypedInstance<A>>();
            typed.is_none_or(|typed| accepts(&typed.actor, &typed.ctx, name, precedes_barrier))
        })));
        self
    }

    /// Registers a message type. An invalid or duplicate name is reported when the kind is registered.
    #[must_use]
    pub fn handles<M: Message>(mut self) -> Self
    where
        A: Handler<M>,
    {
        if M::NAME.is_empty() || M::NAME.len() > MAX_MESSAGE_NAME_BYTES {
            self.fault.get_or_insert(KindError::MessageName(A::KIND, M::NAME));
        }
        if !self.table.insert(M::NAME, TypeId::of::<Letter<A, M>>(), Readers::of::<A, M>()) {
            self.fault.get_or_insert(KindError::TwoMessages(A::KIND, M::NAME));
        }
        if self.table.len() > MAX_MESSAGES_PER_KIND {
            self.fault.get_or_insert(KindError::ManyMessages(A::KIND));
        }
        self
    }

    /// Registers the messages that `#[standin::actor]` generated from the actor's methods.
    #[must_use]
    pub fn methods(self) -> Self
    where
        A: Methods,
    {
        A::describe(self)
    }

    /// Declares that the actor's handlers use a [resource](crate::Builder::resource) of type `T`. A peer without that
    /// resource then fails at startup, instead of at the first message that needs it.
    #[must_use]
    pub fn needs<T: Any + Send + Sync>(mut self) -> Self {
        self.needed.push(ResourceType::of::<T>());
        self
    }
}

/// An actor whose messages were generated from its methods. The `#[standin::actor]` attribute (feature `macros`)
/// implements this trait, and [`KindOf::methods`] uses it.
pub trait Methods: Actor {
    /// Registers each generated message with the kind.
    fn describe(kind: KindOf<Self>) -> KindOf<Self>;
}

/// A type-erased description of an actor type, which a peer needs in order to host actors of that type.
#[derive(Clone)]
pub struct Kind {
    name: &'static str,
    version: u32,
    policy: Policy,
    needed: Vec<ResourceType>,
    fault: Option<KindError>,
    on_call: Option<OnCall>,
    is_private: bool,
    /// What overrides `policy`. Registration adds the peer's defaults.
    chosen: PolicyChoices,
    reader: Arc<dyn StateReader>,
    counters: Arc<KindCounters>,
    /// Where its actors run, if not on the runtime that started the peer.
    pub(crate) runtime: Option<crate::task::Spawner>,
}

impl Kind {
    /// Returns a builder for the kind of the actor type `A`.
    pub fn of<A: Actor>() -> KindOf<A> {
        let named = (1..=MAX_KIND_BYTES).contains(&A::KIND.len());
        let fault = (!named).then_some(KindError::KindName(A::KIND));
        KindOf {
            table: HandlerTable::new(A::KIND, A::MAILBOX),
            needed: vec![],
            fault,
            make: None,
            on_call: None,
            is_private: false,
            chosen: PolicyChoices::default(),
        }
    }

    /// Returns the kind's name.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Returns the version of the state format that this program writes.
    pub fn version(&self) -> u32 {
        self.version
    }

    /// Returns the kind's policy for checkpoints, replication and failover, as [`Actor::policy`] declares it.
    pub fn policy(&self) -> Policy {
        self.policy
    }

    /// The policy with all overrides applied, and with `copies` encoded as checkpoints record it.
    pub(crate) fn effective_policy(&self) -> Policy {
        let copies = self.chosen.copies.unwrap_or(Copies::Count(self.policy.copies));
        let down = self.chosen.failover.unwrap_or(self.policy.down);
        Policy { copies: copies.encoded(), down, ..self.policy }
    }

    /// The types of the resources that its handlers use.
    pub(crate) fn needed(&self) -> &[ResourceType] {
        &self.needed
    }

    /// What its actors have done where it is registered.
    pub(crate) fn counters(&self) -> &KindCounters {
        &self.counters
    }

    /// Whether it handles messages of that name.
    pub(crate) fn handles(&self, message: &str) -> bool {
        self.table().get(message).is_some()
    }

    pub(super) fn table(&self) -> &Arc<HandlerTable> {
        self.reader.table()
    }

    /// An error if states of this version are too new for this program.
    pub(crate) fn check_version(&self, found: u32) -> Result<(), StateError> {
        if found > self.reader.reads_up_to() {
            return Err(StateError::Newer { found, current: self.version });
        }
        Ok(())
    }

    /// Whether calls may bring its actors into being.
    pub(crate) fn on_call(&self) -> Option<OnCall> {
        self.on_call
    }

    /// Whether only members may call its actors.
    pub(crate) fn is_private(&self) -> bool {
        self.is_private
    }

    /// The state of an actor that is called and does not exist, if its kind knows one.
    pub(crate) fn make(&self, key: &str) -> Option<Result<Vec<u8>, CodecError>> {
        self.reader.make(key)
    }

    pub(super) fn revive(&self, version: u32, state: &[u8]) -> Result<Box<dyn Revived>, StateError> {
        self.reader.revive(version, state)
    }
}

impl<A: Actor> From<KindOf<A>> for Kind {
    fn from(of: KindOf<A>) -> Self {
        let KindOf { table, needed, fault, make, on_call, is_private, chosen } = of;
        let reader = Arc::new(TypedReader { table: Arc::new(table), make });
        let policy = A::policy();
        let (name, version, counters) = (A::KIND, A::VERSION, Arc::default());
        let chosen = chosen.or(PolicyChoices::declared_in(policy));
        Self {
            name,
            version,
            policy,
            needed,
            fault,
            on_call,
            is_private,
            chosen,
            reader,
            counters,
            runtime: None,
        }
    }
}

/// Turns bytes back into an actor of the type that was registered.
trait StateReader: Send + Sync {
    fn table(&self) -> &Arc<HandlerTable>;
    fn reads_up_to(&self) -> u32;
    fn make(&self, key: &str) -> Option<Result<Vec<u8>, CodecError>>;
    fn revive(&self, version: u32, state: &[u8]) -> Result<Box<dyn Revived>, StateError>;
}

struct TypedReader<A: Actor> {
    table: Arc<HandlerTable>,
    make: Option<Make<A>>,
}

impl<A: Actor> StateReader for TypedReader<A> {
    fn table(&self) -> &Arc<HandlerTable> {
        &self.table
    }

    fn reads_up_to(&self) -> u32 {
        A::VERSION.max(A::READS_UP_TO)
    }

    fn make(&self, key: &str) -> Option<Result<Vec<u8>, CodecError>> {
        let make = self.make.as_ref()?;
        let made =
            begin_caught(|| (make.0)(key)).map_err(|text| CodecError::new(format!("panicked: {text}")));
        Some(made.and_then(|actor| encode_state(&actor)))
    }

    fn revive(&self, version: u32, state: &[u8]) -> Result<Box<dyn Revived>, StateError> {
        Ok(Box::new(decode_state::<A>(version, state)?))
    }
}

/// The registry of the kinds that a peer can host.
#[derive(Clone, Default)]
#[cfg_attr(not(doc), doc(hidden))]
pub struct Kinds {
    by_name: VecMap<&'static str, Kind>,
    defaults: PolicyDefaults,
}

impl Kinds {
    /// An empty set that applies a peer's defaults to the kinds that are added.
    pub(crate) fn with_defaults(defaults: PolicyDefaults) -> Self {
        Self { defaults, ..Self::default() }
    }

    /// The failover policy of new actors of a kind that declares this policy. It need not be registered here.
    pub(crate) fn failover_of(&self, name: &str, declared: Policy) -> FailoverPolicy {
        let unregistered = self.defaults.fill(PolicyChoices::declared_in(declared));
        self.get(name).map_or(unregistered, |kind| kind.chosen).failover.unwrap_or(declared.down)
    }

    /// The copies of a kind's checkpoints.
    pub(crate) fn copies_of(&self, name: &str) -> Copies {
        let chosen = self.get(name).map_or(self.defaults.fill(PolicyChoices::default()), |kind| kind.chosen);
        chosen.copies.unwrap_or(Copies::Majority)
    }

    /// Registers a kind.
    ///
    /// # Errors
    /// Returns [`KindError`], and registers nothing, if a name is taken or invalid, or a limit is exceeded.
    pub fn add(&mut self, kind: impl Into<Kind>) -> Result<(), KindError> {
        let kind = kind.into();
        if let Some(fault) = kind.fault {
            return Err(fault);
        }
        if self.by_name.contains_key(kind.name) {
            return Err(KindError::TwoKinds(kind.name));
        }
        if self.by_name.len() >= MAX_KINDS {
            return Err(KindError::ManyKinds);
        }
        // Another peer may have it as well.
        let mut chosen = self.defaults.fill(kind.chosen);
        chosen.copies = self.defaults.value_copies.filter(|_| kind.name == VALUE_KIND).or(chosen.copies);
        self.by_name.insert(kind.name, Kind { counters: Arc::default(), chosen, ..kind });
        Ok(())
    }

    /// Returns the kind with this name.
    pub fn get(&self, name: &str) -> Option<&Kind> {
        self.by_name.get(name)
    }

    /// All of them, in order of their names.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Kind> {
        self.by_name.values()
    }

    /// Returns the names of all kinds, in sorted order.
    pub fn names(&self) -> impl Iterator<Item = &'static str> + '_ {
        self.by_name.keys().copied()
    }
}

/// The messages that a kind handles: by name for what comes from other peers, by type for what is sent here. Both in
/// order: of few, which is usual, one is found faster so than by a hash.
pub(super) struct HandlerTable {
    readers: Vec<(&'static str, Readers)>,
    /// The types of the [`Letter`]s, which identify both the actor's type and the message's.
    types: Vec<TypeId>,
    pub(super) kind: &'static str,
    /// The capacity of each mailbox, in messages.
    pub(super) capacity: usize,
    /// See [`KindOf::accepting`].
    pub(super) accepts: Option<AcceptCheck>,
}

impl HandlerTable {
    pub(super) fn new(kind: &'static str, capacity: usize) -> Self {
        let capacity = capacity.clamp(1, MAX_MAILBOX);
        Self { readers: Vec::new(), types: Vec::new(), kind, capacity, accepts: None }
    }

    /// Adds a message; false if another one of its name was there, which it replaces.
    pub(super) fn insert(&mut self, name: &'static str, id: TypeId, readers: Readers) -> bool {
        if let Err(at) = self.types.binary_search(&id) {
            self.types.insert(at, id);
        }
        let entry = (name, readers);
        match self.at(name) {
            Ok(at) => {
                self.readers[at] = entry;
                false
            }
            Err(at) => {
                self.readers.insert(at, entry);
                true
            }
        }
    }

    fn at(&self, name: &str) -> Result<usize, usize> {
        self.readers.binary_search_by(|(other, _)| (*other).cmp(name))
    }

    pub(super) fn len(&self) -> usize {
        self.readers.len()
    }

    /// What reads a message of that name.
    pub(super) fn get(&self, name: &str) -> Option<&Readers> {
        self.at(name).ok().map(|at| &self.readers[at].1)
    }

    /// Whether the kind handles it.
    #[inline]
    pub(super) fn has(&self, letter: TypeId) -> bool {
        self.types.binary_search(&letter).is_ok()
    }
}

/// Counts of one kind. Messages are counted by their mailboxes, so that no thread waits for another one's count; here
/// are those of activations that have ended.
#[derive(Debug, Default)]
pub(crate) struct KindCounters {
    pub(super) messages: AtomicU64,
    pub(super) panics: AtomicU64,
    pub(super) checkpoints: AtomicU64,
    pub(super) checkpoint_bytes: AtomicU64,
}

impl KindCounters {
    /// A checkpoint of one of them is durable.
    pub(crate) fn saved(&self, bytes: u64) {
        self.checkpoints.fetch_add(1, Ordering::Relaxed);
        self.checkpoint_bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}
