//! Tests of whole clusters, in one folder per subject. `support::ground` decides whether a cluster is simulated.

mod actors;
mod calls;
mod checkpoints;
mod clients;
mod compatibility;
mod failover;
mod harness;
mod job_process;
mod jobs;
mod membership;
mod network;
mod operations;
mod proc;
mod reliable;
mod savepoints;
mod support;
mod tidy;
mod upgrades;
