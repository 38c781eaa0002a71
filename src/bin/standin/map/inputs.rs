//! The lists of values from which tasks are made: the lines of `--inputs`, and the values of `--each`.

use std::ffi::OsStr;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;

use serde::{Deserialize, Serialize};

const MAX_LIST_BYTES: usize = 1 << 30;
/// Linux limits an argument or a variable to 128 KiB.
const MAX_VALUE_BYTES: usize = 127 << 10;
/// The name of the parameter that `--inputs` provides.
pub const INPUT: &str = "input";
/// The names of the other replacements and variables.
const RESERVED: [&str; 6] = [INPUT, "stem", "index", "out", "checkpoint", "attempt"];
pub const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Many values in one allocation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InputList {
    #[serde(with = "serde_bytes")]
    bytes: Vec<u8>,
    ends: Vec<u32>,
}

impl InputList {
    pub fn read(source: impl Read, is_null_separated: bool) -> Result<Self, String> {
        let bytes = read_bounded(source)?;
        if is_null_separated { Self::of_items(&bytes) } else { Self::of_lines(&without_utf16(bytes)?) }
    }

    /// Every item counts, unchanged.
    fn of_items(bytes: &[u8]) -> Result<Self, String> {
        let mut list = Self::default();
        for (item, number) in bytes.split_inclusive(|byte| *byte == 0).zip(1..) {
            list.push(item.strip_suffix(&[0]).unwrap_or(item))
                .map_err(|why| format!("item {number}: {why}"))?;
        }
        Ok(list)
    }

    fn of_lines(bytes: &[u8]) -> Result<Self, String> {
        let (mut list, end) = (Self::default(), if bytes.contains(&b'\n') { b'\n' } else { b'\r' });
        for (line, number) in bytes.split(|byte| *byte == end).zip(1..) {
            // Lists that were concatenated have several marks.
            let mut line = line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line);
            while let Some(shorter) = line.strip_suffix(b"\r") {
                line = shorter;
            }
            if line.contains(&0) {
                return Err(format!(
                    "line {number} contains a null byte; add -0 if null bytes separate the inputs"
                ));
            } else if !line.trim_ascii().is_empty() {
                list.push(line).map_err(|why| format!("line {number}: {why}"))?;
            }
        }
        Ok(list)
    }

    pub fn push(&mut self, value: &[u8]) -> Result<(), String> {
        if value.len() > MAX_VALUE_BYTES {
            return Err(
                "it is longer than the 127 KiB that an argument can have; pass the name of a file".into()
            );
        } else if self.bytes.len() + value.len() > MAX_LIST_BYTES {
            return Err("the values exceed 1 GiB; give each task several of them".into());
        }
        self.bytes.extend_from_slice(value);
        self.ends.push(self.bytes.len() as u32);
        Ok(())
    }

    pub fn len(&self) -> usize {
        self.ends.len()
    }

    pub fn get(&self, at: usize) -> &OsStr {
        let end = |at: usize| self.ends.get(at).map_or(0, |end| *end as usize);
        OsStr::from_bytes(self.bytes.get(at.checked_sub(1).map_or(0, end)..end(at)).unwrap_or_default())
    }
}

pub fn read_bounded(source: impl Read) -> Result<Vec<u8>, String> {
    let mut bytes = vec![];
    source.take(MAX_LIST_BYTES as u64 + 1).read_to_end(&mut bytes).map_err(|e| e.to_string())?;
    if bytes.len() > MAX_LIST_BYTES {
        return Err("the list is larger than 1 GiB; split it, or check that it is the right file".into());
    }
    Ok(bytes)
}

/// Converts UTF-16 to UTF-8, and leaves other bytes alone: a file name need not be valid text.
pub fn without_utf16(bytes: Vec<u8>) -> Result<Vec<u8>, String> {
    let has_unit = |unit: [u8; 2]| bytes.as_chunks().0.contains(&unit);
    let unit: fn([u8; 2]) -> u16 = match bytes[..] {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
            return Err("it is UTF-32; save it as UTF-8".into());
        }
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        // The line end tells it from a list of single letters that null bytes separate.
        [1..=127, 0, ..] if has_unit([b'\n', 0]) => u16::from_le_bytes,
        [0, 1..=127, ..] => u16::from_be_bytes,
        _ => return Ok(bytes),
    };
    let invalid =
        || "it starts as UTF-16, but is truncated or continues otherwise; save it as UTF-8".to_owned();
    let (pairs, []) = bytes.as_chunks() else { return Err(invalid()) };
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    text.map(String::into_bytes).map_err(|_| invalid())
}

/// A name, and the values of which each task gets one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskParameter {
    pub name: String,
    pub values: InputList,
    /// Whether a task gets the value at the same position as in the previous parameter. Digests omit the default.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_further_column: bool,
}

pub fn is_reserved(name: &str) -> bool {
    RESERVED.iter().any(|reserved| reserved.eq_ignore_ascii_case(name))
}

