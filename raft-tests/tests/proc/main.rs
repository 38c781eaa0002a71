//! Peers as processes of their own, which a signal can end or freeze at any instruction.

mod actors;
mod arguments;
mod child;
mod clients;
mod clocks;
mod evidence;
mod fleet;
mod frozen;
mod give_up;
mod jobs;
mod killed;
mod links;
mod namesake;
mod namespaces;
mod power;
mod process;
mod reliable;
mod saturation;
mod scale;
mod settings;
mod stable;
mod stand_in;
mod store;
mod tasks;
mod unattended;
mod words;

use raft_tests::{job_process, support};
