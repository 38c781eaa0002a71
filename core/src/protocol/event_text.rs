//! Events in words, for logs, terminals and pages.

use std::fmt;

use crate::protocol::event::Event;

/// Describes the event in one sentence without a final period. "This peer" is the peer that observed the event.
///
/// Actor names and error messages are not escaped. Escape them before you show the text on a terminal or a web page.
impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PeerUp { node, .. } => write!(f, "{node} is up"),
            Self::PeerDown { node, silent_ms, .. } => {
                write!(f, "{node} is down: no heartbeat for {}", Seconds(*silent_ms))
            }
            Self::PeerReplaced { node, fresh_disk, silent_ms, .. } => {
                let disk = if *fresh_disk { "an empty disk" } else { "the previous disk" };
                write!(f, "{node} has a new process, with {disk}, after {}", Seconds(*silent_ms))
            }
            Self::PeerLeft { node } => write!(f, "{node} has left"),
            Self::PeerForgotten { node } => write!(f, "{node} is no longer a member"),
            Self::LeaderChanged { leader: Some(leader), .. } => write!(f, "{leader} is the leader"),
            Self::LeaderChanged { leader: None, .. } => f.write_str("this peer has no known leader"),
            Self::ActorRecovered { actor, downtime_ms, .. } => {
                write!(f, "{actor} recovered on this peer after {}", Seconds(*downtime_ms))
            }
            Self::ActorMoved { actor, downtime_ms, .. } => {
                write!(f, "{actor} moved to this peer in {}", Seconds(*downtime_ms))
            }
            Self::TakenOver { node, actors } => {
                write!(f, "other peers took over {} from {node} until it returns", Actors(*actors))
            }
            Self::HandedOver { from, to, actors } => {
                write!(f, "{} moved from {from} to {to}", Actors(*actors))
            }
            Self::ActorFailed { actor } => {
                write!(f, "{actor} panicked too often and will not run until it is revived")
            }
            Self::ActorLost { actor } => write!(f, "{actor} is lost: no copy of it is left"),
            Self::Stalled { actor } => {
                write!(
                    f,
                    "{actor} cannot send more reliable messages: their receivers are slow or unavailable"
                )
            }
            Self::DeadLetter { actor, from, message, why } => {
                write!(f, "the message {message} from {from} to {actor} became a dead letter: {why}")
            }
            Self::Undelivered { from, to, messages } => {
                write!(
                    f,
                    "reliable messages from {from} to {to} were not delivered, because the sender or the \
                     receiver was stopped (count: {messages})"
                )
            }
            Self::CopiesRepaired { count } => {
                write!(f, "copies restored after the loss of a disk: {count}")
            }
            Self::LeasePaused => f.write_str("this peer holds no lease: its actors are paused"),
            Self::LeaseResumed => f.write_str("this peer holds its lease again: its actors have resumed"),
            Self::NodeIdInUse { addr, .. } => {
                write!(
                    f,
                    "a live process at {addr} has this peer's node id: this peer is waiting for it to stop"
                )
            }
            Self::OldDisk { .. } => f.write_str(
                "this peer's disk is an outdated copy, and is treated as empty until a leader admits the peer",
            ),
            Self::Retired { .. } => {
                f.write_str("a newer process took over this peer's node id: this peer has stopped")
            }
            Self::Failed { why } => write!(f, "this peer cannot continue: {why}"),
            Self::DiskHangs { silent_ms } => {
                write!(f, "this peer's disk has not responded for {}", Seconds(*silent_ms))
            }
            Self::NoLeaderFound { silent } if silent.is_empty() => {
                f.write_str("this peer cannot find a leader")
            }
            Self::NoLeaderFound { silent } => {
                f.write_str("this peer cannot find a leader; these contacts do not answer:")?;
                silent.iter().try_for_each(|addr| write!(f, " {addr}"))
            }
            Self::Unreached { addr } => write!(f, "the leader cannot connect to this peer at {addr}"),
            Self::CheckpointsFail { actor, why, since_ms } => {
                write!(f, "the state of {actor} could not be saved for {}: {why}", Seconds(*since_ms))
            }
            Self::Postponed { actor, why } => {
                write!(f, "a message or timer of {actor} is waiting for a newer program: {why}")
            }
        }
    }
}

/// Milliseconds, as people say them.
struct Seconds(u64);

impl fmt::Display for Seconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            ms @ ..1_000 => write!(f, "{ms} ms"),
            ms @ ..10_000 => write!(f, "{}.{} s", ms / 1_000, ms / 100 % 10),
            ms @ ..600_000 => write!(f, "{} s", ms / 1_000),
            ms @ ..36_000_000 => write!(f, "{} min", ms / 60_000),
            ms => write!(f, "{} h", ms / 3_600_000),
        }
    }
}

struct Actors(u64);

impl fmt::Display for Actors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0 == 1 { f.write_str("1 actor") } else { write!(f, "{} actors", self.0) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{ActorId, Incarnation, NodeId};

    #[test]
    fn events_are_told_in_words() {
        let node = NodeId::new("worker-1").unwrap();
        let actor = ActorId::new("counter", "apples").unwrap();
        let down = |silent_ms| Event::PeerDown { node: node.clone(), incarnation: Incarnation(7), silent_ms };
        let told = [
            (down(850), "worker-1 is down: no heartbeat for 850 ms"),
            (down(1_234), "worker-1 is down: no heartbeat for 1.2 s"),
            (down(61_000), "worker-1 is down: no heartbeat for 61 s"),
            (down(3_600_000), "worker-1 is down: no heartbeat for 60 min"),
            (down(86_400_000), "worker-1 is down: no heartbeat for 24 h"),
            (
                Event::TakenOver { node: node.clone(), actors: 1 },
                "other peers took over 1 actor from worker-1 until it returns",
            ),
            (Event::ActorLost { actor }, "counter/apples is lost: no copy of it is left"),
            (Event::LeaderChanged { leader: None, term: 3 }, "this peer has no known leader"),
            (
                Event::NoLeaderFound { silent: vec!["10.0.0.7:7400".parse().unwrap()] },
                "this peer cannot find a leader; these contacts do not answer: 10.0.0.7:7400",
            ),
        ];
        for (event, text) in told {
            assert_eq!(event.to_string(), text);
        }
    }
}
