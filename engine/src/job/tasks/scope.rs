//! How stages get the same keys in all processes. A scope is the whole program, or one round of a loop.

mod in_progress;
pub(super) mod skipped_errors;
mod start_records;

use serde_bytes::ByteBuf;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task;
use tokio::time::{Instant, timeout};

use crate::canary::{Mistake, made};
use crate::job::JobError;
use crate::job::revision::RevisionRace;
use crate::job::scheduler::messages::SpecExtension;
use crate::job::scheduler::{
    ConcurrentStarts, MAX_CONCURRENT_NAMES, MAX_LOOP_DEPTH, NameUses, OUTCOME_STAGE, note_use, title_of_round,
};
use crate::job::tasks::catch_up::CatchUpBudget;
use crate::job::tasks::claim::NameClaim;
use crate::job::tasks::delegation::{StepObserver, delegated_uses};
use crate::job::tasks::starts::{NameStart, StartHistory};
use crate::task::SpawnMark;
use crate::util::lock::lock;
use crate::util::watch;
pub(super) use in_progress::InProgress;

/// The maximum length of the name of a stage or loop, in bytes.
const MAX_NAME_BYTES: usize = 128;
/// How long a process waits to see whether it also starts a map at the place where another process started this one.
const SITE_WAIT: Duration = Duration::from_secs(30);

