//! An operator cancels a job, which keeps its finished work.

use standin::Reason;
use standin::identity::Role;
use standin::job::{self, Job};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::sleep;

use crate::crew::Crew;
use crate::finishing::{outcome, run};
use crate::support::*;

fn any_port() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 0))
}

#[test]
fn only_an_operator_cancels_a_job_and_a_restart_repeats_no_finished_task() {
    on_simulated_ground(async {
        let mut crew = Crew::start_with(
            3,
            |peer| peer.clients(any_port()),
            |job, diary| async move {
                let counts = job.run_async("count", [1, 1, 1, 400_u64], move |steps, task| {
                    diary.clone().count_to(steps, 0, task)
                });
                let total: u64 = counts.await?.iter().sum();
                job.finish(total).await
            },
        )
        .await;
        crew.machine_of(3).await;
        for role in [Role::Looker, Role::Client] {
            let client = crew.cluster.client(role, "bob").await.unwrap();
            let message = serde_json::json!({ "by": "bob" });
            let direct = client.ask_json("standin.ending", "job", "cancel", &message, PATIENCE).await;
            for error in [client.cancel_job().await.unwrap_err(), direct.unwrap_err()] {
                assert!(matches!(error.reason, Reason::NotAllowed(_)), "{error}");
            }
        }
        sleep(Duration::from_secs(15)).await;
        crew.cluster.client(Role::Operator, "ann").await.unwrap().cancel_job().await.unwrap();
        assert_eq!(crew.error().await, "the job failed: it was cancelled by ann");
        let first_run = crew.diary().len();
        crew.restart_all(3).await;
        assert_eq!(crew.result().await, 403);
        let second_run = crew.diary().split_off(first_run);
        assert!(second_run.iter().all(|entry| entry.task == 3 && entry.step > 0), "{second_run:?}");
    });
}

#[test]
fn cancelling_has_no_effect_before_a_job_begins_or_after_it_has_a_result() {
    on_simulated_ground(async {
        let cluster = start(2, |peer| job::kinds(peer).clients(any_port())).await;
        let operator = cluster.client(Role::Operator, "ann").await.unwrap();
        assert!(operator.cancel_job().await.unwrap_err().to_string().contains("no job has begun"));
        // This process waits for the other one.
        let first = run(&cluster, 0, async |job: Job| job.finish(7_u64).await);
        sleep(Duration::from_secs(10)).await;
        assert!(operator.cancel_job().await.unwrap_err().to_string().contains("already finished"));
        for main in [first, run(&cluster, 1, async |job: Job| job.result::<u64>().await)] {
            assert_eq!(outcome(main).await.unwrap(), 7);
        }
    });
}
