//! Saved, replicated, lost, spoiled, fetched, repaired and collected, without a peer around it.

mod harness;

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tracing::subscriber::NoSubscriber;

use crate::actor::SaveError;
use crate::checkpoint::tests::harness::{LARGE, Lab, STORE_TIMEOUT, content};
use crate::checkpoint::{FetchError, Walk};
use crate::limits::COLLECT_INTERVAL;
use crate::protocol::command::{Command, HeldCopy};
use crate::store::Store;
use crate::util::lock::lock;
use crate::util::prng::Prng;
use crate::wire::RepairOrder;

/// Bytes that do not compress, and of which no two chunks are the same.
fn noise(length: usize) -> Vec<u8> {
    let mut random = Prng::new(7);
    (0..length / 8).flat_map(|_| random.any().to_be_bytes()).collect()
}

/// Waits for a condition, for a minute of the simulated time.
async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let end = Instant::now() + Duration::from_secs(60);
    while !condition() {
        assert!(Instant::now() < end, "{what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_holder_gives_way_to_the_next_best() {
    let lab = Lab::new(4);
    let actor = lab.actor("a");
    lab.peers[0].save(&actor, 0, 1, b"zero").await.unwrap();
    let first = lab.holders(&actor.0);
    let best = *first.iter().find(|at| **at != 0).unwrap();
    *lock(&lab.peers[best].is_silent) = true;
    lab.peers[0].save(&actor, 1, 1, b"one").await.unwrap();
    let second = lab.holders(&actor.0);
    assert_eq!((second.len(), second.contains(&0), second.contains(&best)), (2, true, false));
}

#[tokio::test(start_paused = true)]
async fn a_holder_behind_a_cut_link_fetches_its_copies_from_the_others() {
    let lab = Lab::new(4);
    let actors = ["a", "b"].map(|key| lab.actor(key));
    *lock(&lab.peers[2].is_relayed) = true;
    lab.peers[0].save(&actors[0], 0, 3, b"short").await.unwrap();
    lab.peers[0].save(&actors[1], 0, 3, &noise(5 * LARGE)).await.unwrap();
    for (actor, _) in &actors {
        assert_eq!(lab.holders(actor), BTreeSet::from([0, 1, 2, 3]));
        assert!(lab.peers[2].checkpoints.is_whole_now(&lab.peers[2].copies(actor)[0]));
    }
}

#[tokio::test(start_paused = true)]
async fn what_the_log_refuses_is_fenced_and_what_it_does_not_decide_has_failed() {
    let lab = Lab::new(3);
    let actor = lab.actor("a");
    lab.peers[0].save(&actor, 0, 1, b"zero").await.unwrap();
    let by = lab.peers[0].place.incarnation;
    *lock(&lab.is_stuck) = true;
    let failed = lab.peers[0].save(&actor, 1, 1, b"one").await;
    assert_eq!(failed, Err(SaveError::Failed("nobody leads".into())), "it may commit yet");
    *lock(&lab.is_stuck) = false;
    // A newer activation.
    let (id, epoch) = actor.clone();
    lab.applied.apply(&Command::Restart { by, actor: id, epoch, gives_up: false });
    assert_eq!(lab.peers[0].save(&actor, 2, 1, b"two").await, Err(SaveError::Fenced));
    assert_eq!(lab.newest(&actor.0).1.seq, 0);
}

#[tokio::test(start_paused = true)]
async fn fewer_copies_than_living_peers_could_hold_are_no_checkpoint() {
    let lab = Lab::new(3);
    let actor = lab.actor("a");
    *lock(&lab.peers[2].is_silent) = true;
    let failed = lab.peers[0].save(&actor, 0, 2, b"zero").await;
    assert!(matches!(failed, Err(SaveError::Failed(_))), "{failed:?}");
    lab.lose(2);
    lab.peers[0].save(&actor, 1, 2, b"one").await.unwrap();
    assert_eq!(lab.holders(&actor.0), BTreeSet::from([0, 1]));
}

#[tokio::test(start_paused = true)]
async fn a_spoiled_copy_gives_way_to_another_holders_and_is_mended() {
    for length in [100, 20 * LARGE] {
        let (lab, state) = (Lab::new(3), noise(length));
        let actor = lab.actor("a");
        lab.peers[0].save(&actor, 0, 2, &state).await.unwrap();
        lab.peers[0].spoil(&actor.0).await;
        lab.peers[1].spoil(&actor.0).await;
        let (epoch, checkpoint) = lab.newest(&actor.0);
        let fetched = lab.peers[0].checkpoints.fetch_copy(&actor.0, epoch, &checkpoint).await;
        assert_eq!(fetched, Ok(content(&state)));
        // At least the own one, which is asked first.
        let key = &lab.peers[0].copies(&actor.0)[0];
        until("the copy here is mended", || lab.peers[0].checkpoints.is_whole_now(key)).await;
        assert_eq!(lab.holders(&actor.0), BTreeSet::from([0, 1, 2]), "nobody is struck off");
    }
}

#[tokio::test(start_paused = true)]
async fn a_large_state_is_put_together_from_what_several_holders_have_of_it() {
    let (lab, state) = (Lab::new(3), noise(20 * LARGE));
    let actor = lab.actor("a");
    lab.peers[0].save(&actor, 0, 2, &state).await.unwrap();
    for (at, peer) in lab.peers.iter().enumerate() {
        peer.spoil_chunks(&actor.0, |chunk| chunk % 3 != at).await;
    }
    let (epoch, checkpoint) = lab.newest(&actor.0);
    let fetched = lab.peers[0].checkpoints.fetch_copy(&actor.0, epoch, &checkpoint).await;
    assert_eq!(fetched, Ok(content(&state)));
}

#[tokio::test(start_paused = true)]
async fn only_holders_that_answer_are_struck_off() {
    let lab = Lab::new(3);
    let actor = lab.actor("a");
    lab.peers[0].save(&actor, 0, 2, b"zero").await.unwrap();
    let (epoch, checkpoint) = lab.newest(&actor.0);
    for at in [0, 1] {
        lab.peers[at].spoil(&actor.0).await;
    }
    *lock(&lab.peers[2].is_silent) = true;
    let fetch = || lab.peers[0].checkpoints.fetch_copy(&actor.0, epoch, &checkpoint);
    assert!(matches!(fetch().await, Err(FetchError::Unavailable(_))));
    assert_eq!(lab.holders(&actor.0), BTreeSet::from([2]));
    *lock(&lab.peers[2].is_silent) = false;
    lab.peers[2].spoil(&actor.0).await;
    assert_eq!(fetch().await, Err(FetchError::Gone));
    assert!(lab.applied.read(|s| s.actors.get(&actor.0).unwrap().lost));
}

#[tokio::test(start_paused = true)]
async fn only_who_lacks_the_newest_checkpoint_is_said_to_be_struck_off() {
    let log = Arc::new(Mutex::new(vec![]));
    let written = log.clone();
    // Where there is but one, tracing goes by whoever logs such a line first, and that may be another test.
    drop(tracing::subscriber::set_global_default(NoSubscriber::default()));
    let subscriber = tracing_subscriber::fmt().with_writer(move || Lines(written.clone())).finish();
    let _guard = tracing::subscriber::set_default(subscriber);
    let lab = Lab::new(3);
    let actor = lab.actor("a");
    lab.peers[0].save(&actor, 0, 2, b"zero").await.unwrap();
    let old = lab.newest(&actor.0);
    lab.peers[0].save(&actor, 1, 2, b"one").await.unwrap();
    for peer in &lab.peers {
        peer.spoil(&actor.0).await;
    }
    for ((epoch, checkpoint), is_newest) in [(old, false), (lab.newest(&actor.0), true)] {
        lock(&log).clear();
        let fetched = lab.peers[0].checkpoints.fetch_copy(&actor.0, epoch, &checkpoint).await;
        assert_eq!(fetched, Err(FetchError::Gone));
        crate::log::flush();
        let told = String::from_utf8(lock(&log).clone()).unwrap();
        assert_eq!(told.contains("no longer count as holders"), is_newest, "{told}");
        assert_eq!(lab.holders(&actor.0).is_empty(), is_newest);
    }
}

/// What is logged.
struct Lines(Arc<Mutex<Vec<u8>>>);

impl io::Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        lock(&self.0).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn the_leader_has_lost_copies_made_again_where_there_is_a_lease() {
    let lab = Lab::new(4);
    let actors = ["a", "b"].map(|key| lab.actor(key));
    lab.peers[0].save(&actors[0], 0, 1, b"short").await.unwrap();
    lab.peers[0].save(&actors[1], 0, 1, &noise(5 * LARGE)).await.unwrap();
    assert!(matches!(lab.peers[0].checkpoints.repair_copies().await, Walk::Whole(_)));
    let lost = *lab.holders(&actors[0].0).iter().find(|at| **at != 0).unwrap();
    lab.lose(lost);
    let others = || (1..4).filter(|at| *at != lost);
    others().for_each(|at| *lock(&lab.peers[at].has_lease) = false);
    assert_eq!(lab.peers[0].checkpoints.repair_copies().await, Walk::Stuck);
    others().for_each(|at| *lock(&lab.peers[at].has_lease) = true);
    assert_eq!(lab.peers[0].checkpoints.repair_copies().await, Walk::Repaired);
    for (actor, _) in &actors {
        let new = others().find(|at| lab.holders(actor).contains(at)).unwrap();
        let key = &lab.peers[new].copies(actor)[0];
        assert!(lab.peers[new].checkpoints.is_whole_now(key), "{key:?}");
    }
    assert!(matches!(lab.peers[0].checkpoints.repair_copies().await, Walk::Whole(_)));
}

#[tokio::test(start_paused = true)]
async fn what_newer_checkpoints_replace_is_removed_from_every_disk() {
    let lab = Lab::new(2);
    let actor = lab.actor("a");
    let mut state = noise(10 * LARGE);
    let chunks = |at: usize| lab.peers[at].store.chunks_of(&actor.0).unwrap().len();
    let (mut before, mut all) = (0, 0);
    for seq in 0..3 {
        // All of it is other chunks each time.
        state.iter_mut().for_each(|byte| *byte ^= 0x55 + seq as u8);
        lab.peers[0].save(&actor, seq, 1, &state).await.unwrap();
        before = std::mem::replace(&mut all, chunks(0));
    }
    assert_eq!((lab.peers[0].copies(&actor.0).len(), chunks(1)), (3, all));
    tokio::spawn(lab.peers[0].checkpoints.clone().collect_copies());
    until("one copy is left", || lab.peers[0].copies(&actor.0).len() == 1).await;
    until("its chunks are left", || chunks(0) == all - before).await;
    assert_eq!(lab.peers[0].copies(&actor.0)[0].seq, 2);
    // While it goes on, what is saved next stays, and takes the place of what was there.
    lab.peers[0].save(&actor, 3, 1, b"short").await.unwrap();
    until("the chunks are gone", || chunks(0) == 0).await;
    tokio::time::sleep(3 * COLLECT_INTERVAL).await;
    assert_eq!(lab.peers[0].copies(&actor.0).iter().map(|key| key.seq).collect::<Vec<_>>(), [3]);
    // Of short ones nothing is looked at but what the log says.
    let other = lab.actor("b");
    for seq in 0..3 {
        lab.peers[0].save(&other, seq, 1, b"short").await.unwrap();
    }
    until("one copy is left of the other", || lab.peers[0].copies(&other.0).len() == 1).await;
}

#[tokio::test(start_paused = true)]
async fn the_first_collection_keeps_the_chunks_of_a_transfer_that_has_already_started() {
    let lab = Lab::new(1);
    let ((actor, _), holder) = (lab.actor("a"), &lab.peers[0]);
    let mut writer = holder.checkpoints.chunk_writer(&actor).await;
    writer.put([7; 32], noise(LARGE).into()).await.unwrap();
    // The manifest that refers to the chunk has yet to be stored.
    let transfer = writer.finish().await.unwrap();
    tokio::spawn(holder.checkpoints.clone().collect_copies());
    tokio::time::sleep(3 * COLLECT_INTERVAL).await;
    let chunks = || holder.store.chunks_of(&actor).unwrap().len();
    assert_eq!(chunks(), 1);
    drop(transfer);
    until("the chunk of the abandoned transfer is deleted", || chunks() == 0).await;
}

#[tokio::test(start_paused = true)]
async fn a_disk_offers_the_copies_that_the_log_does_not_know_to_be_there() {
    let lab = Lab::new(3);
    let actors = ["a", "b"].map(|key| lab.actor(key).clone());
    for actor in &actors {
        lab.peers[0].save(actor, 0, 2, b"zero").await.unwrap();
        let (epoch, newest) = lab.newest(&actor.0);
        let held =
            HeldCopy { actor: actor.0.clone(), epoch, seq: newest.seq, holder: lab.peers[1].place.raft_id };
        lab.applied.apply(&Command::DropHolders { items: vec![held] });
    }
    lab.peers[1].spoil(&actors[1].0).await;
    lab.peers[1].checkpoints.clone().offer_copies().await;
    let holders = actors.map(|(actor, _)| lab.holders(&actor));
    assert_eq!(holders, [BTreeSet::from([0, 1, 2]), BTreeSet::from([0, 2])], "a spoiled one does not count");
}

/// Forty actors with copies on the same three of four peers, all of which are away. Who those are.
async fn all_holders_are_away(lab: &Lab) -> Vec<usize> {
    let actors: Vec<_> = (0..40).map(|key| lab.actor(&key.to_string())).collect();
    for actor in &actors {
        lab.peers[0].save(actor, 1, 2, b"state").await.unwrap();
    }
    let holders: Vec<usize> = lab.holders(&actors[0].0).into_iter().collect();
    holders.iter().for_each(|at| lab.lose(*at));
    holders
}

#[tokio::test(start_paused = true)]
async fn holders_that_are_gone_are_waited_for_once_and_not_for_each_copy() {
    // One that has left answers until its copies are elsewhere.
    for (one_answers, expected) in [(true, Walk::Repaired), (false, Walk::Stuck)] {
        let lab = Lab::new(4);
        let holders = all_holders_are_away(&lab).await;
        *lock(&lab.peers[holders[1]].is_silent) = !one_answers;
        let living = &lab.peers[(0..4).find(|at| !holders.contains(at)).unwrap()];
        let begun = Instant::now();
        assert_eq!(living.checkpoints.repair_copies().await, expected);
        assert!(begun.elapsed() < STORE_TIMEOUT * 4, "{one_answers}: {:?}", begun.elapsed());
        assert_eq!(matches!(living.checkpoints.repair_copies().await, Walk::Whole(_)), one_answers);
    }
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_dies_before_it_has_made_a_copy_holds_up_no_further_repairs() {
    let lab = Lab::new(3);
    let actor = lab.actor("a");
    lab.peers[0].save(&actor, 1, 1, b"state").await.unwrap();
    let (holder, spare) = if lab.holders(&actor.0).contains(&1) { (1, 2) } else { (2, 1) };
    lab.lose(holder);
    *lock(&lab.peers[spare].is_silent) = true;
    let mut walk = std::pin::pin!(lab.peers[0].checkpoints.repair_copies());
    assert!(timeout(Duration::from_secs(1), &mut walk).await.is_err(), "it may only be slow");
    lab.lose(spare);
    assert_eq!(timeout(STORE_TIMEOUT * 2, walk).await, Ok(Walk::Stuck));
}

#[tokio::test(start_paused = true)]
async fn a_dead_holder_is_not_asked_for_each_copy_that_the_living_lack() {
    for (is_saved_anew, patience) in [(true, STORE_TIMEOUT / 2), (false, STORE_TIMEOUT * 2)] {
        let lab = Lab::new(3);
        let actors: Vec<_> = (0..10).map(|key| lab.actor(&key.to_string())).collect();
        let mut orders = vec![];
        for actor in &actors {
            lab.peers[0].save(actor, 1, 1, b"state").await.unwrap();
            lab.peers[0].spoil(&actor.0).await;
            let (epoch, checkpoint) = lab.newest(&actor.0);
            orders.push(RepairOrder { actor: actor.0.clone(), epoch, checkpoint, trimmed_at: 0 });
        }
        let (holder, spare) = if lab.holders(&actors[0].0).contains(&1) { (1, 2) } else { (2, 1) };
        lab.lose(holder);
        for actor in actors.iter().filter(|_| is_saved_anew) {
            lab.peers[0].save(actor, 2, 1, b"newer").await.unwrap();
        }
        let made = timeout(patience, lab.peers[spare].checkpoints.on_repair(orders)).await;
        assert_eq!(made, Ok(vec![]), "saved anew: {is_saved_anew}");
    }
}
