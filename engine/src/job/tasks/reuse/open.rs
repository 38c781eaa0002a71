//! Opens a stage with declared parameters, or checks that another process has opened the same computation.

use standin_core::reuse::{
    Declaration, Digest, Redo, ResumeMode, ReuseCatalog, ReuseSummary, StagePlace, StageRecord, Wording,
    digest, list_names,
};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

use super::decide::{ReuseDecision, compute, decide};
use super::earlier::{CurrentRun, LOOP_SUFFIX, read_digests, read_parked_log, read_record};
use super::{Parameters, ReusePreview};
use crate::job::scheduler::messages::{OpenStage, Payload, StageLookup, StageNews, StageOpening, StageSpec};
use crate::job::scheduler_actor::ask;
use crate::job::tasks::finished::finished_error;
use crate::job::tasks::plan::ActiveStage;
use crate::job::tasks::reader::{StageStanding, read_archive, refusal, standing};
use crate::job::tasks::scope::StageName;
use crate::job::tasks::scope::skipped_errors::InputMismatch;
use crate::job::{JobError, codec, values};
use crate::util::lock::lock;

/// A record and the digests of the inputs are part of the scheduler's state up to these sizes, in bytes.
const INLINE_RECORD_BYTES: usize = 2 << 10;
const INLINE_DIGEST_BYTES: usize = 256;
/// The first and the longest pause while another process decides what a stage inherits.
const DECISION_POLL: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(200));
/// A process reports this many stages that need no explanation, and as many that do.
const STAGES_REPORTED: usize = 20;
const PROGRAM: &str = "the program";

/// A stage or loop with declared parameters, in the current run.
pub(in crate::job::tasks) struct DeclaredStage {
    pub(in crate::job::tasks) run: Arc<CurrentRun>,
    pub(in crate::job::tasks) key: String,
    /// Its key if it had no parameters.
    position: String,
    pub(super) declaration: Declaration,
    pub(super) resume: ResumeMode,
    pub(super) cell: u64,
    pub(super) is_loop: bool,
    /// The name by which the user can redo it. A stage in a loop has none, because later rounds depend on it.
    pub(super) root_name: Option<String>,
    wording: Wording,
}

/// This is part of the stored format.
pub(super) fn digest_of_name(name: &str) -> String {
    format!("{:.16}", blake3::hash(name.as_bytes()).to_hex())
}

fn shell_word(name: &str) -> String {
    let is_plain = name.chars().all(|c| c.is_alphanumeric() || "_-.".contains(c));
    if is_plain { name.to_owned() } else { format!("'{}'", name.replace('\'', "'\\''")) }
}

/// The name of the outermost loop in a title such as `search (2)[0] fit`.
fn outermost_name(title: &str) -> &str {
    let title = title.split('[').next().unwrap_or_default();
    let numbered = title.strip_suffix(')').and_then(|it| it.rsplit_once(" ("));
    numbered.filter(|(_, count)| count.parse::<u64>().is_ok()).map_or(title, |(name, _)| name)
}

