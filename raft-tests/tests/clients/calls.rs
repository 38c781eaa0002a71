//! Programs outside the cluster call its actors, each with what its certificate is for.

use serde::{Deserialize, Serialize};
use standin::actor::{Actor, ActorRef, Context, FailoverPolicy, Handler, Kind, Message, ReplyTo};
use standin::id::NodeId;
use standin::identity::Role;
use standin::limits::CLIENT_SILENCE;
use standin::testing::Cluster;
use standin::{ActorChange, Builder, CallError, Client, Event, Outcome, Peer, Placement, Reason, StartError};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::support::bulk::Fill;
use crate::support::{
    Add, AddSlowly, Counter, Fragile, PATIENCE, is_simulated, on_either_ground, on_simulated_ground,
    other_than, start,
};

/// Keeps an actor from its other messages until the test says so.
#[derive(Serialize, Deserialize)]
pub struct Rest;

pub static RESTED: Semaphore = Semaphore::const_new(0);

impl Message for Rest {
    const NAME: &'static str = "rest";
    type Reply = ();
}

impl Handler<Rest> for Counter {
    async fn handle(&mut self, Rest: Rest, _: &mut Context<Self>) {
        RESTED.acquire().await.unwrap().forget();
    }
}

/// Peers that accept clients. Kinds called `fragile` are private.
pub fn open(peer: Builder) -> Builder {
    peer.clients(SocketAddr::from(([127, 0, 0, 1], 0)))
        .kind(
            Kind::of::<Counter>().handles::<Add>().handles::<AddSlowly>().handles::<Rest>().handles::<Fill>(),
        )
        .kind(Kind::of::<Fragile>().handles::<Add>().private())
}

pub async fn shop(cluster: &Cluster) -> Client {
    cluster.client(Role::Client, "shop").await.unwrap()
}

fn is_not_allowed(answer: Result<u64, CallError>) -> bool {
    matches!(answer, Err(CallError { outcome: Outcome::NotExecuted, reason: Reason::NotAllowed(_) }))
}

#[test]
fn a_client_calls_actors_wherever_they_run() {
    on_either_ground(async {
        let cluster = start(3, open).await;
        let client = shop(&cluster).await;
        for (n, peer) in cluster.peers().enumerate() {
            let key = format!("actor-{n}");
            peer.create(&key, Counter { n: 0 }, Placement::Here).await.unwrap();
            let actor = client.actor::<Counter>(&key).unwrap();
            actor.tell(Add(1)).await.unwrap();
            assert_eq!(actor.ask(Add(2)).await, Ok(3));
            assert_eq!(actor.ask_durable(Add(3), PATIENCE).await, Ok(6));
            assert_eq!(client.at("counter", &key).unwrap().ask(Add(4)).await, Ok(10));
        }
        let pears = client.create("pears", Counter { n: 5 }, Placement::Spread).await.unwrap();
        assert_eq!(client.ask(&pears, Add(1)).await, Ok(6));
        let again = client.create("pears", Counter { n: 0 }, Placement::Here).await;
        assert_eq!(again, Err(CallError::not_executed(Reason::AlreadyExists)));
        assert_eq!(
            client.create_if_absent("pears", Counter { n: 0 }, Placement::Here).await,
            Ok(pears.clone())
        );
        assert_eq!(client.ask(&pears, Add(1)).await, Ok(7), "it is the same one");
        assert_eq!(client.stop(&pears).await, Ok(()));
        assert_eq!(client.stop(&pears).await, Err(CallError::not_executed(Reason::NoSuchActor)));
        let many = ["figs", "pears", "figs/no", "figs"].map(|key| (key, Counter { n: 1 }));
        let many = client.create_many(many, Placement::Spread).await;
        assert_eq!(many.iter().filter(|made| made.is_ok()).count(), 3, "{many:?}");
        let nobody = client.actor::<Counter>("nobody").unwrap().ask(Add(1)).await;
        assert_eq!(nobody, Err(CallError::not_executed(Reason::NoSuchActor)));
    });
}

fn recovered_at(change: &Option<ActorChange>) -> Option<&NodeId> {
    match change {
        Some(ActorChange::Recovered { node, .. }) => Some(node),
        _ => None,
    }
}

