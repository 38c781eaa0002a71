//! Decides what a command does with a job on hosts, from the highest mark and the manifests that it has read.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::RunRemedy::{
    Attach, Discard, IgnoreArguments, ListHolders, OriginalArguments, OtherName, ReachHosts, Resume, Roll,
    StartNew,
};
use super::{RunIntent, RunRefusal, RunRemedy, WantedJob, check_location, refuse};
use crate::run::manifest::{ProgramIdentity, RunManifest, short_id};
use crate::run::mark::{HostMark, RunNumber, RunPhase};
use crate::run::supervisor::{ProcessExit, RunEnd};
use crate::run::survey::{HostSurvey, hosts_of_job};

/// A line of the hosts file.
pub struct ListedHost<'a> {
    pub label: String,
    /// `None` if the host is unreachable.
    pub survey: Option<&'a HostSurvey>,
    /// Identifies all variables that this command would give to the host's process, including secrets.
    pub environment: String,
}

impl ListedHost<'_> {
    /// Whether a process is running with other variables. An earlier release has not recorded them.
    pub fn has_other_environment(&self) -> bool {
        let running = self.survey.filter(|host| host.is_running).and_then(|host| host.job.as_ref());
        running.is_some_and(|job| !job.environment.is_empty() && job.environment != self.environment)
    }
}

/// What this machine knows about a job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LocalReceipt {
    /// The highest mark that a command on this machine has tried to give to the hosts.
    pub mark: HostMark,
    /// The last run that was begun here.
    pub owned: Option<RunNumber>,
}

pub enum HostCommand<'a> {
    /// `tie_break` is a random number for a new run or roll.
    Run {
        wanted: &'a WantedJob,
        identity: &'a ProgramIdentity,
        tie_break: u32,
    },
    Attach {
        id: &'a str,
    },
    Stop,
    /// A command that starts a new job afterwards closes the old one even if that has other hosts.
    Discard {
        starts_job: bool,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HostPlan {
    Run(Box<RunPlan>),
    End(Vec<EndingPlan>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunPlan {
    pub start: RunStart,
    pub run: RunNumber,
    /// The newest manifest of the job, unless the job is new.
    pub latest: Option<RunManifest>,
    /// The marks of the jobs that are over. A host that still holds one keeps it under another name.
    pub retired: BTreeMap<String, HostMark>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RunStart {
    NewJob,
    /// Follow the running processes, and start the missing ones.
    Attach,
    /// The same, although no process is running.
    Continue,
    /// Stop all processes, and begin a new run on their data.
    Resume,
    /// Deliver the output of a run that has this outcome, and start no process.
    Collect(RunEnd),
    /// Replace the program. The requests have this mark.
    Roll(HostMark),
}

/// How to stop or delete one job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndingPlan {
    pub id: String,
    /// The listed hosts that hold it.
    pub slots: Vec<usize>,
    pub mark: HostMark,
    /// Whether the hosts get that mark. If the job may continue on others, they only lose their process or their disk.
    pub is_whole: bool,
    /// The job's hosts that have not answered, whether they are listed or not.
    pub missing: Vec<IpAddr>,
}

/// A new job tolerates the loss of a host from the start, and cannot overlook a job that has a majority.
pub fn may_begin(reachable: usize, listed: usize) -> bool {
    reachable == listed || (reachable >= 3 && reachable * 2 > listed)
}

struct JobHolder<'a> {
    slot: usize,
    listed: &'a ListedHost<'a>,
    host: &'a HostSurvey,
    manifest: &'a RunManifest,
}

/// One job, as the reachable hosts and this machine know it.
struct JobView<'a> {
    hosts: &'a [ListedHost<'a>],
    holders: Vec<JobHolder<'a>>,
    /// The manifest of the highest run that a host has installed.
    latest: &'a RunManifest,
    mark: HostMark,
    receipt: LocalReceipt,
}

