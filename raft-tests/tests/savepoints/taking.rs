//! Taking savepoints: when it happens, what is kept, and what a failing store does to the job.

use serde_bytes::ByteBuf;
use standin::id::NodeId;
use standin::identity::Token;
use standin::testing::{IdenticalMachines, MemoryLocation, Prng, RequestFate, World};
use standin::{Builder, Peer, Placement, Standing, StartError};
use std::io::ErrorKind;
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::site::{Faults, RECOVER_AFTER, Site, add_to_all};
use crate::support::bulk::{Bulk, Fill};
use crate::support::{PAST_LEASES, PATIENCE, on_simulated_ground, until};

const UNREACHABLE: Faults = Faults {
    reads: Some(ErrorKind::ConnectionRefused),
    writes: Some(ErrorKind::ConnectionRefused),
    packs: None,
    upload: Duration::ZERO,
    latency: Duration::ZERO,
    listing: None,
};

#[test]
fn savepoints_are_taken_periodically_and_the_newest_three_are_kept() {
    on_simulated_ground(async {
        let mut site = Site::new(1, MemoryLocation::new("job"), 3, None);
        site.configure(|template| template.every = Duration::from_secs(2));
        site.start(0..3).await;
        site.formed(0..3).await;
        sleep(Duration::from_secs(2)).await;
        let first = site.savepoints().await.pop().expect("a savepoint is taken within one period");
        sleep(Duration::from_secs(11)).await;
        let name = site.peer(0).savepoint(PATIENCE).await.unwrap();
        sleep(Duration::from_millis(500)).await;
        let kept = site.savepoints().await;
        assert!(kept.len() == 3 && kept.contains(&name), "{kept:?}");
        assert!(site.store.paths().iter().all(|path| !path.contains(&format!("/{first}/"))));
    });
}

#[test]
fn actors_run_during_a_slow_upload_and_the_savepoint_has_their_state_from_before() {
    on_simulated_ground(async {
        let mut site = Site::running(2, 3, Some(RECOVER_AFTER)).await;
        let (peer, mut random) = (site.peer(0), Prng::new(2));
        // It spans more packs than are uploaded at once, so its end is read long after the savepoint began.
        let noise = ByteBuf::from(Vec::from_iter((0..50 << 17).flat_map(|_| random.any().to_le_bytes())));
        let bulk = peer.create("large", Bulk { bytes: noise }, Placement::Here).await.unwrap();
        site.set_faults(0..3, Faults { upload: Duration::from_secs(8), ..Faults::default() });
        let taking = tokio::spawn(async move { peer.savepoint(PATIENCE * 2).await });
        sleep(Duration::from_secs(1)).await;
        let (peer, began) = (site.peer(1), Instant::now());
        add_to_all(&peer, 1, 2).await;
        peer.ask_durable(&bulk, Fill(ByteBuf::new()), PATIENCE).await.unwrap();
        assert!(began.elapsed() < Duration::from_secs(2) && !taking.is_finished());
        let name = taking.await.unwrap().unwrap();
        assert!(site.store.location().verify(&name).await.unwrap().bytes > 50 << 20);
        site.destroy(0..3);
        site.start(3..6).await;
        add_to_all(&site.formed(3..6).await, 0, 1).await;
    });
}

#[test]
fn a_full_store_fails_savepoints_and_nothing_else() {
    on_simulated_ground(async {
        let site = Site::running(3, 3, Some(RECOVER_AFTER)).await;
        let before = site.savepoints().await;
        site.set_faults(0..3, Faults { writes: Some(ErrorKind::StorageFull), ..Faults::default() });
        let error = site.peer(1).savepoint(PATIENCE).await.unwrap_err().to_string();
        assert!(error.contains("memory://job: no storage space"), "{error}");
        sleep(RECOVER_AFTER * 3).await;
        add_to_all(&site.peer(2), 1, 2).await;
        assert_eq!((site.savepoints().await, site.generations()), (before, 1));
        site.set_faults(0..3, Faults::default());
        site.peer(1).savepoint(PATIENCE).await.unwrap();
    });
}

#[test]
fn without_automatic_recovery_an_outage_of_the_store_stops_neither_actors_nor_replacements() {
    on_simulated_ground(async {
        let mut site = Site::running(4, 3, None).await;
        site.set_faults(0..3, UNREACHABLE);
        sleep(Duration::from_secs(70)).await;
        site.destroy(1..2);
        site.start(1..2).await;
        add_to_all(&site.formed(0..3).await, 1, 2).await;
    });
}