#[test]
fn a_client_says_where_actors_live_asks_all_of_them_and_hears_what_becomes_of_one() {
    on_either_ground(async {
        let mut cluster = start(3, open).await;
        let client = shop(&cluster).await;
        let at = Placement::On(cluster.node(2));
        let waits = at.clone().down(FailoverPolicy::Wait);
        let moves = at.down(FailoverPolicy::StandIn { after: Duration::ZERO });
        let pears = client.create("pears", Counter { n: 1 }, waits).await.unwrap();
        let figs = client.create("figs", Counter { n: 2 }, moves).await.unwrap();
        client.create("plums", Counter { n: 4 }, Placement::Here).await.unwrap();
        let all = client.actors_of::<Counter>().await.unwrap();
        let sum = client.ask_all(all, Add(0)).fold(0, |sum, n| sum + n).await;
        assert_eq!((sum.value, sum.answered, sum.missing), (7, 3, 0));

        let (mut one, mut other) = (client.watch(&pears).await.unwrap(), client.watch(&figs).await.unwrap());
        cluster.kill(2);
        assert_eq!(one.next().await, Ok(Some(ActorChange::Recovering)));
        // It may go on elsewhere before anybody looks.
        let mut change = other.next().await.unwrap();
        if change == Some(ActorChange::Recovering) {
            change = other.next().await.unwrap();
        }
        assert!(recovered_at(&change).is_some_and(|node| *node != cluster.node(2)), "{change:?}");
        cluster.replace(2).await.unwrap();
        let change = one.next().await.unwrap();
        assert_eq!(recovered_at(&change), Some(&cluster.node(2)), "{change:?}");
        client.stop(&pears).await.unwrap();
        assert_eq!(one.next().await, Ok(Some(ActorChange::Stopped)));
        assert_eq!(one.next().await, Ok(None));
        assert!(client.watch(&pears).await.is_err());
        cluster.shutdown().await;
    });
}

#[test]
fn a_certificate_allows_what_its_role_says() {
    on_either_ground(async {
        let cluster = start(2, open).await;
        for (n, peer) in cluster.peers().enumerate() {
            peer.create(format!("open-{n}"), Counter { n: 0 }, Placement::Here).await.unwrap();
            peer.create(format!("private-{n}"), Fragile { n: 0 }, Placement::Here).await.unwrap();
        }
        for (role, calls, calls_private) in [
            (Role::Looker, false, false),
            (Role::Client, true, false),
            (Role::Operator, true, false),
            (Role::Peer, true, true),
        ] {
            let client = cluster.client(role, "somebody").await.unwrap();
            for n in 0..2 {
                let open = client.actor::<Counter>(format!("open-{n}")).unwrap().ask(Add(0)).await;
                assert_eq!(is_not_allowed(open), !calls, "{role}");
                let private = client.actor::<Fragile>(format!("private-{n}")).unwrap().ask(Add(0)).await;
                assert_eq!(is_not_allowed(private), !calls_private, "{role}");
            }
            let forgotten = client.forget(&NodeId::new("nobody").unwrap()).await.unwrap_err();
            assert_eq!(matches!(forgotten.reason, Reason::NotAllowed(_)), role < Role::Operator, "{role}");
        }
    });
}

/// Neither port takes what is for the other.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_cannot_join_and_the_ports_are_not_taken_for_each_other() {
    let cluster = Cluster::start(1, open).await.unwrap();
    for role in [Role::Looker, Role::Client, Role::Operator] {
        let identity = cluster.outsider(role, "peer-7").unwrap();
        let peers_port = cluster.peer(0).status().addr.unwrap();
        let refused = cluster.client_at(identity.clone(), vec![peers_port]).await.map(drop);
        assert!(refused.unwrap_err().to_string().starts_with("no peer answers"));
        let dir = tempfile::tempdir().unwrap();
        let joining = Peer::builder(NodeId::new("peer-7").unwrap())
            .identity(identity)
            .contacts([peers_port])
            .data_dir(dir.path());
        assert!(matches!(joining.start().await, Err(StartError::Config(_))));
    }
    let dir = tempfile::tempdir().unwrap();
    let node = NodeId::new("peer-7").unwrap();
    let astray = cluster.describe(&node, dir.path()).unwrap().contacts(cluster.peer(0).client_addr());
    // It has the right contact, too; without that it finds nobody.
    let astray = astray.start().await.unwrap();
    astray.joined(PATIENCE).await.unwrap();
    astray.shutdown().await;
}