tokio::task_local! {
    /// The round whose step this tokio task is executing.
    pub(super) static ROUND: Arc<StageScope>;
    /// Set while a task's function runs.
    pub(super) static IN_TASK: ();
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum RoundPhase {
    #[default]
    Running,
    /// Other processes are two or more rounds ahead, and this round's data is gone.
    Discarded,
    Closed,
}

#[derive(Default)]
pub(crate) struct StageScope {
    /// What precedes the keys and the displayed names of the stages.
    prefix: String,
    title: String,
    parent: Option<Arc<StageScope>>,
    depth: u32,
    /// The tokio task that runs this round's loop.
    loop_task: Option<task::Id>,
    /// The observers of the loops around this round.
    observers: Vec<Arc<Mutex<StepObserver>>>,
    /// Their records of concurrent starts, beginning with the outermost loop.
    loop_records: Vec<Arc<Mutex<ConcurrentStarts>>>,
    /// In the root, the keys of the stages in rounds that the program has started to await.
    running_in_rounds: Mutex<BTreeSet<String>>,
    /// The key of the stage in whose turn this scope's code last continued.
    pub(super) last_turn: Mutex<Option<String>>,
    names: Mutex<UsedNames>,
    /// Signals each use of a name.
    pub(super) started: Notify,
    pub(super) waits: Mutex<CatchUpBudget>,
    /// The places in the program that have started unnamed stages in this process.
    sites: watch::WatchSender<BTreeSet<u64>>,
    pub(super) phase: watch::WatchSender<RoundPhase>,
    /// An error of a stream that the program has skipped like a task's failure. It then lacks results that the other
    /// processes have, so nothing that it computes in this scope may count.
    skipped_error: OnceLock<JobError>,
    /// In the root, those errors by the prefixes of their scopes, until their loops continue from an agreed outcome.
    unresolved_errors: Mutex<BTreeMap<String, JobError>>,
    /// The errors that are the last items which the program has read from their streams.
    last_errors: Mutex<Vec<Arc<JobError>>>,
}

#[derive(Default)]
struct UsedNames {
    uses: NameUses,
    /// How many of those uses are retries of failed tasks.
    retries: u64,
    /// The keys of the stages that the program has started to await.
    running: BTreeSet<String>,
    /// The loops in progress, by their keys.
    loops: BTreeMap<String, RunningLoop>,
    /// The names whose numbers this process cannot know.
    refused: BTreeMap<String, SkippedUses>,
    has_warned_of_spawn: bool,
    has_warned_of_delegation: bool,
    has_warned_of_timing: bool,
    starts: StartHistory,
    /// The names that two branches have used in another order than in other processes.
    contested: BTreeSet<String>,
    /// The stages and loops that are in progress.
    active: BTreeSet<String>,
    active_maps: usize,
    overlaps: bool,
    /// Places that only other processes use.
    foreign_sites: BTreeSet<u64>,
    /// The number in the last call of `revise`, and a digest of all calls and their positions among the stages.
    revision: Option<(u64, u64)>,
    revision_race: RevisionRace,
    /// The stages whose inputs differ from the job's.
    mismatches: Vec<skipped_errors::InputMismatch>,
    /// The sites and the digests of the inputs of the maps that started before any such mismatch.
    map_inputs: BTreeSet<(u64, ByteBuf)>,
}

/// Uses of a name by spawned tasks, during rounds that this process has skipped.
struct SkippedUses {
    /// The loop's title.
    title: String,
    count: u64,
    /// No step ran in this interval, so a task that was spawned in it is an independent branch, which repeats the uses.
    joining: Range<SpawnMark>,
}

impl SkippedUses {
    fn refuses_caller(&self, own_count: u64) -> bool {
        let is_branch = self.joining.start.precedes_caller() && !self.joining.end.precedes_caller();
        own_count < self.count && !is_branch
    }
}

struct RunningLoop {
    title: String,
    /// Set when its first step starts. A task that a step spawns may start a stage after that step has returned.
    first_step: Option<SpawnMark>,
    concurrent: Arc<Mutex<ConcurrentStarts>>,
    observer: Arc<Mutex<StepObserver>>,
}

/// What distinguishes the keys of a revision's stages.
pub(in crate::job) fn revision_suffix(digest: u64) -> String {
    format!("-{digest:016x}")
}

pub(super) fn round_prefix(loop_key: &str, round: u64) -> String {
    format!("{loop_key}@{round}/")
}

pub(super) fn describe_name(name: &str) -> String {
    if name.is_empty() { "maps".into() } else { format!("stages named {name:?}") }
}

impl UsedNames {
    /// Whether the program awaits no stage or loop.
    fn is_idle(&self) -> bool {
        self.running.is_empty() && self.loops.is_empty()
    }

    fn check_uncontested(&self, name: &str) -> Result<(), JobError> {
        if !self.contested.contains(name) {
            return Ok(());
        }
        Err(JobError::Stage(format!(
            "this process cannot identify {}, because concurrent branches start them in an order that depends on \
             timing; use `Job::run`, and give each branch its own names",
            describe_name(name)
        )))
    }

    /// Records an attempt to use a name. It may fail, but it tells a waiting stage of that name about another branch.
    fn attempt(&mut self, name: &str, site: u64) -> NameStart {
        let (own_count, now) = (self.uses.get(name).copied().unwrap_or_default(), Instant::now());
        if self.starts.is_shared_by_timing(name, now)
            && !std::mem::replace(&mut self.has_warned_of_timing, true)
        {
            crate::warn!(
                stages = describe_name(name),
                advice = "use `Job::run`, and give each branch its own names",
                "concurrent branches use one name in an order that depends on timing; a replacement may fail"
            );
        }
        if self.active.contains(name) && own_count <= self.starts.overtaken_count(name) {
            self.contested.insert(name.to_owned());
        }
        self.starts.start(name, own_count + 1, site, now)
    }

    /// Returns how often the name has been used now.
    fn count_use(&mut self, name: &str) -> Result<u64, JobError> {
        let own_count = self.uses.get(name).copied().unwrap_or_default();
        if let Some(SkippedUses { title, .. }) =
            self.refused.get(name).filter(|uses| uses.refuses_caller(own_count))
        {
            return Err(JobError::Stage(format!(
                "this process cannot identify {}, because it has skipped rounds of loop {title:?} in which another \
                 tokio task started some; start a round's stages in the step's own future, or spawn an independent \
                 branch before the loop starts, and run the job again",
                describe_name(name)
            )));
        }
        self.check_uncontested(name)?;
        if name.is_empty() {
            self.overlaps |= self.active_maps > 0;
            self.active_maps += 1;
        } else if !self.active.insert(name.to_owned()) {
            return Err(JobError::Stage(format!(
                "two stages or loops named {name:?} are in progress at the same time; give each its own name"
            )));
        }
        Ok(*self.uses.entry(name.to_owned()).and_modify(|uses| *uses += 1).or_insert(1))
    }

    /// Tells the loops in progress of a new stage, and returns what the scheduler must tell the stages in progress.
    fn note_start(&mut self, name: &str, count: u64) -> SpecExtension {
        let mut is_part_of_step = false;
        for running in self.loops.values() {
            let is_spawned = running.first_step.is_some_and(SpawnMark::precedes_caller);
            let ConcurrentStarts { branches, spawned, .. } = &mut *lock(&running.concurrent);
            note_use(if is_spawned { spawned } else { branches }, name, count);
            is_part_of_step |= is_spawned;
            if is_spawned && !std::mem::replace(&mut self.has_warned_of_spawn, true) {
                crate::warn!(
                    stages = describe_name(name),
                    in_loop = running.title,
                    advice = "start a round's stages in the step's own future",
                    "a task that was spawned during a loop's step starts stages; a replacement may be unable to join"
                );
            }
        }
        if is_part_of_step || self.running.is_empty() {
            return SpecExtension::default();
        }
        let own_start =
            ConcurrentStarts { branches: [(name.to_owned(), count)].into(), ..ConcurrentStarts::default() };
        let alongside = self.running.iter().take(MAX_CONCURRENT_NAMES).cloned().collect();
        SpecExtension { own_start, alongside, ..SpecExtension::default() }
    }

    /// What follows the key and the displayed name of a stage that starts now.
    fn suffixes(&self) -> (String, String) {
        let revision = self.revision.filter(|_| !made(Mistake::RevisionsShareResults));
        let suffixes = |(number, digest)| (revision_suffix(digest), format!(" (revision {number})"));
        revision.map(suffixes).unwrap_or_default()
    }
}

/// The identity of a stage or loop.
#[derive(Clone)]
pub(super) struct StageName {
    pub(super) scope: Arc<StageScope>,
    pub(super) key: String,
    /// The key that follows from its place in the program. Declared parameters replace only `key`.
    pub(super) position: String,
    pub(super) title: String,
    pub(super) name: Option<String>,
    /// The number of an unnamed stage, counted from 0.
    pub(super) map: Option<u64>,
    /// Empty unless the program has called `revise` in this scope before.
    pub(super) revision: String,
    /// How its start relates to other stages.
    pub(super) origin: SpecExtension,
    /// The outcomes of a loop's rounds share the loop's claim.
    pub(super) claim: Arc<NameClaim>,
    concurrent: Arc<Mutex<ConcurrentStarts>>,
}

impl StageScope {
    /// The round that the calling task is in, or else `self`.
    pub(super) fn current(self: &Arc<Self>) -> Result<Arc<Self>, JobError> {
        if IN_TASK.try_with(|()| ()).is_ok() {
            return Err(JobError::Stage(
                "a task cannot start a stage, because every process must start the same stages; use `Task::spawn`, \
                 or start the next stage from the program"
                    .into(),
            ));
        }
        Ok(ROUND.try_with(Arc::clone).unwrap_or_else(|_| self.clone()))
    }

    /// What the keys of this scope's stages and values start with.
    pub(super) fn prefix(&self) -> &str {
        &self.prefix
    }

    /// This scope, and then the enclosing ones.
    fn ancestors(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(Some(self), |scope| scope.parent.as_deref())
    }

    fn root(&self) -> &Self {
        self.ancestors().last().unwrap_or(self)
    }

    pub(super) fn is_root(&self) -> bool {
        self.depth == 0
    }

    /// Gives new keys to the stages and loops that start from now on.
    pub(in crate::job) fn revise(self: &Arc<Self>, number: u64) -> Result<(), JobError> {
        if !self.current().is_ok_and(|scope| scope.is_root()) {
            return Err(JobError::Stage(
                "`Job::revise` cannot be called in a task or in a loop's step, or in a scope; call it before the stage \
                 or before the outermost loop or scope".into(),
            ));
        }
        let mut names = lock(&self.names);
        let (earlier, position) = (names.revision, names.uses.values().sum::<u64>() - names.retries);
        if number > 0 {
            let parts = [earlier.map_or(0, |(_, digest)| digest), position, number].map(u64::to_le_bytes);
            let [a, b, c, d, e, f, g, h, ..] = *blake3::hash(parts.as_flattened()).as_bytes();
            let has_branch = !names.is_idle();
            names.revision_race.note_revision(has_branch);
            names.revision = Some((number, u64::from_le_bytes([a, b, c, d, e, f, g, h])));
        }
        Ok(())
    }

    /// A digest of the calls of `revise` so far, or 0 if there were none.
    pub(in crate::job) fn revisions(&self) -> u64 {
        lock(&self.names).revision.map_or(0, |(_, digest)| digest)
    }

    /// The key that the stage or loop gets which uses a name for the `count`th time. Maps have the empty name.
    pub(super) fn key_of(&self, name: &str, count: u64) -> String {
        self.key_with(name, count, &lock(&self.names).suffixes().0)
    }

    pub(super) fn key_with(&self, name: &str, count: u64, revision: &str) -> String {
        if name.is_empty() {
            return format!("{}map{}{revision}", self.prefix, count.saturating_sub(1));
        }
        let digest = blake3::hash(format!("{count}{revision} {name}").as_bytes()).to_hex();
        format!("{}{}", self.prefix, digest.split_at(20).0)
    }

    pub(super) fn unnamed(self: Arc<Self>, site: u64) -> Result<InProgress, JobError> {
        self.sites.send_if_modified(|sites| sites.insert(site));
        self.start("", site)
    }

    /// A name that is used again denotes a new stage each time.
    pub(super) fn named(self: Arc<Self>, name: &str) -> Result<InProgress, JobError> {
        if name.is_empty() || name.len() > MAX_NAME_BYTES || name.contains(char::is_control) {
            return Err(JobError::Stage(format!(
                "the name of a stage or loop must have 1 to {MAX_NAME_BYTES} bytes and no control characters"
            )));
        }
        self.start(name, 0)
    }

    /// Like [`Self::named`], but later revisions keep their keys, so that adding a retry repeats no other work.
    pub(super) fn named_retry(self: Arc<Self>, name: &str) -> Result<InProgress, JobError> {
        let retry = self.clone().named(name)?;
        lock(&self.names).retries += 1;
        Ok(retry)
    }

    fn start(self: Arc<Self>, name: &str, site: u64) -> Result<InProgress, JobError> {
        let mut names = lock(&self.names);
        let start = names.attempt(name, site);
        self.started.notify_waiters();
        let count = names.count_use(name)?;
        names.revision_race.note_start(name);
        let is_alone = names.is_idle();
        let mut origin = names.note_start(name, count);
        self.list_stages_in_rounds(&names, name, count, &mut origin);
        if !is_alone {
            origin.own_start.context = start.context();
        }
        let (revision, label) = names.suffixes();
        drop(names);
        self.note_step_event(-1);
        let claim = NameClaim {
            scope: self.clone(),
            name: name.to_owned(),
            start,
            is_alone,
            is_confirmed: false.into(),
        };
        let title = match (name, count) {
            ("", _) => format!("map {count}"),
            (_, 1) => name.to_owned(),
            _ => format!("{name} ({count})"),
        };
        let key = self.key_with(name, count, &revision);
        Ok(InProgress(Arc::new(StageName {
            position: key.clone(),
            key,
            title: format!("{}{title}{label}", self.title),
            name: (!name.is_empty()).then(|| name.to_owned()),
            map: name.is_empty().then(|| count - 1),
            revision,
            origin,
            claim: Arc::new(claim),
            concurrent: Arc::default(),
            scope: self,
        })))
    }

    /// Those of these uses of names that this process has not made yet.
    pub(super) fn missing(&self, uses: &NameUses) -> NameUses {
        let names = lock(&self.names);
        let is_missing =
            |(name, count): &(&String, &u64)| names.uses.get(*name).is_none_or(|own| own < *count);
        uses.iter().filter(is_missing).map(|(name, count)| (name.clone(), *count)).collect()
    }

    /// Those of these uses that are worth waiting for. No stage waits for an overtaken name until it has caught up.
    pub(super) fn awaitable(&self, mut uses: NameUses) -> NameUses {
        let names = lock(&self.names);
        uses.retain(|name, _| {
            names.starts.overtaken_count(name) <= names.uses.get(name).copied().unwrap_or_default()
        });
        uses
    }

    pub(super) fn with_starts<T>(&self, access: impl FnOnce(&mut StartHistory) -> T) -> T {
        access(&mut lock(&self.names).starts)
    }

    pub(super) fn latest_start(&self, name: &str) -> Option<NameStart> {
        self.with_starts(|starts| starts.latest(name).cloned())
    }

    /// Makes the current and all later stages of this name fail.
    pub(super) fn contest(&self, name: &str) {
        lock(&self.names).contested.insert(name.to_owned());
    }

    pub(super) fn check_uncontested(&self, name: &str) -> Result<(), JobError> {
        lock(&self.names).check_uncontested(name)
    }

    fn note_step_event(&self, change: i64) {
        self.observers.iter().for_each(|observer| lock(observer).note_step_event(change, Instant::now()));
    }

    /// This round's step runs until the returned value is dropped.
    pub(super) fn enter_step(&self) -> InStep<'_> {
        self.note_step_event(1);
        InStep(self)
    }

    /// Whether the loop with this title has made this process refuse a name.
    pub(super) fn has_refused_for(&self, title: &str) -> bool {
        lock(&self.names).refused.values().any(|uses| uses.title == title)
    }

    /// Makes later uses of these names fail, because this process has skipped uses in the loop with this title.
    pub(super) fn refuse_names(&self, skipped: NameUses, title: &str, joining: &Range<SpawnMark>) {
        let mut names = lock(&self.names);
        for (name, count) in skipped {
            let first = SkippedUses { title: title.to_owned(), count, joining: joining.clone() };
            let uses = names.refused.entry(name).or_insert(first);
            uses.count = uses.count.max(count);
        }
    }

    /// Another process has started one of this process's maps from another place. That is deliberate if this process
    /// never uses that place, for example a branch for machines with GPUs. Otherwise concurrent maps are mixed up.
    pub(super) async fn is_foreign_site(&self, site: u64) -> bool {
        let is_known = lock(&self.names).foreign_sites.contains(&site);
        let (mut sites, wait) = (self.sites.subscribe(), if is_known { Duration::ZERO } else { SITE_WAIT });
        let is_foreign = timeout(wait, sites.wait_for(|sites| sites.contains(&site))).await.is_err();
        lock(&self.names).foreign_sites.extend(is_foreign.then_some(site));
        is_foreign
    }

    /// Tells the loop at `depth` that its round is gone, and waits until it has dropped the round's step.
    pub(super) async fn abandon(&self, depth: u32) {
        let Some(scope) = self.ancestors().find(|scope| scope.depth == depth) else { return };
        scope.phase.send_if_modified(|phase| {
            let is_running = *phase == RoundPhase::Running;
            if is_running {
                *phase = RoundPhase::Discarded;
            }
            is_running
        });
        drop(scope.phase.subscribe().wait_for(|phase| *phase == RoundPhase::Closed).await);
    }
}

