//! Explores every interleaving of three commands on three hosts, with the launcher's own decisions.
//!
//! The first command has started the job, and is attached. The two others start at any time, on the same computer or on
//! another. A survey reaches any subset of the hosts. A request reaches any host at any later time, repeatedly or
//! never. One disk can be replaced. Raft is one register that a majority can change. Hosts follow `host.sh`.
//!
//! The checks use what was really sent and computed. Each rule is also removed once, which must produce a violation.
//!
//! The model assumes that Raft is correct, and reads the hosts of one survey at the same instant.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::IpAddr;

use super::*;
use crate::run::manifest::{ProgramIdentity, RunManifest};
use crate::run::mark::{HostMark, RunNumber, RunPhase};
use crate::run::supervisor::RunEnd;
use crate::run::survey::HostSurvey;

const ID: &str = "job";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rule {
    MarksOnlyRise,
    LogRefusesOldRuns,
    RefusedProcessCopiesRun,
    OutcomeHasManifest,
    ComputerKeepsMark,
    CleanupClosesOwnRun,
    OnlyOwnerDeletes,
    FetchChecksMark,
    RollsAreOrdered,
    PartialDiscardClosesNothing,
}

/// A program is a letter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Order {
    Run(RunIntent, char),
    Attach,
    Stop,
    Discard,
    /// With a hosts file that lists one host.
    DiscardOne,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Host {
    mark: HostMark,
    job: Option<(RunNumber, char)>,
    has_data: bool,
    has_finished: bool,
    /// The run that has written the output file.
    file: Option<RunNumber>,
    /// For the checks: the highest mark that this disk has been given.
    told: HostMark,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Request {
    /// Raises the mark and stops the process, unless the host is beyond the second mark.
    End(HostMark, HostMark),
    Start(RunNumber, char),
    Switch(HostMark, char),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Progress {
    New,
    /// With the highest run that the command could know of.
    Follows(RunNumber, RunRole, Option<char>, RunNumber),
    Fetches(RunNumber, RunRole),
    Done,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct World {
    hosts: [Host; 3],
    commands: [Progress; 3],
    sent: BTreeSet<Request>,
    log: RunNumber,
    /// Of the first command's computer. The other commands each have a computer of their own, or use that one.
    receipt: LocalReceipt,
    is_disk_lost: bool,
    /// For the checks.
    receipt_told: HostMark,
    owner_has: Option<RunNumber>,
    is_discarded: bool,
}

type Step = Result<World, &'static str>;

struct Model {
    /// Each order, and whether it is given on the first command's computer.
    cast: [(Order, bool); 3],
    missing: Option<Rule>,
    surveys: HashMap<Host, HostSurvey>,
}

impl Host {
    fn is_running(&self) -> bool {
        self.job.is_some_and(|(run, _)| self.mark.run == run)
            && self.mark.phase == RunPhase::Started
            && !self.has_finished
    }
}

impl Model {
    fn has(&self, rule: Rule) -> bool {
        self.missing != Some(rule)
    }

    fn identity(&self, program: char) -> ProgramIdentity {
        let inputs = if self.has(Rule::OutcomeHasManifest) { program } else { '?' };
        ProgramIdentity { program: program.into(), settings: String::new(), inputs: inputs.into() }
    }

    fn survey(&mut self, host: Host) -> HostSurvey {
        let identity = host.job.map(|(_, program)| self.identity(program));
        let create = || {
            let mut survey = HostSurvey::default();
            survey.marks.insert(ID.into(), host.mark);
            survey.job = host.job.zip(identity).map(|((run, program), identity)| RunManifest {
                id: ID.into(),
                run,
                identity,
                number: program.into(),
                contacts: (0..3).map(address).collect(),
                owner: Some("someone".into()),
                ..RunManifest::default()
            });
            survey.is_running = host.is_running();
            survey.status = if host.has_finished { "0 true finished".into() } else { String::new() };
            survey
        };
        self.surveys.entry(host).or_insert_with(create).clone()
    }

    /// What `host.sh` does with a request.
    fn execute(&self, world: &World, host: Host, request: Request) -> Result<Host, &'static str> {
        let (mark, bound) = match request {
            Request::End(mark, bound) => (mark, bound),
            Request::Start(run, _) => (run.at(RunPhase::Started), run.at(RunPhase::Started)),
            Request::Switch(mark, _) if self.has(Rule::RollsAreOrdered) => (mark, mark),
            Request::Switch(mark, _) => (mark, HostMark { roll: None, ..mark }),
        };
        if !host.mark.admits(bound) && self.has(Rule::MarksOnlyRise) {
            return Ok(host);
        }
        let raised = if self.has(Rule::MarksOnlyRise) { host.mark.max(mark) } else { mark };
        let new = Host { mark: raised, told: host.told.max(mark), ..host };
        match (request, host.job) {
            (Request::Start(..), _) if !host.told.admits(mark) => Err("an ended run was restarted"),
            (Request::Start(run, _), Some((held, _))) if held == run => Ok(new),
            (Request::Start(run, program), _) => {
                Ok(Host { job: Some((run, program)), has_finished: false, ..new })
            }
            (Request::Switch(..), _) if host.told > mark => Err("an earlier roll has undone a later one"),
            (Request::Switch(_, program), Some((run, _))) if host.is_running() && run == mark.run => {
                Ok(Host { job: Some((run, program)), ..new })
            }
            (Request::End(..), job) if mark.phase == RunPhase::Closed => {
                let is_lost = job.is_some_and(|(run, _)| Some(run) > world.owner_has) && host.has_data;
                if is_lost && !world.is_discarded {
                    return Err("a run was deleted before its owner had it");
                }
                Ok(Host { mark: new.mark, told: new.told, ..Host::default() })
            }
            _ => Ok(new),
        }
    }

    fn host_steps(&self, world: &World, at: usize, steps: &mut Vec<Step>) {
        let host = world.hosts[at];
        let with = |host: Host| {
            let mut next = world.clone();
            next.hosts[at] = host;
            next
        };
        let results = world.sent.iter().map(|request| self.execute(world, host, *request));
        steps.extend(results.filter(|new| *new != Ok(host)).map(|new| new.map(with)));
        if !world.is_disk_lost {
            steps.push(Ok(World { is_disk_lost: true, ..with(Host::default()) }));
        }
        let voters =
            world.hosts.iter().filter(|host| host.has_data && (host.is_running() || host.has_finished));
        let Some((run, _)) = host.job.filter(|_| host.is_running() && voters.count() >= 2) else { return };
        if !host.has_data {
            steps.push(Ok(with(Host { has_data: true, ..host })));
        } else if run > world.log {
            steps.push(Ok(World { log: run, ..world.clone() }));
        } else if run == world.log {
            steps.push(Ok(with(Host { has_finished: true, file: Some(run), ..host })));
        } else if !self.has(Rule::LogRefusesOldRuns) {
            steps.push(Err("a replaced program has computed"));
        } else if self.has(Rule::RefusedProcessCopiesRun) {
            let mark = world.log.at(RunPhase::Known);
            steps.push(Ok(with(Host { mark, told: host.told.max(mark), ..host })));
        } else if world
            .hosts
            .iter()
            .all(|host| host.mark.run < world.log && host.mark.phase != RunPhase::Closed)
        {
            steps.push(Err("no command can learn the run that the log requires"));
        }
    }

    /// The command has read the hosts in the bit set `reached`.
    fn decide(&mut self, world: &World, me: usize, reached: usize) -> Step {
        let (order, is_home) = self.cast[me];
        let is_reached = |at: &usize| reached >> at & 1 == 1;
        let surveys = Vec::from_iter((0..3).map(|at| {
            let mut survey = self.survey(world.hosts[at]);
            survey.address = Some(address(at));
            is_reached(&at).then_some(survey)
        }));
        let listed = surveys.iter().filter(|survey| survey.is_some() || order != Order::DiscardOne);
        let listed = Vec::from_iter(listed.map(|survey| ListedHost {
            label: String::new(),
            survey: survey.as_ref(),
            environment: String::new(),
        }));
        let (intent, program) =
            if let Order::Run(intent, program) = order { (intent, program) } else { (RunIntent::Run, '-') };
        let wanted = WantedJob {
            redoes: false,
            intent,
            origin: JobOrigin::default(),
            ignores_arguments: false,
            omits_savepoints: true,
        };
        let command = match order {
            Order::Run(..) => HostCommand::Run {
                wanted: &wanted,
                identity: &self.identity(program),
                tie_break: me as u32 + 1,
            },
            Order::Attach => HostCommand::Attach { id: ID },
            Order::Stop => HostCommand::Stop,
            Order::Discard | Order::DiscardOne => {
                HostCommand::Discard { starts_job: !self.has(Rule::PartialDiscardClosesNothing) }
            }
        };
        let receipt = if is_home { world.receipt } else { LocalReceipt::default() };
        let known = (0..3)
            .filter(is_reached)
            .map(|at| world.hosts[at].told)
            .chain(is_home.then_some(world.receipt_told))
            .max();
        let mut next = world.clone();
        next.commands[me] = Progress::Done;
        match reconcile(&command, &listed, &BTreeMap::from([(ID.into(), receipt)])) {
            Err(_) => {}
            Ok(HostPlan::End(endings)) => {
                for EndingPlan { mark, is_whole, .. } in endings {
                    if is_whole {
                        next.is_discarded |= order == Order::Discard;
                        self.end(&mut next, me, mark, HostMark { phase: RunPhase::Closed, ..mark });
                    } else if !std::mem::replace(&mut next.is_disk_lost, true) {
                        let host = &mut next.hosts[reached.trailing_zeros() as usize];
                        *host = Host { mark: host.mark, told: host.told, ..Host::default() };
                    }
                }
            }
            Ok(HostPlan::Run(plan)) if plan.start == RunStart::NewJob => {
                if world.hosts.iter().any(|host| host.job.is_some())
                    && known.is_none_or(|it| it.phase < RunPhase::Delivered)
                {
                    return Err("a new job has taken the place of an unfinished one");
                }
            }
            Ok(HostPlan::Run(plan)) => {
                let RunPlan { start, run, latest, .. } = *plan;
                if let RunStart::Roll(mark) = start {
                    next.sent.insert(Request::Switch(mark, program));
                    return Ok(next);
                }
                let role = match order {
                    _ if start == RunStart::Resume || receipt.owned == Some(run) => RunRole::Owner,
                    Order::Attach => RunRole::Watcher,
                    _ => RunRole::Guest,
                };
                let holds = |at: usize| is_reached(&at) && world.hosts[at].job == Some((run, program));
                if start == RunStart::Resume {
                    next.sent.insert(Request::End(run.at(RunPhase::Known), run.at(RunPhase::Known)));
                    next.receipt.owned = if is_home { Some(run) } else { world.receipt.owned };
                } else if order != Order::Attach && !(0..3).any(holds) {
                    return Err("a command follows the run of another program");
                }
                let saved = latest
                    .and_then(|job| job.identity.program.chars().next())
                    .filter(|_| role == RunRole::Owner);
                let program = if order == Order::Attach { saved } else { Some(program) };
                let program = program.filter(|_| !matches!(start, RunStart::Collect(_)));
                let known = known.unwrap_or_default();
                // A closed run has been delivered, so it must not be delivered again.
                let known = if known.phase == RunPhase::Closed { RunNumber::ALL } else { known.run };
                next.commands[me] = Progress::Follows(run, role, program, known);
            }
        }
        Ok(next)
    }

    fn end(&self, world: &mut World, me: usize, mark: HostMark, bound: HostMark) {
        world.sent.insert(Request::End(mark, bound));
        if self.cast[me].1 {
            world.receipt_told = world.receipt_told.max(mark);
            if self.has(Rule::ComputerKeepsMark) {
                world.receipt.mark = world.receipt_told;
            }
        }
    }

    /// The command's next step with one host.
    fn follow(&mut self, world: &World, me: usize, host: Host) -> Option<Step> {
        let followed =
            |run, role, starts| FollowedRun { id: ID.into(), run, role, starts, retired: BTreeMap::new() };
        let mut next = world.clone();
        match world.commands[me] {
            Progress::Follows(run, role, program, known) => {
                let (followed, survey) = (followed(run, role, program.is_some()), self.survey(host));
                match followed.next_step(&survey, false) {
                    HostStep::Install | HostStep::Start | HostStep::Stop => {
                        _ = next.sent.insert(Request::Start(run, program?))
                    }
                    HostStep::Follow if followed.exit_on(&survey)?.outcome() == Some(RunEnd::Finished) => {
                        if known > run || host.file != Some(run) {
                            return Some(Err("an outdated result was delivered"));
                        }
                        next.commands[me] = Progress::Fetches(run, role);
                    }
                    HostStep::Follow | HostStep::Exit(_) | HostStep::SetAside(..) => return None,
                }
            }
            Progress::Fetches(run, role) => {
                let followed = followed(
                    run,
                    if self.has(Rule::OnlyOwnerDeletes) { role } else { RunRole::Owner },
                    false,
                );
                if !host.mark.admits(followed.any_phase()) && self.has(Rule::FetchChecksMark) {
                    return None;
                } else if host.file > Some(run) {
                    return Some(Err("a file of a later run was delivered"));
                }
                next.commands[me] = Progress::Done;
                next.owner_has = next.owner_has.max((role == RunRole::Owner).then_some(run));
                let closed = if self.has(Rule::CleanupClosesOwnRun) {
                    followed.any_phase()
                } else {
                    HostMark::DISCARDED
                };
                match followed.cleanup(&RunEnd::Finished, true, true) {
                    RunCleanup::Leave => {}
                    RunCleanup::Keep(phase) => self.end(&mut next, me, run.at(phase), followed.any_phase()),
                    RunCleanup::Delete => self.end(&mut next, me, closed, closed),
                }
            }
            Progress::New | Progress::Done => return None,
        }
        Some(Ok(next))
    }

    fn steps(&mut self, world: &World) -> Vec<Step> {
        let mut steps = vec![];
        for at in (0..3).filter(|at| *at == 0 || world.hosts[*at] != world.hosts[at - 1]) {
            self.host_steps(world, at, &mut steps);
            steps.extend(Vec::from_iter((0..3).filter_map(|me| self.follow(world, me, world.hosts[at]))));
        }
        for me in (0..3).filter(|me| world.commands[*me] == Progress::New) {
            let is_possible =
                |reached: &usize| self.cast[me].0 != Order::DiscardOne || reached.is_power_of_two();
            for reached in Vec::from_iter((1..8).filter(is_possible)) {
                steps.push(self.decide(world, me, reached));
            }
        }
        steps
    }

    /// Returns the number of states, and how many of them follow the delivery of a resumed run.
    fn explore(&mut self) -> Result<[usize; 2], &'static str> {
        let run = RunNumber::default().next(1);
        let mark = run.at(RunPhase::Started);
        let host = Host { mark, job: Some((run, 'a')), has_data: true, told: mark, ..Host::default() };
        let start = World {
            hosts: [host; 3],
            commands: [Progress::Follows(run, RunRole::Owner, Some('a'), run), Progress::New, Progress::New],
            sent: [Request::Start(run, 'a')].into(),
            log: run,
            receipt: LocalReceipt { mark: HostMark::default(), owned: Some(run) },
            is_disk_lost: false,
            receipt_told: HostMark::default(),
            owner_has: None,
            is_discarded: false,
        };
        let (mut seen, mut pending) = (HashSet::from([start.clone()]), vec![start]);
        while let Some(world) = pending.pop() {
            for step in self.steps(&world) {
                let mut next = step?;
                next.hosts.sort_unstable();
                if !seen.contains(&next) {
                    seen.insert(next.clone());
                    pending.push(next);
                }
            }
        }
        Ok([seen.len(), seen.iter().filter(|world| world.owner_has > Some(run)).count()])
    }
}

fn address(at: usize) -> IpAddr {
    [10, 0, 0, at as u8].into()
}

const RESUME: Order = Order::Run(RunIntent::Resume, 'b');

fn explore(
    second: (Order, bool),
    third: (Order, bool),
    missing: Option<Rule>,
) -> Result<[usize; 2], &'static str> {
    Model { cast: [(Order::Run(RunIntent::Run, 'a'), true), second, third], missing, surveys: HashMap::new() }
        .explore()
}

