//! Judges stalls and blockers by the injected faults. It sees only the kinds of blockers, never their text.
//!
//! A workload has a finite amount of progress to make, and the end of each process is part of it. The limit on stalls
//! therefore also bounds the time from the last fault to the end of the job.
//!
//! A job may not stall for 90 seconds under a fault that it must tolerate. Any other stall needs a blocker, and every
//! blocker needs a cause.

use standin::report::BlockerKind;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Longer than the library's bounded waits, such as a backoff of one minute.
pub const LONGEST_STALL: Duration = Duration::from_secs(90);
/// How long a task may hang unreported, if the others of its stage took seconds.
pub const LONGEST_SILENT_TASK: Duration = Duration::from_secs(11 * 60);
/// The same without that comparison, when nothing distinguishes a hung task from a long one.
const LONGEST_TASK: Duration = Duration::from_secs(6 * 3600 + 60);
/// A process that reaches no other must have a blocker after this time.
pub const REPORTED_WITHIN: Duration = Duration::from_secs(30);
/// A blocker may outlast its cause by this long, while the cluster recovers.
pub const CLEARED_WITHIN: Duration = Duration::from_secs(30);
/// Members show each other's blockers, which they exchange through the leader. A copy may lag by this long.
pub const SHARED_WITHIN: Duration = Duration::from_secs(6);
/// A task that has timed out is not tried again for up to this long, even if the fault has healed.
pub const LONGEST_BACKOFF: Duration = Duration::from_secs(60);
/// A newcomer gets its vote within this time, if the cluster has a majority.
const PROMOTED_WITHIN: Duration = Duration::from_secs(5);

/// What a run has done to one machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Impediment {
    /// Its process is dead, frozen or shutting down.
    Down,
    /// Its process has exited at the end of the job.
    Finished,
    /// It has no link that works in both directions.
    CutOff,
    /// It has such links, but not to all machines that have any.
    BlockedLink,
    /// Its disk refuses checkpoints.
    NoSpace,
    /// Its disk is slow or hangs.
    SlowDisk,
    /// Its requests to the savepoint store fail.
    NoStore,
    /// Its tasks hang until their timeout.
    TasksTimeOut,
    /// Its tasks neither end nor save progress, and have no timeout.
    LongTasks,
    /// The same, in a stage whose other tasks have ended within seconds.
    TasksHang,
}

impl Impediment {
    /// Whether the machine may be unable to vote or to hold a lease.
    fn is_outage(self) -> bool {
        matches!(self, Self::Down | Self::Finished | Self::CutOff | Self::SlowDisk)
    }
}

/// Whether the workload's actors continue without their home.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failover {
    AllActors,
    NotAllActors,
}

/// Each fault with its machine.
pub type Impediments = BTreeSet<(usize, Impediment)>;

#[derive(Debug, Clone, Default)]
pub struct Observation {
    pub at: Duration,
    /// Changes whenever the workload advances. `None` while no job runs.
    pub progress: Option<usize>,
    pub faults: Impediments,
    /// Whether a machine has started since the last observation, possibly in place of another one's disk.
    pub has_newcomer: bool,
    /// The machines that have been restarted in a job with a failed task.
    pub restarted: BTreeSet<usize>,
    /// Whether any process has proposed the job's result.
    pub is_ending: bool,
    /// Whether a recovered job may have a result that must be in a savepoint before it is returned.
    pub saves_result: bool,
    /// Whether the faults may have ended two processes that ran the same unfinished task.
    pub has_suspect_task: bool,
    /// Has an entry for each machine whose process can answer.
    pub blockers: BTreeMap<usize, Vec<BlockerKind>>,
    /// Those of the blockers that name another process as the one that waits.
    pub copies: BTreeSet<(usize, BlockerKind)>,
}