impl DeclaredStage {
    /// `retry` counts the stages that retry the failed tasks of the stage `name`.
    pub(in crate::job::tasks) fn new(
        run: Arc<CurrentRun>,
        name: &StageName,
        parameters: &Parameters,
        retry: u32,
        is_loop: bool,
    ) -> Result<Self, JobError> {
        parameters.error.clone().map_or(Ok(()), Err)?;
        let unnamed = || JobError::Stage("a stage with parameters needs a name; use `Job::run`".into());
        let text = name.name.as_ref().ok_or_else(unnamed)?;
        let suffix = if is_loop { LOOP_SUFFIX } else { "" };
        let family = format!("{}{}{}{suffix}", name.scope.prefix(), digest_of_name(text), name.revision);
        let key =
            StagePlace { family: &family, run: run.terms.run, count: name.claim.start.count, retry }.key();
        let mut declaration = parameters.declaration.clone();
        if declaration.computation.code.is_empty() && !declaration.requires_same_code {
            declaration.computation.code.insert(PROGRAM.into(), digest(&run.request.program));
        }
        let resume = match parameters.resumed_run.or(run.request.resumed_run) {
            Some(first) => ResumeMode::From(first),
            None if run.request.resumes || !declaration.requires_same_code => ResumeMode::Latest,
            None => ResumeMode::Off,
        };
        let redo =
            if run.request.command.is_some() { "resume with --redo {}" } else { "set STANDIN_REDO={}" };
        let wording = Wording {
            ignore: parameters.ignore_advice.as_deref().unwrap_or("use `Parameters::ignore` for {}").into(),
            redo: parameters.redo_advice.as_deref().unwrap_or(redo).into(),
            note: parameters.note.clone(),
        };
        let root_name = name.scope.is_root().then(|| text.clone());
        let position = name.position.clone();
        Ok(Self {
            run,
            key,
            position,
            declaration,
            resume,
            cell: parameters.cell,
            is_loop,
            root_name,
            wording,
        })
    }

    pub(super) fn place(&self) -> StagePlace<'_> {
        StagePlace::parse(&self.key).unwrap_or(StagePlace { family: "", run: 0, count: 0, retry: 0 })
    }

    /// A wrong index would leave the result in place that the user wants to replace.
    fn check_chosen_tasks(&self, count: u32) -> Result<(), JobError> {
        for Redo { stage, tasks } in &self.run.request.redo {
            let is_requested = self.place().count == 1 && Some(stage) == self.root_name.as_ref();
            if is_requested && tasks.iter().flat_map(|tasks| tasks.ranges()).any(|range| range.end > count) {
                return Err(JobError::Settings(format!(
                    "cannot redo the chosen tasks of {stage:?}, because it has {count} tasks, which are counted from 0"
                )));
            }
        }
        Ok(())
    }

    /// A stage that retries failed tasks inherits nothing, because the stage before it has done that.
    pub(super) async fn catalog(
        &self,
        stage: &ActiveStage,
    ) -> Result<Option<Arc<Mutex<ReuseCatalog>>>, JobError> {
        match self.place() {
            StagePlace { family, retry: 0, .. } => self.run.catalog(&stage.peer, family).await,
            _ => Ok(None),
        }
    }

    fn describe(&self, stage: &ActiveStage, summary: &ReuseSummary) -> String {
        let name = &stage.plan.name;
        let outermost = self.root_name.as_deref().unwrap_or_else(|| outermost_name(&name.title));
        summary.describe(&shell_word(outermost), &self.wording)
    }

    pub(in crate::job::tasks) fn redo_advice(&self) -> String {
        self.wording.redo.replace("{}", &self.root_name.as_deref().map_or("LOOP".into(), shell_word))
    }
}

async fn own_digests(stage: &ActiveStage) -> Result<Arc<Vec<Digest>>, JobError> {
    let inputs = stage.plan.inputs.clone();
    compute(stage.plan.count, move || inputs.digests()).await?.map(Arc::new)
}

async fn store(stage: &ActiveStage, what: &str, bytes: Vec<u8>, inline: usize) -> Result<Payload, JobError> {
    if bytes.len() <= inline {
        return Ok(Payload::Inline(bytes.into()));
    }
    let key = format!("{}/{}-{what}", stage.plan.name.key, stage.worker.incarnation.0);
    Ok(Payload::Stored(values::put_record(&stage.peer, key, bytes.into()).await?))
}

/// Returns the digests of these inputs if they are stored already.
async fn shared_digests(stage: &ActiveStage, declared: &DeclaredStage) -> Result<Option<Payload>, JobError> {
    let (prefix, list) = (stage.plan.name.scope.prefix(), &stage.plan.digest);
    let last = lock(&declared.run.last_inputs).clone().filter(|last| (&*last.0, &last.1) == (prefix, list));
    let earlier = declared.catalog(stage).await?.and_then(|catalog| {
        lock(&catalog).stages().find(|it| it.record.list == *list).map(|it| it.record.inputs.clone())
    });
    Ok(last.map(|last| last.2).or(earlier))
}

