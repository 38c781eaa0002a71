//! How large a model is: how often each thing may happen in it.

use std::fmt;

macro_rules! bounds {
    ($($(#[doc = $doc:literal])* $name:ident),* $(,)?) => {
        /// The sizes. Everything that could happen without end has a budget, so the states are finite.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub struct Bounds {
            $($(#[doc = $doc])* pub $name: u8),*
        }

        impl Bounds {
            /// A cluster of three in which nothing may happen.
            pub const NONE: Self = Self { peers: 3, skews: 1, ..Self { $($name: 0),* } };
        }

        /// Overrides for the bounds of the chosen scope.
        #[derive(Debug, Clone, Copy, Default, clap::Args)]
        pub struct Changes {
            $($(#[doc = $doc])* #[arg(long)] $name: Option<u8>),*
        }

        impl Changes {
            pub fn of(self, mut bounds: Bounds) -> Bounds {
                $(if let Some(count) = self.$name { bounds.$name = count; })*
                bounds
            }
        }

        impl fmt::Display for Bounds {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let all = [$((stringify!($name), self.$name)),*];
                let parts: Vec<String> = all
                    .iter()
                    .filter(|(_, count)| *count > 0)
                    .map(|(name, count)| format!("{name} {count}"))
                    .collect();
                write!(f, "{}", parts.join(", "))
            }
        }
    };
}

bounds! {
    /// Number of node ids. Each starts with one process, and the first one is the leader.
    peers,
    /// Number of actors. Their homes are the second node, the third, and so on.
    actors,
    /// Number of assignments of fast and slow clocks to try: 1 or 2.
    skews,
    /// Number of new processes with an existing node id: on an empty disk, beside the old process, or on its disk.
    replacements,
    /// Number of clock ticks. A lease lasts three ticks.
    ticks,
    /// Number of elections after the first.
    elections,
    /// Number of probe rounds.
    probes,
    /// Number of heartbeats. Each process sends at most one between two ticks.
    beats,
    /// Number of heartbeats and grants that may be delayed, lost or duplicated.
    delays,
    /// Number of probe rounds whose replies may be delayed, lost or duplicated.
    slow,
    /// Number of processes, possibly including the leader, that apply committed entries late.
    lags,
    /// Number of decisions that a leader delays before it proposes them to Raft.
    late,
    /// Number of checkpoints.
    saves,
    /// Number of handler panics.
    panics,
    /// Number of requests that reach a leader (checkpoints, restarts, departures and so on), including duplicates.
    wishes,
    /// Number of processes that leave gracefully.
    leaves,
    /// Number of actors that may fail over while their home is unavailable.
    stand_ins,
    /// Number of delayed failovers that a leader orders. With 0, actors fail over as soon as their node is marked down.
    take_overs,
    /// Number of handovers of an actor to another node: a return to its home, a move or a drain.
    hand_overs,
    /// Number of changes to the set of voters.
    reconfigurations,
    /// Number of lost copies that are repaired.
    repairs,
    /// Number of actors that are stopped and then recreated on another node.
    recreations,
}
