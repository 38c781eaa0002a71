//! A job loses many machines at the same time.

use serde_bytes::ByteBuf;
use standin::Builder;
use standin::actor::Copies;
use standin::job::JobError;
use std::time::Duration;
use tokio::time::sleep;

use crate::crew::Crew;
use crate::support::stable::{all_holders, stable_starts};
use crate::support::*;

const TASKS: usize = 22;
/// Too large to be stored in the scheduler's own state.
const RESULT_BYTES: usize = 20_000;

/// A stage with stored results, which a replacement must read, and then one with tasks that save their progress.
async fn two_stages(setup: impl Fn(Builder) -> Builder + Send + Sync + 'static) -> Crew<(usize, u64)> {
    Crew::start_with(11, setup, |job, diary| async move {
        let blocks = job.map(0..TASKS, |n| ByteBuf::from(vec![*n as u8; RESULT_BYTES])).await?;
        let steps = job.run_async("count", 0..3, move |_, task| diary.clone().count_to(20, 0, task)).await?;
        Ok::<_, JobError>((blocks.iter().map(|block| block.len()).sum(), steps.iter().sum()))
    })
    .await
}

const EXPECTED: (usize, u64) = (TASKS * RESULT_BYTES, 60);

/// The machines that hold the checkpoint of the first actor of a kind, beginning with its host.
fn holders_of(crew: &Crew<(usize, u64)>, kind: &str) -> Vec<usize> {
    let actors = crew.cluster.peer(0).actors();
    let at = actors.iter().position(|actor| actor.id.kind() == kind).unwrap();
    let mut holders = all_holders(&crew.cluster, 0).swap_remove(at);
    holders.sort_by_key(|holder| crew.cluster.node(*holder) != actors[at].home);
    holders
}

#[test]
fn a_default_job_survives_losing_five_of_the_holders_of_any_of_its_actors() {
    on_simulated_ground(async {
        for kind in ["standin.ending", "standin.scheduler", "standin.value"] {
            let mut crew = two_stages(|peer| peer).await;
            crew.machine_of(0).await;
            let holders = holders_of(&crew, kind);
            assert_eq!(holders.len(), 6, "{kind}");
            holders[..5].iter().for_each(|at| crew.kill(*at));
            crew.replace(holders[0]).await.unwrap();
            assert_eq!(crew.result().await, EXPECTED, "{kind}");
        }
    });
}

#[test]
fn results_follow_the_default_copies_and_their_loss_is_an_error() {
    on_simulated_ground(async {
        let mut crew = two_stages(|peer| peer.default_copies(Copies::Count(1))).await;
        assert_eq!(crew.result().await, EXPECTED);
        assert_eq!(holders_of(&crew, "standin.scheduler").len(), 6);
        assert!(crew.actors(0, "standin.value").iter().all(|value| value.copies == 2));
        let mut victims = holders_of(&crew, "standin.value");
        victims.iter().for_each(|at| crew.kill(*at));
        victims.reverse();
        for at in victims {
            crew.replace(at).await.unwrap();
        }
        for outcome in crew.outcomes().await {
            let error = outcome.unwrap_err().to_string();
            assert!(error.contains("all machines with copies are gone"), "{error}");
        }
    });
}

#[test]
fn a_job_continues_on_three_stable_machines_when_eight_others_vanish() {
    on_simulated_ground(async {
        // A spot machine bootstraps the cluster, so it is the first leader.
        for delay in [None, Some(Duration::from_millis(500))] {
            let mut crew = two_stages(stable_starts(8..11)).await;
            if let Some(delay) = delay {
                crew.machine_of(0).await;
                sleep(delay).await;
            }
            (0..8).for_each(|at| crew.kill(at));
            crew.replace(0).await.unwrap();
            assert_eq!(crew.result().await, EXPECTED, "{delay:?}");
        }
    });
}
