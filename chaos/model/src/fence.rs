//! Every state of the fence between generations, on the library's own `Fence` and `Claimant`.
//!
//! Modelled: a member of an old generation, which restarts as a claimant when it is superseded; several claimants;
//! closing records; requests and replies that are delayed, fail or are lost, including a create that takes effect after
//! its sender has given up; and clocks that are off by 1% either way. A frozen process is one that does nothing for a
//! while, and a dead one does nothing more.
//!
//! Abstracted: the store is linearizable. No process writes a sign of life, which could only delay a claim. One process
//! stands for all members of its generation, because each member has its own fence.
//!
//! `chaos model --scope fence` shows that two generations never hold a lease together if clocks drift by 1%, and finds
//! a counterexample for 2%.

use std::time::Duration;

use standin::canary::{self, Mistake};
use standin::clock::Mono;
use standin::protocol::fence::{ClaimInput, ClaimStep, Claimant, Fence, FenceReading, fence_lease};
use stateright::{Model, Property};

use super::BEGIN;

const RECOVER_AFTER: Duration = Duration::from_secs(60);
const MAX_RECORDS: usize = 3;

/// The injected bugs that [`Generations::FAULTS`] must detect.
pub const MISTAKES: [Mistake; 3] =
    [Mistake::NoWaitAfterClaim, Mistake::FenceLeaseFromReply, Mistake::StoreErrorAsNotFound];

/// The lengths of a tick, in thousandths of a lease. After the first, a fast clock has counted a lease and a slow one
/// has not. The second is just long enough for a fast claimant to end its wait.
const PACES: [u32; 2] = [1000, 1016];

/// The bounds of an exploration.
#[derive(Debug, Clone, Copy)]
pub struct Generations {
    /// The machines besides machine 0, which is the member of the first generation.
    claimants: u8,
    ticks: u8,
    /// How many requests may be delayed, fail or be lost.
    faults: u8,
    /// By how many thousandths each clock is fast or slow.
    drift: u32,
    mistake: Option<Mistake>,
}

impl Generations {
    /// A member that is superseded becomes a second claimant.
    pub const FAULTS: Self = Self { claimants: 1, ticks: 4, faults: 1, drift: 10, mistake: None };
    pub const SMALL: [Self; 2] = [Self::FAULTS, Self { claimants: 2, ticks: 3, faults: 0, ..Self::FAULTS }];
    pub const LARGE: [Self; 2] =
        [Self { claimants: 2, ticks: 3, ..Self::FAULTS }, Self { faults: 3, ..Self::FAULTS }];

