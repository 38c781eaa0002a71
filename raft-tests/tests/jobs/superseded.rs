//! On request, a stage deletes what its earlier versions have stored, and nothing that the program can still use.

use serde_bytes::ByteBuf;
use standin::job::{self, Job, JobError, Parameters, Stored};
use standin::report::BlockerKind;
use standin::testing::{Supervisor, World};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

use super::crew::cluster_in;
use crate::support::bulk::noise;
use crate::support::*;

const VALUE_BYTES: usize = 300_000;
/// Simulated time in which a program ends, and time in which all its deletions are done.
const DEADLINE: Duration = Duration::from_secs(600);
const SETTLING: Duration = Duration::from_secs(10);

/// Successive versions of a program on the disks of three machines. Each version has a value of `redo`.
struct ProgramVersions {
    supervisor: Supervisor<Result<Vec<u64>, JobError>>,
    version: Arc<AtomicUsize>,
}

impl ProgramVersions {
    async fn start<F>(capacity: Option<u64>, redo: &'static [&str], program: fn(Job, u64) -> F) -> Self
    where
        F: Future<Output = Result<Vec<u64>, JobError>> + Send + 'static,
    {
        let (world, version) = (World::new(1), Arc::new(AtomicUsize::new(0)));
        let (cluster, current) = (cluster_in(&world, 3, |peer| peer).await, version.clone());
        (0..3).for_each(|at| world.disk(cluster.dir(at)).set_capacity(capacity));
        let supervisor = Supervisor::start(cluster, move |_, peer| {
            let version = current.load(Ordering::Relaxed);
            let redo = redo.get(version).copied().unwrap_or_default();
            async move { program(Job::resume_on(peer, redo).await?, version as u64).await }
        });
        Self { supervisor, version }
    }

    async fn edit(&mut self) -> &mut Self {
        (0..3).for_each(|at| self.supervisor.kill(at));
        self.version.fetch_add(1, Ordering::Relaxed);
        for at in 0..3 {
            self.supervisor.restart(at).await.unwrap();
        }
        self
    }

    async fn outcome(&mut self) -> Result<Vec<u64>, JobError> {
        let outcome = timeout(DEADLINE, self.supervisor.outcome(0)).await.expect("the job stalls");
        sleep(SETTLING).await;
        outcome.unwrap().unwrap()
    }

    /// The number of values whose keys end like this.
    fn count(&self, what: &str) -> usize {
        let values = self.supervisor.cluster.peer(0).actor_reports("standin.value/*", None, usize::MAX);
        values.iter().filter(|value| value.id.key().ends_with(&format!("-{what}#0"))).count()
    }

    /// Checks the results, and the number of stored values that remain.
    async fn gives(&mut self, results: &[u64], stored: usize) {
        assert_eq!((self.outcome().await.unwrap(), self.count("stored")), (results.to_vec(), stored));
    }
}

/// Each value starts with its input times ten, plus the version that has computed it.
fn store(job: &Job, name: &str, inputs: &[u64], version: u64) -> job::Map<Stored<(u64, ByteBuf)>> {
    job.run(name, inputs.to_vec(), move |input, task| {
        let number = input * 10 + version;
        Ok(task.store(&(number, ByteBuf::from(noise(number, VALUE_BYTES).to_vec())))?)
    })
}

async fn numbers(job: &Job, handles: &[Stored<(u64, ByteBuf)>]) -> Result<Vec<u64>, JobError> {
    let mut numbers = vec![];
    for handle in handles {
        numbers.push(job.fetch(handle).await?.0);
    }
    Ok(numbers)
}

#[test]
fn a_revised_job_that_fits_on_the_disks_finishes_if_it_follows_the_blocker() {
    on_simulated_ground(async {
        let program = |job: Job, version: u64| async move {
            if version == 2 {
                job.drop_superseded();
            }
            job.revise(version.min(1))?;
            let handles = store(&job, "a", &Vec::from_iter(0..20), version.min(1)).await?;
            numbers(&job, &handles[..1]).await
        };
        let mut versions = ProgramVersions::start(Some(9_000_000), &[], program).await;
        versions.gives(&[0], 20).await;
        let cluster = &versions.edit().await.supervisor.cluster;
        let says_how = |peer: &standin::Peer| {
            let mut blockers = peer.report().blockers.into_iter();
            blockers
                .any(|it| it.kind == BlockerKind::Disk && it.advice.contains("STANDIN_DROP_SUPERSEDED=true"))
        };
        until("the disks are full", || cluster.peers().any(says_how)).await;
        versions.edit().await.gives(&[1], 20).await;
    });
}

#[test]
fn a_revision_drops_only_earlier_ones_and_a_rollback_to_those_fails_clearly() {
    on_simulated_ground(async {
        let program = |job: Job, version: u64| async move {
            if version >= 2 {
                job.drop_superseded();
            }
            // The name is also used after the call, and both uses declare parameters.
            let mut handles = store(&job, "a", &[1], version).parameters(Parameters::new()).await?;
            job.revise([5, 7, 5, 7, 5][version as usize])?;
            let large = job.map([()], move |()| ByteBuf::from(noise(version, VALUE_BYTES).to_vec())).await?;
            assert_eq!(large[0].len(), VALUE_BYTES);
            handles.extend(job.scope("b", || store(&job, "inner", &[2], version).into_future()).await?);
            job.revise(1)?;
            handles.extend(store(&job, "c", &[3], version).await?);
            job.run("a", [()], |(), _| Ok(())).parameters(Parameters::new()).await?;
            numbers(&job, &handles).await
        };
        let mut versions = ProgramVersions::start(None, &[], program).await;
        versions.gives(&[10, 20, 30], 3).await;
        versions.edit().await.gives(&[10, 21, 31], 5).await;
        versions.edit().await.gives(&[10, 20, 30], 5).await;
        versions.edit().await.gives(&[10, 21, 31], 3).await;
        let error = versions.edit().await.outcome().await.unwrap_err().to_string();
        assert!(error.contains("`drop-superseded` has deleted them"), "{error}");
    });
}

#[test]
fn an_edit_or_a_redo_drops_the_values_that_it_replaces_and_a_rollback_computes_them_again() {
    on_simulated_ground(async {
        let program = |job: Job, version: u64| async move {
            if version >= 2 {
                job.drop_superseded();
            }
            let inputs: &[u64] = if version == 2 { &[2, 3] } else { &[1, 2, 3] };
            let mut handles = store(&job, "a", inputs, version).parameters(Parameters::new()).await?;
            let scoped = job.parameter("rate", &version.min(2));
            handles.extend(scoped.scope("b", || store(&job, "inner", &[4], version).into_future()).await?);
            numbers(&job, &handles).await
        };
        let mut versions = ProgramVersions::start(None, &["", "a=1", "", "", "a;b"], program).await;
        versions.gives(&[10, 20, 30, 40], 4).await;
        versions.edit().await.gives(&[10, 21, 30, 41], 6).await;
        versions.edit().await.gives(&[21, 30, 42], 3).await;
        versions.edit().await.gives(&[13, 21, 30, 42], 4).await;
        versions.edit().await.gives(&[14, 24, 34, 44], 4).await;
    });
}

#[test]
fn a_pack_of_results_stays_until_none_of_them_is_inherited() {
    on_simulated_ground(async {
        let program = |job: Job, version: u64| async move {
            job.drop_superseded();
            let inputs = [0..40, 39..40, 40..41][version as usize].clone();
            let stage = job.run_async("a", inputs, move |_: u64, _| async move {
                Ok((version, ByteBuf::from(noise(version, VALUE_BYTES / 10).to_vec())))
            });
            Ok(vec![stage.concurrency(8).parameters(Parameters::new()).await?[0].0])
        };
        let mut versions = ProgramVersions::start(None, &[], program).await;
        versions.gives(&[0], 0).await;
        assert!((2..40).contains(&versions.count("result")), "results share packs");
        versions.edit().await.gives(&[0], 0).await;
        assert_eq!(versions.count("result"), 1);
        versions.edit().await.gives(&[2], 0).await;
        assert!(versions.count("result") <= 1);
    });
}
