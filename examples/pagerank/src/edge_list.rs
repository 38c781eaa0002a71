//! An edge list as people save it: the names of two nodes in each line, between tabs, commas, semicolons or spaces.
//!
//! The file is input from outside: every line, name and count has a bound, and whatever breaks one is an error that
//! names the line.

use csv_core::{ReadRecordResult, Reader, ReaderBuilder};
use encoding_rs::Encoding;

use crate::graph::{Graph, GraphError, Nodes};
use crate::headings;
use crate::text::Text;

/// Most bytes of a line's names.
pub const MAX_LINE_BYTES: usize = 4096;
const MAX_COLUMNS: usize = 64;
/// As much of the file tells how it is written.
const HEAD_BYTES: usize = 1 << 16;
/// What can stand between two names. Of two that fit equally well the first one is it.
const DELIMITERS: [u8; 4] = *b"\t;, ";
/// What was read of a file so far.
#[derive(Default)]
pub struct EdgeList {
    told: Option<&'static Encoding>,
    /// Until it is known how the file is written.
    head: Vec<u8>,
    rows: Option<Rows>,
    nodes: Nodes,
    first: Option<FirstRow>,
    /// The columns of the two nodes, where the first line names more than these.
    ends: Option<(usize, usize)>,
    remarks: Vec<String>,
    has_weights: bool,
    has_spaces_in_names: bool,
    /// The first line with a space in place of the tab that others have.
    spaced: Option<u64>,
}

/// Whether this is an edge or the columns' headings is known in the end.
struct FirstRow {
    line: u64,
    from: String,
    to: String,
    /// It has words where others have a weight, if they have one.
    has_more: bool,
}

const TOO_MANY: &str = "has more than the two nodes of an edge and a weight: remove the other columns, and separate \
                        names that contain spaces with tabs";
const ONE_COLUMN: &str = "has one column, and an edge needs two: `from<TAB>to`";

impl EdgeList {
    /// Of a file that is in this encoding, unless it says itself in which.
    pub fn new(told: Option<&'static Encoding>) -> Self {
        Self { told, ..Self::default() }
    }

    /// Takes in the next piece of the file.
    ///
    /// # Errors
    /// [`GraphError`] names the first line that is no edge.
    pub fn push(&mut self, piece: &[u8]) -> Result<(), GraphError> {
        if self.rows.is_some() {
            return self.read(piece, false);
        }
        self.head.extend_from_slice(piece);
        if self.head.len() < HEAD_BYTES { Ok(()) } else { self.read_head(false) }
    }

    /// The graph, once the whole file was taken in.
    ///
    /// # Errors
    /// As for the pieces before.
    pub fn finish(mut self) -> Result<Graph, GraphError> {
        if self.rows.is_none() {
            self.read_head(true)?
        } else {
            self.read(&[], true)?
        }
        if let Some(line) = self.spaced.filter(|_| self.has_spaces_in_names) {
            return Err(GraphError::problem(ONE_COLUMN).in_line(line));
        }
        let mut remarks = std::mem::take(&mut self.remarks);
        if let Some(first) = self.first.take() {
            if first.has_more && !self.has_weights {
                return Err(GraphError::problem(TOO_MANY).in_line(first.line));
            }
            if first.has_more || first.is_heading(&self.nodes) {
                remarks.push(format!("the first line names the columns: {}, {}", first.from, first.to));
                if headings::ends(&[&first.from, &first.to]) == Some((1, 0)) {
                    self.nodes.reverse();
                }
            } else {
                self.nodes.add(&first.from, &first.to)?;
            }
        }
        if self.has_weights {
            remarks.push("weights are not used: all edges of a node have equal weight".to_owned());
        }
        self.nodes.finish(remarks)
    }

    fn read_head(&mut self, is_last: bool) -> Result<(), GraphError> {
        let head = std::mem::take(&mut self.head);
        let (mut text, mut sample) = (Text::beginning_with(&head, self.told), Vec::new());
        // What is wrong with it is told when it is read.
        drop(text.decode(&head, is_last, &mut sample));
        // A line that goes on behind the sample may have its delimiter there.
        if let Some(end) = sample.iter().rposition(|byte| matches!(byte, b'\r' | b'\n')) {
            sample.truncate(end + 1);
        }
        self.rows = Some(Rows::like(&sample, Text::beginning_with(&head, self.told)));
        self.read(&head, is_last)
    }

