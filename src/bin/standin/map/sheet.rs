//! Reads a sample sheet: a table with a header, as spreadsheets save it. Each row is a task.

use std::io::Read;

use csv::{ByteRecord, Reader, ReaderBuilder};

use super::inputs::{BYTE_ORDER_MARK, InputList, TaskParameter, is_reserved, read_bounded, without_utf16};

/// Of those that split the header, the last one that gives the most columns counts.
const DELIMITERS: [u8; 3] = *b",;\t";
/// Each one becomes a variable of every task.
const MAX_COLUMNS: usize = 1000;

pub struct SampleSheet {
    pub columns: Vec<TaskParameter>,
    /// What the user may not expect, such as a column with another name than its heading.
    pub notices: Vec<String>,
}

fn reader(bytes: &[u8], delimiter: u8) -> Reader<&[u8]> {
    ReaderBuilder::new().delimiter(delimiter).has_headers(false).flexible(true).from_reader(bytes)
}

fn is_blank(field: &[u8]) -> bool {
    field.trim_ascii().is_empty()
}

fn rows(bytes: &[u8], delimiter: u8) -> impl Iterator<Item = csv::Result<ByteRecord>> {
    reader(bytes, delimiter)
        .into_byte_records()
        .filter(|row| !row.as_ref().is_ok_and(|row| row.iter().all(is_blank)))
}

fn has_line_break(field: &[u8]) -> bool {
    field.trim_ascii_end().iter().any(|byte| b"\r\n".contains(byte))
}

/// Whether a field with a line break is quoted as a spreadsheet does it. `file` starts with its row.
///
/// A stray quote is not closed at the end of a field, unless it is a ditto mark, which a delimiter follows.
fn is_quoted_on_purpose(field: &[u8], file: &[u8], delimiter: u8) -> bool {
    let parts = Vec::from_iter(field.split(|byte| *byte == b'"'));
    let quoted = [b"\"", &parts.join(&b"\"\""[..])[..], b"\""].concat();
    field.first() != Some(&delimiter) && file.windows(quoted.len()).any(|text| text == quoted)
}

/// Excel names its delimiter in a first line if that is not the usual one.
fn split_delimiter(bytes: &[u8]) -> (u8, &[u8]) {
    if let [b's', b'e', b'p', b'=', delimiter, rest @ ..] = bytes
        && matches!(rest, [b'\r' | b'\n', ..])
    {
        return (*delimiter, rest);
    }
    let columns = |delimiter: &u8| {
        let header = rows(bytes, *delimiter).next().and_then(Result::ok).unwrap_or_default();
        // A single column may have any of them in its values.
        (header.len(), header.len() == 1 && *delimiter == b',')
    };
    (DELIMITERS.into_iter().max_by_key(columns).unwrap_or(b','), bytes)
}

/// A name for a replacement and a variable.
fn column_name(heading: &str, at: usize) -> String {
    let words =
        heading.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').filter(|word| !word.is_empty());
    match Vec::from_iter(words).join("_") {
        name if name.is_empty() => format!("column{}", at + 1),
        name if !name.starts_with(|c: char| c.is_ascii_alphabetic()) => format!("column{name}"),
        name if is_reserved(&name) => name + "_",
        name => name,
    }
}

