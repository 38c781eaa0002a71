//! Samples of what the log and the state have about savepoints.

use std::time::Duration;

use crate::golden::{LEVEL_5, SampleSink};
use crate::protocol::command::{Command, CommandRefused, Response};
use crate::protocol::fence::fence_lease;
use crate::protocol::level::Level;
use crate::protocol::savepoint::{SETTINGS_LABEL, STORE, SavepointState, TakenSavepoint};
use crate::protocol::state::{State, StateExtension};

const SETTINGS: &str = "0123456789abcdef/300000";

pub(super) fn samples(to: &mut impl SampleSink) {
    to.since(LEVEL_5);
    let begin = |is_fenced| Command::BeginSavepoint { settings: SETTINGS.to_owned(), is_fenced };
    to.values("begin savepoint", [false, true].map(begin));
    let taken = TakenSavepoint {
        name: "70000-c1c1c1c1".to_owned(),
        index: 70_000,
        settings: SETTINGS.to_owned(),
        taken_at_ms: 1_800_000_000_000,
        bytes: 3_000_000_000,
        is_complete: true,
    };
    let outcomes = [Ok(taken.clone()), Err("a text".to_owned())];
    to.values("end savepoint", outcomes.map(|outcome| Command::EndSavepoint { term: 4, outcome }));
    to.value(
        "response refused for other settings",
        Response::Refused(CommandRefused::OtherSavepointSettings),
    );
    let savepoints = SavepointState {
        required: Some(SETTINGS.to_owned()),
        origin: Some(taken.name.clone()),
        newest: Some(taken),
        failure: Some(((1 << 40) + 300, "a text".to_owned())),
        restored_at: 1 << 40,
    };
    let extension = StateExtension { level: Level::SAVEPOINTS, savepoints, ..StateExtension::default() };
    to.value("state with savepoints", State { extension, ..State::default() });
    to.value("SETTINGS_LABEL", SETTINGS_LABEL.to_owned());
    to.value("STORE", STORE);
    // A founder waits for the leases of the previous generation, which may run another release.
    to.values("fence lease", [4, 3_600].map(Duration::from_secs).map(fence_lease));
}
