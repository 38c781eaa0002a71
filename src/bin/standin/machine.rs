//! The machine of a command that runs tasks in child processes.

use std::fs;
use std::sync::LazyLock;
use std::time::Duration;

use standin::job::Settings;
use tokio::runtime::{self, Runtime};

pub const GPU: &str = "gpu";

/// It is empty on other systems than Linux.
pub fn host_name() -> &'static str {
    static NAME: LazyLock<String> =
        LazyLock::new(|| fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default());
    NAME.trim()
}

/// The time in which a process leaves its cluster.
pub fn leave_within(resolved: &Settings) -> Duration {
    resolved.leave_within.unwrap_or(Duration::from_secs(15))
}

pub fn runtime() -> Result<Runtime, String> {
    let built = runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    built.map_err(|e| format!("cannot start: {e}"))
}

/// The number of GPUs that this machine offers to tasks.
pub fn gpu_count(resolved: &Settings) -> u16 {
    let declared = resolved.resources.as_ref().and_then(|resources| resources.get(GPU).copied());
    let is_device = |entry: &fs::DirEntry| {
        entry.file_name().to_str().and_then(|name| name.strip_prefix("nvidia")?.parse::<u16>().ok()).is_some()
    };
    let found = || match std::env::var("CUDA_VISIBLE_DEVICES") {
        // CUDA ignores an invalid entry, such as -1, and all that follow it.
        Ok(list) => {
            list.split(',').map(str::trim).take_while(|id| id.starts_with(char::is_alphanumeric)).count()
        }
        Err(_) => fs::read_dir("/dev").into_iter().flatten().flatten().filter(is_device).count(),
    };
    declared.unwrap_or_else(|| found().try_into().unwrap_or(u16::MAX))
}
