//! Runs contenders in turn, each in a new process.

use std::collections::BTreeMap;
use std::io;
use std::process::{Command, Stdio};

use crate::{Measure, Samples};

/// The values from one run of one contender, by the measure's key. The run prints them as one line of JSON.
pub type Sample = BTreeMap<String, f64>;

pub fn sample(values: impl IntoIterator<Item = (Measure, f64)>) -> Sample {
    values.into_iter().map(|(measure, value)| (measure.key.to_owned(), value)).collect()
}

/// Runs each contender once per round, and adds its values to the samples. `command` creates a contender's process.
///
/// # Errors
/// If a process fails, or prints no sample.
pub fn turns(
    samples: &mut Samples,
    contenders: &[String],
    mut command: impl FnMut(&str) -> Command,
) -> io::Result<()> {
    for _ in 0..samples.rounds {
        for contender in contenders {
            let sample =
                run(command(contender)).map_err(|e| io::Error::other(format!("{contender}: {e}")))?;
            for (key, value) in sample {
                samples.add(&key, contender, value);
            }
        }
    }
    Ok(())
}

fn run(mut command: Command) -> io::Result<Sample> {
    let output = command.stdin(Stdio::null()).stderr(Stdio::inherit()).output()?;
    if !output.status.success() {
        return Err(io::Error::other(format!("the run failed with {}", output.status)));
    }
    let text = String::from_utf8_lossy(&output.stdout);
    let line = text.lines().rfind(|line| line.starts_with('{'));
    line.and_then(|line| serde_json::from_str(line).ok())
        .ok_or_else(|| io::Error::other(format!("the run printed no sample: {text:?}")))
}
