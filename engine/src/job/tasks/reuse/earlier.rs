//! Reads the records, the inputs and the results that the stages of earlier runs have stored.

use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use serde::de::IgnoredAny;
use serde_bytes::ByteBuf;
use standin_core::reuse::{
    Digest, EarlierStage, EditTime, Inheritance, InheritedRange, ReuseCatalog, RunTerms, StagePlace,
    StageRecord, WorkProgress,
};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex};
use tokio::sync::OnceCell;
use tokio::time::sleep;

use super::open::digest_of_name;
use crate::job::retry::retrying;
use crate::job::runs::ResumeRequest;
use crate::job::scheduler::messages::{
    LogSlice, Payload, StageRemainder, TaskRecord, TaskResult, archive_key,
};
use crate::job::scheduler::{OUTCOME_STAGE, log_of_parked};
use crate::job::scheduler_actor::{CurrentRound, EnterRun, WholeLog, ask};
use crate::job::tasks::fetch::{FETCHES_IN_FLIGHT, plan_fetch};
use crate::job::tasks::iterate::RoundOutcome;
use crate::job::tasks::reader::{ReadOutcome, read_archive, read_parked};
use crate::job::tasks::scope::round_prefix;
use crate::job::{JobError, codec, values};
use crate::limits::JOB_POLL;
use crate::peer::Peer;
use crate::util::lock::lock;

/// The number of small values that are read concurrently.
const READS_IN_FLIGHT: usize = 16;
/// What the family of a loop ends with. This is part of the stored format.
pub(super) const LOOP_SUFFIX: &str = "-loop";

/// Where a stage of an earlier run is. The greatest one counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum StageLocation {
    Parked(u32),
    Archive,
    Scheduler,
}

/// The earlier stages that have one scope, name and revision.
#[derive(Default)]
struct StageFamily {
    locations: BTreeMap<String, StageLocation>,
    catalog: OnceCell<Arc<Mutex<ReuseCatalog>>>,
}

/// The run that this process belongs to, and what earlier runs have left.
pub(crate) struct CurrentRun {
    pub(in crate::job) terms: RunTerms,
    pub(super) request: ResumeRequest,
    families: BTreeMap<String, StageFamily>,
    fresh_starts: OnceCell<BTreeSet<EditTime>>,
    /// The scope, the digest and the stored digests of the last list of inputs, which the next stage may share.
    pub(super) last_inputs: Mutex<Option<(String, ByteBuf, Payload)>>,
    /// The number of stages that this process has reported without and with a reason.
    pub(super) reported: [AtomicUsize; 2],
    pub(super) has_dropped_redone: AtomicBool,
}

/// The stage whose archive or parked state this is a part of.
fn stage_in(part: &str) -> Option<(&str, StageLocation)> {
    let name = values::key_of(part).strip_suffix(&archive_key(""))?;
    let parked = name.rsplit_once("/parked-").and_then(|(key, number)| Some((key, number.parse().ok()?)));
    Some(parked.map_or((name, StageLocation::Archive), |(key, number)| (key, StageLocation::Parked(number))))
}

/// Whether the family is outside any loop, and the digest of its name starts like this.
fn is_root_family(family: &str, digest: &str) -> bool {
    family.starts_with(digest) && !family.contains('@')
}

impl CurrentRun {
    /// Closes the stages of earlier runs, and lists them.
    pub(in crate::job) async fn enter(
        peer: &Peer,
        terms: RunTerms,
        request: ResumeRequest,
    ) -> Result<Self, JobError> {
        // A stage leaves the scheduler only after it has been stored, so this order misses none.
        let in_scheduler = ask(peer, &EnterRun(terms.run)).await?;
        let parts = match terms.run {
            0 | 1 => vec![],
            _ => retrying(peer, values::READ, || peer.job_host().value_names()).await?,
        };
        let mut families = BTreeMap::<String, StageFamily>::new();
        let in_scheduler = in_scheduler.iter().map(|key| (key.as_str(), StageLocation::Scheduler));
        for (key, location) in parts.iter().filter_map(|part| stage_in(part)).chain(in_scheduler) {
            if let Some(place) = StagePlace::parse(key).filter(|place| place.run < terms.run) {
                let locations = &mut families.entry(place.family.to_owned()).or_default().locations;
                let known = locations.entry(key.to_owned()).or_insert(location);
                *known = location.max(*known);
            }
        }
        Ok(Self {
            terms,
            request,
            families,
            fresh_starts: OnceCell::new(),
            last_inputs: Mutex::default(),
            reported: Default::default(),
            has_dropped_redone: false.into(),
        })
    }

