//! What the log knows about savepoints.
//!
//! A savepoint is the replicated state at one log entry, together with the checkpoints that it names. That is what a
//! power failure right after the entry would leave, so taking one needs no barrier between actors.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::id::{ActorId, Incarnation, RaftId};
use crate::protocol::apply::{At, Changes};
use crate::protocol::command::{CommandRefused, Response};
use crate::protocol::copies::Living;
use crate::protocol::level::Level;
use crate::protocol::packed_entry::PackedEntry;
use crate::protocol::state::{Standing, State};
use crate::protocol::values::VALUE_KIND;
use crate::util::collections::{CollectMap, VecMap};
use crate::util::extension::extension;

/// The reserved label in which a process declares a digest of its location and its `recover-after`.
pub const SETTINGS_LABEL: &str = "standin.savepoints";

/// The holder that stands for the savepoint from which the cluster was restored. No member has this disk.
pub const STORE: RaftId = RaftId(u64::MAX);

/// The end of the reason for which attempts fail shortly after a recovery.
pub const NOT_DOWNLOADED: &str = "has not been downloaded from the last savepoint yet";

/// The end of the reason for which attempts fail while an actor is lost.
pub const ACTOR_LOST: &str = "is lost; restore a savepoint, or stop that actor";

extension! {
    /// The part of the replicated state that concerns savepoints.
    #[derive(Hash)]
    pub struct SavepointState {
        /// With automatic recovery, the settings that every member must declare: one without them has no fence.
        pub required: Option<String>,
        pub newest: Option<TakenSavepoint>,
        /// The entry that ended the last attempt, and the reason, if that attempt failed.
        pub failure: Option<(u64, String)>,
        /// The name of the savepoint that `STORE` stands for, until a newer one is taken after its download.
        pub origin: Option<String>,
        /// The log index at which this generation began. Processes up to this incarnation belong to earlier ones.
        pub restored_at: u64,
    }
}

/// A complete savepoint.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TakenSavepoint {
    pub name: String,
    /// The log entry whose state it has.
    pub index: u64,
    /// What the members declared when it was taken.
    pub settings: String,
    /// Milliseconds since 1970 on the leader's clock. It is only shown to people.
    pub taken_at_ms: u64,
    pub bytes: u64,
    /// Whether it has every actor that keeps copies. That of a rescue may not, nor one that was found damaged.
    pub is_complete: bool,
}

/// The state at the entry that began a savepoint, and which process uploads which of its checkpoints.
#[derive(Debug)]
pub struct SavepointCut {
    pub index: u64,
    pub state: State,
    living: VecMap<RaftId, Incarnation>,
}

impl SavepointCut {
    pub fn new(index: u64, state: State) -> Self {
        let living = state.living().map(|(_, m)| (m.raft_id, m.incarnation)).collect_map();
        Self { index, state, living }
    }

    /// The processes that can upload an actor's checkpoint.
    pub fn holders(&self, line: &PackedEntry<'_>) -> impl Iterator<Item = Incarnation> + Clone {
        let (is_wanted, (_, holders)) = (!line.stopping(), line.copies());
        holders.filter_map(|disk| self.living.get(&disk).copied()).filter(move |_| is_wanted)
    }

    /// The process that uploads an actor's checkpoint below level 7: its host if that has a copy, and otherwise another
    /// holder.
    pub fn uploader(&self, line: &PackedEntry<'_>) -> Option<Incarnation> {
        let living = self.holders(line);
        living.clone().find(|process| Some(*process) == line.host).or_else(|| living.max())
    }

    /// All processes that have something to upload. Fails if the savepoint would lack an actor that keeps copies,
    /// apart from [`SavepointCut::omitted_values`].
    pub fn uploaders(&self) -> Result<BTreeSet<Incarnation>, String> {
        let mut all = BTreeSet::new();
        for line in self.state.actors.iter().filter(|line| !line.is_unborn() && !line.stopping()) {
            let (copies, _) = line.copies();
            match self.uploader(&line) {
                Some(process) => drop(all.insert(process)),
                None if line.is_in_store() => {
                    if !self.state.saves_before_download() {
                        return Err(format!("{} {NOT_DOWNLOADED}", line.id()));
                    }
                }
                None if copies == 0 || self.omits(&line) => {}
                None if line.lost() => {
                    return Err(format!("{} {ACTOR_LOST}", line.id()));
                }
                None => return Err(format!("all members that have a copy of {} are down", line.id())),
            }
        }
        Ok(all)
    }

    /// The checkpoints that no member can upload, because they have yet to be downloaded.
    pub fn undownloaded(&self) -> impl Iterator<Item = (ActorId, [u8; 32])> {
        let waiting = self
            .state
            .actors
            .on_disk_after(None, STORE)
            .filter(|line| !line.stopping() && line.is_in_store() && self.uploader(line).is_none());
        waiting.filter_map(|line| Some((line.id(), line.checkpoint()?.1.digest)))
    }

    /// The number of lost values that the savepoint lacks. A job can compute them again, but an operator cannot stop
    /// them, so they prevent new savepoints only until an automatic recovery.
    pub fn omitted_values(&self) -> u64 {
        self.state.actors.iter().filter(|line| self.omits(line)).count() as u64
    }

    fn omits(&self, line: &PackedEntry<'_>) -> bool {
        line.lost()
            && line.name.kind == VALUE_KIND
            && line.copies().0 > 0
            && !line.stopping()
            && !self.state.awaits_recovery(line)
    }
}