    fn read(&mut self, piece: &[u8], is_last: bool) -> Result<(), GraphError> {
        let Some(mut rows) = self.rows.take() else { return Ok(()) };
        let mut text = Vec::new();
        let decoded = rows.text.decode(piece, is_last, &mut text);
        if rows.has_old_line_ends {
            text.iter_mut().filter(|byte| **byte == b'\r').for_each(|byte| *byte = b'\n');
        }
        let has_tabs = rows.delimiter == b'\t';
        rows.read(&text, is_last && decoded.is_ok(), &mut |line, columns| {
            self.row(line, columns, has_tabs).map_err(|error| error.in_line(line))
        })?;
        decoded.map_err(|problem| GraphError::Line { number: rows.parser.line(), problem })?;
        self.rows = Some(rows);
        Ok(())
    }

    /// One line that is neither empty nor a comment.
    fn row(&mut self, line: u64, columns: &[&str], has_tabs: bool) -> Result<(), GraphError> {
        // Names end up on a terminal, where a control character can do harm.
        if columns.iter().any(|column| column.chars().any(char::is_control)) {
            return Err(GraphError::problem(
                "has a control character in a name, or follows an unclosed quotation mark",
            ));
        }
        let is_first = self.first.is_none() && self.ends.is_none();
        if is_first && self.takes_for_headings(columns) {
            return Ok(());
        }
        let (words, nodes): (Vec<&str>, [&str; 2]);
        let columns = match columns {
            // What spreadsheets write for each other.
            ["sep="] if is_first => return Ok(()),
            // Typed by hand into a file with tabs.
            [both] if has_tabs && !is_first && both.split_whitespace().count() == 2 => {
                words = both.split_whitespace().collect();
                self.spaced = self.spaced.or(Some(line));
                &words[..]
            }
            [_, _, ..] if let Some((from, to)) = self.ends => {
                nodes = [from, to].map(|at| columns.get(at).copied().unwrap_or_default());
                &nodes[..]
            }
            _ => columns,
        };
        let [from, to, more @ ..] = columns else {
            return Err(GraphError::problem(ONE_COLUMN));
        };
        if from.is_empty() || to.is_empty() {
            return Err(GraphError::problem("has an empty name"));
        }
        self.has_spaces_in_names |= [from, to].iter().any(|name| name.contains(' '));
        let has_text = more.iter().any(|column| !is_weight(column));
        self.has_weights |= !more.is_empty() && !has_text;
        if is_first {
            let (from, to) = ((*from).to_owned(), (*to).to_owned());
            self.first = Some(FirstRow { line, from, to, has_more: has_text });
            return Ok(());
        }
        if has_text {
            return Err(GraphError::problem(TOO_MANY));
        }
        self.nodes.add(from, to)
    }

    /// Whether the first line names more columns than two, and says which of them are the nodes.
    fn takes_for_headings(&mut self, columns: &[&str]) -> bool {
        if columns.len() > 2 && !columns.iter().any(|column| is_number(column)) {
            self.ends = headings::ends(columns);
        }
        if let Some((from, to)) = self.ends {
            let (from, to) = (columns[from], columns[to]);
            self.remarks
                .push(format!("the first line names the columns: {from} and {to} are used, and no others"));
        }
        self.ends.is_some()
    }
}

impl FirstRow {
    fn is_heading(&self, others: &Nodes) -> bool {
        let names = [&self.from, &self.to];
        let is_known = |name: &&String| headings::is_known(name) && !others.contains(name);
        let are_numbers = !others.is_empty() && others.are_numbers();
        are_numbers && !names.iter().any(|name| is_number(name)) || names.iter().all(is_known)
    }
}

/// Also `0,5`, `1e-3` and dates.
pub fn is_number(text: &str) -> bool {
    text.contains(|c: char| c.is_ascii_digit())
        && text
            .chars()
            .all(|c| c.is_ascii_digit() || matches!(c, '.' | ',' | '-' | '+' | 'e' | 'E' | ':' | '%'))
}

