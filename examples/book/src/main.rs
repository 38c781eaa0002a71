//! An order book. Any program trades over TCP at any of the machines: it writes lines such as `7 buy 10` (the order's
//! own number, and a price), and reads at which price it was done, or 0. After `0 end 0` the trades are the result.

use serde::{Deserialize, Serialize};
use standin::job::{self, Job};
use standin::prelude::*;
use std::collections::BTreeMap;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

type Failure = Box<dyn std::error::Error + Send + Sync>;

#[derive(Default, Serialize, Deserialize)]
struct Book {
    open: BTreeMap<u64, (bool, u64)>, // by number: whether it buys, and the price
    done: BTreeMap<u64, u64>,
}

impl Actor for Book {
    const KIND: &'static str = "book";
}

/// Number, whether it buys, and the price.
#[derive(Serialize, Deserialize)]
struct Order(u64, bool, u64);

impl Message for Order {
    const NAME: &'static str = "order";
    type Reply = u64;
}

impl Handler<Order> for Book {
    async fn handle(&mut self, Order(number, buys, price): Order, ctx: &mut Context<Self>) -> u64 {
        if number == 0 {
            job::finish(ctx, &self.done).expect("the outbox has space for one message");
        } else if !self.done.contains_key(&number) {
            let fits = |other| if buys { other <= price } else { other >= price };
            let other = self.open.iter().find(|(_, (buyer, other))| *buyer != buys && fits(*other));
            if let Some((&other, &(_, price))) = other {
                self.open.remove(&other);
                self.done.extend([(number, price), (other, price)]);
            } else {
                self.open.insert(number, (buys, price));
            }
        }
        self.done.get(&number).copied().unwrap_or(0) // the same for who lost the answer and asks again
    }
}

/// Serves one program.
async fn serve(program: TcpStream, peer: Peer) -> Result<(), Failure> {
    let (book, session) = (ActorRef::<Book>::new("book")?, peer.session().await?);
    let (read, mut write) = program.into_split();
    let mut lines = BufReader::new(read).lines();
    while let Some(line) = lines.next_line().await? {
        let [number, what, price] = line.split(' ').collect::<Vec<_>>()[..] else { break };
        let order = Order(number.parse()?, what == "buy", price.parse()?);
        write.write_all(format!("{}\n", session.ask(&book, order).await?).as_bytes()).await?;
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).log_internal_errors(false).init();
    let job = Job::start(|peer| peer.kind(Kind::of::<Book>().handles::<Order>())).await?;
    job.retry(|| job.peer().create_if_absent("book", Book::default(), Placement::Spread)).await?;
    let (door, peer) = (TcpListener::bind("127.0.0.1:0").await?, job.peer().clone());
    println!("accepting orders at {}", door.local_addr()?);
    tokio::spawn(async move {
        while let Ok((program, _)) = door.accept().await {
            tokio::spawn(serve(program, peer.clone()));
        }
    });
    println!("{:?}", job.result::<BTreeMap<u64, u64>>().await?);
    Ok(())
}

#[cfg(test)]
mod tests;