/// Classifies the machines by the directed links that are cut.
pub fn link_faults(machines: &[usize], cuts: &BTreeSet<(usize, usize)>) -> Impediments {
    let is_cut = |a: usize, b: usize| a != b && (cuts.contains(&(a, b)) || cuts.contains(&(b, a)));
    let is_cut_off = |a| machines.len() > 1 && machines.iter().all(|b| a == *b || is_cut(a, *b));
    let (cut_off, connected): (Vec<usize>, Vec<usize>) = machines.iter().partition(|a| is_cut_off(**a));
    let blocked = connected.iter().filter(|a| connected.iter().any(|b| is_cut(**a, *b)));
    let blocked = blocked.map(|machine| (*machine, Impediment::BlockedLink));
    cut_off.into_iter().map(|machine| (machine, Impediment::CutOff)).chain(blocked).collect()
}

fn machines_with(faults: &Impediments, which: impl Fn(Impediment) -> bool) -> BTreeSet<usize> {
    faults.iter().filter(|(_, fault)| which(*fault)).map(|(machine, _)| *machine).collect()
}

pub struct LivenessChecker {
    machines: usize,
    failover: Failover,
    progress: Option<usize>,
    /// When each recent fault was last observed.
    recent: BTreeMap<(usize, Impediment), Duration>,
    /// When each machine last had its own blocker of each kind that the faults explain for it, if recently.
    explained: BTreeMap<(usize, BlockerKind), Duration>,
    /// When tasks were last made to time out, if their retries may still be pending.
    timed_out_at: Option<Duration>,
    /// When the last newcomer started, unless it must have been admitted since.
    newcomer_at: Option<Duration>,
    /// When a newcomer last lacked its vote, if recently. Only a majority grants one, so other faults must heal first.
    lacked_votes_at: Option<Duration>,
    /// Since when the job has stalled although it should tolerate its faults.
    needless_since: Duration,
    /// Since when it has stalled without any blocker.
    unexplained_since: Duration,
    /// Since when each machine has been cut off without a blocker.
    silent_since: BTreeMap<usize, Duration>,
}

impl LivenessChecker {
    pub fn new(machines: usize, failover: Failover) -> Self {
        let (progress, recent, needless_since, unexplained_since, silent_since) = Default::default();
        Self {
            machines,
            failover,
            progress,
            recent,
            explained: BTreeMap::new(),
            timed_out_at: None,
            newcomer_at: None,
            lacked_votes_at: None,
            needless_since,
            unexplained_since,
            silent_since,
        }
    }

    /// Takes the observations in the order of time. An error starts with the name of the violated invariant.
    pub fn check(&mut self, now: &Observation) -> Result<(), String> {
        self.recent.extend(now.faults.iter().map(|fault| (*fault, now.at)));
        self.recent.retain(|_, seen| now.at - *seen <= CLEARED_WITHIN);
        self.timed_out_at.take_if(|seen| now.at - *seen > LONGEST_BACKOFF + CLEARED_WITHIN);
        if now.faults.iter().any(|(_, fault)| *fault == Impediment::TasksTimeOut) {
            self.timed_out_at = Some(now.at);
        }
        self.note_newcomers(now);
        self.check_blockers(now)?;
        self.check_cut_off_machines(now)?;
        self.check_stall(now)
    }

    fn check_blockers(&mut self, now: &Observation) -> Result<(), String> {
        let recent = self.recent.keys().copied().collect();
        let all = now.blockers.iter().flat_map(|(machine, kinds)| kinds.iter().map(|kind| (*machine, *kind)));
        let (explained, others): (Vec<_>, Vec<_>) =
            all.partition(|(machine, kind)| self.explains(&recent, now, *machine, *kind));
        let originals = explained.into_iter().filter(|blocker| !now.copies.contains(blocker));
        self.explained.extend(originals.map(|blocker| (blocker, now.at)));
        self.explained.retain(|_, seen| now.at - *seen <= SHARED_WITHIN);
        // A machine that returns still has the blockers of its outage. Only a lack of the majority is never shared.
        let is_shared = |machine: usize, kind: BlockerKind| {
            let mut origins =
                self.explained.keys().filter(|(origin, other)| *origin != machine && *other == kind);
            kind != BlockerKind::Majority
                && now.copies.contains(&(machine, kind))
                && origins.any(|(origin, _)| !now.faults.contains(&(*origin, Impediment::CutOff)))
        };
        match others.into_iter().find(|(machine, kind)| !is_shared(*machine, *kind)) {
            Some((machine, kind)) => {
                Err(format!("blockers_are_true: machine {machine} has {kind:?} after {recent:?}"))
            }
            None => Ok(()),
        }
    }

