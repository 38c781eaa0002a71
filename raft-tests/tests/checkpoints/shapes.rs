//! States and messages of every shape that serde knows: what is durable can be read, and the rest is refused.

use serde::{Deserialize, Serialize};
use standin::actor::{Actor, ActorRef, CheckpointPolicy, Context, Handler, Kind, Message, Policy};
use standin::testing::Cluster;
use standin::{Builder, CallError, Event, Placement, Reason};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use crate::support::{PATIENCE, event, on_either_ground, start};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Seen {
    Never,
    At {
        address: IpAddr,
    },
    /// serde writes this, and cannot read it.
    Sum {
        all: u128,
    },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Place {
    Address(SocketAddr),
    Name(String),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Flat {
    id: u128,
    #[serde(flatten)]
    rest: Rest,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Rest {
    address: IpAddr,
    limit: Option<Option<u32>>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Chain {
    next: Option<Box<Chain>>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Held {
    Nothing,
    Unit(()),
    Twice(Option<Option<u32>>),
    Set(Option<()>),
    Keys(BTreeMap<Option<Option<u8>>, char>),
    Wide(u128, i128),
    Seen(Seen),
    Places(Vec<Place>),
    Flat(Flat),
    Event(Event),
    Chain(Chain),
    Long { filling: Vec<u64>, seen: Seen },
}

#[derive(Serialize, Deserialize)]
struct Vault(Held);

impl Actor for Vault {
    const KIND: &'static str = "vault";
    fn policy() -> Policy {
        Policy { checkpoint: CheckpointPolicy::OnRequest, ..Policy::default() }
    }
}

/// Holds something else. The reply is what it held.
#[derive(Serialize, Deserialize)]
struct Put(Held);

impl Message for Put {
    const NAME: &'static str = "put";
    type Reply = Held;
}

impl Handler<Put> for Vault {
    async fn handle(&mut self, Put(held): Put, _: &mut Context<Self>) -> Held {
        std::mem::replace(&mut self.0, held)
    }
}

/// What it holds.
#[derive(Serialize, Deserialize)]
struct Show;

impl Message for Show {
    const NAME: &'static str = "show";
    type Reply = Held;
}

impl Handler<Show> for Vault {
    async fn handle(&mut self, Show: Show, _: &mut Context<Self>) -> Held {
        self.0.clone()
    }
}

fn vaults(builder: Builder) -> Builder {
    builder.kind(Kind::of::<Vault>().handles::<Put>().handles::<Show>())
}

fn chain(length: usize) -> Chain {
    (0..length).fold(Chain::default(), |next, _| Chain { next: Some(Box::new(next)) })
}

fn at(address: [u8; 4]) -> Seen {
    Seen::At { address: IpAddr::from(address) }
}

fn long(seen: Seen) -> Held {
    Held::Long { filling: (0..10_000).collect(), seen }
}

fn all() -> Vec<Held> {
    let socket: SocketAddr = "10.0.0.7:7001".parse().unwrap();
    let rest = Rest { address: socket.ip(), limit: Some(None) };
    vec![
        Held::Nothing,
        Held::Unit(()),
        Held::Twice(None),
        Held::Twice(Some(None)),
        Held::Twice(Some(Some(7))),
        Held::Set(Some(())),
        Held::Keys([(None, 'a'), (Some(None), 'b'), (Some(Some(1)), 'c')].into()),
        Held::Wide(u128::MAX, i128::MIN),
        Held::Seen(Seen::Never),
        Held::Seen(at([10, 0, 0, 7])),
        Held::Places(vec![Place::Address(socket), Place::Name("there".into())]),
        Held::Flat(Flat { id: 1 << 100, rest }),
        Held::Event(Event::Unreached { addr: socket }),
        Held::Chain(chain(200)),
        long(at([10, 0, 0, 8])),
    ]
}

async fn vault(cluster: &Cluster, on: usize, key: &str, held: Held) -> Result<ActorRef<Vault>, CallError> {
    cluster.peer(on).create(key, Vault(held), Placement::On(cluster.node(on))).await
}

#[test]
fn states_and_messages_of_every_shape_are_the_same_after_a_loss() {
    on_either_ground(async {
        let mut cluster = start(3, vaults).await;
        let (host, from) = (2, 0);
        let mut vaults = vec![];
        for (n, held) in all().into_iter().enumerate() {
            let created = vault(&cluster, host, &format!("new-{n}"), held.clone()).await.unwrap();
            let put = vault(&cluster, host, &format!("put-{n}"), Held::Nothing).await.unwrap();
            let before = cluster.peer(from).ask_durable(&put, Put(held.clone()), PATIENCE).await.unwrap();
            assert_eq!(before, Held::Nothing);
            vaults.push((created, put, held));
        }
        cluster.kill(host);
        cluster.replace(host).await.unwrap();
        for (created, put, held) in &vaults {
            for vault in [created, put] {
                assert_eq!(&cluster.peer(from).ask(vault, Show).await.unwrap(), held);
                assert_eq!(&cluster.peer(host).ask(vault, Show).await.unwrap(), held);
            }
        }
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

/// What cannot be read again is told to everybody whom it concerns, and the last good checkpoint stays.
#[test]
fn what_cannot_be_read_again_never_counts() {
    on_either_ground(async {
        let mut cluster = start(3, vaults).await;
        let (host, from) = (2, 0);
        let good = [Held::Twice(Some(Some(7))), long(Seen::Never)];
        let bad = [Held::Seen(Seen::Sum { all: 5 }), Held::Chain(chain(1100)), long(Seen::Sum { all: 5 })];
        let mut events = cluster.peer(host).events();
        let mut vaults = vec![];
        for (n, bad) in bad.iter().enumerate() {
            let refused = vault(&cluster, host, &format!("bad-{n}"), bad.clone()).await.unwrap_err();
            assert!(refused.is_retry_safe(), "{refused}");
            for good in &good {
                let name = format!("{n}-{}", vaults.len());
                let vault = vault(&cluster, host, &name, good.clone()).await.unwrap();
                let put = cluster.peer(host).ask_durable(&vault, Put(bad.clone()), PATIENCE).await;
                let Err(CallError { reason: Reason::Codec(why), .. }) = put else { panic!("{put:?}") };
                assert!(why.contains("Vault cannot be read back"), "{why}");
                let told = event(&mut events, |e| matches!(e, Event::CheckpointsFail { .. })).await;
                let Event::CheckpointsFail { actor, .. } = told else { unreachable!() };
                assert_eq!(&actor, vault.id());
                // It goes on as it is, and cannot move.
                assert_eq!(&cluster.peer(host).ask(&vault, Show).await.unwrap(), bad);
                cluster.peer(from).move_to(&vault, &cluster.node(1)).await.unwrap_err();
                vaults.push((vault, good));
            }
        }
        cluster.kill(host);
        cluster.replace(host).await.unwrap();
        for (vault, good) in vaults {
            assert_eq!(&cluster.peer(from).ask(&vault, Show).await.unwrap(), good);
        }
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

/// From the same peer a message travels as it is; from another one it is refused if it could not be read there.
#[test]
fn a_message_that_cannot_be_read_again_is_not_sent() {
    on_either_ground(async {
        let mut cluster = start(3, vaults).await;
        let vault = vault(&cluster, 2, "a", Held::Nothing).await.unwrap();
        let sum = || Put(Held::Seen(Seen::Sum { all: 5 }));
        let refused = cluster.peer(0).ask(&vault, sum()).await.unwrap_err();
        assert!(refused.is_retry_safe() && matches!(refused.reason, Reason::Codec(_)), "{refused}");
        assert_eq!(cluster.peer(2).ask(&vault, sum()).await.unwrap(), Held::Nothing);
        let unread = cluster.peer(0).ask(&vault, Show).await.unwrap_err();
        assert!(matches!(unread.reason, Reason::Codec(_)), "{unread}");
        cluster.shutdown().await;
    });
}

/// A state that is too long is not written again and again, and its users hear of it.
#[test]
fn a_state_past_the_limit_is_told_of_until_it_is_shorter() {
    on_either_ground(async {
        let mut cluster = start(3, |builder| vaults(builder).longest_state(50_000)).await;
        let vault = vault(&cluster, 2, "a", Held::Nothing).await.unwrap();
        let mut events = cluster.peer(2).events();
        let words = |count| Put(Held::Places(vec![Place::Name("0123456789".into()); count]));
        for round in 0..2_u32 {
            let refused = cluster.peer(0).ask_durable(&vault, words(5_000), PATIENCE).await.unwrap_err();
            assert!(refused.to_string().contains("50000 bytes"), "{refused}");
            let told = event(&mut events, |e| matches!(e, Event::CheckpointsFail { .. })).await;
            assert!(matches!(told, Event::CheckpointsFail { since_ms: 0, .. }), "{told:?}");
            cluster.peer(0).ask_durable(&vault, words(round as usize), PATIENCE).await.unwrap();
        }
        cluster.peer(0).ask(&vault, words(5_000)).await.unwrap();
        cluster.kill(2);
        cluster.replace(2).await.unwrap();
        let Held::Places(words) = cluster.peer(0).ask(&vault, Show).await.unwrap() else { panic!() };
        assert_eq!(words.len(), 1);
        cluster.shutdown().await;
    });
}
