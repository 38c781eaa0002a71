//! What the cluster tests share. Each directory in `tests` is a test binary for one subject. [`support::ground`]
//! decides whether a cluster is simulated.

pub mod job_process;
pub mod support;
