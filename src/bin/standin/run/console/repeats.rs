//! Shows an error once, although every process and every attempt prints it. This module has no I/O.
//!
//! A line that another attempt has printed is held back for a moment. If its process then exits with an error, the held
//! lines are the end of that error, and are dropped. No other line is delayed, and no other line is lost.

use std::collections::{BTreeMap, HashMap};
use std::hash::BuildHasher;
use std::time::Duration;

use tokio::time::Instant;

/// A program that has printed its error still leaves the cluster, and a host reports the exit a little later.
const HOLD_TIME: Duration = Duration::from_secs(3);
const MAX_HELD_BYTES: usize = 64 * 1024;
const REMEMBERED_LINES: usize = 4096;

/// The standard error of one attempt of one process.
#[derive(Debug, Clone, Copy)]
pub struct ErrorSource {
    pub attempt: u64,
    /// The length of the label with which each line starts.
    pub prefix_bytes: usize,
}

impl ErrorSource {
    /// The line without its label, and without the paths of working directories, which contain the host's name.
    pub fn content(self, line: &str) -> String {
        let words = line.get(self.prefix_bytes..).unwrap_or(line).split_inclusive(' ');
        words
            .map(|word| {
                word.split_once("/work/")
                    .and_then(|(_, rest)| rest.split_once("/files/"))
                    .map_or(word, |(_, name)| name)
            })
            .collect()
    }
}

#[derive(Default)]
pub struct RepeatFilter {
    /// The attempt that has first printed a line, by the line's hash.
    shown: HashMap<u64, u64>,
    /// The lines of each attempt that are held back, and since when.
    held: BTreeMap<u64, (Instant, String)>,
}

impl RepeatFilter {
    /// Takes whole lines, and returns those to print now.
    pub fn push(&mut self, source: ErrorSource, text: &str, now: Instant) -> String {
        let mut printed = String::new();
        for line in text.split_inclusive('\n') {
            if self.shown.len() >= REMEMBERED_LINES {
                self.shown.clear();
            }
            let hash = self.shown.hasher().hash_one(source.content(line));
            let is_repeated = *self.shown.entry(hash).or_insert(source.attempt) != source.attempt;
            let (_, held) = self.held.entry(source.attempt).or_insert((now, String::new()));
            held.push_str(line);
            if !is_repeated || held.len() > MAX_HELD_BYTES {
                printed += &self.end(source, false);
            }
        }
        printed
    }

    pub fn end(&mut self, source: ErrorSource, is_error: bool) -> String {
        self.held.remove(&source.attempt).filter(|_| !is_error).map(|(_, lines)| lines).unwrap_or_default()
    }

    /// Without a time, all lines are due.
    pub fn take_due(&mut self, now: Option<Instant>) -> String {
        let due = self.held.extract_if(.., |_, (since, _)| now.is_none_or(|now| now >= *since + HOLD_TIME));
        due.map(|(_, (_, lines))| lines).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_repeated_error_at_the_end_of_a_failed_process_is_dropped() {
        let [a, b, c, d] = [0, 1, 2, 3].map(|attempt| ErrorSource { attempt, prefix_bytes: 2 });
        let (mut filter, now) = (RepeatFilter::default(), Instant::now());
        assert_eq!(filter.push(a, "a x\na x\na error\n", now), "a x\na x\na error\n");
        assert_eq!(filter.push(b, "b x\nb own\nb error\n", now), "b x\nb own\n");
        assert_eq!(filter.push(c, "c error\n", now) + &filter.push(d, "d error\n", now), "");
        assert_eq!([filter.end(b, true), filter.end(c, false)], ["", "c error\n"]);
        assert_eq!([now, now + HOLD_TIME].map(|now| filter.take_due(Some(now))), ["", "d error\n"]);
        let [on_a, on_b] =
            ["a", "b"].map(|host| a.content(&format!("a File /{host}/work/1/set-2/files/job.py, line 3")));
        assert_eq!([on_a, on_b], ["File job.py, line 3"; 2]);
    }
}