impl StageName {
    /// Whether this is an unnamed stage whose number may depend on timing.
    pub(super) fn overlaps(&self) -> bool {
        self.map.is_some() && lock(&self.scope.names).overlaps
    }

    /// Records that this is a loop, and whether one of its steps starts now.
    pub(super) fn mark_loop(&self, is_in_step: bool) {
        let (title, concurrent) = (self.title.clone(), self.concurrent.clone());
        let mark = is_in_step.then(SpawnMark::now);
        let mut names = lock(&self.scope.names);
        let running = names.loops.entry(self.key.clone()).or_insert(RunningLoop {
            title,
            first_step: None,
            concurrent,
            observer: Arc::default(),
        });
        running.first_step = running.first_step.or(mark);
    }

    /// Records which stages outside its round this loop's step has waited for.
    pub(super) fn end_step(&self, has_returned: bool) {
        let mut names = lock(&self.scope.names);
        let Some(running) = names.loops.get(&self.key) else { return };
        if !has_returned {
            return lock(&running.observer).note_dropped_step(Instant::now());
        }
        let mut record = lock(&self.concurrent);
        lock(&running.observer).add_to(&mut record);
        if let Some(name) = delegated_uses(&record).keys().next()
            && !std::mem::replace(&mut names.has_warned_of_delegation, true)
        {
            crate::warn!(
                stages = describe_name(name),
                in_loop = self.title,
                advice = "start a round's stages in the step's own future",
                "a loop's step seems to wait for stages outside its round; a replacement may be unable to join"
            );
        }
    }