/// What was answered has run once, what was not executed has not, and the rest ran once or not at all.
#[test]
fn a_peer_that_dies_amid_calls_loses_and_doubles_none() {
    on_either_ground(async {
        let mut cluster = start(3, open).await;
        let home = cluster.node(0);
        cluster.peer(0).create("apples", Counter { n: 0 }, Placement::On(home)).await.unwrap();
        // The clients know the two others, which tell them of that one. It dies.
        let contacts = [1, 2].map(|at| cluster.peer(at).client_addr().unwrap()).to_vec();
        let mut calls = tokio::task::JoinSet::new();
        for n in 0..4 {
            let identity = cluster.outsider(Role::Client, &format!("shop-{n}")).unwrap();
            let client = cluster.client_at(identity, contacts.clone()).await.unwrap();
            calls.spawn(async move {
                let apples = client.actor::<Counter>("apples").unwrap();
                let (end, mut counts) = (Instant::now() + Duration::from_secs(9), (0, 0));
                // How many calls real disks allow in that time depends on the machine's load.
                while Instant::now() < end || (!is_simulated() && counts.0 <= 25 && counts.1 <= 4) {
                    match apples.ask_durable(Add(1), PATIENCE).await {
                        Ok(_) => counts.0 += 1,
                        Err(CallError { outcome: Outcome::Unknown, .. }) => counts.1 += 1,
                        Err(e) => panic!("{e}"),
                    }
                }
                counts
            });
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        cluster.kill(0);
        cluster.replace(0).await.unwrap();
        let counts = calls.join_all().await;
        let (answered, unknown) = counts.iter().fold((0, 0), |sum, count| (sum.0 + count.0, sum.1 + count.1));
        let sum = shop(&cluster).await.actor::<Counter>("apples").unwrap().ask(Add(0)).await.unwrap();
        println!("{answered} were answered, {unknown} may have run, and {sum} did");
        assert!(
            answered <= sum && sum <= answered + unknown,
            "{answered} <= {sum} <= {answered} + {unknown}"
        );
        assert!(answered > 100 && unknown <= 4);
    });
}

/// Whether a silent peer is dead, others know: so a client goes on with one that is only busy, and soon leaves one that
/// is not there.
#[test]
fn a_call_outlives_the_silence_of_a_busy_peer_and_not_that_of_a_dead_one() {
    on_simulated_ground(async {
        let mut cluster = start(3, open).await;
        let home = Placement::On(cluster.node(1));
        cluster.peer(0).create("apples", Counter { n: 0 }, home).await.unwrap();
        let identity = cluster.outsider(Role::Client, "shop").unwrap();
        let host = cluster.peer(1).client_addr().unwrap();
        let apples =
            cluster.client_at(identity, vec![host]).await.unwrap().actor::<Counter>("apples").unwrap();
        for (dies, least, most) in
            [(false, CLIENT_SILENCE * 3, CLIENT_SILENCE * 4), (true, CLIENT_SILENCE, CLIENT_SILENCE * 3)]
        {
            let (apples, begin) = (apples.clone(), Instant::now());
            let call = tokio::spawn(async move { apples.ask_within(AddSlowly(1, 500), PATIENCE).await });
            tokio::time::sleep(Duration::from_millis(200)).await;
            if dies {
                cluster.kill(1);
            } else {
                cluster.cut_off_clients(1);
                tokio::time::sleep(CLIENT_SILENCE * 3).await;
                cluster.heal_all();
            }
            let expected = if dies { Err(CallError::unknown(Reason::HostGone)) } else { Ok(1) };
            assert_eq!(call.await.unwrap(), expected);
            let took = begin.elapsed();
            assert!(least <= took && took <= most, "{took:?}");
        }
    });
}

#[test]
fn lookers_see_the_cluster_and_operators_steer_it() {
    on_either_ground(async {
        let mut cluster = start(3, open).await;
        let home = Placement::On(cluster.node(2));
        cluster.peer(0).create("apples", Counter { n: 0 }, home).await.unwrap();
        let grafana = cluster.client(Role::Looker, "grafana").await.unwrap();
        let report = grafana.report().await.unwrap();
        assert_eq!((report.cluster.as_str(), report.members.len(), report.actors.all), ("test", 3, 1));
        let apples = grafana.actor_reports("counter/*", None, 9).await.unwrap();
        assert_eq!(
            apples.iter().map(|actor| actor.host.clone()).collect::<Vec<_>>(),
            [Some(cluster.node(2))]
        );
        assert!(grafana.what_if(&[cluster.node(0), cluster.node(1)]).await.unwrap().majority);
        assert_eq!(grafana.what_if(&[cluster.node(2)]).await.unwrap().waiting, 1);
        let misspelt = grafana.what_if(&[NodeId::new("peer-33").unwrap()]).await.unwrap_err();
        assert_eq!(misspelt.to_string(), "not executed: no member is called peer-33");
        let last = grafana.past_events(0, Duration::ZERO).await.unwrap().last().unwrap().number;
        assert_eq!(grafana.past_events(last, Duration::from_millis(1)).await, Ok(vec![]));

        let ann = cluster.client(Role::Operator, "ann").await.unwrap();
        let still_up = ann.forget(&cluster.node(2)).await.unwrap_err();
        let expected =
            format!("not executed: {} is not forgotten: it is up; let it leave first", cluster.node(2));
        assert_eq!(still_up.to_string(), expected);
        // Who waits hears of it.
        let leaving = cluster.node(2);
        let (left, news) = tokio::join!(ann.drain(&leaving, PATIENCE), async {
            let mut last = last;
            loop {
                let events = grafana.past_events(last, PATIENCE).await.unwrap();
                last = events.last().unwrap().number;
                if events.iter().any(|past| past.event == Event::PeerLeft { node: leaving.clone() }) {
                    break;
                }
            }
        });
        assert_eq!((left, news), (Ok(()), ()));
        let apples = ActorRef::<Counter>::new("apples").unwrap();
        let elsewhere = cluster.node(0);
        assert_eq!(ann.move_to(&apples, &elsewhere).await, Ok(()));
        assert_eq!(ann.actor_reports("counter/apples", None, 1).await.unwrap()[0].host, Some(elsewhere));
        assert_eq!(ann.revive(&apples).await, Ok(()), "it runs, and that is all right");
        let refused = shop(&cluster).await.move_to(&apples, &cluster.node(1)).await.unwrap_err();
        assert!(matches!(refused.reason, Reason::NotAllowed(_)), "{refused}");
        assert_eq!(ann.drain(&cluster.node(2), PATIENCE).await, Ok(()), "it has left already");
        assert_eq!(ann.actor::<Counter>("apples").unwrap().ask(Add(1)).await, Ok(1));
        cluster.kill(2);
        assert_eq!(ann.forget(&cluster.node(2)).await, Ok(()));
        assert!(!ann.report().await.unwrap().members.contains_key(&cluster.node(2)));
    });
}

/// It knows the members of a moment ago, as one does that has just joined.
#[test]
fn a_peer_that_is_behind_does_not_deny_a_member() {
    on_simulated_ground(async {
        let mut cluster = start(4, open).await;
        let behind = other_than(&cluster, &[cluster.leader().await.unwrap()]);
        let others: Vec<usize> = (0..4).filter(|at| *at != behind).collect();
        let identity = cluster.outsider(Role::Looker, "grafana").unwrap();
        let port = cluster.peer(behind).client_addr().unwrap();
        let grafana = cluster.client_at(identity, vec![port]).await.unwrap();
        cluster.partition(&[behind], &others);
        let new = cluster.add_unjoined().await.unwrap();
        cluster.cut(behind, new);
        cluster.peer(new).joined(PATIENCE).await.unwrap();
        let new = cluster.node(new);
        assert!(!cluster.peer(behind).status().members.contains_key(&new));
        cluster.heal_all();
        assert!(!grafana.what_if(&[new]).await.unwrap().majority, "four of five are left");
        cluster.shutdown().await;
    });
}

/// It has yet to hear of an actor that another peer has created.
#[test]
fn a_peer_that_is_behind_leaves_out_no_actor() {
    on_simulated_ground(async {
        let mut cluster = start(3, open).await;
        let behind = other_than(&cluster, &[cluster.leader().await.unwrap()]);
        let others: Vec<usize> = (0..3).filter(|at| *at != behind).collect();
        let identity = cluster.outsider(Role::Client, "shop").unwrap();
        let port = cluster.peer(behind).client_addr().unwrap();
        let client = cluster.client_at(identity, vec![port]).await.unwrap();
        cluster.partition(&[behind], &others);
        let (there, peer) = (cluster.peer(others[0]), cluster.peer(behind));
        let figs = there.create("figs", Counter { n: 1 }, Placement::Here).await.unwrap();
        assert!(peer.actor_reports("*", None, 1).is_empty());
        cluster.heal_all();
        let (told, listed, found) = tokio::join!(
            client.actors_of::<Counter>(),
            client.actor_reports("*", None, 1),
            cluster.peer(behind).actors_of::<Counter>(),
        );
        assert_eq!((told, found), (Ok(vec![figs.clone()]), vec![figs]));
        assert_eq!(listed.unwrap().len(), 1);
        cluster.shutdown().await;
    });
}

#[test]
fn a_client_takes_a_new_certificate_for_the_same_name_and_no_other() {
    on_either_ground(async {
        let cluster = start(2, open).await;
        let apples = cluster.peer(1).create("apples", Counter { n: 0 }, Placement::Here).await.unwrap();
        let client = shop(&cluster).await;
        let call = tokio::spawn({
            let (client, apples) = (client.clone(), apples.clone());
            async move { client.ask(&apples, AddSlowly(1, 300)).await }
        });
        client.set_identity(cluster.outsider(Role::Client, "shop").unwrap()).unwrap();
        client.ask(&apples, Add(1)).await.unwrap();
        call.await.unwrap().unwrap();
        assert_eq!(client.ask(&apples, Add(0)).await, Ok(2));
        for other in [cluster.outsider(Role::Client, "thief"), cluster.outsider(Role::Operator, "shop")] {
            assert!(client.set_identity(other.unwrap()).is_err());
        }
    });
}

#[test]
fn a_message_is_json_for_those_who_know_no_types() {
    on_either_ground(async {
        let cluster = start(1, open).await;
        cluster.peer(0).create("apples", Counter { n: 5 }, Placement::Here).await.unwrap();
        let client = shop(&cluster).await;
        let ask = async |message, json: serde_json::Value| {
            client.ask_raw("counter", "apples", message, &json, PATIENCE).await
        };
        assert_eq!(ask("add", 2.into()).await, Ok(7.into()));
        assert_eq!(ask("add-slowly", serde_json::json!([1, 0])).await, Ok(8.into()));
        assert!(matches!(ask("add", "two".into()).await.unwrap_err().reason, Reason::Codec(_)));
        assert!(matches!(ask("subtract", 1.into()).await.unwrap_err().reason, Reason::NotHandled(_)));
    });
}

/// Hands jobs to whoever asked first.
#[derive(Default, Serialize, Deserialize)]
struct Desk {
    jobs: Vec<u64>,
    idle: Vec<ReplyTo<u64>>,
}

impl Actor for Desk {
    const KIND: &'static str = "desk";
}

#[derive(Serialize, Deserialize)]
struct Count;

impl Message for Count {
    const NAME: &'static str = "count";
    type Reply = usize;
    const READS: bool = true;
}

impl Handler<Count> for Desk {
    async fn read(&self, Count: Count, _: &Context<Self>) -> usize {
        self.jobs.len()
    }
}

#[derive(Serialize, Deserialize)]
struct Job(u64);

impl Message for Job {
    const NAME: &'static str = "job";
    type Reply = ();
}

impl Handler<Job> for Desk {
    async fn handle(&mut self, Job(mut job): Job, ctx: &mut Context<Self>) {
        while let Some(caller) = self.idle.pop() {
            match ctx.reply(&caller, job) {
                Ok(()) => return,
                Err(back) => job = back,
            }
        }
        self.jobs.push(job);
    }
}

#[derive(Serialize, Deserialize)]
struct Next;

impl Message for Next {
    const NAME: &'static str = "next";
    type Reply = u64;
    const REPLIES_LATER: bool = true;
}

impl Handler<Next> for Desk {
    async fn handle_later(&mut self, Next: Next, caller: ReplyTo<u64>, ctx: &mut Context<Self>) {
        match self.jobs.pop() {
            None => self.idle.push(caller),
            Some(job) => self.jobs.extend(ctx.reply(&caller, job).err()),
        }
    }
}

/// The client asks the peer that runs the actor, and that peer dies.
#[test]
fn reads_and_late_replies_outlive_the_peer_that_was_asked() {
    on_either_ground(async {
        let desk = || Kind::of::<Desk>().created_on_first_call(|_| Desk::default());
        let desk = move || desk().handles::<Count>().handles::<Job>().handles::<Next>();
        let mut cluster = start(3, move |peer| open(peer).kind(desk())).await;
        let client = shop(&cluster).await;
        let desk = client.actor::<Desk>("front").unwrap();
        assert_eq!(desk.ask(Count).await, Ok(0), "it comes into being");
        let host = client.actor_reports("desk/front", None, 1).await.unwrap().swap_remove(0).host.unwrap();
        let waiting = tokio::spawn({
            let desk = desk.clone();
            async move { desk.ask(Next).await }
        });
        let reading = tokio::spawn({
            let desk = desk.clone();
            async move {
                for _ in 0..1000 {
                    assert_eq!(desk.ask(Count).await, Ok(0));
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            }
        });
        tokio::time::sleep(Duration::from_secs(1)).await;
        let host = cluster.index(&host);
        cluster.kill(host);
        cluster.replace(host).await.unwrap();
        reading.await.unwrap();
        assert!(!waiting.is_finished());
        desk.ask_durable(Job(7), PATIENCE).await.unwrap();
        assert_eq!(waiting.await.unwrap(), Ok(7));
    });
}

#[test]
fn a_creation_that_was_held_up_at_one_peer_does_not_bring_back_what_was_stopped_since() {
    for (slow, if_absent) in (0..3).flat_map(|slow| [(slow, false), (slow, true)]) {
        on_simulated_ground(async {
            let cluster = start(3, open).await;
            cluster.everything_lives_again().await.unwrap();
            let client = shop(&cluster).await;
            // It takes the request, if the client chooses it, and then says no more: the client asks another.
            cluster.isolate(slow);
            let falls_silent = async {
                tokio::time::sleep(Duration::from_millis(100)).await;
                cluster.process(slow).freeze();
            };
            let creates = async {
                match if_absent {
                    true => client.create_if_absent("apples", Counter { n: 0 }, Placement::Here).await,
                    false => client.create("apples", Counter { n: 0 }, Placement::Here).await,
                }
            };
            let apples = tokio::join!(creates, falls_silent).0.unwrap();
            client.stop(&apples).await.unwrap();
            cluster.heal_all();
            cluster.process(slow).thaw();
            let is_back =
                cluster.peer(slow).wait_until(|s| s.holds_lease && s.actors > 0, PATIENCE / 6).await;
            assert!(is_back.is_err(), "{:?}", cluster.peer(slow).actors());
            assert_eq!(client.ask(&apples, Add(1)).await, Err(CallError::not_executed(Reason::NoSuchActor)));
            cluster.check_invariants().await.unwrap();
        });
    }
}

#[test]
fn a_drain_waits_for_the_admission_of_the_only_contact() {
    on_simulated_ground(async {
        let mut cluster = start(5, open).await;
        cluster.kill(4);
        cluster.replace_unjoined(4).await.unwrap();
        cluster.isolate(4);
        let contacts = vec![cluster.peer(4).client_addr().unwrap()];
        let ann =
            cluster.client_at(cluster.outsider(Role::Operator, "ann").unwrap(), contacts).await.unwrap();
        assert_eq!(cluster.peer(4).status().incarnation, None);
        let heal = async {
            tokio::time::sleep(Duration::from_secs(3)).await;
            cluster.heal_all();
        };
        let leaving = cluster.node(3);
        assert_eq!(tokio::join!(ann.drain(&leaving, PATIENCE), heal).0, Ok(()));
    });
}
