//! The last things that happened, for whoever comes later.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use crate::clock::{Mono, millis};
use crate::id::Incarnation;
use crate::limits::EVENT_BACKLOG;
use crate::protocol::event::Event;
use crate::report::PastEvent;
use crate::util::lock::lock;

/// Events by number.
#[derive(Default)]
pub(crate) struct EventHistory(Mutex<Recent>);

#[derive(Default)]
struct Recent {
    /// The number of the newest one; 0 before the first.
    newest: u64,
    events: VecDeque<(Mono, Event)>,
}

impl EventHistory {
    /// Something has happened.
    pub(crate) fn note(&self, event: &Event, now: Mono) {
        let mut recent = lock(&self.0);
        // Microseconds at first: who still has a number of the process before this one gets all that is new.
        recent.newest = if recent.newest == 0 { now.0 / 1_000 } else { recent.newest } + 1;
        if recent.events.len() >= EVENT_BACKLOG {
            recent.events.pop_front();
        }
        recent.events.push_back((now, event.clone()));
    }

    /// What came after the event of that number, as far as it is kept; all if there was none of that number yet.
    pub(crate) fn after(&self, number: u64, now: Mono) -> Vec<PastEvent> {
        let recent = lock(&self.0);
        let first = recent.newest + 1 - recent.events.len() as u64;
        let all = recent.events.iter().zip(first..);
        let told = all.filter(|(_, at)| *at > number || number > recent.newest);
        let past = |((since, event), number): (&(Mono, Event), u64)| PastEvent {
            number,
            age_ms: millis(now.since(*since)),
            event: event.clone(),
        };
        told.map(past).collect()
    }

    /// The processes that were marked down within `window`, once for each time.
    ///
    /// A peer without a lease may be catching up with old log entries, so what it applied then counts only if it is
    /// about its `own` process.
    pub(crate) fn lapses(&self, now: Mono, window: Duration, own: Option<Incarnation>) -> Vec<Incarnation> {
        let (recent, mut had_lease, mut lapses) = (lock(&self.0), true, vec![]);
        for (_, event) in recent.events.iter().rev().take_while(|(at, _)| now.since(*at) <= window) {
            match event {
                Event::LeaseResumed => had_lease = false,
                Event::LeasePaused => had_lease = true,
                Event::PeerDown { incarnation, .. } if had_lease || own == Some(*incarnation) => {
                    lapses.push(*incarnation);
                }
                _ => {}
            }
        }
        lapses
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Mono {
        Mono(seconds * 1_000_000_000)
    }

    fn taken(actors: u64) -> Event {
        Event::TakenOver { node: crate::id::NodeId::new("a").unwrap(), actors }
    }

    #[test]
    fn who_has_seen_one_event_gets_those_after_it_with_their_ages() {
        let history = EventHistory::default();
        assert!(history.after(0, at(9)).is_empty());
        (1..=3).for_each(|n| history.note(&taken(n), at(n)));
        let all = history.after(0, at(9));
        assert_eq!(all.iter().map(|past| past.age_ms).collect::<Vec<_>>(), [8_000, 7_000, 6_000]);
        let seen = all[1].number;
        assert_eq!(history.after(seen, at(9)), all[2..]);
        assert!(history.after(all[2].number, at(9)).is_empty());
        history.note(&taken(4), at(9));
        assert_eq!(history.after(all[2].number, at(9)).len(), 1);
    }

    #[test]
    fn lapses_that_were_applied_while_catching_up_are_not_recent() {
        let history = EventHistory::default();
        let node = crate::id::NodeId::new("a").unwrap();
        let down = |n| Event::PeerDown { node: node.clone(), incarnation: Incarnation(n), silent_ms: 0 };
        for event in [down(1), Event::LeasePaused, down(2), down(9), Event::LeaseResumed, down(3)] {
            history.note(&event, at(5));
        }
        let lapses = history.lapses(at(6), Duration::from_secs(60), Some(Incarnation(9)));
        assert_eq!(lapses, [3, 9, 1].map(Incarnation));
    }

    #[test]
    fn the_oldest_are_forgotten_and_numbers_go_on() {
        let history = EventHistory::default();
        (0..EVENT_BACKLOG as u64 + 7).for_each(|n| history.note(&taken(n), at(1)));
        let all = history.after(0, at(1));
        assert_eq!((all.len(), &all[0].event), (EVENT_BACKLOG, &taken(7)));
        assert!(all.windows(2).all(|two| two[1].number == two[0].number + 1));
    }

    #[test]
    fn who_saw_events_of_the_process_before_misses_none_of_this_one() {
        let (old, new) = (EventHistory::default(), EventHistory::default());
        (0..1_000).for_each(|n| old.note(&taken(n), at(5)));
        let seen = old.after(0, at(6)).last().unwrap().number;
        new.note(&taken(1), at(7));
        assert_eq!(new.after(seen, at(8)).len(), 1);
        // The machine was started anew: its clock began again.
        let newest = EventHistory::default();
        newest.note(&taken(1), Mono(7));
        assert_eq!(newest.after(seen, at(1)).len(), 1);
    }
}