    pub(super) fn is_resume(&self) -> bool {
        !self.families.is_empty()
    }

    pub(super) fn has_family(&self, family: &str) -> bool {
        self.families.contains_key(family)
    }

    /// Whether an earlier run has had a stage or loop with this name, outside any loop. A new job computes
    /// everything anyway.
    pub(in crate::job) fn can_redo(&self, name: &str) -> bool {
        let start = digest_of_name(name);
        !self.is_resume() || self.families.keys().any(|family| is_root_family(family, &start))
    }

    /// The last run that has asked to compute the whole family again, or 0.
    pub(super) fn redone_in(&self, family: &str) -> u64 {
        let mut requests = self.terms.redone.iter();
        requests.find(|(name, _)| is_root_family(family, &digest_of_name(name))).map_or(0, |(_, run)| *run)
    }

    pub(super) async fn log(&self, peer: &Peer, key: &str) -> Result<LogSlice, JobError> {
        let family = StagePlace::parse(key).and_then(|place| self.families.get(place.family));
        match family.and_then(|family| family.locations.get(key)) {
            Some(StageLocation::Parked(generation)) => read_parked_log(peer, key, *generation).await,
            Some(StageLocation::Scheduler) => loop {
                match ask(peer, &WholeLog(key.to_owned())).await? {
                    Some(log) if log.finished.is_some() => return Ok(log),
                    Some(_) => sleep(JOB_POLL.0).await,
                    None => return read_archive(peer, key).await,
                }
            },
            Some(StageLocation::Archive) | None => read_archive(peer, key).await,
        }
    }

    /// Returns `None` if the stage has been deleted or lost.
    async fn earlier_stage(&self, peer: &Peer, key: &str) -> Result<Option<EarlierStage>, JobError> {
        let read = async {
            let header = self.log(peer, key).await?.header;
            let Some((record, mut remainder)) = header.record.zip(header.remainder) else { return Ok(None) };
            let record = read_record(peer, record).await?;
            // A loop counts as one finished task, whose result is its key.
            if StagePlace::parse(key).is_some_and(|place| place.family.ends_with(LOOP_SUFFIX)) {
                remainder = StageRemainder { total: 1, ..StageRemainder::default() };
            }
            Ok(Some(EarlierStage { key: key.to_owned(), record, remainder }))
        };
        unless_gone(read.await).map(Option::flatten)
    }

    /// Leaves out the stages from before the run `since`.
    async fn read_catalog(
        &self,
        peer: &Peer,
        family: &StageFamily,
        since: u64,
    ) -> Result<ReuseCatalog, JobError> {
        let keys = family
            .locations
            .keys()
            .filter(|key| StagePlace::parse(key).is_some_and(|place| place.run >= since));
        let reads = Vec::from_iter(keys.map(|key| self.earlier_stage(peer, key).boxed()));
        let stages: Vec<_> = stream::iter(reads).buffered(READS_IN_FLIGHT).try_collect().await?;
        Ok(ReuseCatalog::new(stages.into_iter().flatten().collect()))
    }

    /// Returns `None` for a new family. The stages from before its last redo are left out.
    pub(super) async fn catalog(
        &self,
        peer: &Peer,
        name: &str,
    ) -> Result<Option<Arc<Mutex<ReuseCatalog>>>, JobError> {
        let Some(family @ StageFamily { locations, catalog }) = self.families.get(name) else {
            return Ok(None);
        };
        let load = || async {
            let mut catalog = self.read_catalog(peer, family, self.redone_in(name)).await?;
            // Each run would otherwise add one value for every stage.
            let archived =
                catalog.obsolete().into_iter().filter(|key| locations[key] == StageLocation::Archive);
            let parts = Vec::from_iter(archived.map(|key| values::part_name(&archive_key(&key), 0)));
            values::delete_parts(peer, parts).await?;
            Ok::<_, JobError>(Arc::new(Mutex::new(catalog)))
        };
        Ok(Some(catalog.get_or_try_init(load).await?.clone()))
    }