    /// The stage whose only result is the outcome of one of this loop's rounds.
    pub(super) fn outcome(&self, round: Arc<StageScope>) -> InProgress {
        let key = format!("{}{OUTCOME_STAGE}", round.prefix);
        InProgress(Arc::new(StageName {
            position: key.clone(),
            key,
            title: format!("{}state", round.title),
            scope: round,
            name: None,
            map: None,
            revision: String::new(),
            origin: SpecExtension { during_loop: self.concurrent(), ..self.origin.clone() },
            claim: self.claim.clone(),
            concurrent: self.concurrent.clone(),
        }))
    }

    /// Whether this is the [outcome](Self::outcome) of a round. Its record of concurrent starts is that of its loop.
    pub(super) fn is_outcome(&self) -> bool {
        self.name.is_none() && self.map.is_none()
    }

    /// The scope of one round of the loop with this name. Round 0 only stores the initial state.
    pub(super) fn round(&self, round: u64) -> Result<Arc<StageScope>, JobError> {
        if self.scope.depth >= MAX_LOOP_DEPTH {
            return Err(JobError::Stage(format!("loops can be nested at most {MAX_LOOP_DEPTH} deep")));
        }
        let observer = lock(&self.scope.names).loops.get(&self.key).map(|running| running.observer.clone());
        Ok(Arc::new(StageScope {
            observers: self.scope.observers.iter().cloned().chain(observer).collect(),
            loop_records: self.scope.loop_records.iter().chain([&self.concurrent]).cloned().collect(),
            prefix: round_prefix(&self.key, round),
            title: title_of_round(&self.title, round),
            parent: Some(self.scope.clone()),
            depth: self.scope.depth + 1,
            loop_task: task::try_id(),
            ..StageScope::default()
        }))
    }
}

pub(super) struct InStep<'a>(&'a StageScope);

impl Drop for InStep<'_> {
    fn drop(&mut self) {
        self.0.note_step_event(-1);
    }
}
