//! What operators see and run: reports, logs, HTTP, resource use and deployment files.

mod blockers;
mod deployment;
mod events;
mod false_alarms;
mod foreign_files;
mod http;
mod idle;
mod logs;
mod problems;
mod reports;
mod threads;

use raft_tests::support;
