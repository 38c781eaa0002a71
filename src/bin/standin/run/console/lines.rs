//! Makes the output of a process safe to show beside that of others.

use std::mem;
use std::time::Duration;

use standin::identity::Token;
use tokio::time::Instant;

use super::StdStream;
use crate::screen::plain;

/// A longer line of a process continues on the next line.
const MAX_LINE_BYTES: usize = 64 * 1024;
/// A line of standard error that a process redraws is printed at most this often.
const REDRAW_INTERVAL: Duration = Duration::from_secs(1);

/// Turns the bytes of a process into prefixed lines that a terminal shows and does not interpret.
///
/// A progress bar redraws its line after a carriage return. Each of its states becomes a line.
pub(super) struct LineSplitter {
    pub(super) prefix: String,
    pub(super) stream: StdStream,
    pending: Vec<u8>,
    /// When a state of the current line was last printed. `None` until the line has a carriage return.
    redrawn: Option<Instant>,
    /// The latest state of the current line, unless it has been printed.
    skipped: String,
}

impl LineSplitter {
    pub(super) fn new(label: &str, stream: StdStream) -> Self {
        Self {
            prefix: format!("[{}] ", plain(label)),
            stream,
            pending: vec![],
            redrawn: None,
            skipped: String::new(),
        }
    }

    pub(super) fn is_within_line(&self) -> bool {
        !self.pending.is_empty() || !self.skipped.is_empty()
    }

    pub(super) fn push(&mut self, bytes: &[u8], now: Instant) -> String {
        let mut text = String::new();
        for &byte in bytes {
            // A UTF-8 character has up to three continuation bytes, which stay on its line.
            let limit = if byte & 0xc0 == 0x80 { MAX_LINE_BYTES + 3 } else { MAX_LINE_BYTES };
            match byte {
                b'\r' => text += &self.redraw(now),
                // The inner one of two progress bars has its own line, and moves the cursor back up after each state.
                b'\n' if self.stream == StdStream::Err && self.pending.ends_with(b"\x1b[A") => {
                    text += &self.redraw(now);
                }
                b'\n' => text += &self.end_line(),
                // A host pads a log with zeros if it is rotated while it is being sent.
                0 if self.stream == StdStream::Err => {}
                _ => {
                    if self.pending.len() >= limit {
                        text += &self.end_line();
                    }
                    self.pending.push(byte);
                }
            }
        }
        text
    }

    fn redraw(&mut self, now: Instant) -> String {
        self.take_state();
        // Standard output may be the job's result, so none of it is skipped.
        let is_due =
            self.stream == StdStream::Out || self.redrawn.is_none_or(|at| now >= at + REDRAW_INTERVAL);
        if !is_due || self.skipped.is_empty() {
            return String::new();
        }
        self.redrawn = Some(now);
        mem::take(&mut self.skipped)
    }

    fn end_line(&mut self) -> String {
        if self.redrawn.take().is_some() {
            self.take_state();
            return mem::take(&mut self.skipped);
        }
        let line = mem::take(&mut self.pending);
        self.prefixed(&String::from_utf8_lossy(&line))
    }

    fn take_state(&mut self) {
        let state = without_control_sequences(&String::from_utf8_lossy(&self.pending));
        self.pending.clear();
        if !state.is_empty() {
            self.skipped = self.prefixed(&state);
        }
    }

    fn prefixed(&self, line: &str) -> String {
        let columns: Vec<String> = Token::redact(line).split('\t').map(plain).collect();
        format!("{}{}\n", self.prefix, columns.join("\t"))
    }
}

/// Removes the sequences with which a progress bar sets colors, erases its line and moves the cursor.
fn without_control_sequences(text: &str) -> String {
    let mut parts = text.split("\x1b[");
    let first = parts.next();
    let rest = parts.map(|part| {
        let command = part.trim_start_matches(|c: char| c.is_ascii_digit() || ";?".contains(c));
        command.strip_prefix(|c: char| c.is_ascii_alphabetic()).unwrap_or(part)
    });
    first.into_iter().chain(rest).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_prefixed_by_line_and_stays_text() {
        let mut lines = LineSplitter::new("a\x1b", StdStream::Out);
        assert_eq!(
            lines.push(b"one\tcolumn\r\n\ntw\xc3", Instant::now()),
            "[a\\u{1b}] one\tcolumn\n[a\\u{1b}] \n"
        );
        assert_eq!(
            lines.push(b"\xb6 \x1b[2J\x08\xff\n", Instant::now()),
            "[a\\u{1b}] twö \\u{1b}[2J\\u{8}\u{fffd}\n"
        );
    }

    #[test]
    fn a_progress_bar_is_shown_before_its_line_ends_and_without_escapes() {
        let now = Instant::now();
        let later = now + REDRAW_INTERVAL;
        let mut lines = LineSplitter::new("1", StdStream::Err);
        assert_eq!(lines.push(b"\r\x1b[2K1%\r2%\r3%", now), "[1] 1%\n");
        assert_eq!(lines.push(b"\r\x1b[1;32m4%\r", later), "[1] 3%\n");
        assert_eq!(lines.push(b"\na\r\n\r\nb\r\n", later), "[1] 4%\n[1] a\n[1] \n[1] b\n");
        assert_eq!(LineSplitter::new("1", StdStream::Out).push(b"a\rb\rc\n", now), "[1] a\n[1] b\n[1] c\n");
    }

    #[test]
    fn a_nested_progress_bar_is_throttled_and_padding_is_dropped() {
        let mut lines = LineSplitter::new("1", StdStream::Err);
        let bars = "\n\r5%\x1b[A".repeat(100);
        assert_eq!(lines.push(format!("\r1%{bars}").as_bytes(), Instant::now()), "[1] 1%\n[1] 5%\n");
        assert_eq!(LineSplitter::new("1", StdStream::Err).push(b"a\0\0b\n", Instant::now()), "[1] ab\n");
    }

    #[test]
    fn a_long_line_is_split_between_characters_and_loses_nothing() {
        let long = "漢".repeat(MAX_LINE_BYTES);
        let text =
            LineSplitter::new("1", StdStream::Out).push(format!("{long}\n").as_bytes(), Instant::now());
        assert!(text.lines().all(|line| line.len() < MAX_LINE_BYTES + 8));
        assert_eq!(text.replace("[1] ", "").replace('\n', ""), long);
        let mut lines = LineSplitter::new("1", StdStream::Out);
        lines.push(&vec![0x80; 3 * MAX_LINE_BYTES], Instant::now());
        assert!(lines.pending.len() <= MAX_LINE_BYTES + 3);
    }
}