    /// Tells the catalog of a family what it needs to decide between versions of the code.
    pub(super) async fn examine_versions(
        &self,
        peer: &Peer,
        catalog: &Mutex<ReuseCatalog>,
        is_loop: bool,
    ) -> Result<(), JobError> {
        let starts = self.fresh_starts.get_or_try_init(|| self.read_fresh_starts(peer)).await?;
        lock(catalog).note_fresh_starts(starts.clone());
        let loops = if is_loop && !starts.is_empty() { lock(catalog).unexamined_loops() } else { vec![] };
        for key in loops {
            let progress = self.loop_progress(peer, &key).await?;
            lock(catalog).note_loop(&key, progress);
        }
        Ok(())
    }

    /// The stages of a loop add nothing to the fresh start of the loop itself.
    async fn read_fresh_starts(&self, peer: &Peer) -> Result<BTreeSet<EditTime>, JobError> {
        let mut starts = BTreeSet::new();
        for (name, family) in self.families.iter().filter(|(name, _)| is_root_family(name, "")) {
            // A redo drops the work of a fresh start, but not what that has meant for the other names.
            if self.redone_in(name) > 0 {
                starts.append(&mut self.read_catalog(peer, family, 0).await?.fresh_starts());
            } else if let Some(catalog) = self.catalog(peer, name).await? {
                starts.append(&mut lock(&catalog).fresh_starts());
            }
        }
        Ok(starts)
    }

    async fn loop_progress(&self, peer: &Peer, key: &str) -> Result<WorkProgress, JobError> {
        if let Some((round @ 1.., outcome)) = unless_gone(latest_outcome(peer, key).await)?.flatten() {
            let is_running =
                matches!(codec::decode(&outcome), Ok(RoundOutcome::<IgnoredAny, IgnoredAny>::Ok(_)));
            return Ok(if is_running { WorkProgress::Partial(Reverse(round)) } else { WorkProgress::Result });
        }
        let first_step = round_prefix(key, 1);
        let families = self.families.range(first_step.clone()..).map(|(family, _)| family);
        for family in Vec::from_iter(families.take_while(|family| family.starts_with(&first_step))) {
            if self.catalog(peer, family).await?.is_some_and(|inner| lock(&inner).has_computed()) {
                return Ok(WorkProgress::Partial(Reverse(0)));
            }
        }
        Ok(WorkProgress::Nothing)
    }

    /// The lists of inputs that a stage's tasks have added, in the order of its log.
    pub(super) async fn added_inputs(
        &self,
        peer: &Peer,
        key: &str,
    ) -> Result<Vec<(u32, Vec<ByteBuf>)>, JobError> {
        let (mut batches, mut added) = (entries(peer.clone(), key, self.log(peer, key).await?), vec![]);
        while let Some(records) = batches.try_next().await? {
            for TaskRecord(task, result) in records {
                if let TaskResult::Expanded(_, inputs) | TaskResult::WithValues(_, Some(inputs), _) = result {
                    added.push((task, codec::decode(&values::resolve(peer, inputs).await?)?));
                }
            }
        }
        Ok(added)
    }
}

/// The last complete round of the loop with this key, and its outcome.
pub(super) async fn latest_outcome(peer: &Peer, key: &str) -> Result<Option<(u64, Vec<u8>)>, JobError> {
    let current = ask(peer, &CurrentRound(key.to_owned())).await?;
    for round in [current, current.saturating_sub(1)] {
        let stage = round_prefix(key, round) + OUTCOME_STAGE;
        let log = match ask(peer, &WholeLog(stage.clone())).await? {
            Some(log) => Some(log),
            None => unless_gone(read_archive(peer, &stage).await)?,
        };
        let Some(log) = log else { continue };
        let records: Vec<_> = entries(peer.clone(), &stage, log).try_concat().await?;
        if let Some(outcome) = records.into_iter().find_map(|TaskRecord(_, result)| payload_of(result)) {
            return Ok(Some((round, values::resolve(peer, outcome).await?)));
        }
    }
    Ok(None)
}

/// What a successful task has returned.
fn payload_of(result: TaskResult) -> Option<Payload> {
    match result {
        TaskResult::Done(it) | TaskResult::Expanded(it, _) | TaskResult::WithValues(it, ..) => Some(it),
        _ => None,
    }
}

