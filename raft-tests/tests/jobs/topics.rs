//! Topics: the order of subscriptions, recreated subscribers, and backpressure.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use standin::actor::{Outbox, Policy};
use standin::job::{self, Topic};
use standin::prelude::*;
use standin::testing::Cluster;
use standin::{Builder, Session};
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::support::{PATIENCE, lose, on_simulated_ground, other_than, start};

/// A number and padding.
#[derive(Serialize, Deserialize)]
pub struct Line(u64, ByteBuf);

impl Message for Line {
    const NAME: &'static str = "line";
    type Reply = ();
}

fn line(number: u64) -> Line {
    Line(number, ByteBuf::new())
}

#[derive(Default, Serialize, Deserialize)]
pub struct Reader<const EAGER: bool> {
    /// The topic to subscribe to in `on_created`.
    first: Option<Topic<Line>>,
    lines: Vec<u64>,
}

type HeldReader = Reader<false>;

impl<const EAGER: bool> Actor for Reader<EAGER> {
    const KIND: &'static str = if EAGER { "eager-reader" } else { "reader" };

    fn policy() -> Policy {
        Policy { outbox: if EAGER { Outbox::Eager } else { Outbox::Held }, ..Policy::default() }
    }

    async fn on_created(&mut self, ctx: &mut Context<Self>) {
        if let Some(topic) = &self.first {
            topic.subscribe(ctx).unwrap();
        }
    }
}

impl<const EAGER: bool> Handler<Line> for Reader<EAGER> {
    async fn handle(&mut self, Line(number, _): Line, _: &mut Context<Self>) {
        self.lines.push(number);
    }
}

#[standin::actor]
impl<const EAGER: bool> Reader<EAGER> {
    /// Subscribes, and then asks `publisher` to publish.
    pub async fn join(
        &mut self,
        topic: Topic<Line>,
        publisher: Option<ActorRef<Self>>,
        ctx: &mut Context<Self>,
    ) {
        topic.subscribe(ctx).unwrap();
        if let Some(publisher) = publisher {
            ctx.bind(&publisher).publish(topic).send(ctx).unwrap();
        }
    }

    pub async fn publish(&mut self, topic: Topic<Line>, ctx: &mut Context<Self>) {
        topic.publish(ctx, &line(1)).unwrap();
    }

    /// Publishes lines with these sizes, numbered from zero, and then subscribes.
    pub async fn announce(&mut self, topic: Topic<Line>, sizes: Vec<usize>, ctx: &mut Context<Self>) {
        for (number, size) in (0..).zip(sizes) {
            topic.publish(ctx, &Line(number, vec![0; size].into())).unwrap();
        }
        topic.subscribe(ctx).unwrap();
    }

    pub async fn touch(&mut self) {}

    pub async fn lines(&self) -> Vec<u64> {
        self.lines.clone()
    }
}

fn readers(peer: Builder) -> Builder {
    job::kinds(peer)
        .kind(Kind::of::<Reader<false>>().methods().handles::<Line>().created_on_call(|_| Reader::default()))
        .kind(Kind::of::<Reader<true>>().methods().handles::<Line>())
}

/// Five peers and a topic. The four roles are on different peers.
struct Setup {
    cluster: Cluster,
    topic: Topic<Line>,
    leader: usize,
    topic_at: usize,
    reader_at: usize,
    publisher: Peer,
    session: Session,
}

impl Setup {
    async fn new() -> Self {
        let cluster = start(5, readers).await;
        let leader = cluster.leader().await.unwrap();
        for name in (0..20).map(|n: u8| n.to_string()) {
            let topic = Topic::open(cluster.peer(leader), &name).await.unwrap();
            let actors = cluster.peer(leader).actors();
            let actor = actors.iter().find(|actor| actor.id.key() == format!("line/{name}")).unwrap();
            let topic_at = cluster.index(&actor.home);
            if topic_at != leader {
                let reader_at = other_than(&cluster, &[leader, topic_at]);
                let publisher = cluster.peer(other_than(&cluster, &[leader, topic_at, reader_at])).clone();
                let session = publisher.session().await.unwrap();
                return Self { cluster, topic, leader, topic_at, reader_at, publisher, session };
            }
        }
        panic!("every topic was placed on the leader");
    }

