//! What shops sell, added up by product as it comes.

use serde::{Deserialize, Serialize};
use standin::{Builder, Placement::Spread, job::*, prelude::*};
use std::collections::BTreeMap;

const SHOPS: u64 = 8;
const SALES: u64 = 100_000; // of each shop

/// How many of a shop's sales have been read.
#[derive(Serialize, Deserialize)]
struct Shop(u64);
impl Actor for Shop {
    const KIND: &'static str = "shop";

    async fn on_created(&mut self, ctx: &mut Context<Self>) {
        ctx.send(&ctx.me().clone(), Read).unwrap();
    }
}

#[derive(Serialize, Deserialize)]
struct Read;
impl Message for Read {
    const NAME: &'static str = "read";
    type Reply = ();
}
impl Handler<Read> for Shop {
    async fn handle(&mut self, _: Read, ctx: &mut Context<Self>) {
        let (mut sold, from) = (BTreeMap::new(), self.0);
        self.0 += 5000;
        (from..self.0).for_each(|sale| *sold.entry(sale * sale % 97).or_default() += sale % 10);
        ctx.send(&ActorRef::<Sold>::new("all").unwrap(), Sold(5000, sold)).unwrap();
        if self.0 < SALES {
            ctx.send(&ctx.me().clone(), Read).unwrap();
        }
    }
}

/// What was sold of each product, and in how many sales.
#[derive(Default, Serialize, Deserialize)]
struct Sold(u64, BTreeMap<u64, u64>);
impl Actor for Sold {
    const KIND: &'static str = "sold";
}
impl Message for Sold {
    const NAME: &'static str = "more";
    type Reply = ();
}
impl Handler<Sold> for Sold {
    async fn handle(&mut self, Sold(sales, more): Sold, ctx: &mut Context<Self>) {
        self.0 += sales;
        more.into_iter().for_each(|(product, sold)| *self.1.entry(product).or_default() += sold);
        if self.0 == SHOPS * SALES {
            finish(ctx, &self.1).unwrap();
        }
    }
}

fn kinds(peer: Builder) -> Builder {
    peer.kind(Kind::of::<Shop>().handles::<Read>()).kind(Kind::of::<Sold>().handles::<Sold>())
}

async fn sales(job: Job) -> Result<BTreeMap<u64, u64>, JobError> {
    job.retry(|| job.peer().create_if_absent("all", Sold::default(), Spread)).await?;
    for shop in 0..SHOPS {
        job.retry(|| job.peer().create_if_absent(shop.to_string(), Shop(0), Spread)).await?;
    }
    job.result().await
}

#[tokio::main]
async fn main() -> Result<(), JobError> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).log_internal_errors(false).init();
    println!("sold, by product: {:?}", sales(Job::start(kinds).await?).await?);
    Ok(())
}

#[cfg(test)]
mod tests;
