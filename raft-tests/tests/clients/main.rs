//! Clients: programs that call actors from outside the cluster.

mod calls;
mod diagnostics;
mod gateways;
mod load;
mod methods;
mod permissions;
mod reconnection;
mod sessions;

use raft_tests::support;
