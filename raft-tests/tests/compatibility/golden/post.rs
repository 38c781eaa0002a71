//! Actors that write letters to each other, set timers, and watch others. As `kinds`: never changed.

use serde::{Deserialize, Serialize};
use standin::ActorChange;
use standin::actor::{Actor, ActorRef, Context, Handler, Kind, Message, TimerId, Undelivered};
use standin::id::ActorId;
use std::collections::BTreeMap;
use std::time::Duration;

use super::kinds::{Leaf, Show};

/// Letters are numbered, by writer and reader; whoever gets one out of turn makes a note of it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Post {
    /// How many were written to whom.
    pub sent: BTreeMap<String, u64>,
    /// The newest of each writer.
    pub got: BTreeMap<String, u64>,
    /// How many came twice, or too early.
    pub faults: u64,
    pub undelivered: u64,
    /// Timers that have fired.
    pub rung: Vec<String>,
    /// One that has not.
    pub waits: Option<TimerId>,
    /// What it was told of those that it watches.
    pub told: Vec<(ActorId, ActorChange)>,
    /// To whom it writes without end.
    pub pen_friend: Option<String>,
}

impl Actor for Post {
    const KIND: &'static str = "post";
    async fn on_undelivered(&mut self, what: Undelivered, _: &mut Context<Self>) {
        self.undelivered += what.messages;
    }
    async fn on_change(&mut self, of: ActorId, change: ActorChange, _: &mut Context<Self>) {
        self.told.push((of, change));
    }
}

impl Post {
    fn write(&mut self, to: &str, ctx: &mut Context<Self>) {
        let number = self.sent.entry(to.to_owned()).or_default();
        *number += 1;
        let letter = Letter { from: ctx.me().key().to_owned(), number: *number };
        ctx.send(&ActorRef::<Self>::new(to).unwrap(), letter).unwrap();
    }
}

/// From one to another, reliably.
#[derive(Serialize, Deserialize)]
pub struct Letter {
    from: String,
    number: u64,
}
impl Message for Letter {
    const NAME: &'static str = "letter";
    type Reply = ();
}
impl Handler<Letter> for Post {
    async fn handle(&mut self, Letter { from, number }: Letter, _: &mut Context<Self>) {
        let newest = self.got.entry(from).or_default();
        self.faults += u64::from(number != *newest + 1);
        *newest = number;
    }
}

/// Write so many to this one.
#[derive(Serialize, Deserialize)]
pub struct Dictate(pub String, pub u64);
impl Message for Dictate {
    const NAME: &'static str = "dictate";
    type Reply = ();
}
impl Handler<Dictate> for Post {
    async fn handle(&mut self, Dictate(to, letters): Dictate, ctx: &mut Context<Self>) {
        (0..letters).for_each(|_| self.write(&to, ctx));
    }
}

/// What no handler survives.
#[derive(Serialize, Deserialize)]
pub struct Poison(pub String);
impl Message for Poison {
    const NAME: &'static str = "poison";
    type Reply = ();
}
impl Handler<Poison> for Post {
    async fn handle(&mut self, Poison(text): Poison, _: &mut Context<Self>) {
        panic!("as the golden data wishes: {text}");
    }
}

/// Send that to this one.
#[derive(Serialize, Deserialize)]
pub struct Harm(pub String);
impl Message for Harm {
    const NAME: &'static str = "harm";
    type Reply = ();
}
impl Handler<Harm> for Post {
    async fn handle(&mut self, Harm(whom): Harm, ctx: &mut Context<Self>) {
        ctx.send(&ActorRef::<Self>::new(whom).unwrap(), Poison("bitter".to_owned())).unwrap();
    }
}

/// What was put aside: the name of each message, and who sent it.
#[derive(Serialize, Deserialize)]
pub struct Aside;
impl Message for Aside {
    const NAME: &'static str = "aside";
    type Reply = Vec<(String, String)>;
}
impl Handler<Aside> for Post {
    async fn handle(&mut self, Aside: Aside, ctx: &mut Context<Self>) -> Vec<(String, String)> {
        ctx.dead_letters().map(|dead| (dead.message.clone(), dead.from.to_string())).collect()
    }
}