impl SampleSheet {
    pub fn read(source: impl Read) -> Result<Self, String> {
        let bytes = read_bounded(source)?;
        if bytes.starts_with(b"PK\x03\x04") || bytes.starts_with(b"\xd0\xcf\x11\xe0") {
            return Err("it is a workbook; save it as CSV".into());
        }
        let bytes = without_utf16(bytes)?;
        if bytes.contains(&0) {
            return Err("it is not a text file; save it as CSV".into());
        }
        let (delimiter, bytes) = split_delimiter(bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&bytes));
        let mut rows = rows(bytes, delimiter);
        let header = rows.next().ok_or("it has no header")?.map_err(|e| e.to_string())?;
        if header.len() > MAX_COLUMNS {
            return Err(format!("it has more than {MAX_COLUMNS} columns"));
        }
        let required =
            Vec::from_iter(&header).into_iter().rposition(|it| !is_blank(it)).map_or(0, |last| last + 1);
        let mut lists = vec![InputList::default(); header.len()];
        let mut first_with_lines = None;
        for (row, number) in rows.zip(2_u64..) {
            let row = row.map_err(|e| e.to_string())?;
            if row.len() < required || !row.iter().skip(header.len()).all(is_blank) {
                return Err(format!(
                    "row {number} has {} fields, but the header has {required}; check its delimiters and quotes",
                    row.len()
                ));
            }
            let rest = row.position().and_then(|start| bytes.get(start.byte() as usize..)).unwrap_or(bytes);
            for field in row.iter().filter(|field| has_line_break(field)) {
                if !is_quoted_on_purpose(field, rest, delimiter) {
                    return Err(format!(
                        "row {number} has a stray quote, which hides the next rows; remove it"
                    ));
                }
                first_with_lines.get_or_insert(number);
            }
            for (at, list) in lists.iter_mut().enumerate() {
                list.push(row.get(at).unwrap_or_default()).map_err(|why| format!("row {number}: {why}"))?;
            }
        }
        let mut sheet = Self::of_columns(&header, lists)?;
        sheet
            .notices
            .extend(first_with_lines.map(|row| format!("row {row} has a quoted cell with several lines")));
        Ok(sheet)
    }

    fn of_columns(header: &ByteRecord, lists: Vec<InputList>) -> Result<Self, String> {
        let (mut columns, mut renamed) = (Vec::<TaskParameter>::new(), vec![]);
        for (at, (heading, values)) in header.iter().zip(lists).enumerate() {
            if is_blank(heading) && (0..values.len()).all(|row| values.get(row).is_empty()) {
                continue;
            }
            let heading = String::from_utf8_lossy(heading.trim_ascii());
            let name = column_name(&heading, at);
            if columns.iter().any(|other| other.name.eq_ignore_ascii_case(&name)) {
                return Err(format!("two columns have the name {name}; rename one"));
            }
            renamed.extend((name != heading).then(|| format!("\"{heading}\" is {{{name}}}")));
            columns.push(TaskParameter { name, values, is_further_column: !columns.is_empty() });
        }
        Ok(Self {
            columns,
            notices: Vec::from_iter(
                (!renamed.is_empty()).then(|| format!("the column {}", renamed.join(", "))),
            ),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(file: &[u8]) -> Result<String, String> {
        let column = |it: &TaskParameter| {
            let values =
                Vec::from_iter((0..it.values.len()).map(|row| it.values.get(row).display().to_string()));
            format!("{}={}", it.name, values.join("|"))
        };
        SampleSheet::read(file).map(|sheet| Vec::from_iter(sheet.columns.iter().map(column)).join(" "))
    }

    #[test]
    fn a_sheet_is_the_same_however_it_was_saved() {
        let text = "Sample ID|index|\n007|\"a,;\t\"\"b\"|\n||\n\n\u{e9}||\n";
        for delimiter in [",", ";", "\t"] {
            for end in ["\n", "\r\n", "\r"] {
                let text = text.replace('|', delimiter).replace('\n', end);
                let marked = format!("\u{feff}{text}");
                let utf16 = Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes));
                let hinted = format!("sep={delimiter}{end}{}", text.trim_end_matches(end));
                for file in [text.into_bytes(), marked.into_bytes(), utf16, hinted.into_bytes()] {
                    assert_eq!(table(&file).unwrap(), "Sample_ID=007|\u{e9} index_=a,;\t\"b|", "{file:?}");
                }
            }
        }
        assert_eq!(table(b",x\n0,a;b\n").unwrap(), "column1=0 x=a;b");
        assert_eq!(table(b"x,y\n0,\"a, \"\"b\"\"\nc\"\n").unwrap(), "x=0 y=a, \"b\"\nc");
    }

    #[test]
    fn a_sheet_whose_values_could_end_in_the_wrong_column_is_refused() {
        for (file, advice) in [
            ("a,b\n1,2\n1,2,3\n", "row 3 has 3 fields"),
            ("a,b\n\"1,2\n3,4\n", "row 2 has 1 fields"),
            ("a,b\n1,\"2\n3,4\n", "row 2 has a stray quote"),
            ("a\tb\tc\n1\t\"\t2\n3\t\"\t4\n", "row 2 has a stray quote"),
            ("a,b,c\n1,2,\"3\n4,5\n", "row 2 has a stray quote"),
            ("a,A\n", "two columns"),
            ("PK\x03\x04", "workbook"),
            ("", "no header"),
        ] {
            assert!(table(file.as_bytes()).unwrap_err().contains(advice), "{advice}");
        }
    }
}
