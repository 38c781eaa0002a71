//! Commits of nothing: for who measures the log itself.

use std::time::Duration;

use crate::error::Failure;
use crate::id::{ActorId, Epoch, Incarnation};
use crate::peer::Peer;
use crate::protocol::command::{Checkpoint, Command, CommandRefused, Commit, Response};
use crate::protocol::disk_set::Disks;

/// The key of an actor that nobody has. With it the command is about 256 bytes long.
const KEY_BYTES: usize = 187;
const PATIENCE: Duration = Duration::from_secs(30);

/// Commits a log entry that has no effect, for benchmarks of the log, and returns when it has been applied.
///
/// The entry is about 256 bytes long and records a checkpoint of an actor that does not exist. Like any other
/// checkpoint commit, it is written to the disks of a majority. The state machine then rejects it.
///
/// # Errors
/// Fails if the commit is not confirmed within 30 s.
#[doc(hidden)]
pub async fn commit_nothing(peer: &Peer, number: u64) -> Result<(), Failure> {
    let by = peer.shared.own.incarnation().ok_or("not a member yet")?;
    match peer.shared.rpc.propose(command(by, number)?, PATIENCE).await? {
        Response::Items(items) if items == [Err(CommandRefused::NoSuchActor)] => Ok(()),
        other => Err(format!("unexpected response: {other:?}").into()),
    }
}

fn command(by: Incarnation, number: u64) -> Result<Command, Failure> {
    let actor = ActorId::new("nothing", format!("{number:0>KEY_BYTES$}"))?;
    let (seq, holders) = (number, Disks::new());
    let checkpoint = Checkpoint { seq, digest: [7; 32], length: 200, copies: 2, holders };
    Ok(Command::Commit { by, items: vec![Commit { actor, epoch: Epoch(1), checkpoint, required: 2 }] })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Cluster;

    #[test]
    fn it_is_as_long_as_the_values_that_others_are_measured_with() {
        let bytes = rmp_serde::to_vec(&command(Incarnation(7), 100_000).unwrap()).unwrap();
        assert!((250..=262).contains(&bytes.len()), "{}", bytes.len());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn it_is_in_the_log_of_every_peer_and_has_changed_nothing() {
        let mut cluster = Cluster::start(3, |peer| peer).await.unwrap();
        let before = cluster.peer(1).status();
        commit_nothing(cluster.peer(1), 1).await.unwrap();
        cluster.wait_all(|status| status.applied > before.applied, PATIENCE).await.unwrap();
        assert_eq!(cluster.peer(1).status().actors, before.actors);
        cluster.shutdown().await;
    }
}