/// The `recover-after` in a value of [`SETTINGS_LABEL`], for a message.
pub fn describe_recovery(settings: &str) -> String {
    let ms = settings.split_once('/').and_then(|(_, ms)| ms.parse().ok());
    format!(
        "`recover-after` = {}",
        ms.map_or("never".to_owned(), |ms| format!("{:?}", Duration::from_millis(ms)))
    )
}

/// How a member's value of [`SETTINGS_LABEL`] differs from the expected one.
fn describe_difference(declared: Option<&String>, expected: &str) -> String {
    match declared {
        None => "no `savepoints`".to_owned(),
        Some(declared) if declared.split('/').next() != expected.split('/').next() => {
            "another location".to_owned()
        }
        Some(declared) => format!("{}, not {}", describe_recovery(declared), describe_recovery(expected)),
    }
}

impl State {
    /// Why this cluster takes no savepoints with these settings.
    pub fn savepoint_obstacle(&self, settings: &str) -> Option<String> {
        let mut staying = self.members.iter().filter(|(_, m)| m.standing != Standing::Left);
        let other = staying.find(|(_, m)| m.labels.get(SETTINGS_LABEL).is_none_or(|own| own != settings));
        if let Some((node, member)) = other {
            let difference = describe_difference(member.labels.get(SETTINGS_LABEL), settings);
            return Some(format!(
                "{node} does not have the same `savepoints` and `recover-after` (it has {difference}): restart it \
                 with them, or forget it"
            ));
        }
        (self.extension.level < Level::SAVEPOINTS).then(|| {
            "the upgrade to this release is not finalized: run `standin upgrade finalize`".to_owned()
        })
    }

    /// The obstacle to savepoints, or else why the last attempt failed. A peer without the log knows of neither.
    pub fn savepoint_problem(&self, settings: &str) -> Option<String> {
        self.cluster.as_ref()?;
        let failure = self.extension.savepoints.failure.as_ref();
        self.savepoint_obstacle(settings).or_else(|| failure.map(|(_, why)| why.clone()))
    }

    /// Whether savepoints are incremental, and a new leader completes the one that its predecessor has begun.
    pub fn continues_savepoints(&self) -> bool {
        self.extension.level >= Level::LARGE_DATA
    }

    /// Whether a savepoint may share the parts of checkpoints that no member has downloaded yet.
    fn saves_before_download(&self) -> bool {
        self.extension.level >= Level::MAJORITIES
    }

    /// Whether the savepoint from which the cluster was restored takes the place of missing copies.
    fn needs_origin(&self) -> bool {
        let living = Living::of(self);
        let is_needed = |line: PackedEntry<'_>| {
            (!living.have_one(line.copies().1) || !living.are_enough(&line)) && line.is_in_store()
        };
        self.extension.savepoints.origin.is_some()
            && self.saves_before_download()
            && self.actors.on_disk_after(None, STORE).any(is_needed)
    }

    /// Whether a process with these labels would run without the fence that this cluster relies on.
    pub fn lacks_fence(&self, labels: &BTreeMap<String, String>) -> bool {
        let required = self.extension.savepoints.required.as_ref();
        required.is_some_and(|required| labels.get(SETTINGS_LABEL) != Some(required))
    }

    /// The cluster's newest savepoint, if it was taken with these settings.
    pub fn newest_savepoint(&self, settings: &str) -> Option<&TakenSavepoint> {
        self.extension.savepoints.newest.as_ref().filter(|newest| newest.settings == settings)
    }

    /// Whether the cluster has a savepoint that was taken with these settings.
    pub fn has_savepoint(&self, settings: &str) -> bool {
        self.newest_savepoint(settings).is_some()
    }

    /// Whether this actor is lost, and an automatic recovery is going to bring it back.
    pub fn awaits_recovery(&self, line: &PackedEntry<'_>) -> bool {
        let SavepointState { required, newest, .. } = &self.extension.savepoints;
        let has_it =
            |newest: &TakenSavepoint| newest.is_complete && Some(&newest.settings) == required.as_ref();
        line.lost() && newest.as_ref().is_some_and(has_it) && line.copies().0 > 0 && !line.stopping()
    }

    /// See [`Command::BeginSavepoint`](super::command::Command::BeginSavepoint).
    pub(super) fn begin_savepoint(
        &mut self,
        settings: &str,
        is_fenced: bool,
    ) -> Result<Response, CommandRefused> {
        if self.savepoint_obstacle(settings).is_some() {
            return Err(CommandRefused::OtherSavepointSettings);
        }
        if is_fenced {
            self.extension.savepoints.required = Some(settings.to_owned());
        }
        Ok(Response::Done)
    }

    /// See [`Command::EndSavepoint`](super::command::Command::EndSavepoint).
    pub(super) fn end_savepoint(
        &mut self,
        at: At,
        term: u64,
        outcome: &Result<TakenSavepoint, String>,
        changes: &mut Changes,
    ) -> Result<Response, CommandRefused> {
        // The leader of a term in between may have deleted the attempt's files.
        if term != at.term {
            return Err(CommandRefused::OtherTerm);
        }
        let needs_origin = outcome.is_ok() && self.needs_origin();
        let savepoints = &mut self.extension.savepoints;
        match outcome {
            Ok(taken) => {
                (savepoints.newest, savepoints.failure) = (Some(taken.clone()), None);
                // Watchers of lost actors must look again.
                changes.members |= !taken.is_complete;
                if savepoints.origin.take_if(|origin| *origin != taken.name && !needs_origin).is_some() {
                    self.strike(STORE, changes);
                }
            }
            Err(why) => savepoints.failure = Some((at.index, why.clone())),
        }
        Ok(Response::Done)
    }
}