    async fn reader<const EAGER: bool>(
        &self,
        key: &str,
        first: Option<&Topic<Line>>,
    ) -> Handle<Reader<EAGER>> {
        let reader = Reader { first: first.cloned(), lines: vec![] };
        let home = Placement::On(self.cluster.node(self.reader_at));
        self.publisher.bind(&self.publisher.create(key, reader, home).await.unwrap())
    }

    /// Fills the topic with line 9000 for subscribers that are down. Returns one of them, and a running actor.
    async fn fill(&mut self) -> (Handle<HeldReader>, Handle<HeldReader>) {
        let mut down = vec![];
        for key in ["w", "x", "y", "z"] {
            down.push(self.reader::<false>(key, Some(&self.topic)).await);
        }
        lose(&mut self.cluster, self.reader_at, self.topic_at).await;
        self.topic.send(&self.session, &Line(9000, vec![0; 4 << 20].into())).await.unwrap();
        let running = self.publisher.create("m", HeldReader::default(), Placement::Here).await.unwrap();
        (down.swap_remove(0), self.publisher.bind(&running))
    }

    /// Runs `work` while a link is cut for `delay`.
    async fn with_delay<T>(
        &self,
        (a, b): (usize, usize),
        delay: Duration,
        work: impl Future<Output = T>,
    ) -> T {
        self.cluster.cut(a, b);
        let heal = async {
            sleep(delay).await;
            self.cluster.heal_all();
        };
        tokio::join!(work, heal).0
    }

    /// Runs `subscribe` while subscriptions are slow to reach the topic, and publishes as soon as it returns.
    async fn publish_after<T>(&self, subscribe: impl Future<Output = T>) -> T {
        let work = async {
            let result = subscribe.await;
            self.topic.send(&self.session, &line(1)).await.unwrap();
            result
        };
        self.with_delay((self.reader_at, self.topic_at), Duration::from_secs(3), work).await
    }
}

async fn expect_lines<const EAGER: bool>(reader: &Handle<Reader<EAGER>>, expected: &[u64]) {
    let end = Instant::now() + PATIENCE;
    loop {
        let lines = reader.lines().await.unwrap();
        if lines == expected {
            return;
        }
        assert!(Instant::now() < end, "{reader:?} has {lines:?}, expected {expected:?}");
        sleep(Duration::from_millis(100)).await;
    }
}

#[test]
fn a_message_published_after_the_subscribers_reply_arrives() {
    on_simulated_ground(async {
        let setup = Setup::new().await;
        let (ann, bob) = (setup.reader::<false>("ann", None).await, setup.reader::<true>("bob", None).await);
        setup.publish_after(ann.join(setup.topic.clone(), None)).await.unwrap();
        expect_lines(&ann, &[1]).await;
        setup.publish_after(bob.join(setup.topic.clone(), None)).await.unwrap();
        expect_lines(&bob, &[1]).await;
    });
}

#[test]
fn a_message_published_after_a_later_reply_arrives() {
    on_simulated_ground(async {
        let setup = Setup::new().await;
        let ann = setup.reader::<false>("ann", None).await;
        let subscribe = async {
            ann.join(setup.topic.clone(), None).tell().await.unwrap();
            setup.session.ask(ann.actor_ref(), ReaderTouch { marker: std::marker::PhantomData }).await
        };
        setup.publish_after(subscribe).await.unwrap();
        expect_lines(&ann, &[1]).await;
    });
}

#[test]
fn a_message_published_after_the_subscribers_creation_arrives() {
    on_simulated_ground(async {
        let setup = Setup::new().await;
        let ann = setup.publish_after(setup.reader::<false>("ann", Some(&setup.topic))).await;
        expect_lines(&ann, &[1]).await;
    });
}

#[test]
fn a_message_published_at_the_subscribers_request_arrives_even_after_a_restore() {
    on_simulated_ground(async {
        let mut setup = Setup::new().await;
        let ann = setup.reader::<false>("ann", None).await;
        let bob = setup.publisher.create("bob", HeldReader::default(), Placement::Here).await.unwrap();
        setup.cluster.cut(setup.reader_at, setup.topic_at);
        ann.join(setup.topic.clone(), Some(bob)).tell().await.unwrap();
        sleep(Duration::from_secs(5)).await;
        setup.cluster.kill(setup.reader_at);
        setup.cluster.restart(setup.reader_at).await.unwrap();
        setup.with_delay((setup.reader_at, setup.topic_at), Duration::from_secs(5), async {}).await;
        expect_lines(&ann, &[1]).await;
    });
}