    fn note_newcomers(&mut self, now: &Observation) {
        if now.has_newcomer {
            self.newcomer_at = Some(now.at);
        }
        let is_new = |seen: Duration| now.at - seen <= PROMOTED_WITHIN;
        let latest = self.recent.iter().filter(|(_, seen)| is_new(**seen)).map(|(fault, _)| *fault).collect();
        let lacks_majority = 2 * machines_with(&latest, Impediment::is_outage).len() >= self.machines;
        let begins = lacks_majority && self.newcomer_at.is_some_and(is_new);
        // A job that advances long after the newcomer's start has had a majority to admit it.
        let has_advanced = self.progress.zip(now.progress).is_some_and(|(before, after)| before != after);
        self.newcomer_at.take_if(|started| has_advanced && now.at - *started > CLEARED_WITHIN);
        let continues = self.newcomer_at.is_some()
            && self.lacked_votes_at.is_some_and(is_new)
            && now.faults.iter().any(|(_, fault)| fault.is_outage() || *fault == Impediment::NoStore);
        if begins || continues {
            self.lacked_votes_at = Some(now.at);
        }
        self.lacked_votes_at.take_if(|seen| now.at - *seen > CLEARED_WITHIN);
    }

    fn check_cut_off_machines(&mut self, now: &Observation) -> Result<(), String> {
        let mut silent = machines_with(&now.faults, |fault| fault == Impediment::CutOff);
        silent.retain(|machine| now.blockers.get(machine).is_some_and(Vec::is_empty));
        silent.retain(|machine| !now.faults.contains(&(*machine, Impediment::Down)));
        self.silent_since.retain(|machine, _| silent.contains(machine));
        for machine in silent {
            if now.at - *self.silent_since.entry(machine).or_insert(now.at) > REPORTED_WITHIN {
                return Err(format!("stalls_have_blockers: machine {machine} is cut off, and has none"));
            }
        }
        Ok(())
    }

    fn check_stall(&mut self, now: &Observation) -> Result<(), String> {
        let before = std::mem::replace(&mut self.progress, now.progress);
        let is_stalled = before.is_some() && before == now.progress && !now.blockers.is_empty();
        if !is_stalled || !self.tolerates(&now.faults) || self.awaits_spare(now) {
            self.needless_since = now.at;
        }
        if !is_stalled || now.blockers.values().any(|kinds| !kinds.is_empty()) {
            self.unexplained_since = now.at;
        }
        if now.at - self.needless_since > LONGEST_STALL {
            return Err(format!("jobs_make_progress: the job stalls: {now:?}"));
        }
        // A stall that should not happen at all is left to the rule above.
        if now.at - self.unexplained_since > self.longest_silence(&now.faults) && !self.tolerates(&now.faults)
        {
            return Err(format!("stalls_have_blockers: the job stalls, and no process says why: {now:?}"));
        }
        Ok(())
    }

    /// After two deaths, a task waits until a third one would leave a majority. The job must report that wait.
    fn awaits_spare(&self, now: &Observation) -> bool {
        let is_reported = now.blockers.values().any(|kinds| kinds.contains(&BlockerKind::Capacity));
        now.has_suspect_task && self.lacks_spare(&now.faults) && is_reported
    }