    pub fn with(self, mistake: Option<Mistake>) -> Self {
        Self { mistake, ..self }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Record {
    First,
    ClaimedBy(u8),
    Closing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Role {
    Member {
        generation: usize,
        fence: Fence,
    },
    /// `wants` is the generation whose record its next request creates.
    Outsider {
        claimant: Claimant,
        wants: Option<usize>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Request {
    sent: u8,
    /// How many records there were when the store answered. They never change, so this determines the reply.
    records: Option<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Machine {
    role: Role,
    request: Option<Request>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Moment {
    pace: u32,
    /// The machines from this number on have fast clocks, and the others slow ones.
    first_fast: u8,
    tick: u8,
    faults_left: u8,
    /// The record of generation N is at index N - 1.
    records: Vec<Record>,
    machines: Vec<Machine>,
    /// A create that its sender has given up: the generation and the sender.
    stray: Option<(usize, u8)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    Tick,
    /// A machine sends its next request, and has the reply immediately.
    Ask(u8),
    /// It sends its next request, which is delayed.
    Send(u8),
    Serve(u8),
    Receive(u8),
    /// The request fails or times out, whether or not the store has served it.
    Fail(u8),
    ServeStray,
    /// The first generation gets its record, or a leader or an operator closes the newest one.
    Write,
}

impl Moment {
    fn machine(&mut self, number: u8) -> &mut Machine {
        &mut self.machines[usize::from(number)]
    }

    /// Put-if-absent.
    fn create(&mut self, generation: usize, by: u8) {
        if self.records.len() + 1 == generation {
            self.records.push(Record::ClaimedBy(by));
        }
    }

    fn send(&mut self, number: u8) -> Option<()> {
        let request = Request { sent: self.tick, records: None };
        self.machine(number).request.replace(request).is_none().then_some(())
    }

    fn serve(&mut self, number: u8) -> Option<()> {
        let Machine { role, request } = *self.machine(number);
        let request = request.filter(|request| request.records.is_none())?;
        if let Role::Outsider { wants: Some(generation), .. } = role {
            self.create(generation, number);
        }
        self.machine(number).request = Some(Request { records: Some(self.records.len()), ..request });
        Some(())
    }
}

fn member(generation: usize) -> Role {
    Role::Member { generation, fence: Fence::new(RECOVER_AFTER) }
}

fn outsider() -> Role {
    Role::Outsider { claimant: Claimant::new(Some(RECOVER_AFTER)), wants: None }
}

impl Generations {
    fn clock(&self, moment: &Moment, number: u8, tick: u8) -> Mono {
        let rate = if number >= moment.first_fast { 1000 + self.drift } else { 1000 - self.drift };
        let millionth = fence_lease(RECOVER_AFTER) / 1_000_000;
        BEGIN + millionth * (u32::from(tick) * moment.pace * rate)
    }

    /// Completes a machine's request. `records` is what the store has answered.
    fn complete(&self, moment: &mut Moment, number: u8, sent: u8, records: Option<usize>) {
        let (sent, now) = (self.clock(moment, number, sent), self.clock(moment, number, moment.tick));
        let role = match moment.machine(number).role {
            Role::Member { generation, mut fence } => {
                let reading = match records {
                    None => FenceReading::Failed,
                    Some(0) => FenceReading::Unrecorded,
                    Some(newest) if newest > generation => FenceReading::Superseded,
                    Some(_) => FenceReading::Newest,
                };
                fence.step(sent, now, reading);
                // A superseded process restarts once its fence has stopped it.
                let has_stopped = reading == FenceReading::Superseded && fence.until(false) <= now;
                if has_stopped { outsider() } else { Role::Member { generation, fence } }
            }
            // Without any record, a cluster is bootstrapped and not recovered.
            Role::Outsider { .. } if records == Some(0) => outsider(),
            Role::Outsider { mut claimant, .. } => {
                let newest = records.unwrap_or_default();
                let generation = newest as u64;
                let input = match moment.records[..newest].last() {
                    None => ClaimInput::Failed,
                    Some(Record::Closing) => ClaimInput::Closed,
                    Some(Record::ClaimedBy(owner)) if *owner == number => {
                        ClaimInput::Won { generation, longest_lease: fence_lease(RECOVER_AFTER) }
                    }
                    Some(_) => ClaimInput::Open { generation, sign_of_life: 0 },
                };
                match claimant.step(now, input) {
                    ClaimStep::Found => member(newest),
                    step => {
                        let claims = step == ClaimStep::Claim && newest < MAX_RECORDS;
                        Role::Outsider { claimant, wants: claims.then_some(newest + 1) }
                    }
                }
            }
        };
        *moment.machine(number) = Machine { role, request: None };
    }

    fn receive(&self, moment: &mut Moment, number: u8) -> Option<()> {
        let Request { sent, records } = moment.machine(number).request?;
        self.complete(moment, number, sent, Some(records?));
        Some(())
    }

    /// The generations of the members that may run actors now.
    fn running<'a>(&'a self, moment: &'a Moment) -> impl Iterator<Item = usize> + 'a {
        (0..).zip(&moment.machines).filter_map(|(number, machine)| match machine.role {
            Role::Member { generation, fence } => {
                (self.clock(moment, number, moment.tick) < fence.until(false)).then_some(generation)
            }
            Role::Outsider { .. } => None,
        })
    }

    /// Whether the third generation runs, after a second one with such a record.
    fn runs_after(&self, moment: &Moment, is_second: fn(&Record) -> bool) -> bool {
        moment.records.get(1).is_some_and(is_second) && self.running(moment).any(|generation| generation == 3)
    }
}

impl Model for Generations {
    type State = Moment;
    type Action = Event;

    fn init_states(&self) -> Vec<Moment> {
        let role = |number| if number == 0 { member(1) } else { outsider() };
        let start = |pace, first_fast| Moment {
            pace,
            first_fast,
            tick: 0,
            faults_left: self.faults,
            records: vec![],
            machines: (0..=self.claimants)
                .map(|number| Machine { role: role(number), request: None })
                .collect(),
            stray: None,
        };
        // The dangerous case is a slow member and a fast claimant. A slow claimant becomes such a member.
        (1..=self.claimants).flat_map(|first_fast| PACES.map(|pace| start(pace, first_fast))).collect()
    }

    fn actions(&self, _: &Moment, found: &mut Vec<Event>) {
        // Mistakes are made by thread, and the checker has threads of its own.
        canary::make(self.mistake);
        found.extend([Event::Tick, Event::ServeStray, Event::Write]);
        for number in 0..=self.claimants {
            let events = [Event::Ask, Event::Send, Event::Serve, Event::Receive, Event::Fail];
            found.extend(events.map(|event| event(number)));
        }
    }

    fn next_state(&self, moment: &Moment, event: Event) -> Option<Moment> {
        let mut next = moment.clone();
        match event {
            Event::Tick if next.tick < self.ticks => next.tick += 1,
            Event::Write if next.records.is_empty() => next.records.push(Record::First),
            Event::Write if next.records.len() < MAX_RECORDS => next.records.push(Record::Closing),
            Event::Tick | Event::Write => return None,
            Event::Ask(number) => {
                next.send(number)?;
                next.serve(number)?;
                self.receive(&mut next, number)?;
            }
            Event::Send(number) => {
                next.faults_left = next.faults_left.checked_sub(1)?;
                next.send(number)?;
            }
            Event::Serve(number) => next.serve(number)?,
            Event::Receive(number) => self.receive(&mut next, number)?,
            Event::Fail(number) => {
                let Machine { role, request } = *next.machine(number);
                let Request { sent, records } = request?;
                if let (Role::Outsider { wants: Some(generation), .. }, None) = (role, records) {
                    next.stray = Some((generation, number));
                }
                self.complete(&mut next, number, sent, None);
            }
            Event::ServeStray => {
                let (generation, by) = next.stray.take()?;
                next.create(generation, by);
            }
        }
        (next != *moment).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(
                "two generations never hold a lease at the same time",
                |model: &Self, moment| model.running(moment).min() == model.running(moment).max(),
            ),
            Property::sometimes("a lost cluster can be recovered", |model: &Self, moment| {
                model.running(moment).any(|generation| generation == 2)
            }),
            Property::sometimes("it can be recovered after a founder is lost", |model: &Self, moment| {
                model.runs_after(moment, |record| matches!(record, Record::ClaimedBy(_)))
            }),
            Property::sometimes("it can be recovered after a closing record", |model: &Self, moment| {
                model.runs_after(moment, |record| *record == Record::Closing)
            }),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::explore_fence;

    fn is_violated(model: Generations) -> bool {
        !explore_fence(model, usize::MAX).broken.is_empty()
    }

    #[test]
    fn each_injected_bug_of_the_fence_has_a_counterexample() {
        for mistake in MISTAKES {
            assert!(is_violated(Generations::FAULTS.with(Some(mistake))), "{mistake:?}");
        }
    }

    #[test]
    fn clocks_beyond_their_bound_have_a_counterexample() {
        assert!(is_violated(Generations { drift: 20, ..Generations::FAULTS }));
    }
}
