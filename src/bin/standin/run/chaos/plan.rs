//! Chooses the faults of `standin chaos`, and judges the cluster's recovery from them. It has no I/O and no clock: each
//! call gets the time since the run started.

use std::fmt;
use std::time::Duration;

use standin::id::Incarnation;
use standin::report::{BlockerKind, MemberReport, MemberState, Report};

use crate::run::local::node_id;
use crate::screen::count;

/// Outages are multiples of this.
const OUTAGE_STEP: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultKind {
    /// SIGKILL, and a restart on the same disk.
    Kill,
    /// SIGSTOP, and then SIGCONT.
    Freeze,
    /// SIGKILL, and a restart on an empty disk.
    Replace,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChaosFault {
    pub kind: FaultKind,
    pub slots: Vec<usize>,
    /// How long the processes stay away.
    pub outage: Duration,
}

impl fmt::Display for ChaosFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes = Vec::from_iter(self.slots.iter().map(|slot| node_id(*slot))).join(", ");
        let outage = seconds(self.outage);
        match self.kind {
            FaultKind::Kill => write!(f, "kill {nodes}; restart with the same data after {outage}"),
            FaultKind::Freeze => write!(f, "freeze {nodes} for {outage}"),
            FaultKind::Replace => write!(f, "destroy {nodes}; replace with an empty disk after {outage}"),
        }
    }
}

fn seconds(time: Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}

#[derive(Debug, Clone, Copy)]
pub struct ChaosOptions {
    pub processes: usize,
    pub seed: u64,
    pub faults: u32,
    /// The time between a recovery and the next fault.
    pub pause: Duration,
    /// The longest time for which a fault keeps a process away.
    pub outage: Duration,
    /// How long the cluster may be unhealthy.
    pub within: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChaosAction {
    Inject(ChaosFault),
    Notify(String),
    /// The cluster has recovered from the last fault, and has run for one more pause.
    Complete,
    Fail(String),
}

/// A fault from which the cluster has not recovered yet.
struct OpenFault {
    fault: ChaosFault,
    injected_at: Duration,
    /// The processes that the fault has ended. A report that still lists one is outdated.
    ended: Vec<Incarnation>,
}

pub struct ChaosPlan {
    options: ChaosOptions,
    injected: u32,
    active: Option<OpenFault>,
    /// When the cluster was last healthy, or the processes were due to return.
    healthy_at: Duration,
    /// When the next step is due. `None` until the cluster has first been healthy, and after the last step.
    next_at: Option<Duration>,
    /// The most voters that the cluster has had. A fault waits until it has as many again.
    voters: usize,
    has_seen_actor: bool,
    /// The time from the return of the processes to the recovery, for each fault.
    recoveries: Vec<Duration>,
}

/// The random numbers of one fault.
struct Dice(blake3::OutputReader);

impl Dice {
    fn new(seed: u64, fault: u32) -> Self {
        Self(blake3::Hasher::new().update(&seed.to_be_bytes()).update(&fault.to_be_bytes()).finalize_xof())
    }

    fn below(&mut self, bound: usize) -> usize {
        let mut bytes = [0; 4];
        self.0.fill(&mut bytes);
        u32::from_be_bytes(bytes) as usize % bound
    }
}

fn member(report: &Report, slot: usize) -> Option<&MemberReport> {
    report.members.get(node_id(slot).as_str())
}

fn voters(report: &Report) -> usize {
    report.members.values().filter(|member| member.votes).count()
}

impl ChaosPlan {
    pub fn new(options: ChaosOptions) -> Self {
        let (active, next_at, recoveries) = (None, None, vec![]);
        Self {
            options,
            injected: 0,
            active,
            healthy_at: Duration::ZERO,
            next_at,
            voters: 0,
            has_seen_actor: false,
            recoveries,
        }
    }