#[test]
fn a_recreated_subscriber_stays_subscribed_when_its_predecessors_messages_are_dropped() {
    on_simulated_ground(async {
        let setup = Setup::new().await;
        let ann = setup.reader::<false>("ann", Some(&setup.topic)).await;
        setup.topic.send(&setup.session, &line(1)).await.unwrap();
        expect_lines(&ann, &[1]).await;
        // This message is still undelivered when the reader stops, and the topic's peer learns of the stop late.
        setup.cluster.cut(setup.reader_at, setup.topic_at);
        setup.topic.send(&setup.session, &line(2)).await.unwrap();
        let recreate = async {
            setup.publisher.stop(&ann).await.unwrap();
            let ann = setup.reader::<false>("ann", None).await;
            setup.topic.add(&setup.session, &ann).await.unwrap();
        };
        setup.with_delay((setup.leader, setup.topic_at), Duration::from_millis(150), recreate).await;
        sleep(Duration::from_secs(10)).await;
        setup.topic.send(&setup.session, &line(3)).await.unwrap();
        expect_lines(&ann, &[3]).await;
    });
}

#[test]
fn a_publication_neither_recreates_a_stopped_subscriber_nor_reaches_its_successor() {
    on_simulated_ground(async {
        let setup = Setup::new().await;
        let Setup { topic, session, publisher, .. } = &setup;
        let witness = setup.reader::<false>("witness", Some(topic)).await;
        let mut published = vec![];
        for (key, is_added, is_recreated) in
            [("a", false, false), ("b", true, false), ("c", false, true), ("d", true, true)]
        {
            let stopped = setup.reader::<false>(key, (!is_added).then_some(topic)).await;
            if is_added {
                topic.add(session, &stopped).await.unwrap();
            }
            publisher.stop(&stopped).await.unwrap();
            if is_recreated {
                stopped.touch().await.unwrap();
            }
            // The first message shows the topic that the subscriber is gone.
            for number in [1, 2] {
                sleep(Duration::from_secs(5)).await;
                topic.send(session, &line(number)).await.unwrap();
                published.push(number);
            }
            expect_lines(&witness, &published).await;
            sleep(Duration::from_secs(5)).await;
            assert_eq!(publisher.actors().iter().any(|actor| actor.id.key() == key), is_recreated, "{key}");
            expect_lines(&stopped, &[]).await;
        }
    });
}

#[test]
fn an_actor_that_is_created_on_call_can_be_added_before_it_exists_and_stays_stopped() {
    on_simulated_ground(async {
        let Setup { topic, session, publisher, cluster: _cluster, .. } = Setup::new().await;
        let ann = publisher.bind(&ActorRef::<HeldReader>::new("ann").unwrap());
        topic.add(&session, &ann).await.unwrap();
        topic.send(&session, &line(1)).await.unwrap();
        expect_lines(&ann, &[1]).await;
        publisher.stop(&ann).await.unwrap();
        sleep(Duration::from_secs(5)).await;
        topic.send(&session, &line(2)).await.unwrap();
        sleep(Duration::from_secs(5)).await;
        expect_lines(&ann, &[]).await;
    });
}

#[test]
fn a_message_that_waits_in_a_full_topic_does_not_reach_a_later_subscriber_of_the_same_name() {
    on_simulated_ground(async {
        let mut setup = Setup::new().await;
        let (down, ann) = setup.fill().await;
        ann.join(setup.topic.clone(), None).await.unwrap();
        ann.announce(setup.topic.clone(), vec![0]).await.unwrap();
        setup.publisher.stop(&ann).await.unwrap();
        setup.publisher.create("m", HeldReader::default(), Placement::Here).await.unwrap();
        ann.join(setup.topic.clone(), None).await.unwrap();

        setup.cluster.restart(setup.reader_at).await.unwrap();
        setup.topic.send(&setup.session, &line(9001)).await.unwrap();
        expect_lines(&down, &[9000, 0, 9001]).await;
        expect_lines(&ann, &[9001]).await;
    });
}

