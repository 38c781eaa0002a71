//! Consensus on memory disks and a network of channels.

mod apply;
mod commit_guard;
mod history;
mod hung_disk;
mod log;
mod net;
mod patience;
mod purged;
mod snapshots;
mod stub_link;
mod suite;
