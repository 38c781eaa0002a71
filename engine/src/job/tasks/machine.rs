//! The cores and the memory that this process has for tasks.
//!
//! The launcher's variables start with an underscore, because earlier releases warn of unknown `STANDIN_` variables.

use std::path::Path;
use std::{env, fs};

use crate::task::{cores, is_simulated};

/// The option `slots` in a hosts file.
const CORES_VARIABLE: &str = "_STANDIN_CORES";
/// The memory of a simulated machine, and of one that does not show its own.
const ASSUMED_MEMORY: u64 = 16 << 30;

pub(super) struct MachineSize {
    pub(super) cores: u16,
    /// Whether the user has chosen that number, so that it also limits a stage that sets its concurrency.
    pub(super) has_fixed_cores: bool,
    pub(super) memory_bytes: u64,
}

impl MachineSize {
    pub(super) fn measure() -> Self {
        let fixed =
            env::var(CORES_VARIABLE).ok().and_then(|text| text.parse().ok()).filter(|count| *count > 0);
        let memory = || (!is_simulated()).then(memory_limit).flatten().unwrap_or(ASSUMED_MEMORY);
        Self {
            cores: fixed.unwrap_or_else(|| cores().try_into().unwrap_or(u16::MAX)),
            has_fixed_cores: fixed.is_some(),
            memory_bytes: if is_given_to_other_process() { 0 } else { memory() },
        }
    }
}

/// Whether `standin run -n` has given this machine's resources to another process.
pub(super) fn is_given_to_other_process() -> bool {
    env::var_os("_STANDIN_NO_RESOURCES").is_some()
}

/// The lowest of the physical memory and the limits of this process's control groups, in either version.
fn memory_limit() -> Option<u64> {
    let read = |path: &Path| fs::read_to_string(path).ok();
    let total =
        read("/proc/meminfo".as_ref())?.split_whitespace().nth(1)?.parse::<u64>().ok()?.saturating_mul(1024);
    let groups = read("/proc/self/cgroup".as_ref()).unwrap_or_default();
    let files = groups.lines().filter_map(|line| match line.split_once(':')?.1.split_once(":/")? {
        ("", group) => Some(("/sys/fs/cgroup", group, "memory.max")),
        ("memory", group) => Some(("/sys/fs/cgroup/memory", group, "memory.limit_in_bytes")),
        _ => None,
    });
    let paths = files.flat_map(|(root, group, name)| {
        Path::new(group).ancestors().map(move |it| Path::new(root).join(it).join(name))
    });
    Some(paths.filter_map(|path| read(&path)?.trim().parse().ok()).fold(total, u64::min))
}