/// Returns the numbers of [`Model::explore`].
fn expect_no_violation(second: (Order, bool), third: (Order, bool)) -> [usize; 2] {
    explore(second, third, None).unwrap_or_else(|why| panic!("{why}: {second:?} {third:?}"))
}

fn orders() -> Vec<Order> {
    let runs = [(RunIntent::Run, 'a'), (RunIntent::Run, 'b'), (RunIntent::Roll, 'b'), (RunIntent::Roll, 'c')];
    let runs = runs.map(|(intent, program)| Order::Run(intent, program));
    [&runs[..], &[RESUME, Order::Attach, Order::Stop, Order::Discard, Order::DiscardOne]].concat()
}

#[test]
fn no_further_command_delivers_or_deletes_wrongly() {
    // This command is always refused.
    let idle = (Order::Run(RunIntent::Run, 'z'), false);
    let actors = orders().into_iter().flat_map(|order| [(order, false), (order, true)]);
    let resumed: usize = actors.map(|actor| expect_no_violation(actor, idle)[1]).sum();
    assert!(resumed > 0);
}

/// Run it with `--nocapture` for the number of states.
#[test]
#[ignore = "make test-long"]
fn soak_no_two_further_commands_deliver_or_delete_wrongly() {
    let actors = Vec::from_iter(orders().into_iter().flat_map(|order| [(order, false), (order, true)]));
    let (mut pairs, mut states, mut resumed) = (0, 0, 0);
    for (at, second) in actors.iter().enumerate() {
        for [all, delivered] in actors[at..].iter().map(|third| expect_no_violation(*second, *third)) {
            (pairs, states, resumed) = (pairs + 1, states + all, resumed + delivered);
        }
    }
    println!("{pairs} pairs of commands, {states} states; a resumed run was delivered in {resumed}");
    assert!(resumed > 0);
}