    /// Whether these faults leave no machine that the cluster can lose.
    fn lacks_spare(&self, faults: &Impediments) -> bool {
        let absent = machines_with(faults, Impediment::is_outage).len();
        absent > 0 && 2 * (absent + 1) >= self.machines
    }

    fn longest_silence(&self, faults: &Impediments) -> Duration {
        let has_majority = 2 * machines_with(faults, Impediment::is_outage).len() <= self.machines;
        let limits = self.recent.keys().filter(|_| has_majority).filter_map(|(_, fault)| match fault {
            Impediment::LongTasks => Some(LONGEST_TASK),
            Impediment::TasksHang => Some(LONGEST_SILENT_TASK),
            _ => None,
        });
        limits.max().unwrap_or(LONGEST_STALL)
    }

    /// Whether the job must finish even if these faults never heal: they affect only one link or one machine.
    fn tolerates(&self, faults: &Impediments) -> bool {
        let affected = machines_with(faults, |_| true).len();
        faults.iter().all(|(_, fault)| match fault {
            Impediment::BlockedLink => affected <= 2,
            Impediment::NoSpace | Impediment::TasksTimeOut => affected == 1,
            Impediment::Down | Impediment::CutOff | Impediment::SlowDisk => {
                affected == 1 && self.failover == Failover::AllActors && self.lacked_votes_at.is_none()
            }
            Impediment::Finished | Impediment::NoStore | Impediment::LongTasks | Impediment::TasksHang => {
                false
            }
        })
    }

    /// Whether these faults can cause a blocker of this kind on a machine.
    fn explains(&self, faults: &Impediments, now: &Observation, machine: usize, kind: BlockerKind) -> bool {
        use Impediment::{BlockedLink, CutOff, LongTasks, NoSpace, NoStore, SlowDisk, TasksHang};
        let any = |causes: &[Impediment]| faults.iter().any(|(_, fault)| causes.contains(fault));
        let absent = machines_with(faults, Impediment::is_outage);
        let lacks_majority = 2 * absent.len() >= self.machines
            || self.lacked_votes_at.is_some()
            || absent.contains(&machine)
            || faults.contains(&(machine, BlockedLink));
        // A restart retries failed tasks only after it has waited for the absent machines.
        let delays_retries = !absent.is_empty() && absent.union(&now.restarted).count() == self.machines;
        let mut of_machines = faults.clone();
        of_machines.retain(|(_, fault)| !matches!(fault, LongTasks | TasksHang));
        let may_wait = lacks_majority || !self.tolerates(&of_machines);
        match kind {
            BlockerKind::Startup => lacks_majority || !absent.is_empty() || any(&[NoStore]),
            BlockerKind::Majority => lacks_majority,
            BlockerKind::SavepointStore => any(&[NoStore]),
            BlockerKind::Disk => any(&[NoSpace, SlowDisk]),
            BlockerKind::Link => any(&[BlockedLink, CutOff]),
            // Every actor has at least three copies, unless disks have refused them.
            BlockerKind::LostActor => absent.len() >= if any(&[NoSpace]) { 1 } else { 3 },
            BlockerKind::StalledActor | BlockerKind::Call | BlockerKind::Checkpoint => may_wait,
            // A task whose machine has died waits for a replacement if the cluster cannot lose another one.
            BlockerKind::Capacity => may_wait || self.lacks_spare(faults) || delays_retries,
            BlockerKind::SlowTask => {
                // A recovery restarts all machines. Its download waits for late ones, and precedes the next savepoint.
                let awaits_download = now.saves_result && 2 * absent.len() >= self.machines;
                any(&[LongTasks, TasksHang]) || self.timed_out_at.is_some() || awaits_download
            }
            // Faults that may stall the job may also keep its outcome from a process.
            BlockerKind::Program if now.is_ending => {
                of_machines.retain(|(_, fault)| *fault != Impediment::Finished);
                !self.tolerates(&of_machines)
            }
            // No run injects a fault into `main`.
            _ => false,
        }
    }
}
