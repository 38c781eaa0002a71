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
ratios, and can differ from the ratio of the medians.
[Benchmarks](README.md) describes each workload, and how to print every contender with its spread.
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
         - Date: {}\n- Machine: {}\n- Rounds: {}{}",
        by_part(all, |samples| samples.conditions.date.clone()),
        by_part(all, |samples| samples.conditions.machine.clone()),
        by_part(all, |samples| samples.rounds.to_string()),
        other_commits(all),
    )
}

/// Names the parts that have measured other code than most. The samples have the commits themselves.
fn other_commits(all: &[Samples]) -> String {
    let groups = grouped(all, |samples| samples.conditions.commit.clone());
    let parts = Vec::from_iter(groups.into_iter().skip(1).flat_map(|(_, parts)| parts));
    if parts.is_empty() { String::new() } else { format!("\n- From another commit: {}", parts.join(", ")) }
}

/// States the most common value, followed by the parts that differ, because the parts can run at different times.
fn by_part(all: &[Samples], value: impl Fn(&Samples) -> String) -> String {
    let mut groups = grouped(all, value);
    let (common, _) = groups.remove(0);
    groups.iter().fold(common, |text, (value, parts)| format!("{text}; {value} for {}", parts.join(", ")))
}

/// Returns each value with the names of its parts, the most common value first.
fn grouped(all: &[Samples], value: impl Fn(&Samples) -> String) -> Vec<(String, Vec<String>)> {
    let mut groups: Vec<(String, Vec<String>)> = Vec::new();
    for samples in all {
        let (value, part) = (value(samples), samples.part.name());
        match groups.iter_mut().find(|(known, _)| *known == value) {
            Some((_, parts)) => parts.push(part),
            None => groups.push((value, vec![part])),
        }
    }
    groups.sort_by_key(|(_, parts)| std::cmp::Reverse(parts.len()));
    groups
}
