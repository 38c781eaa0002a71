//! Draws the faults of a run. In an episode, several machines fail together, each in its own way and for its own time.

use standin::testing::Prng;
use std::time::Duration;

/// A step of a protocol, at which an episode can start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProgramEvent {
    /// The first processes create the job's actors next.
    JobBegins,
    StageStarts,
    /// Its result is stored next. A large result becomes a new actor.
    TaskEnds,
    ActorIsCalled,
    FailureArrives,
    RoundEnds,
    LastStageStarts,
    JobEnds,
}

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

#[derive(Debug, Clone)]
pub struct Episode {
    pub event: ProgramEvent,
    /// How many of these events pass first.
    pub skipped: u64,
    pub delay: Duration,
    /// The first fault strikes the machine on which the event happened, and the others strike the next machines.
    pub faults: Vec<(MachineFault, Duration)>,
}

const KEEP_DISK: [MachineFault; 6] = [
    MachineFault::Isolated,
    MachineFault::CannotSend,
    MachineFault::CannotReceive,
    MachineFault::Frozen,
    MachineFault::Killed,
    MachineFault::Killed,
];

pub fn draw_episodes(random: &mut Prng, machines: usize) -> Vec<Episode> {
    (0..=random.below(3)).map(|number| draw_episode(random, machines, number == 0)).collect()
}

fn draw_episode(random: &mut Prng, machines: usize, is_first: bool) -> Episode {
    use ProgramEvent::*;
    let (event, most_skipped) = match random.below(12) {
        0 if is_first => (JobBegins, 1),
        0 | 1 => (StageStarts, 12),
        2..=5 => (TaskEnds, 12),
        6 => (ActorIsCalled, 6),
        7 => (FailureArrives, 3),
        8 => (RoundEnds, 6),
        9 | 10 => (LastStageStarts, 1),
        _ => (JobEnds, 3),
    };
    let longest_delay_us = *random.pick(&[5_000, 20_000, 1_000_000]);
    Episode {
        event,
        skipped: random.below(most_skipped),
        delay: Duration::from_micros(random.below(longest_delay_us)),
        faults: draw_faults(random, machines),
    }
}

/// At most one disk is lost, and never beside a graceful shutdown, which reduces the number of voters.
fn draw_faults(random: &mut Prng, machines: usize) -> Vec<(MachineFault, Duration)> {
    let any_fault = |random: &mut Prng| (*random.pick(&KEEP_DISK), random.fault_length());
    match random.below(10) {
        0 | 1 => vec![any_fault(random)],
        2 => vec![(MachineFault::Stopped, random.fault_length())],
        3 | 4 => {
            let first = (MachineFault::Replaced, random.fault_length());
            [first].into_iter().chain(random.chance(30).then(|| any_fault(random))).collect()
        }
        // A common cause: an outage of the network or of the power.
        5 | 6 => vec![
            (*random.pick(&[MachineFault::Isolated, MachineFault::Killed]), random.fault_length());
            machines
        ],
        // A common cause that one machine escapes, only to have another fault.
        7 | 8 => [vec![any_fault(random)], vec![any_fault(random); machines - 1]].concat(),
        _ => (0..2 + random.below(machines as u64 - 1)).map(|_| any_fault(random)).collect(),
    }
}
