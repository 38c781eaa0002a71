//! The actors of the recorded job. They read the data of every release, so their stored fields never change.

use serde::{Deserialize, Serialize};
use standin::Builder;
use standin::actor::{Actor, Context, Handler, Kind, Message, ReplyTo};
use std::time::Duration;

/// Has a durable periodic timer, a subscription to a topic and a deferred reply.
#[derive(Default, Serialize, Deserialize)]
pub struct Monitor {
    pub seen: Seen,
    pub waiting: Vec<ReplyTo<u64>>,
}

#[derive(Debug, Default, Clone, Serialize, Deserialize)]
pub struct Seen {
    pub ticks: u64,
    pub prices: Vec<u64>,
    pub waiters: u64,
    /// Plain MessagePack cannot tell `Some(None)` from `None`, so this makes the state use the marked form.
    pub nested: Option<Option<u8>>,
}

impl Actor for Monitor {
    const KIND: &'static str = "monitor";

    async fn on_created(&mut self, ctx: &mut Context<Self>) {
        self.seen.nested = Some(None);
        ctx.schedule_every_durable(Duration::from_millis(200), Tick).unwrap();
    }
}

#[derive(Serialize, Deserialize)]
pub struct Tick;

impl Message for Tick {
    const NAME: &'static str = "tick";
    type Reply = ();
}

impl Handler<Tick> for Monitor {
    async fn handle(&mut self, _: Tick, _: &mut Context<Self>) {
        self.seen.ticks += 1;
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Price(pub u64);

impl Message for Price {
    const NAME: &'static str = "price";
    type Reply = ();
}

impl Handler<Price> for Monitor {
    async fn handle(&mut self, Price(price): Price, ctx: &mut Context<Self>) {
        self.seen.prices.push(price);
        for caller in self.waiting.drain(..) {
            ctx.reply(&caller, price).ok();
        }
    }
}

/// Returns the next price.
#[derive(Serialize, Deserialize)]
pub struct NextPrice;

impl Message for NextPrice {
    const NAME: &'static str = "next-price";
    type Reply = u64;
    const REPLIES_LATER: bool = true;
}

impl Handler<NextPrice> for Monitor {
    async fn handle_later(&mut self, _: NextPrice, caller: ReplyTo<u64>, _: &mut Context<Self>) {
        self.waiting.push(caller);
    }
}

#[derive(Serialize, Deserialize)]
pub struct Show;

impl Message for Show {
    const NAME: &'static str = "show";
    type Reply = Seen;
}

impl Handler<Show> for Monitor {
    async fn handle(&mut self, _: Show, _: &mut Context<Self>) -> Seen {
        Seen { waiters: self.waiting.len() as u64, ..self.seen.clone() }
    }
}

/// Created by its first call.
#[derive(Serialize, Deserialize)]
pub struct Player(pub u64);

impl Actor for Player {
    const KIND: &'static str = "player";
}

#[derive(Serialize, Deserialize)]
pub struct Score(pub u64);

impl Message for Score {
    const NAME: &'static str = "score";
    type Reply = u64;
}

impl Handler<Score> for Player {
    async fn handle(&mut self, Score(points): Score, _: &mut Context<Self>) -> u64 {
        self.0 += points;
        self.0
    }
}

/// So many players with long keys make a snapshot of more than 1 MiB, which is stored in a separate file.
pub const CROWD: u64 = 4500;

pub fn crowd_key(number: u64) -> String {
    format!("{number:-<240}")
}

pub fn kinds(builder: Builder) -> Builder {
    let monitor = Kind::of::<Monitor>().handles::<Tick>().handles::<Price>().handles::<NextPrice>();
    standin::job::kinds(builder)
        .kind(monitor.handles::<Show>())
        .kind(Kind::of::<Player>().handles::<Score>().created_on_first_call(|_| Player(0)))
}
