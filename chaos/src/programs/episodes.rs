//! Draws the faults of a run. In an episode, several machines fail together, each in its own way and for its own time.

use standin::testing::Prng;
use std::time::Duration;

use super::evaluate::ProgramEvent;
use super::record::ProgramRecord;
use crate::fault_length::limited;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MachineFault {
    Isolated,
    CannotSend,
    CannotReceive,
    Frozen,
    /// It is killed, and restarts with its disk.
    Killed,
    /// It is killed, and an empty machine replaces it.
    Replaced,
    /// It shuts down gracefully, and restarts with its disk.
    Stopped,
    /// It cannot send to the next machine.
    BlockedLink {
        both_ways: bool,
    },
    /// Its disk has room for only this many more bytes of checkpoints.
    NearlyFullDisk {
        free_bytes: u64,
    },
    /// Its disk refuses all checkpoints.
    FullDisk,
    /// Its disk cannot even extend the log, so the process fails. It restarts when there is space again.
    ExhaustedDisk,
    SlowSyncs(Duration),
    /// The attempts of its tasks hang.
    HungTasks,
    /// The subscriber panics at each event. All simulated processes share it.
    BrokenLog,
}

impl MachineFault {
    /// Whether the machine may lose its lease.
    pub fn interrupts(self) -> bool {
        !matches!(
            self,
            Self::BlockedLink { .. }
                | Self::NearlyFullDisk { .. }
                | Self::FullDisk
                | Self::HungTasks
                | Self::BrokenLog
        )
    }

    pub fn situation(self) -> &'static str {
        match self {
            Self::BlockedLink { .. } => "blocked links",
            Self::NearlyFullDisk { .. } | Self::FullDisk | Self::ExhaustedDisk => "full disks",
            Self::SlowSyncs(_) => "slow syncs",
            Self::HungTasks => "machines whose tasks hang",
            Self::BrokenLog => "broken logs",
            _ => "outages",
        }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FaultMix {
    /// Machines die or become unreachable.
    #[default]
    Outages,
    /// Mostly faults that leave all machines up, and that can therefore stall a job unnoticed.
    Stalls,
}

/// The stages whose long tasks keep running until an episode is over. A program takes only seconds, so a machine
/// that returns from a long fault would otherwise never meet a running job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProlongedStages {
    None,
    Last,
    All,
}

#[derive(Debug, Clone)]
pub struct Episode {
    pub event: ProgramEvent,
    pub prolonged: ProlongedStages,
    pub delay: Duration,
    /// The first fault strikes the machine on which the event happened, and the others strike the next machines.
    pub faults: Vec<(MachineFault, Duration)>,
}

const UNREACHABLE: [MachineFault; 4] =
    [MachineFault::Isolated, MachineFault::CannotSend, MachineFault::CannotReceive, MachineFault::Frozen];

/// How often a kind of event is drawn before the run is left without a further episode.
const MAX_DRAWS: usize = 4;
/// The length of a fault that the job must finish under. It costs no CPU time after that, so it is never limited.
const UNHEALED: Duration = Duration::from_secs(15 * 60);

/// Draws an episode that starts at one of the events that are still to come.
pub fn draw_episode(random: &mut Prng, machines: usize, record: &ProgramRecord) -> Option<Episode> {
    let event = (0..MAX_DRAWS).find_map(|_| draw_event(random, &record.pending))?;
    let prolonged = match random.below(10) {
        0 => ProlongedStages::None,
        1..=3 => ProlongedStages::Last,
        _ => ProlongedStages::All,
    };
    let longest_delay_us = *random.pick(&[5_000, 20_000, 1_000_000]);
    let delay = Duration::from_micros(random.below(longest_delay_us));
    let (prolonged, faults) = match record.mix {
        FaultMix::Outages => (prolonged, with_limit(draw_faults(random, machines))),
        // A prolonged task would hide a stall.
        FaultMix::Stalls => (ProlongedStages::None, draw_stalls(random, machines, record.has_timeouts)),
    };
    Some(Episode { event, prolonged, delay, faults })
}