/// A number, or what programs write where there is none.
fn is_weight(text: &str) -> bool {
    const NONE: [&str; 9] = ["", "na", "n/a", "nan", "null", "none", "inf", "-inf", "infinity"];
    is_number(text) || NONE.contains(&text.to_ascii_lowercase().as_str())
}

/// Cuts text into lines and columns.
struct Rows {
    text: Text,
    parser: Reader,
    delimiter: u8,
    /// Lines end as on very old Macs.
    has_old_line_ends: bool,
    /// The columns of the line at hand, one after the other, and where each ends.
    row: Box<[u8; MAX_LINE_BYTES + 1]>,
    ends: [usize; MAX_COLUMNS],
    filled: (usize, usize),
}

impl Rows {
    /// For a file that begins like this.
    fn like(sample: &[u8], text: Text) -> Self {
        let has_old_line_ends = sample.contains(&b'\r') && !sample.contains(&b'\n');
        let lines = sample.split(|byte| matches!(byte, b'\r' | b'\n'));
        let lines =
            lines.filter(|line| !line.trim_ascii().is_empty() && !line.trim_ascii().starts_with(b"#"));
        let mut found = [0; DELIMITERS.len()];
        for line in lines {
            for (delimiter, found) in DELIMITERS.iter().zip(&mut found) {
                *found += usize::from(line.trim_ascii().contains(delimiter));
            }
        }
        // The last of the greatest, so from behind.
        let most = DELIMITERS.into_iter().zip(found).rev().max_by_key(|(_, found)| *found);
        let delimiter = most.map_or(b'\t', |(delimiter, _)| delimiter);
        let parser = ReaderBuilder::new().delimiter(delimiter).comment(Some(b'#')).build();
        let row = Box::new([0; MAX_LINE_BYTES + 1]);
        Self { text, parser, delimiter, has_old_line_ends, row, ends: [0; MAX_COLUMNS], filled: (0, 0) }
    }

    /// Hands out each line's columns, without what is empty at the end of a line.
    fn read(
        &mut self,
        mut text: &[u8],
        is_last: bool,
        take: &mut impl FnMut(u64, &[&str]) -> Result<(), GraphError>,
    ) -> Result<(), GraphError> {
        while is_last || !text.is_empty() {
            let (bytes, columns) = self.filled;
            let (result, read, written, ended) =
                self.parser.read_record(text, &mut self.row[bytes..], &mut self.ends[columns..]);
            let has_passed_line = text[..read].ends_with(b"\n");
            let line = self.parser.line() - u64::from(has_passed_line);
            text = &text[read..];
            self.filled = (bytes + written, columns + ended);
            let problem = match result {
                ReadRecordResult::InputEmpty => continue,
                ReadRecordResult::End => return Ok(()),
                ReadRecordResult::Record => {
                    self.filled = (0, 0);
                    self.hand_out(columns + ended, line, take)?;
                    continue;
                }
                ReadRecordResult::OutputFull => {
                    "is longer than 4096 bytes, or has an unclosed quotation mark"
                }
                ReadRecordResult::OutputEndsFull => "has more than 64 columns",
            };
            return Err(GraphError::problem(problem).in_line(line));
        }
        Ok(())
    }

    fn hand_out(
        &self,
        columns: usize,
        line: u64,
        take: &mut impl FnMut(u64, &[&str]) -> Result<(), GraphError>,
    ) -> Result<(), GraphError> {
        let (mut found, mut count, mut begin) = ([""; MAX_COLUMNS], 0, 0);
        for end in &self.ends[..columns] {
            let column = std::str::from_utf8(&self.row[begin..*end]);
            let column = column.map_err(|_| GraphError::problem("is not UTF-8").in_line(line))?.trim();
            begin = *end;
            // Several spaces are one.
            if self.delimiter != b' ' || !column.is_empty() {
                found[count] = column;
                count += 1;
            }
        }
        while count > 0 && found[count - 1].is_empty() {
            count -= 1;
        }
        if count == 0 || found[0].starts_with('#') {
            return Ok(());
        }
        take(line, &found[..count])
    }
}
