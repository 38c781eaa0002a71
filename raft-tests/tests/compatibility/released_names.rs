//! Types, traits and functions of the releases, by name: a program written for one must find them in `standin`. It is
//! enough that this compiles. `make check-api` compares what they are.
#![expect(unused_imports, reason = "they only have to be there")]

use standin::actor::{
    Actor, ActorRef, Cause, CodecError, Context, DeadLetter, Down, Gate, GateState, Handler, Host, Kind,
    KindError, KindOf, Kinds, Message, MigrateError, Mode, NewCheckpoint, Observer, Outbox, Outside,
    OutsideDoor, Pending, Policy, Post, Refused, Resolved, Restored, Retired, SaveError, Saver,
    ScheduleError, SendError, Snapshot, Start, StartError, StateError, TimerId, Undelivered, WatchError,
    When, WireReceipt, WireReply, World,
};
use standin::clock::{BootClock, Clock, Mono};
use standin::id::{ActorId, ActorName, ClusterId, Epoch, Incarnation, InvalidName, NodeId, RaftId};
use standin::identity::{Authority, CertificateName, DevAuthority, Identity, IdentityError, Validity};
use standin::store::{
    ChunkDigest, CopyKey, Durable, MemoryStore, Moment, RocksStore, Slot, Store, StoreError, WriteKind,
    Written, durably,
};
use standin::testing::{
    Cluster, Directory, Entry, PATIENCE, Prng, Process, SimClock, SimNetwork, Violation, commit_nothing,
    per_sender_order,
};
use standin::transport::{
    CountersSnapshot, Dest, FramedRecv, FramedSend, FramedStream, Hello, HostTraffic, Lane, LinkTable,
    Network, PROTOCOL_VERSION, Refusal, Remote, Reply, RequestError, StreamError, Traffic, Transport,
    TransportConfig, TransportError, Waiting, Way, Weather,
};
use standin::{
    ActorStatus, Builder, CallError, Change, CreateOptions, Event, LocalActor, LocalContext, LocalHandler,
    LocalRef, MemberStatus, Outcome, Peer, PhaseStatus, Placement, Reason, Sender, Session, SpawnError,
    Standing, Status, Timing, WaitError, Watcher,
};

/// Those that two modules have.
mod others {
    use standin::StartError;
    use standin::testing::{Snapshot, World};
    use standin::transport::Handler;
}

/// The names that 2a3b924 added to the crate's root.
mod since_2a3b924 {
    use standin::{
        __private, ActorChange, Call, Client, Handle, MessageSource, client, job, limits, prelude, report,
    };
}
