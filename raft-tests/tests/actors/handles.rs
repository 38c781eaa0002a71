//! Handles: an actor and the peer through which it is called, in one value.

use serde::{Deserialize, Serialize};
use standin::Event;
use standin::prelude::*;
use std::collections::BTreeSet;

use crate::support::{Add, Counter, PATIENCE, counters, event, on_either_ground, start};

/// Adds to other counters what it is told.
#[derive(Serialize, Deserialize)]
struct Clerk {
    main: ActorRef<Counter>,
}

impl Actor for Clerk {
    const KIND: &'static str = "clerk";
}

#[derive(Serialize, Deserialize)]
struct Enter {
    account: String,
    amount: u64,
}

impl Message for Enter {
    const NAME: &'static str = "enter";
    type Reply = Result<(u64, u64), CallError>;
}

impl Handler<Enter> for Clerk {
    async fn handle(&mut self, Enter { account, amount }: Enter, ctx: &mut Context<Self>) -> Reply {
        let account = ctx.actor::<Counter>(account)?.ask(Add(amount)).await?;
        Ok((account, ctx.bind(&self.main).ask(Add(amount)).await?))
    }
}

type Reply = Result<(u64, u64), CallError>;

#[test]
fn a_handle_reaches_its_actor_from_programs_and_handlers_and_after_its_machine_was_lost() {
    on_either_ground(async {
        let setup = |peer| counters(peer).kind(Kind::of::<Clerk>().handles::<Enter>());
        let mut cluster = start(3, setup).await;
        let (me, home) = (cluster.peer(0).clone(), cluster.node(2));
        let main = me.create("main", Counter { n: 0 }, Placement::On(home.clone())).await.unwrap();
        me.create("apples", Counter { n: 5 }, Placement::Here).await.unwrap();
        me.create("clerk", Clerk { main: main.clone() }, Placement::Here).await.unwrap();

        let (main, clerk) = (me.bind(&main), me.actor::<Clerk>("clerk").unwrap());
        let enter = |account: &str| clerk.ask(Enter { account: account.into(), amount: 2 });
        assert_eq!(enter("apples").await.unwrap(), Ok((7, 2)));
        let long = enter(&"x".repeat(300)).await.unwrap().unwrap_err();
        assert!(long.is_retry_safe() && long.to_string().contains("at most 256 bytes"), "{long}");

        assert_eq!(main.ask_durable(Add(1), PATIENCE).await.unwrap(), 3);
        let mut events = me.events();
        cluster.kill(2);
        event(&mut events, |event| matches!(event, Event::PeerDown { .. })).await;
        let held = main.clone();
        let held = tokio::spawn(async move { held.ask_within(Add(1), PATIENCE).await });
        cluster.replace(2).await.unwrap();
        assert_eq!(held.await.unwrap().unwrap(), 4);
        main.tell(Add(1)).await.unwrap();
        assert_eq!(main.ask(Add(0)).await.unwrap(), 5);
        assert_eq!(me.ask(&main, Add(0)).await.unwrap(), 5, "it is a reference, too");
        cluster.shutdown().await;
    });
}

#[test]
fn references_are_in_order_by_their_keys() {
    let refs = ["pears", "apples", "plums", "apples"].map(|key| ActorRef::<Counter>::new(key).unwrap());
    let keys: Vec<_> = BTreeSet::from(refs).into_iter().map(|counter| counter.key().to_owned()).collect();
    assert_eq!(keys, ["apples", "pears", "plums"]);
}
