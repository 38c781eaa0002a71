//! What all shapes need.

use std::fmt::Debug;
use std::future::Future;
use std::io;
use std::process::Command;

use benches::{Samples, turns};
use clap::ValueEnum;

/// Two workers, as the machines have cores.
pub fn on_tokio<T>(work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    runtime.unwrap_or_else(fail).block_on(work)
}

/// A benchmark that cannot go on has no result.
#[track_caller]
pub fn fail<T, E: Debug>(error: E) -> T {
    panic!("{error:?}")
}

/// As it is written on the command line.
pub fn name(value: impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

/// Runs this program for each contender in turn, with these arguments followed by the contender's name.
pub fn in_turn(samples: &mut Samples, contenders: &[String], args: &[&str]) -> io::Result<()> {
    let program = std::env::current_exe()?;
    turns(samples, contenders, |contender| {
        eprintln!("{} {contender}", args.join(" "));
        let mut command = Command::new(&program);
        command.args(args).arg(contender);
        command
    })
}

/// [`in_turn`] for contenders that are values of a command-line argument.
pub fn compare<T: ValueEnum>(samples: &mut Samples, contenders: &[T], args: &[&str]) -> io::Result<()> {
    in_turn(samples, &Vec::from_iter(contenders.iter().cloned().map(name)), args)
}

/// Reads a memory figure of this process from a file in `/proc/self`.
pub fn memory_bytes(file: &str, field: &str) -> f64 {
    let text = std::fs::read_to_string(format!("/proc/self/{file}")).unwrap_or_else(fail);
    let kibibytes = text.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().next());
    kibibytes.expect("the kernel reports the field").parse::<f64>().unwrap_or_else(fail) * 1024.0
}