    /// Takes the newest report, or `None` if no peer has answered.
    pub fn step(&mut self, report: Option<&Report>, now: Duration) -> Vec<ChaosAction> {
        let lost = report.map_or(0, |report| report.actors.lost);
        if lost > 0 {
            return vec![ChaosAction::Fail(format!("{} lost", count(lost, "actor is", "actors are")))];
        }
        self.has_seen_actor |= report.is_some_and(|report| report.actors.all > 0);
        if now < self.healthy_at {
            return vec![];
        }
        let report = match self.check_health(report) {
            Ok(report) => report,
            Err(_) if now < self.healthy_at + self.options.within => return vec![],
            Err(why) => {
                let within = humantime::format_duration(self.options.within);
                return vec![ChaosAction::Fail(format!(
                    "the cluster has not been healthy for {within}: {why}"
                ))];
            }
        };
        let is_first = self.voters == 0;
        (self.healthy_at, self.voters) = (now, voters(report));
        if is_first || self.active.is_some() {
            self.next_at = Some(now + self.options.pause);
        }
        if let Some(OpenFault { fault, injected_at, .. }) = self.active.take() {
            let total = now - injected_at;
            self.recoveries.push(total - fault.outage);
            let (total, after_return) = (seconds(total), seconds(total - fault.outage));
            return vec![ChaosAction::Notify(format!(
                "recovered after {total}, {after_return} after the return"
            ))];
        }
        if self.next_at.take_if(|at| now >= *at).is_none() {
            return vec![];
        }
        if self.injected < self.options.faults {
            self.inject(report, now)
        } else if self.has_seen_actor {
            vec![ChaosAction::Complete]
        } else {
            vec![ChaosAction::Fail("the program has created no actor, so nothing was tested".into())]
        }
    }

    /// Whether the time for the recovery from the last fault has passed without one.
    pub fn is_overdue(&self, now: Duration) -> bool {
        self.active.is_some() && now >= self.healthy_at + self.options.within
    }

    /// The first thing that is wrong, if any.
    fn check_health<'a>(&self, report: Option<&'a Report>) -> Result<&'a Report, String> {
        let report = report.ok_or(if self.voters == 0 {
            "no peer answers. Does the program call Job::start, or start a peer from Settings::peer_builder?"
        } else {
            "no peer answers"
        })?;
        // A long task is not a failure of the cluster.
        if let Some(blocker) = report.blockers.iter().find(|blocker| blocker.kind != BlockerKind::SlowTask) {
            return Err(blocker.to_string());
        }
        let ended = self.active.as_ref().map_or(&[][..], |active| &active.ended);
        let is_back = |member: &MemberReport| {
            member.state == MemberState::Up
                && member.incarnation.is_none_or(|process| !ended.contains(&process))
        };
        if let Some(slot) =
            (0..self.options.processes).find(|slot| !member(report, *slot).is_some_and(is_back))
        {
            return Err(format!("{} is not up", node_id(slot)));
        }
        let is_tolerant = report.holds_lease && voters(report) >= self.voters.max(3);
        let actors = report.actors;
        let is_healthy = is_tolerant && actors.running == actors.all && actors.short_of_copies == 0;
        if is_healthy { Ok(report) } else { Err(report.headline()) }
    }

    fn inject(&mut self, report: &Report, now: Duration) -> Vec<ChaosAction> {
        let mut dice = Dice::new(self.options.seed, self.injected);
        let kind = [FaultKind::Kill, FaultKind::Freeze, FaultKind::Replace][dice.below(3)];
        let steps = (self.options.outage.as_millis() / OUTAGE_STEP.as_millis()).max(1);
        let outage = OUTAGE_STEP * (1 + dice.below(steps as usize) as u32);
        // Any processes up to this number are a minority, also of the voters.
        let wanted = 1 + dice.below((voters(report) - 1) / 2);
        let mut spared = Vec::from_iter(0..self.options.processes);
        let mut slots = Vec::from_iter((0..wanted).map(|_| spared.remove(dice.below(spared.len()))));
        slots.sort_unstable();
        let ends = slots.iter().filter(|_| kind != FaultKind::Freeze);
        let ended = ends.filter_map(|slot| member(report, *slot)?.incarnation).collect();
        let fault = ChaosFault { kind, slots, outage };
        self.active = Some(OpenFault { fault: fault.clone(), injected_at: now, ended });
        self.healthy_at = now + outage;
        self.injected += 1;
        let notice =
            format!("fault {} of {} at {}: {fault}", self.injected, self.options.faults, seconds(now));
        vec![ChaosAction::Notify(notice), ChaosAction::Inject(fault)]
    }

    pub fn injected(&self) -> u32 {
        self.injected
    }

    /// The number of faults, and the longest recovery.
    pub fn summary(&self) -> String {
        let faults = count(self.injected.into(), "fault", "faults");
        let longest = self
            .recoveries
            .iter()
            .max()
            .map(|time| format!("; the longest recovery took {}", seconds(*time)));
        format!("{faults} with --seed {}{}", self.options.seed, longest.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests;
