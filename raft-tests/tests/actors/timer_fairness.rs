//! How a periodic timer shares its actor with callers, and when it fires after an outage.

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use standin::actor::{Actor, Context, Handler, Kind, Message};
use standin::{Builder, Placement};
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::support::*;

#[derive(Serialize, Deserialize)]
struct Ticker {
    period: Duration,
    tick_takes: Duration,
    ticks: u64,
}

impl Actor for Ticker {
    const KIND: &'static str = "ticker";

    async fn on_created(&mut self, ctx: &mut Context<Self>) {
        ctx.schedule_every_durable(self.period, Tick).unwrap();
    }
}

#[derive(Serialize, Deserialize)]
struct Tick;

impl Message for Tick {
    const NAME: &'static str = "tick";
    type Reply = ();
}

impl Handler<Tick> for Ticker {
    async fn handle(&mut self, _: Tick, _: &mut Context<Self>) {
        sleep(self.tick_takes).await;
        self.ticks += 1;
    }
}

/// Returns the number of ticks, after working for this long.
#[derive(Serialize, Deserialize)]
struct Ticks(Duration);

impl Message for Ticks {
    const NAME: &'static str = "ticks";
    type Reply = u64;
}

impl Handler<Ticks> for Ticker {
    async fn handle(&mut self, Ticks(takes): Ticks, _: &mut Context<Self>) -> u64 {
        if !takes.is_zero() {
            sleep(takes).await;
        }
        self.ticks
    }
}

fn tickers(builder: Builder) -> Builder {
    builder.kind(Kind::of::<Ticker>().handles::<Tick>().handles::<Ticks>())
}

#[test]
fn a_timer_that_is_slower_than_its_period_shares_the_time_with_callers() {
    on_either_ground(async {
        let mut cluster = start(3, tickers).await;
        let [period, tick_takes] = [100, 150].map(Duration::from_millis);
        let ticker = cluster.peer(0).create("t", Ticker { period, tick_takes, ticks: 0 }, Placement::Here);
        let ticker = ticker.await.unwrap();
        sleep(period * 3).await;
        for from in [0, 1] {
            let begun = Instant::now();
            let asks = (0..300).map(|_| cluster.peer(from).ask(&ticker, Ticks(Duration::ZERO)));
            assert!(join_all(asks).await.iter().all(Result::is_ok));
            took_at_most(tick_takes * 3, begun, "300 quick calls");
        }
        // Callers do not starve the timer either: 1.5 s of their work is interleaved with about as much of its own.
        let asks = (0..50).map(|_| cluster.peer(0).ask(&ticker, Ticks(tick_takes / 5)));
        let mut seen: Vec<u64> = join_all(asks).await.into_iter().map(Result::unwrap).collect();
        seen.sort_unstable();
        let ticks = seen[49] - seen[0];
        assert!((8..=11).contains(&ticks) || (!is_simulated() && ticks > 0), "{seen:?}");
        cluster.shutdown().await;
    });
}

#[test]
fn an_outage_pauses_a_periodic_timer() {
    on_simulated_ground(async {
        let mut cluster = start(3, tickers).await;
        let period = Duration::from_secs(20);
        let state = Ticker { period, tick_takes: Duration::ZERO, ticks: 0 };
        let ticker = cluster.peer(0).create("t", state, Placement::Here).await.unwrap();
        sleep(period + period / 4).await;
        cluster.stop(0).await;
        sleep(period * 2 + period / 2).await;
        cluster.restart(0).await.unwrap();
        for expected in [1, 2] {
            sleep(period / 2).await;
            assert_eq!(cluster.peer(0).ask(&ticker, Ticks(Duration::ZERO)).await, Ok(expected));
        }
        cluster.shutdown().await;
    });
}

#[test]
fn an_outage_during_a_tick_does_not_postpone_the_ticks_of_a_busy_actor() {
    on_simulated_ground(async {
        let cluster = start(3, tickers).await;
        let [period, tick_takes] = [50, 50].map(Duration::from_millis);
        let peer = cluster.peer(0);
        let ticker =
            peer.create("t", Ticker { period, tick_takes, ticks: 0 }, Placement::Here).await.unwrap();
        cluster.isolate(0);
        sleep(Duration::from_secs(60)).await;
        cluster.heal_all();
        let caller = || async {
            let mut ticks = vec![];
            for _ in 0..50 {
                ticks.push(peer.ask(&ticker, Ticks(tick_takes)).await.unwrap());
            }
            ticks[49] - ticks[0]
        };
        let ticks = join_all([caller(), caller(), caller()]).await;
        assert!(ticks.iter().all(|ticks| *ticks > 50), "{ticks:?}");
    });
}
