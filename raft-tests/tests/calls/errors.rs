//! Errors that say what is wrong, and what to do.

use standin::actor::{ScheduleError, SendError, WatchError};
use standin::id::NodeId;
use standin::identity::Identity;
use standin::{Outcome, Peer, Placement, Reason, StartError, limits};
use std::net::SocketAddr;
use std::time::Duration;

use crate::support::*;

#[test]
fn who_sends_or_creates_too_much_hears_how_much_it_was_and_what_to_do() {
    on_either_ground(async {
        let mut cluster = start(2, crate::support::bulk::kinds).await;
        let me = cluster.peer(0).clone();
        let long = || crate::support::bulk::Bulk { bytes: vec![7; 20 << 20].into() };
        let elsewhere = Placement::On(cluster.node(1));
        let refused = me.create("b", long(), elsewhere).await.unwrap_err();
        assert_eq!(refused.outcome, Outcome::NotExecuted);
        let told = refused.to_string();
        for word in ["of 2097", "limit is 16711680", "peer-2", "let it grow"] {
            assert!(told.contains(word), "{word}: {told}");
        }
        let bulk = me.create("b", long(), Placement::Here).await.unwrap();
        let told = me.ask(&bulk, crate::support::bulk::Fill(vec![7; 17 << 20].into())).await;
        assert!(told.is_ok(), "in one process nothing is encoded: {told:?}");
        let told = cluster
            .peer(1)
            .ask(&bulk, crate::support::bulk::Fill(vec![7; 17 << 20].into()))
            .await
            .unwrap_err();
        assert!(told.to_string().ends_with("the limit is 16711680: send it in parts"), "{told}");
        let told = me.ask(&bulk, crate::support::bulk::Pass).await.unwrap();
        assert!(told.starts_with("encoding: a message of 178"), "{told}");
        cluster.shutdown().await;
    });
}

#[test]
fn who_has_too_much_of_something_hears_how_much_there_may_be() {
    let told = [
        (Reason::TooManySessions.to_string(), limits::MAX_CLIENT_SESSIONS),
        (Reason::Full.to_string(), limits::DEFAULT_MAILBOX),
        (SendError::Full.to_string(), limits::MAX_OUTBOX_MESSAGES),
        (ScheduleError::Full.to_string(), limits::MAX_TIMERS),
        (WatchError::Full.to_string(), limits::MAX_WATCHED),
    ];
    for (text, limit) in told {
        assert!(text.contains(&limit.to_string()), "{limit}: {text}");
    }
}

#[tokio::test]
async fn a_peer_that_nobody_could_reach_is_not_started() {
    let dir = tempfile::tempdir().unwrap();
    let node = NodeId::new("worker-1").unwrap();
    let identity = Identity::development("test", &node).unwrap();
    let addr = |text: &str| text.parse::<SocketAddr>().unwrap();
    let start = async |listen: &str, advertise: Option<&str>, contact: &str| {
        let peer = Peer::builder(node.clone()).identity(identity.clone()).data_dir(dir.path());
        let peer = peer.listen(addr(listen)).contacts([addr(contact)]);
        advertise.map(addr).into_iter().fold(peer, |peer, addr| peer.advertise(addr)).start().await
    };
    for (listen, advertise, contact, why) in [
        ("127.0.0.1:0", None, "[::1]:1", "no contact can be reached"),
        ("[::1]:0", None, "127.0.0.1:1", "no contact can be reached"),
        ("127.0.0.1:0", Some("[::1]:7"), "127.0.0.1:1", "one family"),
        ("[::1]:0", Some("127.0.0.1:7"), "[::1]:1", "one family"),
        ("127.0.0.1:0", Some("127.0.0.1:0"), "127.0.0.1:1", "no port"),
        ("[::]:0", Some("[::]:7"), "[::1]:1", "no address that others can"),
        ("[::]:0", None, "[::1]:1", "set advertise"),
    ] {
        let refused = start(listen, advertise, contact).await.unwrap_err();
        assert!(refused.to_string().contains(why), "{listen} {advertise:?} {contact}: {refused}");
        assert!(matches!(refused, StartError::Config(_) | StartError::Transport(_)));
    }
}

#[test]
fn where_no_majority_is_left_all_hear_whom_to_bring_back() {
    on_either_ground(async {
        let mut cluster = cluster(2).await;
        let name = counter(&cluster, 1, "apples", 3).await;
        let words = "1 of 2 voters answers; bring back peer-1 with its disk";
        let (disk, mut me) = (cluster.dir(0).to_owned(), cluster.peer(1).clone());
        cluster.kill(0);
        let long = Duration::from_secs(25);
        let told = me.create("pears", Counter { n: 0 }, Placement::Here).await.unwrap_err();
        assert!(matches!(&told.reason, Reason::Unavailable(why) if why.ends_with(words)), "{told}");
        // A machine with an empty disk cannot help, and hears why.
        cluster.replace_unjoined(0).await.unwrap();
        let told = cluster.peer(0).joined(long).await.unwrap_err().to_string();
        assert_eq!(told, format!("not within the deadline: {words}"));
        cluster.kill(0);
        cluster.set_dir(0, disk);
        cluster.restart(0).await.unwrap();
        me = cluster.peer(1).clone();
        me.joined(PATIENCE).await.unwrap();
        assert_eq!(sum(&cluster, 0, &name).await, 3);
        cluster.shutdown().await;
    });
}