fn surveys<'a>(hosts: &'a [ListedHost<'a>]) -> impl Iterator<Item = &'a HostSurvey> + Clone {
    hosts.iter().filter_map(|host| host.survey)
}

fn highest_mark(id: &str, hosts: &[ListedHost<'_>], receipts: &BTreeMap<String, LocalReceipt>) -> HostMark {
    let own = receipts.get(id).map(|receipt| receipt.mark);
    surveys(hosts).map(|host| host.mark_of(id)).chain(own).max().unwrap_or_default()
}

impl<'a> JobView<'a> {
    fn all(hosts: &'a [ListedHost<'a>], receipts: &BTreeMap<String, LocalReceipt>) -> Vec<Self> {
        let mut jobs = BTreeMap::<&str, Vec<JobHolder<'a>>>::new();
        for (slot, listed) in hosts.iter().enumerate() {
            if let Some((host, manifest)) = listed.survey.and_then(|host| Some((host, host.job.as_ref()?))) {
                jobs.entry(&manifest.id).or_default().push(JobHolder { slot, listed, host, manifest });
            }
        }
        let view = |(id, holders): (&str, Vec<JobHolder<'a>>)| {
            let latest = holders.iter().map(|holder| holder.manifest).max_by_key(|manifest| manifest.run)?;
            let mark = highest_mark(id, hosts, receipts).max(latest.run.at(RunPhase::Known));
            Some(Self {
                hosts,
                holders,
                latest,
                mark,
                receipt: receipts.get(id).copied().unwrap_or_default(),
            })
        };
        jobs.into_iter().filter_map(view).collect()
    }

    fn label(&self) -> &str {
        self.holders.first().map_or("", |holder| &holder.listed.label)
    }

    /// Whether another computer has begun all its runs. A colleague's job can have the name of the user's own.
    fn is_foreign(&self) -> bool {
        self.latest.owner.is_some() && self.receipt.owned.is_none()
    }

    fn attach_remedy(&self) -> RunRemedy {
        Attach(short_id(&self.latest.id).into())
    }

    /// The hosts with the latest manifest.
    fn current(&self) -> impl Iterator<Item = &JobHolder<'a>> {
        self.holders.iter().filter(|holder| holder.manifest.run == self.latest.run)
    }

    fn any(&self, which: impl Fn(&HostSurvey) -> bool) -> bool {
        self.current().any(|holder| which(holder.host))
    }

    fn is_running(&self) -> bool {
        self.any(|host| host.is_running)
    }

    /// Whether the latest run may still start processes.
    fn is_open(&self) -> bool {
        self.mark.run == self.latest.run && self.mark.phase <= RunPhase::Started
    }

    /// Whether a launcher has written the output, and this machine does not still wait for it as the run's owner.
    fn has_reached(&self, phase: RunPhase) -> bool {
        let is_awaited = self.receipt.owned == Some(self.mark.run)
            && self.receipt.mark < self.mark.run.at(RunPhase::Reported);
        self.mark.phase >= phase && !is_awaited
    }

    /// The exit of the host's process, unless a later run has begun.
    fn exit_of(&self, host: &HostSurvey) -> Option<ProcessExit> {
        host.manifest_of(&self.latest.id).filter(|manifest| manifest.run == self.mark.run).and(host.exit())
    }

    fn outcome(&self) -> Option<RunEnd> {
        let exits = Vec::from_iter(self.hosts.iter().map(|host| self.exit_of(host.survey?)));
        if ProcessExit::have_all_returned(exits.iter().map(Option::as_ref)) {
            return Some(RunEnd::Finished);
        }
        exits.iter().flatten().filter_map(ProcessExit::outcome).max_by_key(RunEnd::exit_status)
    }

    /// A failure is reported once. After that, the same command retries the job.
    fn unreported_outcome(&self) -> Option<RunEnd> {
        let is_stopped = !self.is_open() || self.any(|host| host.is_stopped);
        self.outcome().filter(|end| *end == RunEnd::Finished || !is_stopped)
    }

    /// Continues with the same program. A new run would restart the processes on hosts that have not answered.
    fn carry_on(&self) -> RunStart {
        if self.is_open() && self.is_running() {
            RunStart::Attach
        } else if self.is_open() && !self.any(|host| host.is_stopped) {
            RunStart::Continue
        } else {
            RunStart::Resume
        }
    }

    fn missing_hosts(&self) -> Vec<IpAddr> {
        let mut missing = hosts_of_job(&self.latest.id, surveys(self.hosts));
        missing.retain(|address| !surveys(self.hosts).any(|host| host.address == Some(*address)));
        missing
    }

    fn has_all_hosts(&self) -> bool {
        self.holders.len() == self.hosts.len() && self.missing_hosts().is_empty()
    }

    fn ending(&self, whole: HostMark, is_forced: bool) -> EndingPlan {
        let missing = self.missing_hosts();
        // Each unreachable host may be any of them.
        let is_listed = missing.len() <= self.hosts.iter().filter(|host| host.survey.is_none()).count();
        let is_whole = is_forced || is_listed || self.mark.phase == RunPhase::Closed;
        // The hosts that are not listed may have a later run than the closed one.
        let mark = if is_forced || is_listed { whole } else { self.mark.run.at(RunPhase::Closed) };
        let slots = self.holders.iter().map(|holder| holder.slot).collect();
        EndingPlan { id: self.latest.id.clone(), slots, mark, is_whole, missing }
    }
}

