//! The actors of three versions of a program, which send each other numbered messages.
//!
//! - Program 1 has one kind and one message.
//! - Program 2 adds a message, a variant, a durable timer and a kind, and reads version 2 of the state.
//! - Program 3 writes version 2 of the state.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use standin::Builder;
use standin::actor::{Actor, ActorRef, Context, Handler, Kind, Message, MigrateError, Restored, Undelivered};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const TICK: Duration = Duration::from_millis(900);
const REMINDER: Duration = Duration::from_millis(1500);
/// The number of the only [`Auditor`]. Traders have the number of their home machine.
pub const AUDITOR: usize = 100;

/// What an actor has sent and received. It is part of the state, so a crash rolls it back with the messages.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Books {
    own: usize,
    /// The last number for each receiver.
    pub sent: BTreeMap<usize, u64>,
    /// The last number from each sender.
    pub received: BTreeMap<usize, u64>,
    rounds: u64,
    /// The rounds whose timers have not fired yet.
    pub reminders: BTreeSet<u64>,
    is_stopped: bool,
    pub violation: Option<String>,
}

impl Books {
    fn violate(&mut self, invariant: &str, what: std::fmt::Arguments<'_>) {
        self.violation.get_or_insert(format!("{invariant}: actor {}: {what}", self.own));
    }

    fn receive(&mut self, Numbered { from, number }: Numbered) {
        let last = self.received.insert(from, number).unwrap_or(0);
        if number != last + 1 {
            self.violate("messages_are_exact", format_args!("{number} from actor {from} follows {last}"));
        }
    }

    fn report<A: Actor>(&self, ctx: &Context<A>) -> Self {
        let mut books = self.clone();
        if let Some(letter) = ctx.dead_letters().next() {
            // It explains any gap in the numbers.
            books.violation = Some(format!("no_dead_letters: actor {}: {letter:?}", self.own));
        }
        books
    }
}

/// The types that differ between the programs.
pub trait Program: Send + 'static {
    const NUMBER: u64;
    /// A part of the state that makes its versions incompatible.
    type Format: Default + Serialize + DeserializeOwned + Send;
}

pub struct First;
pub struct Second;
pub struct Third;

impl Program for First {
    const NUMBER: u64 = 1;
    type Format = u8;
}

impl Program for Second {
    const NUMBER: u64 = 2;
    type Format = u8;
}

impl Program for Third {
    const NUMBER: u64 = 3;
    type Format = String;
}

#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub struct Trader<P: Program>(P::Format, Books);

impl<P: Program> Actor for Trader<P> {
    const KIND: &'static str = "trader";
    const VERSION: u32 = if P::NUMBER < 3 { 1 } else { 2 };
    const READS_UP_TO: u32 = if P::NUMBER < 2 { 1 } else { 2 };

    fn migrate(version: u32, bytes: &[u8]) -> Result<Self, MigrateError> {
        let books = match version {
            1 => Trader::<First>::decode(bytes)?.1,
            _ => Trader::<Third>::decode(bytes)?.1,
        };
        Ok(Self(P::Format::default(), books))
    }

    async fn on_created(&mut self, ctx: &mut Context<Self>) {
        if let Err(e) = ctx.schedule_every_durable(TICK, Tick) {
            self.1.violate("timers_are_exact", format_args!("{e}"));
        }
    }

    /// The first message of a new program then races with the news of its admission.
    async fn on_restored(&mut self, _: Restored, ctx: &mut Context<Self>) {
        self.round(ctx, true);
    }

    async fn on_undelivered(&mut self, what: Undelivered, _: &mut Context<Self>) {
        self.1.violate("no_dead_letters", format_args!("{what:?}"));
    }
}

impl<P: Program> Trader<P> {
    pub fn new(own: usize, traders: usize) -> Self {
        let sent = (0..traders).filter(|other| *other != own).map(|other| (other, 0)).collect();
        Self(P::Format::default(), Books { own, sent, ..Books::default() })
    }

    /// Sends a message to every receiver, in a form that this program knows.
    fn round(&mut self, ctx: &mut Context<Self>, prefers_new: bool) {
        if !self.1.is_stopped
            && let Err(e) = self.try_round(ctx, prefers_new)
        {
            self.1.violate("messages_are_exact", format_args!("{e}"));
        }
    }

    fn try_round(&mut self, ctx: &mut Context<Self>, prefers_new: bool) -> crate::scenario::Checked {
        let (books, is_new) = (&mut self.1, P::NUMBER > 1);
        books.rounds += 1;
        for (to, last) in books.sent.iter_mut().filter(|(to, _)| is_new || **to != AUDITOR) {
            *last += 1;
            let numbered = Numbered { from: books.own, number: *last };
            let trader = ActorRef::<Trader<Second>>::new(to.to_string())?;
            match *last % if prefers_new { 2 } else { 3 } {
                _ if *to == AUDITOR => {
                    ctx.send(&ActorRef::<Auditor>::new(to.to_string())?, Memo(numbered))?
                }
                0 if is_new => ctx.send(&trader, Memo(numbered))?,
                1 if is_new => ctx.send(&trader, Order::Urgent(numbered))?,
                _ => ctx.send(&trader, OldOrder::Plain(numbered))?,
            }
        }
        if is_new {
            ctx.schedule_durable(REMINDER, Reminder(books.rounds))?;
            books.reminders.insert(books.rounds);
        }
        Ok(())
    }
}

