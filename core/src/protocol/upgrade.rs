//! What members declare about their software, and when an upgrade may be finalized.
//!
//! A process declares its release, its highest [`Level`] and its program number when it joins. The declarations are
//! reserved labels, so the member table stores them and a release keeps those that it does not know.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use crate::RELEASE;
use crate::canary::{Mistake, made};
use crate::id::{Incarnation, NodeId, RaftId};
use crate::protocol::apply::Changes;
use crate::protocol::command::{Command, HeldCopy, Response};
use crate::protocol::launches::Launch;
use crate::protocol::level::Level;
use crate::protocol::state::{Member, Standing, State};

const RELEASE_LABEL: &str = "standin.release";
const LEVEL_LABEL: &str = "standin.level";
const PROGRAM_LABEL: &str = "standin.program";
/// The number of labels that a leader accepts beyond the user's. It leaves room for those of later releases.
pub const RESERVED_LABELS: usize = 16;

/// The software of a process. The level is a plain number, because this release may not know it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Software {
    /// `None` for a member that has not restarted since a release before the baseline.
    pub release: Option<String>,
    pub level: u64,
    pub program: u64,
    /// Set if `standin run` has started the process on a host.
    pub launch: Option<Launch>,
}

impl Default for Software {
    fn default() -> Self {
        Self { release: Some(RELEASE.to_owned()), level: Level::NEWEST.number(), program: 0, launch: None }
    }
}

fn declared_number(labels: &BTreeMap<String, String>, name: &str) -> Option<u64> {
    labels.get(name)?.parse().ok()
}

impl Software {
    pub fn declared_in(labels: &BTreeMap<String, String>) -> Self {
        Self {
            release: labels.get(RELEASE_LABEL).cloned(),
            level: declared_number(labels, LEVEL_LABEL).unwrap_or(Level::BASELINE.number()),
            program: declared_number(labels, PROGRAM_LABEL).unwrap_or(0),
            launch: Launch::declared_in(labels),
        }
    }

    pub fn declare_in(&self, labels: &mut BTreeMap<String, String>) {
        labels.extend(self.release.clone().map(|release| (RELEASE_LABEL.to_owned(), release)));
        labels.insert(LEVEL_LABEL.to_owned(), self.level.to_string());
        labels.insert(PROGRAM_LABEL.to_owned(), self.program.to_string());
        self.launch.inspect(|launch| launch.declare_in(labels));
    }

    /// Why this software cannot be a member of a cluster at this level.
    pub fn is_below(&self, level: u64) -> Option<String> {
        let (own, release) = (self.level, self.release.as_deref().unwrap_or("unknown"));
        (own < level).then(|| {
            format!(
                "this cluster uses level {level}, but this program supports only up to {own} (standin {release}): \
                 start a later release on the same data directory"
            )
        })
    }
}

impl Member {
    pub fn software(&self) -> Software {
        Software::declared_in(&self.labels)
    }

    /// Whether the member runs this program or a newer one.
    pub(crate) fn runs_at_least(&self, program: u64) -> bool {
        program == 0 || declared_number(&self.labels, PROGRAM_LABEL) >= Some(program)
    }
}

impl Command {
    /// The level that a cluster must have reached before this command is written, so that every member can read it.
    /// There is deliberately no wildcard: a new command must name its level.
    pub fn level(&self) -> Option<Level> {
        use Command as C;
        match self {
            C::Found { .. } | C::Admit(_) | C::MarkDown { .. } | C::MarkUp { .. } | C::Leave { .. } => None,
            C::TakeOver { .. } | C::HandOver { .. } | C::Create { .. } | C::Commit { .. } => None,
            C::Restart { .. } | C::Revive { .. } | C::Stop { .. } | C::Raise { .. } | C::Forget { .. } => {
                None
            }
            C::OpenSession { .. } | C::CloseSessions { .. } | C::ResumeSession { .. } => None,
            C::EndSessions { .. } | C::AddHolders { .. } | C::DropHolders { .. } | C::Drain { .. } => None,
            C::Decline { .. } | C::Assign { .. } => None,
            C::FinalizeProgram { .. } => Some(Level::PROGRAMS),
            C::BeginSavepoint { .. } | C::EndSavepoint { .. } => Some(Level::SAVEPOINTS),
            C::CancelCreation { .. } | C::StopActivation { .. } | C::DropSpareHolders { .. } => {
                Some(Level::PRECONDITIONS)
            }
            C::TrimCopies { .. } | C::AddHoldersAfterTrim { .. } => Some(Level::MAJORITIES),
            C::DeleteValues { .. } | C::SealValue { .. } => Some(Level::LARGE_DATA),
            C::Depart { .. } | C::PlanVoters { .. } | C::ScaleLease { .. } | C::MarkOutliers { .. } => {
                Some(Level::MAJORITIES)
            }
        }
    }
}

/// What finalizing would do now.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Finalization {
    /// The members that prevent it, each with a phrase that follows its name.
    pub blockers: Vec<(NodeId, String)>,
    /// The next entry to commit. `None` if there are blockers, or if nothing is left to do.
    pub next: Option<Command>,
}

impl State {
    /// Whether the cluster has reached the level of this command.
    pub fn permits(&self, command: &Command) -> bool {
        command.level() <= Some(self.extension.level)
    }