impl TaskParameter {
    pub fn inputs(values: InputList) -> Self {
        Self { name: INPUT.into(), values, is_further_column: false }
    }

    /// Parses the value of `--each`.
    pub fn parse(option: impl AsRef<OsStr>) -> Result<Self, String> {
        let mut parts = option.as_ref().as_bytes().splitn(2, |byte| *byte == b'=');
        let name = String::from_utf8_lossy(parts.next().unwrap_or_default()).into_owned();
        let is_name = name.starts_with(|c: char| c.is_ascii_alphabetic())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        let Some(items) = parts.next().filter(|items| is_name && !items.is_empty()) else {
            return Err(
                "expected a name of letters, digits and underscores, and values, as in seed=1..20".into()
            );
        };
        if is_reserved(&name) {
            return Err(format!("`{name}` has another meaning; choose another name"));
        }
        let mut values = InputList::default();
        for item in items.split(|byte| *byte == b',') {
            match str::from_utf8(item).ok().and_then(|item| item.split_once("..")) {
                Some((first, last)) if is_number(first) && last.split("..").all(is_number) => {
                    push_range(&mut values, first, last)?;
                }
                _ => values.push(item)?,
            }
        }
        Ok(Self { name, values, is_further_column: false })
    }
}

fn is_number(text: &str) -> bool {
    text.trim_start_matches('=').parse::<f64>().is_ok_and(f64::is_finite)
}

/// A range includes both ends, and keeps leading zeros.
fn push_range(values: &mut InputList, first: &str, last: &str) -> Result<(), String> {
    const MAX_RANGE: u64 = 100_000_000;
    let ends = first.parse::<i64>().ok().zip(last.parse::<i64>().ok()).filter(|(from, to)| from <= to);
    let Some((from, to)) = ends.filter(|(from, to)| from.abs_diff(*to) < MAX_RANGE) else {
        return Err(format!(
            "{first}..{last} must go from one whole number up to another, without a step, and have at most \
             {MAX_RANGE} values; list other values with commas"
        ));
    };
    let width = if first.starts_with('0') { first.len() } else { 0 };
    (from..=to).try_for_each(|number| values.push(format!("{number:0width$}").as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(list: &InputList) -> Vec<&[u8]> {
        (0..list.len()).map(|at| list.get(at).as_bytes()).collect()
    }

    #[test]
    fn a_list_is_the_same_however_it_was_saved() {
        let utf16 = |text: &str, unit: fn(u16) -> [u8; 2]| Vec::from_iter(text.encode_utf16().flat_map(unit));
        let windows = "a b\r\n\r\n \t\r\n Grüße 😀 \r\n#c";
        let marked = format!("\u{feff}{windows}\r\n");
        let mut files = Vec::from_iter(
            [windows, &marked, &windows.replace('\r', ""), &windows.replace('\n', "")]
                .map(|it| it.as_bytes().to_vec()),
        );
        for unit in [u16::to_le_bytes, u16::to_be_bytes] {
            files.extend([utf16(windows, unit), utf16(&marked, unit)]);
        }
        for file in files {
            let list = InputList::read(&file[..], false).unwrap();
            assert_eq!(all(&list), ["a b", " Grüße 😀 ", "#c"].map(str::as_bytes), "{file:?}");
        }
        assert_eq!(InputList::read(&b""[..], false).unwrap().len(), 0);
    }

    #[test]
    fn bytes_that_are_no_text_are_kept() {
        assert_eq!(
            all(&InputList::read(&b"M\xfcller\na\rb\n"[..], false).unwrap()),
            [&b"M\xfcller"[..], b"a\rb"]
        );
        let items = InputList::read(&b"\xff\xfe\0\0 a\r\n\0"[..], true).unwrap();
        assert_eq!(all(&items), [&b"\xff\xfe"[..], b"", b" a\r\n"]);
    }

    #[test]
    fn a_list_that_cannot_be_read_exactly_is_refused_with_advice() {
        let long = vec![b'a'; MAX_VALUE_BYTES + 1];
        for (file, advice) in [
            (&b"a\0b\0"[..], "add -0"),
            (b"\xff\xfea\0b", "save it as UTF-8"),
            (b"\xff\xfe\0\0a\0\0\0", "UTF-32"),
            (&long, "line 1: it is longer"),
        ] {
            assert!(InputList::read(file, false).unwrap_err().contains(advice), "{advice}");
        }
    }

    #[test]
    fn values_are_lists_and_inclusive_ranges() {
        let parse = |text: &str| TaskParameter::parse(text).map(|it| all(&it.values).join(&b' '));
        assert_eq!(parse("seed=-1..1,7,08..10").unwrap(), b"-1 0 1 7 08 09 10");
        assert_eq!(parse("a_1=../x,a..b,k=v").unwrap(), b"../x a..b k=v");
        for bad in
            ["seed", "seed=", "=1", "a-b=1", "Out=1", "a=2..1", "a=0.1..0.5", "a=1..=3", "a=0..9999999999"]
        {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
