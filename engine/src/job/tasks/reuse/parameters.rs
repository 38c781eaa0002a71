//! What a program declares about a stage, so that a later run can tell which results are still valid.

use serde::Serialize;
use serde::de::DeserializeOwned;
use standin_core::reuse::{Declaration, Digest};
use std::sync::Arc;

use crate::job::tasks::iterate::RoundOutcome;
use crate::job::{Job, JobError, codec};

/// The values on which the tasks of a stage depend, apart from their inputs.
///
/// The results of a stage that declares its parameters belong to its name, its parameters and each task's input, and
/// not to a position in the program or in the list:
///
/// - All processes of a run must start the stage with the same parameters and inputs. Any other process runs no task,
///   and gets [`JobError::Disagreement`].
/// - A later run takes the result or the saved progress of an earlier task with the same name, parameters and input.
///   It retries failed tasks, and says what it reuses and why it repeats anything.
/// - A changed program keeps the results, because that is what a resume is for. The setting `redo` computes a stage
///   again. A parameter that only one version of the program declares counts as such a change.
///
/// The library cannot see into a closure, so declare every captured value that affects a result.
///
/// ```
/// # use standin_engine as standin;
/// # use standin::job::{self, Job, Parameters};
/// # use standin::testing::Cluster;
/// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
/// # let mut cluster = Cluster::start(1, job::kinds).await?;
/// # let job = Job::on(cluster.peer(0).clone()).await?;
/// for rate in [2, 3] {
///     let scaled = job.run("scale", [1, 10], move |n, _| Ok(n * rate)).parameter("rate", &rate).await?;
///     assert_eq!(scaled, [rate, 10 * rate]);
/// }
/// let seed = job.with_parameters(Parameters::new()).once("seed", || Ok(7)).await?;
/// # assert_eq!(seed, 7);
/// # cluster.shutdown().await;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, Default)]
#[must_use = "pass the parameters to a stage"]
pub struct Parameters {
    pub(in crate::job::tasks) declaration: Declaration,
    /// The first value that could not be encoded.
    pub(in crate::job::tasks) error: Option<JobError>,
    pub(super) ignore_advice: Option<String>,
    pub(super) redo_advice: Option<String>,
    pub(in crate::job::tasks) note: Option<String>,
    pub(super) continues_unfinished: bool,
    pub(super) resumed_run: Option<u64>,
    pub(super) cell: u64,
}

impl Parameters {
    /// No parameters: the results depend only on the inputs.
    pub fn new() -> Self {
        Self::default()
    }

    fn digest(&mut self, name: &str, value: &impl Serialize) -> Digest {
        let digest = codec::encode_unchecked(value).and_then(|encoded| codec::digest_of_value(&encoded));
        digest.unwrap_or_else(|error| {
            self.error
                .get_or_insert(JobError::Stage(format!("the value of {name:?} cannot be compared: {error}")));
            Digest::default()
        })
    }

    /// Adds a parameter. Only its digest is stored. As for inputs, the order of a map has no effect, but that of a
    /// `HashSet` has.
    pub fn with<V: Serialize + ?Sized>(mut self, name: &str, value: &V) -> Self {
        if !self.declaration.ignored.contains(name) {
            let digest = self.digest(name, &value);
            self.declaration.computation.parameters.insert(name.to_owned(), digest);
        }
        self
    }

    /// Like [`Self::with`], for a value that any fix may start or stop using, such as the function that a name refers
    /// to. It is compared only with a version that has it too. If a new parameter replaces another one instead, the
    /// stage runs again, because a variable may have been renamed and changed.
    pub fn with_reference<V: Serialize + ?Sized>(mut self, name: &str, value: &V) -> Self {
        if !self.declaration.ignored.contains(name) {
            let digest = self.digest(name, &value);
            self.declaration.computation.references.insert(name.to_owned(), digest);
        }
        self
    }

    /// Declares that a value affects no result, even if this or an earlier run has added it as a parameter.
    pub fn ignore(mut self, name: &str) -> Self {
        self.declaration.computation.parameters.remove(name);
        self.declaration.computation.references.remove(name);
        self.declaration.ignored.insert(name.to_owned());
        self
    }

    /// Adds a part of the code that the tasks run, such as a script, with a value that changes when it does. A resume
    /// names the parts that have changed. Without any, the code is this executable.
    pub fn code<V: Serialize + ?Sized>(mut self, name: &str, version: &V) -> Self {
        let digest = self.digest(name, &version);
        self.declaration.computation.code.insert(name.to_owned(), digest);
        self
    }

    /// Requires the same [code](Self::code) in all processes that have the same program number. A later run reuses the
    /// results of other code only under `standin run`, or with the setting `resume`.
    pub fn require_same_code(mut self) -> Self {
        self.declaration.requires_same_code = true;
        self
    }

