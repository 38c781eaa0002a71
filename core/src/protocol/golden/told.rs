//! What users are told, and may write into messages and states of their own; and what a watcher remembers.

use std::time::Duration;

use crate::clock::Mono;
use crate::golden::{SampleSink, actor, node};
use crate::id::{Epoch, Incarnation};
use crate::protocol::actor_watch::{ActorChange, ObservedActor, Watching};
use crate::protocol::event::Event;
use crate::protocol::golden::state;
use crate::protocol::reliable::MessageSource;
use crate::protocol::state::Standing;

pub(super) fn samples(to: &mut impl SampleSink) {
    to.named("event", events());
    // What tells one event from another is read first, and an address behind it not at all from MessagePack.
    let in_use = Event::NodeIdInUse {
        addr: "10.0.0.7:7001".parse().unwrap(),
        incarnation: Incarnation(300),
        retry_after_ms: 632,
    };
    to.note(&in_use);
    to.bytes("event with an address", rmp_serde::to_vec_named(&in_use).unwrap(), |_| true);
    let (away, epoch) = (Duration::from_millis(1_500), Epoch(300));
    let changes = [
        ActorChange::Stopped,
        ActorChange::Recovering,
        ActorChange::Recovered { node: node("worker-1"), epoch, from_seq: 12, away },
        ActorChange::Resumed { away },
        ActorChange::Moved { node: node("worker-2"), epoch },
        ActorChange::Lost,
        ActorChange::Failed,
    ];
    to.named("change", changes);
    to.named("standing", [Standing::Up, Standing::Down, Standing::Left]);
    to.values("watching", watching().into_iter().chain([Watching::default()]));
}

/// What earlier releases did not tell.
pub(super) fn news(to: &mut impl SampleSink) {
    to.named("event of a disk", [Event::DiskHangs { silent_ms: 5_000 }]);
    let why = "checkpoint: too long".to_owned();
    to.named("event of a state", [Event::CheckpointsFail { actor: actor("1"), why, since_ms: 300 }]);
    let addr = "10.0.0.7:7001".parse().unwrap();
    let alone = [Event::NoLeaderFound { silent: vec![addr] }, Event::Unreached { addr }];
    for (n, event) in (1..).zip(alone) {
        to.note(&event);
        to.bytes(&format!("event with addresses {n}"), rmp_serde::to_vec_named(&event).unwrap(), |_| true);
    }
}

pub(super) fn postponed(to: &mut impl SampleSink) {
    let why = "it does not decode".to_owned();
    to.named("event of a postponed message", [Event::Postponed { actor: actor("1"), why }]);
}

/// What a look shows of an actor that runs.
pub fn seen() -> Option<ObservedActor> {
    ObservedActor::look(&state(), &actor("saved"))
}

/// One that saw each thing that a look can show.
pub fn watching() -> Vec<Watching> {
    let state = state();
    let seen = ["saved", "waiting", "lost", "failed"].map(|key| {
        let mut watching = Watching::default();
        assert_eq!(watching.step(ObservedActor::look(&state, &actor(key)), Mono(0)), None);
        watching
    });
    seen.to_vec()
}

fn events() -> Vec<Event> {
    let (node, incarnation) = (node("worker-7"), Incarnation(300));
    let (actor, epoch) = (actor("1"), Epoch(70_000));
    let from = MessageSource::Client(90);
    vec![
        Event::PeerUp { node: node.clone(), incarnation },
        Event::PeerDown { node: node.clone(), incarnation, silent_ms: 1_010 },
        Event::PeerReplaced {
            node: node.clone(),
            old: incarnation,
            new: Incarnation(301),
            fresh_disk: true,
            silent_ms: 1_010,
        },
        Event::PeerLeft { node: node.clone() },
        Event::LeaderChanged { leader: None, term: 4 },
        Event::LeaderChanged { leader: Some(node.clone()), term: 4 },
        Event::ActorRecovered { actor: actor.clone(), epoch, from_seq: 12, downtime_ms: 300 },
        Event::ActorMoved { actor: actor.clone(), epoch, from_seq: 12, downtime_ms: 300 },
        Event::TakenOver { node: node.clone(), actors: 5 },
        Event::HandedOver { from: node.clone(), to: node, actors: 5 },
        Event::ActorFailed { actor: actor.clone() },
        Event::ActorLost { actor: actor.clone() },
        Event::Stalled { actor: actor.clone() },
        Event::DeadLetter {
            actor: actor.clone(),
            from: from.clone(),
            message: "add".to_owned(),
            why: "it does not decode".to_owned(),
        },
        Event::Undelivered { from, to: actor, messages: 2 },
        Event::CopiesRepaired { count: 40 },
        Event::LeasePaused,
        Event::LeaseResumed,
        Event::OldDisk { newest: incarnation },
        Event::Retired { by: incarnation },
        Event::Failed { why: "the disk is full".to_owned() },
    ]
}