/// Decides what the stage inherits, and proposes that to the scheduler.
async fn propose(stage: &ActiveStage, declared: &DeclaredStage) -> Result<StageLookup, JobError> {
    let (plan, digests) = (&stage.plan, own_digests(stage).await?);
    let ReuseDecision { inheritance, progress, continues, started, summary } =
        decide(stage, declared, digests.clone()).await?;
    let shared = shared_digests(stage, declared).await?;
    let inputs = match shared.clone() {
        Some(shared) => shared,
        None => {
            store(stage, "inputs", digests.iter().flat_map(|it| **it).collect(), INLINE_DIGEST_BYTES).await?
        }
    };
    let (mut inherited, total) = (inheritance.tasks(), plan.count + inheritance.added.len() as u32);
    inherited.add_all(&plan.succeeded);
    let record = StageRecord {
        computation: declared.declaration.computation.clone(),
        opener: stage.worker.clone(),
        program: stage.peer.job_host().program(),
        count: plan.count,
        list: plan.digest.clone(),
        inputs: inputs.clone(),
        skipped: plan.succeeded.clone(),
        inheritance,
        rejects_other_code: declared.resume == ResumeMode::Off,
        cell: declared.cell,
    };
    let record = store(stage, "record", codec::encode(&record)?, INLINE_RECORD_BYTES).await?;
    let spec = StageSpec { count: if declared.is_loop { 0 } else { total }, inherited, ..stage.spec() };
    let opening = Some(StageOpening { record: record.clone(), progress, continues, started });
    let lookup = ask(&stage.peer, &OpenStage { spec, opening }).await?;
    match &lookup {
        StageLookup::Open(agreed) if *agreed == record => report(stage, declared, &summary).await?,
        StageLookup::Open(_) => {
            for payload in [Some(record), shared.is_none().then_some(inputs)] {
                if let Some(Payload::Stored(unused)) = payload {
                    values::delete(&stage.peer, &[unused]).await?;
                }
            }
        }
        _ => {}
    }
    Ok(lookup)
}

/// Says what a resume does with a stage.
async fn report(
    stage: &ActiveStage,
    declared: &DeclaredStage,
    summary: &ReuseSummary,
) -> Result<(), JobError> {
    let (run, place, title) = (&declared.run, declared.place(), &stage.plan.name.title);
    let is_first_use = declared.root_name.is_some() && (place.run, place.count, place.retry) == (1, 1, 0);
    if is_first_use && standing(&stage.peer, &declared.position).await? != StageStanding::Absent {
        crate::alert!(
            stage = title,
            "a stage runs again, because its stored results have no parameters; to keep them, finish the job with its \
             earlier program"
        );
    }
    let is_news = run.has_family(place.family) || (run.is_resume() && declared.root_name.is_some());
    if !is_news || place.retry > 0 || summary.total == 0 {
        return Ok(());
    }
    match run.reported[usize::from(summary.has_reasons())].fetch_add(1, Ordering::Relaxed) {
        ..STAGES_REPORTED => crate::log::report_reuse(title, &declared.describe(stage, summary)),
        STAGES_REPORTED => {
            crate::log::report_reuse(title, "this stage and further ones like it are not listed")
        }
        _ => {}
    }
    Ok(())
}