#[test]
fn each_rule_prevents_a_violation() {
    use Order::{Attach, DiscardOne, Run, Stop};
    let (plain, other) = (Run(RunIntent::Run, 'a'), Run(RunIntent::Run, 'b'));
    let rolls = ['b', 'c'].map(|program| Run(RunIntent::Roll, program));
    for (rule, orders, is_home, violation) in [
        (Rule::MarksOnlyRise, [Stop, Attach], false, "restarted"),
        (Rule::LogRefusesOldRuns, [RESUME, Attach], false, "replaced program"),
        (Rule::RefusedProcessCopiesRun, [RESUME, RESUME], false, "no command can learn"),
        (Rule::OutcomeHasManifest, [other, Attach], false, "another program"),
        (Rule::ComputerKeepsMark, [plain, Attach], true, "outdated result"),
        (Rule::CleanupClosesOwnRun, [RESUME, Attach], false, "deleted"),
        (Rule::OnlyOwnerDeletes, [plain, Attach], false, "deleted"),
        (Rule::FetchChecksMark, [RESUME, Attach], false, "file of a later run"),
        (Rule::RollsAreOrdered, rolls, false, "earlier roll"),
        (Rule::PartialDiscardClosesNothing, [DiscardOne, Attach], false, "deleted"),
    ] {
        let result = explore((orders[0], is_home), (orders[1], is_home), Some(rule));
        assert!(result.is_err_and(|why| why.contains(violation)), "{rule:?}: {result:?}");
    }
}
