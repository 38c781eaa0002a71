//! Actors: creation, names, handlers, timers and watches.

mod between_handlers;
mod calls_from_handlers;
mod creation;
mod deferred_replies;
mod deferred_retries;
mod directory;
mod handles;
mod late_stops;
mod local;
mod macros;
mod on_call;
mod on_call_failures;
mod panics;
mod restores;
mod timer_fairness;
mod timers;
mod watches;

use raft_tests::support;
