//! What a process has used of its machine, as Linux tells it.

use std::fs::read_to_string;
use std::time::Duration;

pub fn processor_time(pid: u32) -> Duration {
    let stat = read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap().split_whitespace().collect();
    let ticks: u64 = fields[11].parse::<u64>().unwrap() + fields[12].parse::<u64>().unwrap();
    Duration::from_millis(ticks * 10)
}

/// The largest resident set that it has had, in bytes.
pub fn peak_memory(pid: u32) -> usize {
    let status = read_to_string(format!("/proc/{pid}/status")).unwrap();
    let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next());
    kib.unwrap().parse::<usize>().unwrap() * 1024
}

/// The number of bytes that it has passed to `write` and its variants. Packets are sent with other system calls.
pub fn bytes_written(pid: u32) -> usize {
    let io = read_to_string(format!("/proc/{pid}/io")).unwrap();
    io.lines().find_map(|line| line.strip_prefix("wchar: ")).unwrap().parse().unwrap()
}