#[test]
fn with_automatic_recovery_an_outage_of_the_store_is_a_pause_in_which_all_stay_members() {
    on_simulated_ground(async {
        let site = Site::running(5, 3, Some(RECOVER_AFTER)).await;
        add_to_all(&site.peer(0), 1, 2).await;
        site.set_faults(0..3, UNREACHABLE);
        sleep(RECOVER_AFTER).await;
        for _ in 0..20 {
            sleep(Duration::from_secs(1)).await;
            let statuses = [0, 1, 2].map(|machine| site.peer(machine).status());
            assert!(statuses.iter().all(|status| !status.holds_lease));
            assert!(statuses[0].members.values().all(|member| member.standing == Standing::Up));
        }
        let error = site.peer(0).joined(Duration::ZERO).await.unwrap_err().to_string();
        assert!(error.contains("until it can read the savepoint location memory://job"), "{error}");
        site.set_faults(0..3, Faults::default());
        add_to_all(&site.peer(0), 1, 3).await;
        assert_eq!(site.generations(), 1);
    });
}

#[test]
fn a_peer_that_alone_cannot_reach_the_store_counts_as_down_even_if_it_leads() {
    on_simulated_ground(async {
        let site = Site::running(6, 3, Some(RECOVER_AFTER)).await;
        let leader = (0..3).find(|machine| site.peer(*machine).status().leads).unwrap();
        let (node, other) = (site.peer(leader).node_id().clone(), site.peer((leader + 1) % 3));
        site.set_faults(leader..leader + 1, UNREACHABLE);
        other.wait_until(|status| status.members[&node].standing == Standing::Down, PATIENCE).await.unwrap();
        other.savepoint(PATIENCE).await.unwrap();
        site.set_faults(0..3, Faults::default());
        add_to_all(&site.formed(0..3).await, 1, 2).await;
    });
}

#[test]
fn machines_that_all_get_notice_lose_nothing_that_was_durable() {
    on_simulated_ground(async {
        let mut site = Site::running(7, 5, Some(RECOVER_AFTER)).await;
        add_to_all(&site.peer(0), 1, 2).await;
        site.set_faults(0..5, Faults { upload: Duration::from_secs(1), ..Faults::default() });
        let leave = |peer: Peer| tokio::spawn(async move { peer.leave(PATIENCE).await });
        for left in Vec::from_iter((0..5).map(|machine| leave(site.peer(machine)))) {
            left.await.unwrap().unwrap();
        }
        site.destroy(0..5);
        site.start(0..5).await;
        add_to_all(&site.formed(0..5).await, 0, 2).await;
    });
}

#[test]
fn a_directory_that_is_not_shared_is_reported() {
    on_simulated_ground(async {
        let mut site = Site::new(8, MemoryLocation::new("job"), 2, None);
        site.configure(|template| template.store = None);
        site.start(0..2).await;
        site.formed(0..2).await;
        for machine in 0..2 {
            site.peer(machine)
                .create(machine.to_string(), Bulk { bytes: ByteBuf::new() }, Placement::Here)
                .await
                .unwrap();
        }
        for machine in 0..2 {
            site.configure(|template| template.store = Some(MemoryLocation::new("job")));
            site.start(machine..machine + 1).await;
            site.formed(0..2).await;
            let error = site.peer(machine).savepoint(PATIENCE).await.unwrap_err().to_string();
            let cause = ["does not have the same `savepoints`", "a directory must be shared by all machines"]
                [machine];
            assert!(error.contains(cause), "{error}");
        }
    });
}

#[test]
fn a_leader_with_other_settings_does_not_present_them_as_the_clusters() {
    on_simulated_ground(async {
        let mut site = Site::running(9, 1, Some(RECOVER_AFTER)).await;
        site.peer(0).savepoint(PATIENCE).await.unwrap();
        site.machines.kill(0);
        site.configure(|template| template.store = None);
        site.start(0..1).await;
        let why = site.failure(0).await;
        assert!(
            why.contains("its earlier run and `recover-after` = 5s; this process has no `savepoints`"),
            "{why}"
        );
    });
}

