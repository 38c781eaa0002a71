//! A long random log as each release wrote it. Every later one reads its entries, writes them the same, and is led to
//! the same states by the same answers.

use serde_bytes::ByteBuf;
use std::collections::BTreeSet;
use std::fmt::Write;

use crate::golden::{self, LEVEL_5, NEXT, RELEASES};
use crate::protocol::apply::{At, Changes};
use crate::protocol::apply_random::{Cast, log};
use crate::protocol::command::{Command, CommandRefused, Response};
use crate::protocol::level::Level;
use crate::protocol::state::State;

const ENTRIES: u64 = 20_000;
/// After so many entries the state is looked at.
const STEP: u64 = 100;

/// One log of so many names, not many of a few: the order in which actors are given to others, and in which a snapshot
/// has them, shows only where there are many.
const MANY: Cast = Cast {
    nodes: &["a", "b", "c", "d", "e", "f", "g"],
    zones: &["east", "north", "west"],
    kinds: &["k", "link", "rank"],
    entries_per_name: 40,
    first_level: None,
};

/// The terms of the entries and what is written of them. The first has index 1.
type Log = Vec<(u64, ByteBuf)>;

/// The log of a release. One that is missing is made of what today's entries are.
fn kept(release: &str) -> Log {
    let packed = golden::read(release, "entries.lz4").unwrap_or_else(|| {
        let so_far = RELEASES.iter().rev().skip_while(|folder| **folder != release);
        let highest: Level = so_far.copied().find_map(golden::level_of).unwrap().try_into().unwrap();
        let entries = log(7, ENTRIES, MANY).into_iter().map(|(at, command)| match command {
            Command::Raise { to } => (at, Command::Raise { to: to.min(highest) }),
            _ if command.level() > Some(highest) => (at, Command::Raise { to: highest }),
            _ => (at, command),
        });
        let entries =
            entries.map(|(at, command)| (at.term, ByteBuf::from(rmp_serde::to_vec(&command).unwrap())));
        let bytes = rmp_serde::to_vec(&entries.collect::<Log>()).unwrap();
        let packed = lz4_flex::block::compress_prepend_size(&bytes);
        golden::write(release, "entries.lz4", &packed);
        packed
    });
    crate::msgpack::from_slice(&lz4_flex::block::decompress_size_prepended(&packed).unwrap()).unwrap()
}

/// Applies a log. After each step: its last index; how long the directory is, for past a length it takes no more; and
/// digests of a snapshot and of the answers since the one before.
fn digests(log: &Log) -> String {
    let (mut state, mut answers, mut digests) = (State::default(), blake3::Hasher::new(), String::new());
    for (index, (term, bytes)) in (1_u64..).zip(log) {
        let command: Command = crate::msgpack::from_slice(bytes).unwrap();
        assert_eq!(rmp_serde::to_vec(&command).unwrap(), **bytes, "entry {index} is written in another way");
        let answer = state.apply(At { index, term: *term }, &command, &mut Changes::default());
        answers.update(&rmp_serde::to_vec(&answer).unwrap());
        if index.is_multiple_of(STEP) {
            let snapshot = blake3::hash(&rmp_serde::to_vec(&state).unwrap());
            writeln!(digests, "{index} {} {snapshot} {}", state.actors.bytes(), answers.finalize()).unwrap();
            answers.reset();
        }
    }
    digests
}

/// Checks that a log has each outcome of the rules for savepoints, so that its digests depend on all of them.
fn assert_covers_savepoints(log: &Log) {
    let (mut state, mut seen) = (State::default(), BTreeSet::new());
    for (index, (term, bytes)) in (1_u64..).zip(log) {
        let command: Command = crate::msgpack::from_slice(bytes).unwrap();
        let answer = state.apply(At { index, term: *term }, &command, &mut Changes::default());
        seen.insert(match (command, answer) {
            (Command::BeginSavepoint { is_fenced: true, .. }, Response::Done) => "begun with a fence",
            (Command::BeginSavepoint { .. }, Response::Done) => "begun",
            (Command::BeginSavepoint { .. }, _) => "not begun",
            (Command::EndSavepoint { outcome: Ok(_), .. }, Response::Done) => "taken",
            (Command::EndSavepoint { .. }, Response::Done) => "failed",
            (Command::EndSavepoint { .. }, _) => "ended in another term",
            (Command::Admit(_), Response::Refused(CommandRefused::OtherSavepointSettings)) => "not admitted",
            _ => continue,
        });
    }
    assert_eq!(seen.len(), 7, "{seen:?}");
}

#[test]
fn logs_of_all_releases_lead_to_the_states_that_they_led_to() {
    for release in RELEASES.iter().copied().filter(|release| *release != NEXT) {
        let log = kept(release);
        assert_eq!(log.len() as u64, ENTRIES);
        if release == LEVEL_5 {
            assert_covers_savepoints(&log);
        }
        let found = digests(&log);
        let Some(kept) = golden::read(release, "digests.txt") else {
            golden::write(release, "digests.txt", found.as_bytes());
            continue;
        };
        let kept = str::from_utf8(&kept).unwrap();
        let differs = kept.lines().zip(found.lines()).find(|(kept, found)| kept != found);
        assert_eq!(
            differs, None,
            "{release}: index, length, snapshot and answers, as they were and as they are"
        );
        assert_eq!(kept.len(), found.len());
    }
}
