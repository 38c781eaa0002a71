//! A job on machines that are network namespaces, so that the kernel's ARP, MTU, NAT and socket buffers take part.
//!
//! Every scenario checks that the job continues, that its checksum is right, and that no acknowledged step is repeated.
//! The tests that CI runs wait only for progress, which lapsed leases delay but do not prevent.
//!
//! The scenarios have 3 to 11 machines. To see each phase's figures, run `scripts/dev scripts/test long --no-capture
//! NAME`.

mod addresses;
mod autoscaling;
mod links;
mod network;
mod outages;
mod site;
pub mod workload;