#[test]
fn a_process_with_other_settings_is_refused_and_changes_nothing() {
    on_simulated_ground(async {
        let mut site = Site::running(9, 3, Some(RECOVER_AFTER)).await;
        site.configure(|template| template.recover_after = None);
        site.start(3..4).await;
        assert!(site.failure(3).await.contains("its cluster has `recover-after` = 5s"));
        site.configure(|template| template.store = None);
        site.start(3..4).await;
        assert!(site.failure(3).await.contains("give this process the same `savepoints`"));
        site.machines.kill(3);

        let mut other_job = Site::new(10, site.store.clone(), 1, Some(RECOVER_AFTER));
        other_job.start(0..1).await;
        assert!(other_job.failure(0).await.contains("it belongs to another job"));
        let mut running_job = Site::new(11, site.store.clone(), 1, None);
        running_job.configure(|template| template.store = None);
        running_job.start(0..1).await;
        running_job.formed(0..1).await;
        running_job.configure(|template| template.store = Some(site.store.clone()));
        running_job.start(0..1).await;
        assert!(running_job.failure(0).await.contains("it belongs to another cluster"));

        sleep(PAST_LEASES).await;
        assert_eq!((site.generations(), site.peer(0).status().members.len()), (1, 3));
        add_to_all(&site.peer(0), 0, 1).await;
    });
}

#[test]
fn a_location_that_has_been_emptied_stops_actors_even_after_a_restart() {
    on_simulated_ground(async {
        let mut site = Site::running(12, 1, Some(RECOVER_AFTER)).await;
        let record = site.store.get("generations/1");
        site.store.set("generations/1", None);
        until("the actors stop", || !site.peer(0).status().holds_lease).await;
        site.start(0..1).await;
        sleep(PAST_LEASES * 3).await;
        assert!(!site.peer(0).status().holds_lease);
        site.store.set("generations/1", record);
        add_to_all(&site.peer(0), 0, 1).await;
    });
}

#[test]
fn wrong_settings_are_explained() {
    on_simulated_ground(async {
        let peer = || {
            Peer::builder(NodeId::new("a").unwrap())
                .token(Token::generate().unwrap())
                .bootstrap(true)
                .data_dir("unused")
        };
        let located = || peer().savepoints(MemoryLocation::new("job").location());
        let cases = [
            (peer().recover_after(RECOVER_AFTER), "need a location"),
            (located().savepoint_every(Duration::ZERO), "longer than zero"),
            (located().recover_after(Duration::from_secs(1)), "at least 4s"),
        ];
        for (builder, advice) in cases {
            let Err(StartError::Config(why)) = builder.start().await else { panic!("it started") };
            assert!(why.contains(advice), "{why}");
        }
    });
}

#[test]
fn a_store_that_rejects_writes_does_not_keep_a_member_from_restarting() {
    on_simulated_ground(async {
        let mut site = Site::running(13, 3, None).await;
        site.set_faults(0..3, Faults { writes: Some(ErrorKind::PermissionDenied), ..Faults::default() });
        site.start(1..2).await;
        add_to_all(&site.formed(0..3).await, 1, 2).await;
    });
}

/// Starts a single machine whose requests are denied if they meet a condition.
async fn denying(is_denied: fn(&MemoryLocation, &str, bool) -> bool) -> IdenticalMachines {
    let store = MemoryLocation::new("job");
    let location = store.clone().with_faults(move |path, writes| {
        let mut fate = RequestFate::default();
        fate.error = is_denied(&store, path, writes).then_some(ErrorKind::PermissionDenied);
        fate
    });
    let setup = move |peer: Builder| peer.bootstrap_expect(1).savepoints(location.clone());
    let mut machines = IdenticalMachines::new(World::new(14), setup).unwrap();
    machines.start(0, None).await.unwrap();
    until("the start has ended", || machines.peer(0).is_some() || machines.error(0).is_some()).await;
    machines
}

#[test]
fn a_store_whose_objects_cannot_be_read_is_an_error_at_the_start() {
    on_simulated_ground(async {
        let machines = denying(|store, path, writes| !writes && store.get(path).is_some()).await;
        assert!(machines.error(0).unwrap().contains("memory://job: permission denied"));
    });
}

#[test]
fn a_store_that_refuses_deletions_is_reported() {
    on_simulated_ground(async {
        let machines =
            denying(|store, path, writes| writes && path.ends_with("head") && store.get(path).is_some())
                .await;
        let peer = machines.peer(0).unwrap();
        for _ in 0..4 {
            peer.savepoint(PATIENCE).await.unwrap();
        }
        let is_reported = || format!("{:?}", peer.report()).contains("cannot delete old savepoints");
        until("the report has the problem", is_reported).await;
    });
}
