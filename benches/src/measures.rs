//! The parts of the benchmarks, and the quantities that each part measures.

/// A measured quantity.
#[derive(Debug, Clone, Copy)]
pub struct Measure {
    /// The name in saved samples. It is unique within a part.
    pub key: &'static str,
    /// The name in tables, with the unit.
    pub label: &'static str,
    pub is_more_better: bool,
    /// Whether the results page needs a sample of the floor.
    pub has_floor: bool,
}

impl Measure {
    const fn with_floor(self) -> Self {
        Self { has_floor: true, ..self }
    }
}

const fn rate(key: &'static str, label: &'static str) -> Measure {
    Measure { key, label, is_more_better: true, has_floor: false }
}

const fn cost(key: &'static str, label: &'static str) -> Measure {
    Measure { key, label, is_more_better: false, has_floor: false }
}

/// A group of benchmarks that runs separately, and whose samples are saved in one file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Part {
    Jobs,
    Python,
    Pagerank,
    Checkpoints,
    Many,
    Remote,
    Tells,
    Local,
    Commits,
    Scale,
}

impl Part {
    pub const ALL: [Self; 10] = [
        Self::Jobs,
        Self::Python,
        Self::Pagerank,
        Self::Checkpoints,
        Self::Many,
        Self::Remote,
        Self::Tells,
        Self::Local,
        Self::Commits,
        Self::Scale,
    ];

    /// The name of its command and of its file.
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    pub fn measures(self) -> &'static [Measure] {
        match self {
            Self::Jobs => jobs::ALL,
            Self::Python => python::ALL,
            Self::Pagerank => pagerank::ALL,
            Self::Checkpoints => checkpoints::ALL,
            Self::Many => many::ALL,
            Self::Remote => remote::ALL,
            Self::Tells => tells::ALL,
            Self::Local => local::ALL,
            Self::Commits => commits::ALL,
            Self::Scale => scale::ALL,
        }
    }
}

/// Declares the measures of a part, and lists them as `ALL`.
macro_rules! part {
    ($part:ident: $($name:ident = $measure:expr;)+) => {
        pub mod $part {
            use super::*;
            $(pub const $name: Measure = $measure;)+
            pub const ALL: &[Measure] = &[$($name),+];
        }
    };
}

part! { jobs:
    TINY = cost("tiny", "Tiny tasks (s)");
    ROUNDS = cost("rounds", "Rounds of an iterative job (s)");
    SHUFFLE = cost("shuffle", "Shuffle (s)");
    SLOW = cost("slow", "Sleeping tasks, without a failure (s)");
    LOSE_WORKER = cost("lose-worker", "Time added by a lost follower or worker (s)");
    LOSE_LEADER = cost("lose-leader", "Time added by a lost leader (s)");
    LONG = cost("long", "One long task, without a failure (s)");
    PAUSE_WORKER = cost("pause-worker", "Time added by a pause of 2.5 s (s)");
    RECOVER_WORKER = cost("recover-worker", "Recovery from a killed follower or worker (s)");
    WORKER_STATE = rate("worker-state", "State survived a killed follower or worker (1 = yes)");
    RECOVER_LEADER = cost("recover-leader", "Recovery from a killed leader (s)");
    LEADER_STATE = rate("leader-state", "State survived a killed leader (1 = yes)");
}

part! { python:
    FIRST_JOB = cost("first-job", "From `pip install` to a job that has survived `kill -9` (s)");
    FIRST_TASK = cost("first-task", "From the script's start to its first task (s)");
    TINY = cost("tiny", "Tiny Python tasks (s)");
    GRID_SEARCH = cost("grid-search", "`GridSearchCV` (s)");
}

part! { pagerank:
    WALL = cost("wall", "Time per superstep (ms)").with_floor();
    CPU = cost("cpu", "CPU time per superstep (ms)");
    SENT = cost("sent", "Network traffic per superstep (MB)");
}

part! { checkpoints:
    SAVED = rate("saved", "First checkpoint saved (MB/s)").with_floor();
    RESTORED = rate("restored", "State restored on an empty machine (MB/s)").with_floor();
    CHANGED = cost("changed", "Next checkpoint after 1% changed (s)");
    SENT = cost("sent", "Data sent per copy for that checkpoint (% of the state)");
    FIRST_MEMORY = cost("first-memory", "Peak memory of the host, first checkpoint (multiple of the state)");
    MEMORY = cost("memory", "Peak memory of the host, both checkpoints (multiple of the state)");
    QUIC = rate("quic", "Bare QUIC to two receivers (MB/s)");
    DISK = rate("disk", "Bare disk, three files (MB/s)");
}

part! { many:
    CREATED = rate("created", "Actors created (per second)");
    SAVED = rate("saved", "Checkpoints at full load (per second)");
    LAG = cost("lag", "Longest time until a change is durable, at steady load (s)");
    CORES = cost("cores", "CPU use at steady load (cores)");
    RESTORED = cost("restored", "All actors restored on an empty machine (s)");
}

part! { remote:
    LATENCY = cost("p50", "Remote ask, median latency (µs)").with_floor();
    TAIL_LATENCY = cost("p99", "Remote ask, 99th percentile (µs)").with_floor();
    SMALL = rate("small", "Remote asks, 256 in flight (per second)").with_floor();
    LARGE = rate("large", "Remote asks of 1 KiB, 256 in flight (per second)").with_floor();
}

part! { tells:
    PLAIN = rate("plain", "Remote tells, 256 in flight (per second)");
    RELIABLE = rate("reliable", "Remote reliable messages, batched (per second)");
}

part! { local:
    ASK_1 = rate("ask1", "Local asks, one caller (per second)").with_floor();
    ASK_16 = rate("ask16", "Local asks, 16 callers and actors (per second)").with_floor();
    TELL_1 = rate("tell1", "Local tells, one sender (per second)").with_floor();
    FAN_IN = rate("fan-in", "Local tells, four senders (per second)").with_floor();
    SKYNET = cost("skynet", "Skynet: 111,111 local actors created (ms)").with_floor();
}

part! { commits:
    IN_FLIGHT_1 = rate("1", "Commits, 1 in flight (per second)").with_floor();
    IN_FLIGHT_64 = rate("64", "Commits, 64 in flight (per second)");
    IN_FLIGHT_1024 = rate("1024", "Commits, 1,024 in flight (per second)");
}

part! { scale:
    IDLE_CPU = cost("idle-cpu", "Idle CPU time per peer (µs per second)");
    LEADER_PACKETS = cost("leader-packets", "Idle traffic of the leader (packets per second)");
    LEADER_BYTES = cost("leader-bytes", "Idle traffic of the leader (bytes per second)");
    MEMORY = cost("memory", "Memory per actor on every peer (bytes)");
    SNAPSHOT_BYTES = cost("snapshot-bytes", "Snapshot size per actor (bytes)");
    SNAPSHOT = cost("snapshot", "CPU time to write a snapshot (ms)");
    INSTALL = cost("install", "Time to load a snapshot (ms)");
    CREATE = cost("create", "CPU time to apply a creation and a checkpoint (µs)");
}
