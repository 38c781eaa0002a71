//! The results page, `RESULTS.md`.

mod rows;
mod sections;
#[cfg(test)]
mod tests;

use std::io;
use std::path::Path;

use crate::{Part, Samples};

const METHOD: &str = "\
## Method

All processes share one machine and one disk, and communicate over loopback. The contenders run in turn, each time in
new processes, and the figures are medians. The *floor* is the same work on bare tokio, quinn and files, without any
actor library. A *ratio* is standin's speed relative to the alternative or the floor. It is the median of the rounds'
ratios, and can differ slightly from the ratio of the medians.
[Benchmarks](../docs/benchmarks.md) describes each workload, and how to print every contender with its spread.
";

/// Renders the page from the samples that the parts have saved in the directory.
///
/// # Errors
/// If a part is missing or unreadable, or lacks a figure of standin or of a floor.
pub fn page(directory: &Path) -> io::Result<String> {
    let all = Samples::load(&Part::ALL, directory)?;
    let [jobs, python, pagerank, checkpoints, many, remote, tells, local, commits, scale] = &all[..] else {
        unreachable!("every part is loaded");
    };
    let sections = [
        format!("# Benchmark results\n\n{}\n", conditions(&all)),
        sections::jobs(jobs)?,
        sections::recovery(jobs)?,
        sections::python(python)?,
        sections::pagerank(pagerank)?,
        sections::large_states(checkpoints)?,
        sections::many_actors(many)?,
        sections::messages(remote, tells, local)?,
        sections::commits(commits)?,
        sections::growth(scale)?,
        METHOD.to_owned(),
    ];
    Ok(sections.join("\n"))
}

fn conditions(all: &[Samples]) -> String {
    format!(
        "`make bench` generates this page. In every table, a ratio above 1 means that standin is faster.\n\n\
         - Date: {}\n- Commit: {}\n- Machine: {}\n- Rounds: {}",
        by_part(all, |samples| samples.conditions.date.clone()),
        by_part(all, |samples| samples.conditions.commit.clone()),
        by_part(all, |samples| samples.conditions.machine.clone()),
        by_part(all, |samples| samples.rounds.to_string()),
    )
}

/// States the most common value, followed by the parts that differ, because the parts can run at different times.
fn by_part(all: &[Samples], value: impl Fn(&Samples) -> String) -> String {
    let mut groups: Vec<(String, Vec<String>)> = Vec::new();
    for samples in all {
        let (value, part) = (value(samples), samples.part.name());
        match groups.iter_mut().find(|(known, _)| *known == value) {
            Some((_, parts)) => parts.push(part),
            None => groups.push((value, vec![part])),
        }
    }
    groups.sort_by_key(|(_, parts)| std::cmp::Reverse(parts.len()));
    let (common, _) = groups.remove(0);
    groups.iter().fold(common, |text, (value, parts)| format!("{text}; {value} for {}", parts.join(", ")))
}