/// Takes for ever: whatever comes behind it is on its way until the power goes out.
#[derive(Serialize, Deserialize)]
pub struct Brood;
impl Message for Brood {
    const NAME: &'static str = "brood";
    type Reply = ();
}
impl Handler<Brood> for Post {
    async fn handle(&mut self, Brood: Brood, _: &mut Context<Self>) {
        std::future::pending().await
    }
}

/// A timer's message.
#[derive(Serialize, Deserialize)]
pub struct Ring(pub String);
impl Message for Ring {
    const NAME: &'static str = "ring";
    type Reply = ();
}
impl Handler<Ring> for Post {
    async fn handle(&mut self, Ring(what): Ring, _: &mut Context<Self>) {
        self.rung.push(what);
    }
}

/// Sets three timers: a durable one that fires after so long, an ordinary one too, and a durable one that waits.
#[derive(Serialize, Deserialize)]
pub struct Wind(pub Duration);
impl Message for Wind {
    const NAME: &'static str = "wind";
    type Reply = ();
}
impl Handler<Wind> for Post {
    async fn handle(&mut self, Wind(after): Wind, ctx: &mut Context<Self>) {
        ctx.schedule_durable(after, Ring("durable".to_owned())).unwrap();
        ctx.schedule(after, Ring("ordinary".to_owned())).unwrap();
        self.waits = Some(ctx.schedule_durable(after * 1000, Ring("late".to_owned())).unwrap());
    }
}

/// Takes back the one that waits. Whether it had not fired.
#[derive(Serialize, Deserialize)]
pub struct Unwind;
impl Message for Unwind {
    const NAME: &'static str = "unwind";
    type Reply = bool;
}
impl Handler<Unwind> for Post {
    async fn handle(&mut self, Unwind: Unwind, ctx: &mut Context<Self>) -> bool {
        self.waits.take().is_some_and(|timer| ctx.cancel(timer))
    }
}

/// Watch this leaf.
#[derive(Serialize, Deserialize)]
pub struct Mind(pub String);
impl Message for Mind {
    const NAME: &'static str = "mind";
    type Reply = ();
}
impl Handler<Mind> for Post {
    async fn handle(&mut self, Mind(key): Mind, ctx: &mut Context<Self>) {
        ctx.watch(&ActorRef::<Leaf>::new(key).unwrap()).unwrap();
    }
}

/// Writes to a friend again and again: to this one from now on, or to nobody.
#[derive(Serialize, Deserialize)]
pub struct Befriend(pub Option<String>);
impl Message for Befriend {
    const NAME: &'static str = "befriend";
    type Reply = ();
}
impl Handler<Befriend> for Post {
    async fn handle(&mut self, Befriend(friend): Befriend, ctx: &mut Context<Self>) {
        self.pen_friend = friend;
        ctx.schedule_durable(Duration::ZERO, Next).unwrap();
    }
}

/// The next letter to a friend.
#[derive(Serialize, Deserialize)]
pub struct Next;
impl Message for Next {
    const NAME: &'static str = "next";
    type Reply = ();
}
impl Handler<Next> for Post {
    async fn handle(&mut self, Next: Next, ctx: &mut Context<Self>) {
        if let Some(friend) = self.pen_friend.clone() {
            self.write(&friend, ctx);
            ctx.schedule_durable(Duration::from_millis(2), Next).unwrap();
        }
    }
}

pub fn kind() -> Kind {
    let letters =
        Kind::of::<Post>().handles::<Letter>().handles::<Dictate>().handles::<Poison>().handles::<Harm>();
    let timers = letters.handles::<Ring>().handles::<Wind>().handles::<Unwind>().handles::<Next>();
    let others = timers.handles::<Befriend>().handles::<Mind>().handles::<Brood>().handles::<Aside>();
    others.handles::<Show>().into()
}