/// The launcher's whole decision. `receipts` are by the ids of the jobs.
pub fn reconcile(
    command: &HostCommand<'_>,
    hosts: &[ListedHost<'_>],
    receipts: &BTreeMap<String, LocalReceipt>,
) -> Result<HostPlan, RunRefusal> {
    let jobs = JobView::all(hosts, receipts);
    let (job, start, tie_break) = match *command {
        HostCommand::Stop => {
            let stop =
                |job: &JobView<'_>| job.ending(job.mark.max(job.mark.run.at(RunPhase::Stopped)), false);
            return Ok(HostPlan::End(jobs.iter().map(stop).collect()));
        }
        HostCommand::Discard { starts_job } => {
            return Ok(HostPlan::End(
                jobs.iter().map(|job| job.ending(HostMark::DISCARDED, starts_job)).collect(),
            ));
        }
        HostCommand::Attach { id } => {
            let job = jobs.iter().find(|job| job.latest.id == id && job.mark.phase != RunPhase::Closed);
            let Some(job) = job else {
                let is_closed = highest_mark(id, hosts, receipts).phase == RunPhase::Closed;
                let closed =
                    "the hosts no longer hold the job: another command has collected or discarded it";
                return refuse(
                    if is_closed { closed } else { "the job has left these hosts; list its others" },
                    &[],
                );
            };
            (Some(job), job.outcome().map_or(RunStart::Attach, RunStart::Collect), 0)
        }
        HostCommand::Run { wanted, identity, tie_break } => {
            let decided = open_job(&jobs, wanted).and_then(|job| match job {
                Some(job) => Ok((Some(job), continue_job(job, wanted, identity, tie_break)?, tie_break)),
                None => new_job(hosts, wanted).map(|()| (None, RunStart::NewJob, tie_break)),
            });
            decided.map_err(|mut refusal| {
                // This advice would delete the old job, and start nothing.
                if !may_begin(surveys(hosts).count(), hosts.len()) {
                    refusal.remedies.retain(|remedy| !matches!(remedy, Discard | OtherName));
                }
                refusal
            })?
        }
    };
    let run = job.map(|job| job.mark.run).unwrap_or_default();
    let run = if matches!(start, RunStart::NewJob | RunStart::Resume) { run.next(tie_break) } else { run };
    let ids = surveys(hosts).flat_map(|host| host.marks.keys()).chain(receipts.keys());
    let marks = ids.map(|id| (id.clone(), highest_mark(id, hosts, receipts)));
    let retired = marks.filter(|(_, mark)| mark.phase >= RunPhase::Delivered).collect();
    Ok(HostPlan::Run(Box::new(RunPlan { start, run, latest: job.map(|job| job.latest.clone()), retired })))
}

/// The job to which the command applies, or `None` if it needs a new one.
fn open_job<'a>(jobs: &'a [JobView<'a>], wanted: &WantedJob) -> Result<Option<&'a JobView<'a>>, RunRefusal> {
    let is_plain = matches!(wanted.intent, RunIntent::Run | RunIntent::Continue);
    let mut open = vec![];
    for job in jobs {
        let running = job.holders.iter().find(|holder| holder.host.is_running);
        match running {
            // A mark that was read elsewhere neither deletes nor stops anything.
            Some(holder) if job.mark.phase == RunPhase::Closed => {
                let (label, name) = (&holder.listed.label, job.latest.describe());
                let why = format!(
                    "{label} is still running the job {name}, although it was deleted on other hosts"
                );
                return refuse(&why, &[ListHolders, Discard]);
            }
            None if job.mark.phase == RunPhase::Closed => {}
            // A run that has exited with status 0 must not block the next one, even if its job could not be deleted.
            None if job.has_reached(RunPhase::Delivered) && (is_plain || jobs.len() > 1) => {}
            _ => open.push(job),
        }
    }
    if let [first, second, ..] = open[..] {
        let why = format!("{} and {} hold different jobs with this name", first.label(), second.label());
        return refuse(&why, &[ListHolders, OtherName, Discard]);
    }
    Ok(open.pop())
}

fn new_job(hosts: &[ListedHost<'_>], wanted: &WantedJob) -> Result<(), RunRefusal> {
    let is_plain = matches!(wanted.intent, RunIntent::Run | RunIntent::Continue);
    match surveys(hosts).count() {
        0 => refuse("no host is reachable, so the state of the job is unknown", &[ReachHosts]),
        reachable if !may_begin(reachable, hosts.len()) => refuse(
            "no reachable host holds an unfinished job, and a new job needs every host, or at least three and more \
             than half of them",
            &[ReachHosts],
        ),
        _ if is_plain => Ok(()),
        _ => refuse(
            "the hosts hold no job with this name. If the program's file name has changed, add --name",
            &[StartNew],
        ),
    }
}

fn continue_job(
    job: &JobView<'_>,
    wanted: &WantedJob,
    identity: &ProgramIdentity,
    tie_break: u32,
) -> Result<RunStart, RunRefusal> {
    // Release 0.1.1 has stored only the fingerprint, which does not separate the arguments from the settings.
    let has_arguments = job.latest.origin.arguments == wanted.origin.arguments
        || job.latest.identity.settings == identity.settings;
    let is_finished = job.outcome() == Some(RunEnd::Finished);
    let has_result = is_finished && !job.has_reached(RunPhase::Reported);
    // `standin map` restarts no running task. After its end, only a new run can see whether input files have changed.
    let is_outdated =
        job.latest.is_map && is_finished && !(job.is_open() && job.is_running()) && job.has_all_hosts();
    let continues = wanted.intent == RunIntent::Continue && !job.is_running() && (is_outdated || !has_result);
    if !(has_arguments || wanted.accepts_other_arguments() || (continues && wanted.ignores_arguments)) {
        let (label, name) = (job.label(), job.latest.describe());
        if wanted.intent == RunIntent::Continue && wanted.ignores_arguments {
            let why = format!(
                "the list has changed, and continuing restarts the running tasks of the job {name}. Collecting that \
                 job instead deletes its results, so the new list would repeat them"
            );
            return refuse(&why, &[Resume, job.attach_remedy()]);
        }
        let why = format!(
            "{label} holds a job with this name, but with other arguments or variables: the job {name}"
        );
        return refuse(&why, &[OriginalArguments, IgnoreArguments, job.attach_remedy(), OtherName, Discard]);
    }
    // Only `--resume` may give the results of other files to a computer that has never had those.
    let is_plain = matches!(wanted.intent, RunIntent::Run | RunIntent::Continue);
    if is_plain && job.is_foreign() && job.latest.origin.has_other_files(&wanted.origin) {
        let why = format!(
            "the hosts hold a job with this name, but with other files and from another computer: the job {}. Unless \
             it is yours, take the first choice",
            job.latest.describe()
        );
        return refuse(&why, &[OtherName, job.attach_remedy(), Resume]);
    }
    let start = match wanted.intent {
        RunIntent::Continue | RunIntent::Resume if is_outdated => Ok(RunStart::Resume),
        RunIntent::Resume if wanted.redoes => Ok(RunStart::Resume),
        RunIntent::Continue if continues => Ok(resume(job, identity)),
        RunIntent::Run | RunIntent::Continue => run(job, wanted, identity),
        RunIntent::Resume => Ok(resume(job, identity)),
        RunIntent::Rescue => Ok(RunStart::Resume),
        RunIntent::Roll => {
            let ticket = job.mark.roll.unwrap_or_default().next(tie_break);
            let mark = HostMark { roll: Some(ticket), ..job.mark.run.at(RunPhase::Started) };
            check_roll(job, identity).map(|()| RunStart::Roll(mark))
        }
    };
    if !matches!(start, Ok(RunStart::Attach | RunStart::Collect(_))) {
        check_location(&job.latest.origin, wanted)?;
    }
    start
}

fn run(job: &JobView<'_>, wanted: &WantedJob, identity: &ProgramIdentity) -> Result<RunStart, RunRefusal> {
    let outcome = job.unreported_outcome();
    // The user may expect a new job, and would take the old result for a new one.
    if job.has_reached(RunPhase::Delivered) || (outcome.is_some() && job.has_reached(RunPhase::Reported)) {
        return refuse("the hosts still hold the finished job of an earlier run", &[Resume, Discard]);
    }
    // During a roll, the hosts have different programs, and each of them identifies the job.
    let is_same = job.current().any(|holder| holder.manifest.identity.is_same(identity));
    let has_inputs =
        is_same || job.current().any(|holder| holder.manifest.identity.inputs == identity.inputs);
    match outcome {
        Some(outcome) if has_inputs => return Ok(RunStart::Collect(outcome)),
        None if is_same => return Ok(job.carry_on()),
        _ => {}
    }
    let difference = if job.latest.origin.has_other_files(&wanted.origin) {
        "the files of --send have changed, and the stored results of the job on the hosts come from the old ones"
    } else {
        "the hosts hold this job with another program, or with another setup, other settings or ports"
    };
    let state = if outcome.is_some() { "It has ended, and its output was not delivered. " } else { "" };
    let why = format!("{difference}. {state}It is the job {}", job.latest.describe());
    let is_alive = outcome.is_some() || job.is_running();
    let can_roll = job.is_running() && check_roll(job, identity).is_ok();
    let remedies = [
        job.is_foreign().then_some(OtherName),
        is_alive.then(|| job.attach_remedy()),
        can_roll.then_some(Roll),
        Some(Resume),
        Some(Discard),
    ];
    refuse(&why, &Vec::from_iter(remedies.into_iter().flatten()))
}

fn resume(job: &JobView<'_>, identity: &ProgramIdentity) -> RunStart {
    let is_unchanged = job.current().all(|holder| holder.manifest.identity.is_same(identity));
    let has_variables = job.current().all(|holder| holder.manifest.environment == holder.listed.environment);
    let has_succeeded = |host: &ListedHost<'_>| {
        host.survey.and_then(|host| job.exit_of(host)).is_some_and(|exit| exit.is_success())
    };
    // A process that is still running after the job has finished may be saving the result.
    let is_saving = job.is_running() && job.mark.phase < RunPhase::Reported;
    match job.outcome() {
        Some(RunEnd::Finished) if is_unchanged && (is_saving || job.hosts.iter().all(has_succeeded)) => {
            RunStart::Collect(RunEnd::Finished)
        }
        None if is_unchanged && has_variables => job.carry_on(),
        _ => RunStart::Resume,
    }
}

fn check_roll(job: &JobView<'_>, identity: &ProgramIdentity) -> Result<(), RunRefusal> {
    // A failure of a program on trial is handled by restoring the previous one.
    let has_ended =
        |host: &HostSurvey| host.outcome().is_some_and(|end| end == RunEnd::Finished || !host.is_on_trial);
    let is_rolled = job.current().all(|holder| holder.manifest.identity.is_same(identity))
        && !job.any(|host| host.is_on_trial);
    let lacks_run = |(slot, _): &(usize, &ListedHost<'_>)| !job.current().any(|holder| holder.slot == *slot);
    let why = if !job.is_open() || job.any(|host| host.is_stopped && !host.is_on_trial && !host.is_held) {
        "the job is stopped"
    } else if job.any(has_ended) {
        "the job has ended"
    } else if job.latest.identity.settings != identity.settings {
        "the job has other settings or ports, and --roll changes only the program"
    } else if job.hosts.iter().any(|host| host.survey.is_none()) {
        return refuse("a roll needs every host", &[ReachHosts, Resume]);
    } else if let Some((_, empty)) = job.hosts.iter().enumerate().find(lacks_run) {
        return refuse(&format!("{} does not hold the job's current run", empty.label), &[Resume]);
    } else if is_rolled && !job.is_running() {
        "every host has this program already, and no process is running"
    } else if is_rolled && job.hosts.iter().any(ListedHost::has_other_environment) {
        "every host has this program already, so no process would get the new credentials or settings"
    } else {
        return Ok(());
    };
    refuse(why, &[Resume])
}