/// Returns the stage's record, which all processes of the run share.
pub(in crate::job::tasks) async fn open(
    stage: &ActiveStage,
    declared: &DeclaredStage,
) -> Result<StageRecord, JobError> {
    declared.check_chosen_tasks(stage.plan.count)?;
    let (peer, key, mut pause) = (&stage.peer, &declared.key, DECISION_POLL.0);
    let record = loop {
        let lookup = match ask(peer, &OpenStage { spec: stage.spec(), opening: None }).await? {
            StageLookup::Decide if stage.memory.outcome.get().is_some() => return Err(finished_error(stage)),
            StageLookup::Decide => propose(stage, declared).await?,
            lookup => lookup,
        };
        let log = match lookup {
            StageLookup::Open(record) => break Some(record),
            StageLookup::Decide | StageLookup::Wait => {
                sleep(pause).await;
                pause = (pause * 2).min(DECISION_POLL.1);
                continue;
            }
            StageLookup::Elsewhere(news) => match *news {
                StageNews::Archived => read_archive(peer, key).await?,
                StageNews::Parked(generation) => read_parked_log(peer, key, generation).await?,
                news => return Err(refusal(stage, &news).await),
            },
        };
        break log.header.record;
    };
    let unreadable = || JobError::Codec(format!("stage {:?} has no record", stage.plan.name.title));
    let record = read_record(peer, record.ok_or_else(unreadable)?).await?;
    if let Some(error) = disagreement(stage, declared, &record).await? {
        stage.plan.name.scope.note_mismatch(InputMismatch { error: error.clone(), revisable: None });
        return Err(error);
    }
    if let Some(catalog) = declared.catalog(stage).await? {
        lock(&catalog).note_taken(&record.inheritance);
    }
    declared.drop_superseded(stage, &record.inheritance).await?;
    let prefix = stage.plan.name.scope.prefix().to_owned();
    *lock(&declared.run.last_inputs) = Some((prefix, record.list.clone(), record.inputs.clone()));
    Ok(record)
}

async fn disagreement(
    stage: &ActiveStage,
    declared: &DeclaredStage,
    record: &StageRecord,
) -> Result<Option<JobError>, JobError> {
    const SAME_VALUES: &str = "All processes must compute the same values: take a seed, a time, a file listing or a \
                               computed float from `once`, and sort a set";
    let (own, is_same_program) = (&declared.declaration, record.program == stage.peer.job_host().program());
    let (parameters, code) = (
        own.other_parameters(&record.computation, is_same_program),
        own.other_code(&record.computation, is_same_program),
    );
    let (what, advice) = if let Some(first) = parameters.first() {
        let ignore = declared.wording.ignore.replace("{}", first);
        let ignore = if ignore.is_empty() { ignore } else { format!(". If it affects no result, {ignore}") };
        (format!("another value of {}", list_names(&parameters)), format!("{SAME_VALUES}{ignore}"))
    } else if record.list != stage.plan.digest {
        let (own, other) =
            (own_digests(stage).await?, read_digests(&stage.peer, record.inputs.clone()).await?);
        let at = own.iter().zip(&other).take_while(|(own, other)| own == other).count() as u32;
        let counts = (own.len() != other.len())
            .then(|| format!("{} instead of {} inputs, and ", own.len(), other.len()));
        let input = if at < stage.plan.count { stage.plan.inputs.describe(at) } else { "none".into() };
        (format!("{}another input {at} ({input})", counts.unwrap_or_default()), SAME_VALUES.into())
    } else if !code.is_empty() {
        (format!("another version of {}", list_names(&code)), "All processes must run the same code".into())
    } else {
        return Ok(None);
    };
    if stage.memory.outcome.get().is_some() {
        return Ok(Some(finished_error(stage)));
    }
    Ok(Some(JobError::Disagreement(format!(
        "stage {:?} has {what} in this process than in the one that has started it on {}, so this process runs none of \
         its tasks. {advice}. After an edit, stop the job and resume it, which keeps all finished work",
        stage.plan.name.title, record.opener.node
    ))))
}

pub(in crate::job::tasks) async fn preview(
    stage: &ActiveStage,
    declared: &DeclaredStage,
) -> Result<ReusePreview, JobError> {
    let ReuseDecision { inheritance, summary, .. } =
        decide(stage, declared, own_digests(stage).await?).await?;
    let inherited = inheritance.tasks();
    let tasks = (0..stage.plan.count).filter(|task| !inherited.contains(*task)).map(|task| task as usize);
    Ok(ReusePreview { tasks: tasks.collect(), summary: declared.describe(stage, &summary) })
}