/// The kind that program 2 adds.
#[derive(Serialize, Deserialize)]
pub struct Auditor(Books);

impl Auditor {
    pub fn new() -> Self {
        Self(Books { own: AUDITOR, ..Books::default() })
    }
}

impl Actor for Auditor {
    const KIND: &'static str = "auditor";
}

#[derive(Serialize, Deserialize)]
struct Numbered {
    from: usize,
    number: u64,
}

#[derive(Serialize, Deserialize)]
enum OldOrder {
    Plain(Numbered),
}

#[derive(Serialize, Deserialize)]
enum Order {
    Plain(Numbered),
    Urgent(Numbered),
}

#[derive(Serialize, Deserialize)]
struct Memo(Numbered);

#[derive(Serialize, Deserialize)]
struct Tick;

#[derive(Serialize, Deserialize)]
struct Reminder(u64);

/// Tells a trader that these other actors exist, so that it starts sending to them.
#[derive(Serialize, Deserialize)]
pub struct Meet(pub Vec<usize>);

/// Ends a trader's rounds, and returns an actor's books.
#[derive(Serialize, Deserialize)]
pub struct Close;

macro_rules! messages {
    ($($message:ty: $name:literal -> $reply:ty,)*) => {$(
        impl Message for $message {
            const NAME: &'static str = $name;
            type Reply = $reply;
        }
    )*};
}

messages! {
    OldOrder: "order" -> (),
    Order: "order" -> (),
    Memo: "memo" -> (),
    Tick: "tick" -> (),
    Reminder: "reminder" -> (),
    Meet: "meet" -> (),
    Close: "close" -> Books,
}

impl<P: Program> Handler<OldOrder> for Trader<P> {
    async fn handle(&mut self, OldOrder::Plain(numbered): OldOrder, _: &mut Context<Self>) {
        self.1.receive(numbered);
    }
}

impl<P: Program> Handler<Order> for Trader<P> {
    async fn handle(&mut self, order: Order, _: &mut Context<Self>) {
        let (Order::Plain(numbered) | Order::Urgent(numbered)) = order;
        self.1.receive(numbered);
    }
}

impl<P: Program> Handler<Memo> for Trader<P> {
    async fn handle(&mut self, Memo(numbered): Memo, _: &mut Context<Self>) {
        self.1.receive(numbered);
    }
}

impl<P: Program> Handler<Tick> for Trader<P> {
    async fn handle(&mut self, _: Tick, ctx: &mut Context<Self>) {
        self.round(ctx, false);
    }
}

impl<P: Program> Handler<Reminder> for Trader<P> {
    async fn handle(&mut self, Reminder(round): Reminder, _: &mut Context<Self>) {
        if !self.1.reminders.remove(&round) {
            self.1.violate("timers_are_exact", format_args!("timer {round} has fired twice"));
        }
    }
}

impl<P: Program> Handler<Meet> for Trader<P> {
    async fn handle(&mut self, Meet(others): Meet, _: &mut Context<Self>) {
        for other in others.into_iter().filter(|other| *other != self.1.own) {
            self.1.sent.entry(other).or_insert(0);
        }
    }
}

impl<P: Program> Handler<Close> for Trader<P> {
    async fn handle(&mut self, _: Close, ctx: &mut Context<Self>) -> Books {
        self.1.is_stopped = true;
        self.1.report(ctx)
    }
}

impl Handler<Memo> for Auditor {
    async fn handle(&mut self, Memo(numbered): Memo, _: &mut Context<Self>) {
        self.0.receive(numbered);
    }
}

impl Handler<Close> for Auditor {
    async fn handle(&mut self, _: Close, ctx: &mut Context<Self>) -> Books {
        self.0.report(ctx)
    }
}

/// Registers the kinds and messages that a program knows.
pub fn register(peer: Builder, program: u64) -> Builder {
    fn newer<P: Program>(peer: Builder) -> Builder {
        let trader = Kind::of::<Trader<P>>().handles::<Tick>().handles::<Close>().handles::<Order>();
        peer.kind(trader.handles::<Memo>().handles::<Reminder>().handles::<Meet>())
            .kind(Kind::of::<Auditor>().handles::<Memo>().handles::<Close>())
    }
    match program {
        1 => {
            peer.kind(Kind::of::<Trader<First>>().handles::<Tick>().handles::<Close>().handles::<OldOrder>())
        }
        2 => newer::<Second>(peer),
        _ => newer::<Third>(peer),
    }
}
