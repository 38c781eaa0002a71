//! What reaches a terminal, or the file or program that stands for it.

use std::io::{self, ErrorKind, IsTerminal, Write};

use comfy_table::{CellAlignment, ContentArrangement, Table, presets};
use serde::Serialize;

/// Whom this is written for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Screen {
    /// Columns and rows of a terminal. None for a file or a program, which get whole lines.
    pub size: Option<(u16, u16)>,
    /// Whether colours are wanted.
    pub has_colours: bool,
}

/// What a sentence is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tone {
    Good,
    Careful,
    Bad,
}

impl Screen {
    /// Standard output.
    pub fn of_stdout() -> Self {
        let stdout = io::stdout();
        let found = stdout.is_terminal().then(|| rustix::termios::tcgetwinsize(&stdout).ok()).flatten();
        // A terminal that does not know its size says 0.
        let size =
            found.map(|size| (size.ws_col, size.ws_row)).filter(|(columns, rows)| *columns > 0 && *rows > 0);
        let is_set = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
        let is_dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
        Self { size, has_colours: stdout.is_terminal() && !is_set("NO_COLOR") && !is_dumb }
    }

    /// A sentence in the colour of what it says.
    pub fn coloured(&self, text: &str, tone: Tone) -> String {
        let colour = match tone {
            Tone::Good => 32,
            Tone::Careful => 33,
            Tone::Bad => 31,
        };
        if self.has_colours { format!("\x1b[1;{colour}m{text}\x1b[0m") } else { text.to_owned() }
    }

    /// Columns under their names, each line closed. Those of `numbers` are aligned to the right. On a terminal that is
    /// too narrow, long cells go on below themselves.
    pub fn table<const N: usize>(
        &self,
        names: [&str; N],
        numbers: &[usize],
        rows: Vec<[String; N]>,
    ) -> String {
        let mut table = Table::new();
        table.load_style(presets::NOTHING).set_header(names);
        for row in rows {
            table.add_row(row.map(|cell| plain(&cell)));
        }
        for (at, column) in table.column_iter_mut().enumerate() {
            column.set_padding((0, 2));
            if numbers.contains(&at) {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
        match self.size {
            Some((columns, _)) => {
                table.set_content_arrangement(ContentArrangement::Dynamic).set_width(columns);
            }
            None => {
                table.set_content_arrangement(ContentArrangement::Disabled);
            }
        }
        table.trim_fmt() + "\n"
    }
}

/// Users' text as a part of one line that a terminal shows and does not obey.
pub fn plain(text: &str) -> String {
    escaped(text, |c| c.escape_unicode().to_string())
}

/// A text of several lines, each of them [`plain`].
pub fn plain_lines(text: &str) -> String {
    text.lines().map(plain).collect::<Vec<_>>().join("\n")
}

/// One line of JSON that is safe to show, too.
pub fn json(value: &impl Serialize) -> Result<String, String> {
    let text =
        serde_json::to_string(value).map_err(|e| format!("cannot encode the response as JSON: {e}"))?;
    // Such characters are only in texts, where JSON has a way to write them.
    Ok(escaped(&text, |c| c.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}")).collect()))
}

fn escaped(text: &str, escape: impl Fn(char) -> String) -> String {
    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        if is_obeyed(c) { shown += &escape(c) } else { shown.push(c) }
    }
    shown
}

/// Whether a character moves the cursor, begins a command to the terminal, ends a line, or turns the direction of
/// writing.
fn is_obeyed(c: char) -> bool {
    let turns =
        matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    c.is_control() || turns || matches!(c, '\u{2028}' | '\u{2029}')
}

/// Writes to standard output. Whoever reads it may have seen enough: false then, and that is no fault.
pub fn write(text: &str) -> Result<bool, String> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Ok(()) => Ok(true),
        Err(e) if e.kind() == ErrorKind::BrokenPipe => Ok(false),
        Err(e) => Err(format!("cannot write: {e}")),
    }
}

/// How many there are of something.
pub fn count(number: u64, one: &str, many: &str) -> String {
    if number == 1 { format!("1 {one}") } else { format!("{number} {many}") }
}

/// Milliseconds, as people say them: to the second.
pub fn time(ms: u64) -> String {
    humantime::format_duration(std::time::Duration::from_secs(ms / 1000)).to_string()
}

/// A number of bytes, with a decimal unit.
pub fn size(bytes: u64) -> String {
    indicatif::DecimalBytes(bytes).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::FILE;

    #[test]
    fn users_text_is_shown_and_not_obeyed() {
        assert_eq!(
            plain("äpfel/\x1b[2J\r\n\u{9b}31m\u{202e}gpj"),
            r"äpfel/\u{1b}[2J\u{d}\u{a}\u{9b}31m\u{202e}gpj"
        );
        assert_eq!(plain_lines("one\n\ttwo"), "one\n\\u{9}two");
        let text = json(&"\x1b[2J\u{9b}\u{202e}ä").unwrap();
        assert_eq!(text, r#""\u001b[2J\u009b\u202eä""#);
        assert_eq!(serde_json::from_str::<String>(&text).unwrap(), "\x1b[2J\u{9b}\u{202e}ä");
    }

    #[test]
    fn a_table_stays_a_table_with_any_name() {
        let rows = || vec![["a\nb".to_owned(), "7".to_owned()], ["漢字".to_owned(), "1234".to_owned()]];
        let text = FILE.table(["NAME", "COUNT"], &[1], rows());
        assert_eq!(text, "NAME     COUNT\na\\u{a}b      7\n漢字      1234\n");
        let narrow = Screen { size: Some((12, 24)), has_colours: false };
        let text = narrow.table(["NAME", "COUNT"], &[1], rows());
        assert!(text.lines().count() > 3 && text.lines().all(|line| line.chars().count() <= 12), "{text}");
    }

    #[test]
    fn colours_are_for_terminals() {
        assert_eq!(FILE.coloured("no", Tone::Bad), "no");
        let terminal = Screen { size: None, has_colours: true };
        assert_eq!(terminal.coloured("no", Tone::Bad), "\x1b[1;31mno\x1b[0m");
    }
}