    /// Has the effect of the setting `resume-from` for this stage alone.
    pub fn resume_from(self, run: u64) -> Self {
        Self { resumed_run: Some(run), ..self }
    }

    /// For a program whose [code](Self::code) is edited while it runs, such as a notebook. `cell` starts at 1, and
    /// rises whenever the code may have been edited. A resume then continues the last version instead of the first.
    pub fn interactive(self, cell: u64) -> Self {
        Self { cell, ..self }
    }

    /// For a scope whose stages all declare their own parameters: continues an unfinished scope of this name even if
    /// these parameters or the code have changed, so that each stage decides what it reuses. It has no effect on a
    /// name that a run uses more than once.
    pub fn continue_unfinished_scope(self) -> Self {
        Self { continues_unfinished: true, ..self }
    }

    /// Adds the first state, unless the program has declared or ignored it.
    pub(in crate::job::tasks) fn for_loop(self, initial: &impl Serialize) -> Self {
        let this = Self { continues_unfinished: false, ..self };
        let is_declared = this.declaration.computation.parameters.contains_key("initial");
        if is_declared { this } else { this.with("initial", initial) }
    }

    /// Replaces the advice on how to [ignore](Self::ignore) a parameter, for a program that runs its users' code. `{}`
    /// stands for the parameter's name. An empty text gives no advice.
    pub fn advice_to_ignore(self, text: &str) -> Self {
        Self { ignore_advice: Some(text.to_owned()), ..self }
    }

    /// Replaces the advice on how to compute the stage again. `{}` stands for the stage's name.
    pub fn advice_to_redo(self, text: &str) -> Self {
        Self { redo_advice: Some(text.to_owned()), ..self }
    }

    /// Adds a remark to the line that reports the reuse of the stage's results.
    pub fn note_on_reuse(self, text: &str) -> Self {
        Self { note: Some(text.to_owned()), ..self }
    }
}

/// What a stage would do if the program started it now. See [`Map::preview`](crate::job::Map::preview).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReusePreview {
    /// The indexes of the inputs whose tasks would run, in ascending order.
    pub tasks: Vec<usize>,
    /// What would be reused, and why anything would be repeated.
    pub summary: String,
}

impl Job {
    /// Returns a handle whose stages, loops and scopes declare these [`Parameters`]. Use it for one call.
    ///
    /// A loop or scope continues from the state of an earlier one with the same name and parameters. It has no inputs,
    /// so declare everything that it depends on, except for the first state of a loop, which is the parameter
    /// `initial`. A failure that it has handled is final once its round has ended.
    ///
    /// ```
    /// # use standin_engine as standin;
    /// # use standin::job::{self, Job};
    /// # use standin::testing::Cluster;
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    /// # let mut cluster = Cluster::start(1, job::kinds).await?;
    /// # let job = Job::on(cluster.peer(0).clone()).await?;
    /// for day in [1_u64, 3] {
    ///     let total = || async { Ok(job.run("sum", [day], |day, _| Ok(day * 10)).await?[0]) };
    ///     assert_eq!(job.parameter("day", &day).scope("total", total).await?, day * 10);
    /// }
    /// # cluster.shutdown().await;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn with_parameters(&self, parameters: Parameters) -> Self {
        Self { parameters: Some(Arc::new(parameters)), ..self.clone() }
    }

    /// Like [`Job::with_parameters`], with this handle's parameters and one more.
    #[must_use]
    pub fn parameter<V: Serialize + ?Sized>(&self, name: &str, value: &V) -> Self {
        self.with_parameters(self.parameters.as_deref().cloned().unwrap_or_default().with(name, value))
    }

    /// Returns a handle whose loops and scopes with declared parameters continue from an earlier run only if `check`
    /// accepts its result, or else its latest state. Both must decode as a `T`. The error says why the loop or scope
    /// starts again, as in "a.txt has changed". One process calls it.
    #[must_use]
    pub fn reuse_if<T: DeserializeOwned>(
        &self,
        check: impl Fn(&T) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        // The state of a scope is its optional result.
        let accepts = move |_, bytes: &[u8]| match codec::decode::<RoundOutcome<Option<T>, T>>(bytes) {
            Ok(RoundOutcome::Ok(state)) => state.as_ref().map_or(Ok(()), &check),
            Ok(RoundOutcome::Err(result) | RoundOutcome::Final(result)) => check(&result),
            Err(_) => Err("its state has another type".to_owned()),
        };
        Self { state_check: Some(Arc::new(accepts)), ..self.clone() }
    }

    /// Whether a task of a stage with declared parameters has failed in this run, outside any loop or scope. A resume
    /// retries it even if the program has handled the failure, so `standin run` keeps such a job.
    #[cfg(feature = "job")]
    pub(in crate::job) fn has_failed_tasks(&self) -> bool {
        self.inner.stages.has_failed_tasks.load(std::sync::atomic::Ordering::Relaxed)
    }
}
