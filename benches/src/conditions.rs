//! When, where and on which code a benchmark ran.

use std::fs::read_to_string;
use std::process::Command;

use serde::{Deserialize, Serialize};

/// The conditions at the start of a run.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Conditions {
    /// The day, in UTC.
    pub date: String,
    /// Ends with `-dirty` if the working tree has uncommitted changes.
    pub commit: String,
    /// The hardware, kernel and compiler.
    pub machine: String,
    /// The load average of the last minute.
    pub load: String,
}

impl Conditions {
    pub fn current() -> Self {
        let read = |path| read_to_string(path).unwrap_or_default();
        let cpu = read("/proc/cpuinfo");
        let model = cpu.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
        let model = model.map_or("unknown CPU", |(_, model)| model.trim());
        let cores = std::thread::available_parallelism().map_or(0, usize::from);
        let kibibytes = word(&read("/proc/meminfo"), 1).parse::<f64>().unwrap_or_default();
        let memory = kibibytes / f64::from(1 << 20);
        let kernel = word(&read("/proc/sys/kernel/osrelease"), 0);
        let rust = word(&output("rustc", &["--version"]), 1);
        let has_crc = cfg!(all(target_feature = "sse4.2", target_feature = "pclmulqdq"));
        let crc = if has_crc { "with" } else { "without" };
        Self {
            date: output("date", &["-u", "+%F"]),
            commit: output("git", &["describe", "--always", "--dirty", "--exclude=*"]),
            machine: format!(
                "{cores} cores ({model}), {memory:.0} GiB of memory, Linux {kernel}, Rust {rust} {crc} SSE 4.2"
            ),
            load: word(&read("/proc/loadavg"), 0),
        }
    }
}

fn word(text: &str, index: usize) -> String {
    text.split_whitespace().nth(index).unwrap_or("unknown").to_owned()
}

fn output(program: &str, args: &[&str]) -> String {
    let output = Command::new(program).args(args).output().ok().filter(|output| output.status.success());
    output.map_or("unknown".to_owned(), |output| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
