//! Actors that run on another peer while their home is down.

mod hand_backs;
mod kill_pause;
mod mixed_programs;
mod reminders;
mod roll_pause;
mod stand_ins;

use raft_tests::support;