    /// The command that removes holders of checkpoints that have others, as far as this peer knows.
    pub fn removal_of_spare_holders(&self, items: Vec<HeldCopy>) -> Command {
        match self.extension.level >= Level::PRECONDITIONS {
            true => Command::DropSpareHolders { items },
            false => Command::DropHolders { items },
        }
    }

    /// The lowest and the highest program number among the members that have not left.
    pub fn programs(&self) -> Option<RangeInclusive<u64>> {
        let staying = self.members.values().filter(|member| member.standing != Standing::Left);
        let programs = staying.map(|member| member.software().program);
        Some(programs.clone().min()?..=programs.max()?)
    }

    /// The highest program number that may have written messages, timers or states which are still needed.
    pub fn newest_program(&self) -> u64 {
        self.extension.newest_program
    }

    /// The lowest program number that may join.
    pub fn oldest_program(&self) -> u64 {
        self.extension.oldest_program
    }

    /// Whether the members run different programs, or a version that has not been finalized.
    pub fn is_upgrade_pending(&self) -> bool {
        let level = self.extension.level;
        let is_mixed = self.programs().is_some_and(|programs| programs.start() != programs.end());
        let can_raise = |m: &Member| m.standing != Standing::Left && m.software().level > level.number();
        // The baseline level does not record a finalized program.
        let is_program_open = level > Level::BASELINE && self.oldest_program() != self.newest_program();
        is_mixed || is_program_open || self.members.values().any(can_raise)
    }

    /// Records the program of a new member, because its messages may outlive it.
    pub(super) fn remember_program(&mut self, program: u64) {
        self.extension.newest_program = self.extension.newest_program.max(program);
    }

    pub(super) fn finalize_program(&mut self, program: u64, changes: &mut Changes) -> Response {
        (self.extension.oldest_program, self.extension.newest_program) = (program, program);
        changes.members = true;
        Response::Done
    }

    /// Why a process with this software may not join.
    pub fn refuses(&self, software: &Software) -> Option<String> {
        if made(Mistake::OutdatedAdmitted) || made(Mistake::LeaseBelowLevel) {
            return None;
        }
        let (own, oldest) = (software.program, self.oldest_program());
        software.is_below(self.extension.level.number()).or_else(|| {
            (own < oldest).then(|| {
                format!(
                    "the upgrade to program {oldest} has been finalized, and this is program {own}: start program \
                     {oldest} or a later one on the same data directory"
                )
            })
        })
    }

    /// The cluster's level, if it is above that of this member's process. A member can only get there by a fault.
    pub fn level_above(&self, node: &NodeId, process: Incarnation) -> Option<u64> {
        let level = Some(self.extension.level).filter(|level| *level > Level::BASELINE)?.number();
        let member = self.members.get(node).filter(|member| member.incarnation == process)?;
        (member.software().level < level && !made(Mistake::LeaseBelowLevel)).then_some(level)
    }

    /// `gets_log` tells whether a disk is in the Raft configuration. Its process must be able to read every entry, even
    /// if it has left.
    pub fn finalization(&self, gets_log: impl Fn(RaftId) -> bool) -> Finalization {
        // The only machine that has been upgraded may be between its drain and its restart.
        let staying = self.programs().map_or(0, |programs| *programs.end());
        let is_ignored = |m: &Member| match m.standing {
            Standing::Up => false,
            Standing::Down => made(Mistake::RaisedPastDownMember),
            Standing::Left => !gets_log(m.raft_id) && m.software().program <= staying,
        };
        let members = self.members.iter().filter(|(_, member)| !is_ignored(member));
        let software = members.clone().map(|(_, member)| member.software());
        let level = software.clone().map(|software| software.level).max().unwrap_or(0);
        let program = software.map(|software| software.program).max().unwrap_or(0);
        let blocker = |(node, member): (&NodeId, &Member)| {
            let own = member.software();
            let why = match member.standing {
                // It may be on its way back to the old version.
                Standing::Down => "is down: start it with the new version, or forget it".to_owned(),
                Standing::Left if gets_log(member.raft_id) && self.intent(member).is_some() => {
                    "has left with its vote: start it with the new version, or forget it".to_owned()
                }
                Standing::Left if gets_log(member.raft_id) => "is still leaving".to_owned(),
                Standing::Left => {
                    format!("has left with program {}: start it again, or forget it", own.program)
                }
                Standing::Up if own.level < level => {
                    format!("supports level {}, not {level}: upgrade it", own.level)
                }
                Standing::Up if own.program < program => {
                    format!("runs program {}, not {program}: upgrade it", own.program)
                }
                Standing::Up => return None,
            };
            Some((node.clone(), why))
        };
        let blockers: Vec<_> = members.filter_map(blocker).collect();
        let raise =
            self.extension.level.next().filter(|to| to.number() <= level).map(|to| Command::Raise { to });
        let is_open = (self.oldest_program(), self.newest_program()) != (program, program);
        let is_possible = self.extension.level >= Level::PROGRAMS || made(Mistake::CommandAboveLevel);
        let finalize = (is_possible && is_open).then_some(Command::FinalizeProgram { program });
        Finalization { next: raise.or(finalize).filter(|_| blockers.is_empty()), blockers }
    }
}
