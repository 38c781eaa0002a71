//! Draws the faults of a run. In an episode, several machines fail together, each in its own way and for its own time.

use standin::testing::Prng;
use std::time::Duration;

use super::evaluate::ProgramEvent;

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

/// Draws an episode that starts at one of the events that are still to come.
pub fn draw_episode(random: &mut Prng, machines: usize, pending: &[ProgramEvent]) -> Option<Episode> {
    let event = (0..MAX_DRAWS).find_map(|_| draw_event(random, pending))?;
    let prolonged = match random.below(10) {
        0 => ProlongedStages::None,
        1..=3 => ProlongedStages::Last,
        _ => ProlongedStages::All,
    };
    let longest_delay_us = *random.pick(&[5_000, 20_000, 1_000_000]);
    let delay = Duration::from_micros(random.below(longest_delay_us));
    Some(Episode { event, prolonged, delay, faults: draw_faults(random, machines) })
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
