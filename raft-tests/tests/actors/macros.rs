//! Methods as messages, and what a program has for its actors.

use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use standin::Builder;
use standin::prelude::*;
use standin::testing::{Cluster, World};
use tokio::time::Instant;

use crate::support::{PATIENCE, on_either_ground, on_simulated_ground, start};

/// How much one may take at a time.
struct Ration(u64);

#[derive(Serialize, Deserialize, Debug, PartialEq)]
pub struct TooMuch {
    left: u64,
}

/// What is in store, and who took of it.
#[derive(Serialize, Deserialize, Default)]
pub struct Larder {
    loaves: u64,
    log: Vec<String>,
}

#[standin::actor(kind = "larder")]
impl Larder {
    /// Names that the macro uses, too, do no harm.
    pub async fn add(&mut self, received: u64, context: String) -> u64 {
        self.note(&context);
        self.loaves += received;
        self.loaves
    }

    #[message(name = "take")]
    pub async fn take_out(&mut self, mut n: u64, ctx: &mut Context<Self>) -> Result<u64, TooMuch> {
        n = n.min(ctx.resource::<Ration>().unwrap().0);
        self.loaves = self.loaves.checked_sub(n).ok_or(TooMuch { left: self.loaves })?;
        Ok(n)
    }

    pub(crate) async fn pass_on(&mut self, ctx: &mut Context<Self>, to: ActorRef<Self>) {
        let loaves = std::mem::take(&mut self.loaves);
        ctx.bind(&to).add(loaves, ctx.me().key().into()).send(ctx).unwrap();
    }

    pub async fn r#move(&mut self, #[serde(default)] log: Vec<String>) {
        self.log.extend(log);
    }

    #[cfg(any())]
    pub async fn absent(&mut self, never: compiled) {}

    pub async fn log(&self) -> Vec<String> {
        self.log.clone()
    }

    fn note(&mut self, text: &str) {
        self.log.push(text.to_owned());
    }
}

/// Written by hand.
#[derive(Serialize, Deserialize)]
struct Clear;

impl Message for Clear {
    const NAME: &'static str = "clear";
    type Reply = u64;
}

impl Handler<Clear> for Larder {
    async fn handle(&mut self, Clear: Clear, _: &mut Context<Self>) -> u64 {
        std::mem::take(&mut self.loaves)
    }
}

/// An actor with parameters.
#[derive(Serialize, Deserialize)]
pub struct Stack<T, const MOST: usize> {
    items: Vec<T>,
}

pub trait Item: Serialize + DeserializeOwned + Send + Sync + 'static {}
impl Item for u8 {}

#[standin::actor(kind = "stack")]
impl<T: Item, const MOST: usize> Stack<T, MOST>
where
    Self: Send,
{
    pub async fn push(&mut self, item: T) -> bool {
        let fits = self.items.len() < MOST;
        self.items.extend(fits.then_some(item));
        fits
    }

    pub async fn pop(&mut self) -> Option<T> {
        self.items.pop()
    }
}

fn setup(builder: Builder) -> Builder {
    builder
        .resource(Ration(3))
        .kind(Kind::of::<Larder>().methods().handles::<Clear>().needs::<Ration>())
        .kind(Kind::of::<Stack<u8, 2>>().methods())
}

#[test]
fn methods_are_called_on_handles_wherever_the_actor_is() {
    on_either_ground(async {
        let mut cluster = start(3, setup).await;
        let me = cluster.peer(0).clone();
        let mut larders = vec![];
        for at in 0..3 {
            let home = Placement::On(cluster.node(at));
            larders.push(me.bind(&me.create(at.to_string(), Larder::default(), home).await.unwrap()));
        }
        let added = join_all(larders.iter().map(|larder| larder.add(4, "all".into()))).await;
        assert!(added.iter().all(|sum| *sum == Ok(4)), "{added:?}");
        for larder in &larders {
            assert_eq!(larder.take_out(5).await.unwrap(), Ok(3), "a ration");
            assert_eq!(larder.take_out(2).durable(PATIENCE).await.unwrap(), Err(TooMuch { left: 1 }));
            larder.r#move(vec!["moved".into()]).tell().await.unwrap();
            assert_eq!(larder.log().within(PATIENCE).await.unwrap(), ["all", "moved"]);
        }

        larders[1].pass_on(larders[2].actor_ref().clone()).await.unwrap();
        let end = Instant::now() + PATIENCE;
        while larders[2].log().await.unwrap() != ["all", "moved", "1"] {
            assert!(Instant::now() < end, "what was sent did not arrive");
        }
        assert_eq!(larders[2].ask(Clear).await.unwrap(), 2);
        cluster.shutdown().await;
    });
}

#[test]
fn an_actor_with_parameters_has_messages_with_the_same() {
    on_simulated_ground(async {
        let mut cluster = start(2, setup).await;
        let me = cluster.peer(0).clone();
        let home = Placement::On(cluster.node(1));
        let stack = me.create("s", Stack::<u8, 2> { items: vec![] }, home).await.unwrap();
        let stack = me.bind(&stack);
        for (item, fits) in [(7, true), (8, true), (9, false)] {
            assert_eq!(stack.push(item).await.unwrap(), fits);
        }
        assert_eq!(stack.pop().await.unwrap(), Some(8));
        cluster.shutdown().await;
    });
}

#[test]
fn names_on_the_wire_are_those_of_methods_and_arguments() {
    assert_eq!([LarderAdd::NAME, LarderTakeOut::NAME, LarderMove::NAME], ["add", "take", "move"]);
    let message = serde_json::to_string(&LarderAdd { received: 1, context: "x".into() }).unwrap();
    assert_eq!(message, r#"{"received":1,"context":"x"}"#);
    let of_an_older_program: LarderMove = serde_json::from_str("{}").unwrap();
    assert_eq!(of_an_older_program.log, [""; 0]);
}

#[test]
fn a_peer_without_what_its_actors_need_does_not_start_and_says_why() {
    on_simulated_ground(async {
        let without = |peer: Builder| peer.kind(Kind::of::<Larder>().methods().needs::<Ration>());
        let error = Cluster::simulated(World::new(1), 1, without).await.err().unwrap().to_string();
        for part in ["larder", "Ration", ".resource("] {
            assert!(error.contains(part), "{error}");
        }
    });
}