pub(super) fn unless_gone<T>(read: Result<T, JobError>) -> Result<Option<T>, JobError> {
    match read {
        Err(JobError::Call(error)) if values::is_gone(&error) => Ok(None),
        read => read.map(Some),
    }
}

pub(super) async fn read_parked_log(peer: &Peer, key: &str, generation: u32) -> Result<LogSlice, JobError> {
    log_of_parked(&read_parked(peer, key, generation).await?.state)
        .ok_or_else(|| JobError::Codec("the stored state of a stage cannot be read".into()))
}

pub(super) async fn read_record(peer: &Peer, record: Payload) -> Result<StageRecord, JobError> {
    codec::decode(&values::resolve(peer, record).await?)
}

pub(super) async fn read_digests(peer: &Peer, digests: Payload) -> Result<Vec<Digest>, JobError> {
    Ok(values::resolve(peer, digests).await?.as_chunks().0.iter().copied().map(Digest::new).collect())
}

/// Appends the digests of the inputs that are not in `seen`, as a stage numbers them. Returns those inputs.
pub(super) fn append_new(
    digests: &mut Vec<Digest>,
    seen: &mut HashSet<Digest>,
    inputs: impl IntoIterator<Item = ByteBuf>,
) -> Result<Vec<ByteBuf>, JobError> {
    let mut new = vec![];
    for input in inputs {
        let digest = codec::digest_of_value(&input)?;
        if seen.insert(digest) {
            digests.push(digest);
            new.push(input);
        }
    }
    Ok(new)
}

pub(super) fn entries(
    peer: Peer,
    key: &str,
    log: LogSlice,
) -> BoxStream<'static, Result<Vec<TaskRecord>, JobError>> {
    let mut from = log.from;
    let segments = Vec::from_iter(log.segments.iter().map(|segment| {
        let (peer, location) = (peer.clone(), segment.location(key, from));
        from += segment.0;
        async move { codec::decode(&values::get(&peer, &location).await?) }.boxed()
    }));
    stream::iter(segments).buffered(READS_IN_FLIGHT).chain(stream::iter([Ok(log.records)])).boxed()
}

/// The inherited results under the numbers of the inheriting stage, in an order that is the same in all processes.
pub(in crate::job::tasks) fn inherited_results(
    peer: &Peer,
    run: &Arc<CurrentRun>,
    inheritance: &Inheritance,
) -> BoxStream<'static, Result<Vec<ReadOutcome>, JobError>> {
    let mut by_origin = BTreeMap::<u32, Vec<InheritedRange>>::new();
    inheritance.results.iter().for_each(|range| by_origin.entry(range.2).or_default().push(*range));
    let origins = by_origin.into_iter().filter_map(|(origin, mut ranges)| {
        let (peer, run, key) = (peer.clone(), run.clone(), inheritance.origins.get(origin as usize)?.clone());
        ranges.sort_unstable_by_key(|range| range.3);
        let renumber = move |TaskRecord(source, result)| {
            let InheritedRange(first, length, _, start) =
                ranges[ranges.partition_point(|it| it.3 <= source).checked_sub(1)?];
            let result = payload_of(result)?;
            (source - start < length)
                .then(|| TaskRecord(first.saturating_add(source - start), TaskResult::Done(result)))
        };
        let plan = move |records: Vec<TaskRecord>| {
            let mut fetches = vec![];
            records.into_iter().filter_map(&renumber).for_each(|record| plan_fetch(&mut fetches, record));
            stream::iter(fetches.into_iter().map(Ok::<_, JobError>))
        };
        let open = async move {
            let log = run.log(&peer, &key).await?;
            Ok::<_, JobError>(entries(peer, &key, log).map_ok(plan).try_flatten().boxed())
        };
        Some(open.boxed())
    });
    let peer = peer.clone();
    let fetches = stream::iter(Vec::from_iter(origins)).buffered(FETCHES_IN_FLIGHT).try_flatten();
    let fetches = fetches.map_ok(move |fetch| {
        let peer = peer.clone();
        async move { Ok(fetch.run(&peer).await?.0) }.boxed()
    });
    fetches.try_buffered(FETCHES_IN_FLIGHT).boxed()
}
