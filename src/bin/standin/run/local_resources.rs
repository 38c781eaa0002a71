//! Gives this machine's resources, such as GPUs, to the first process of a local run.
//!
//! Each process numbers its units from 0, so processes that shared them would put several tasks on the same device.

use std::ffi::OsString;

use tokio::process::Command;

use super::program::JobProgram;

const VARIABLE: &str = "STANDIN_RESOURCES";
/// Makes a process ignore the resources that its program declares with `Builder::task_resource`.
const IGNORE_VARIABLE: &str = "_STANDIN_NO_RESOURCES";
const FLAG: &str = "--task-resources";

pub fn notice(program: &JobProgram, processes: usize) -> Option<&'static str> {
    let has_resources = program.variables.contains_key(VARIABLE)
        || without_flag(&program.arguments).len() < program.arguments.len();
    (has_resources && processes > 1)
        .then_some("only process 1 gets this machine's resources, so that no two tasks use the same unit")
}

/// Adds the program's arguments and variables for this slot.
pub fn configure(command: &mut Command, program: &JobProgram, slot: usize) {
    command.envs(&program.variables);
    if slot == 0 {
        command.args(&program.arguments).env_remove(IGNORE_VARIABLE);
    } else {
        command.args(without_flag(&program.arguments)).env_remove(VARIABLE).env(IGNORE_VARIABLE, "1");
    }
}

fn without_flag(arguments: &[OsString]) -> Vec<&OsString> {
    let mut kept = vec![];
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        match argument.to_str().and_then(|text| text.strip_prefix(FLAG)) {
            Some("") => _ = rest.next(),
            Some(value) if value.starts_with('=') => {}
            _ => kept.push(argument),
        }
    }
    kept
}