#[test]
fn a_full_topic_accepts_nothing_and_running_subscribers_have_all_that_it_accepted() {
    on_simulated_ground(async {
        let mut setup = Setup::new().await;
        let mut down = vec![];
        for key in ["a", "w", "x", "y", "z"] {
            down.push(setup.reader::<false>(key, None).await);
        }
        let running = setup.publisher.create("m", HeldReader::default(), Placement::Here).await.unwrap();
        let running = setup.publisher.bind(&running);
        for reader in down.iter().chain([&running]) {
            setup.topic.add(&setup.session, reader).await.unwrap();
        }
        lose(&mut setup.cluster, setup.reader_at, setup.topic_at).await;

        let mut accepted = vec![];
        for number in 0..12 {
            if setup.topic.send(&setup.session, &Line(number, vec![0; 1 << 20].into())).await.is_err() {
                break;
            }
            accepted.push(number);
        }
        assert_eq!(accepted, [0, 1, 2, 3], "five copies of these exceed 16 MiB");
        expect_lines(&running, &accepted).await;

        // The message that timed out is still in the session.
        setup.cluster.restart(setup.reader_at).await.unwrap();
        for reader in down.iter().chain([&running]) {
            expect_lines(reader, &[0, 1, 2, 3, 4]).await;
        }
    });
}

#[test]
fn running_subscribers_come_first_when_the_copies_of_one_message_exceed_the_outbox() {
    on_simulated_ground(async {
        let mut setup = Setup::new().await;
        let running = setup.publisher.create("a", HeldReader::default(), Placement::Here).await.unwrap();
        setup.topic.add(&setup.session, &running).await.unwrap();
        for number in 0..10 {
            let down = setup.reader::<false>(&format!("z{number}"), None).await;
            setup.topic.add(&setup.session, &down).await.unwrap();
        }
        lose(&mut setup.cluster, setup.reader_at, setup.topic_at).await;
        setup.topic.send(&setup.session, &Line(1, vec![0; 4 << 20].into())).await.unwrap();
        expect_lines(&setup.publisher.bind(&running), &[1]).await;
    });
}

#[test]
fn a_full_topic_accepts_a_subscription_that_follows_the_subscribers_own_publications() {
    on_simulated_ground(async {
        let mut setup = Setup::new().await;
        let (down, ann) = setup.fill().await;
        ann.publish(setup.topic.clone()).await.unwrap();
        sleep(Duration::from_secs(5)).await;
        // These need several batches, and only the last one contains the subscription.
        let sizes = [vec![600_000; 2], vec![0; 1500]].concat();
        ann.announce(setup.topic.clone(), sizes).await.unwrap();
        ann.touch().await.unwrap();

        setup.cluster.restart(setup.reader_at).await.unwrap();
        setup.topic.send(&setup.session, &line(9001)).await.unwrap();
        let all: Vec<u64> = [9000, 1].into_iter().chain(0..1502).chain([9001]).collect();
        expect_lines(&down, &all).await;
        expect_lines(&ann, &[9001]).await;
    });
}

#[test]
fn repeated_subscriptions_do_not_let_a_full_topic_grow_without_bound() {
    on_simulated_ground(async {
        let mut setup = Setup::new().await;
        let (_, ann) = setup.fill().await;
        let mut accepted = 0;
        while accepted < 8 && ann.announce(setup.topic.clone(), vec![12 << 20]).await.is_ok() {
            accepted += 1;
        }
        assert!((6..8).contains(&accepted), "a reserve of 64 MiB took {accepted} publications of 12 MiB");
    });
}

#[test]
fn a_hand_over_waits_for_the_reply_of_a_call_that_subscribed() {
    on_simulated_ground(async {
        let mut cluster = start(3, readers).await;
        let me = cluster.peer(0).clone();
        let topic = Topic::<Line>::open(&me, "topic").await.unwrap();
        for delay in 1..=4 {
            let home = Placement::On(cluster.node(1));
            let subscriber = me.create(delay.to_string(), HeldReader::default(), home).await.unwrap();
            let join = ReaderJoin { topic: topic.clone(), publisher: None, marker: std::marker::PhantomData };
            let call = me.ask_durable(&subscriber, join, PATIENCE);
            let moved = async {
                sleep(Duration::from_millis(delay)).await;
                me.move_to(&subscriber, &cluster.node(2)).await
            };
            assert_eq!(tokio::join!(call, moved), (Ok(()), Ok(())), "after {delay} ms");
        }
        cluster.shutdown().await;
    });
}