fn with_limit(faults: Vec<(MachineFault, Duration)>) -> Vec<(MachineFault, Duration)> {
    faults.into_iter().map(|(fault, length)| (fault, limited(length))).collect()
}

/// No disk is lost, because full disks leave checkpoints with fewer copies.
fn draw_stalls(random: &mut Prng, machines: usize, has_timeouts: bool) -> Vec<(MachineFault, Duration)> {
    // The longer of two lengths, because only a long fault can show a stall.
    let length = |random: &mut Prng| limited(random.fault_length().max(random.fault_length()));
    let outage = |random: &mut Prng| match random.chance(33) {
        true => MachineFault::Killed,
        false => *random.pick(&UNREACHABLE),
    };
    let fault = draw_degradation(random);
    match random.below(10) {
        0..4 if fault != MachineFault::HungTasks || has_timeouts => vec![(fault, UNHEALED)],
        0..5 => vec![(fault, length(random))],
        5 | 6 => vec![(fault, length(random)); machines],
        7 => vec![(fault, length(random)), (draw_degradation(random), length(random))],
        8 => vec![(fault, length(random)), (outage(random), length(random))],
        _ => vec![(outage(random), length(random)); machines - 1],
    }
}

fn draw_degradation(random: &mut Prng) -> MachineFault {
    match random.below(10) {
        0 | 1 => MachineFault::BlockedLink { both_ways: random.chance(50) },
        2 => MachineFault::NearlyFullDisk { free_bytes: 500 << random.below(8) },
        3 => MachineFault::FullDisk,
        4 => MachineFault::ExhaustedDisk,
        5 | 6 => MachineFault::SlowSyncs(Duration::from_millis(20 << random.below(10))),
        7 | 8 => MachineFault::HungTasks,
        _ => MachineFault::BrokenLog,
    }
}

/// Draws the kind first, so that frequent kinds do not displace the rare ones.
fn draw_event(random: &mut Prng, pending: &[ProgramEvent]) -> Option<ProgramEvent> {
    let number = random.below(28);
    let share = |event: &ProgramEvent| match event {
        ProgramEvent::JobBegins => 0..1,
        ProgramEvent::StageStarts(_) => 1..5,
        ProgramEvent::TaskEnds(..) => 5..14,
        ProgramEvent::ActorIsCalled(..) => 14..16,
        ProgramEvent::FailureArrives(_) => 16..21,
        ProgramEvent::RoundEnds(_) => 21..23,
        ProgramEvent::JobEnds => 23..24,
        ProgramEvent::TaskIsHalfDone(..) => 24..28,
    };
    let events = Vec::from_iter(pending.iter().copied().filter(|event| share(event).contains(&number)));
    (!events.is_empty()).then(|| *random.pick(&events))
}

/// At most one disk is lost, and never beside a graceful shutdown, which reduces the number of voters.
fn draw_faults(random: &mut Prng, machines: usize) -> Vec<(MachineFault, Duration)> {
    let unreachable = |random: &mut Prng| (*random.pick(&UNREACHABLE), random.fault_length());
    let killed = |random: &mut Prng| (MachineFault::Killed, random.fault_length());
    let any_fault = |random: &mut Prng| if random.chance(33) { killed(random) } else { unreachable(random) };
    match random.below(14) {
        0 | 1 => vec![any_fault(random)],
        2 => vec![(MachineFault::Stopped, random.fault_length())],
        3 | 4 => {
            let first = (MachineFault::Replaced, random.fault_length());
            [first].into_iter().chain(random.chance(30).then(|| any_fault(random))).collect()
        }
        // A common cause: an outage of the network or of the power.
        5..=7 => vec![(MachineFault::Isolated, random.fault_length()); machines],
        8 => vec![killed(random); machines],
        // A common cause that one machine escapes, only to have another fault.
        9..=11 => [vec![unreachable(random)], vec![killed(random); machines - 1]].concat(),
        12 => [vec![any_fault(random)], vec![unreachable(random); machines - 1]].concat(),
        _ => (0..2 + random.below(machines as u64 - 1)).map(|_| any_fault(random)).collect(),
    }
}
