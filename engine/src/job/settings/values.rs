//! Parses the values of settings. All three sources use the same parsers, so they accept the same spellings.

use serde::de::Error;
use serde::{Deserialize, Deserializer};
use std::collections::BTreeMap;
use std::time::Duration;

use crate::actor::Copies;
use crate::limits::MAX_MEMBERS;
use crate::peer::Timing;

/// The type of a setting.
pub(super) trait SettingValue: Sized {
    /// Parses a text that has been [trimmed](bare). The error says what was expected.
    fn read(text: &str) -> Result<Self, String>;
}

impl SettingValue for String {
    fn read(text: &str) -> Result<Self, String> {
        Ok(text.to_owned())
    }
}

impl SettingValue for Vec<String> {
    fn read(text: &str) -> Result<Self, String> {
        Ok(entries(&[text.to_owned()]))
    }
}

impl SettingValue for usize {
    fn read(text: &str) -> Result<Self, String> {
        text.parse().map_err(|_| format!("expected a whole number from 1 to {MAX_MEMBERS}"))
    }
}

impl SettingValue for u64 {
    fn read(text: &str) -> Result<Self, String> {
        text.parse().map_err(|_| "expected a whole number, such as a build number".into())
    }
}

impl SettingValue for bool {
    fn read(text: &str) -> Result<Self, String> {
        match text.to_ascii_lowercase().as_str() {
            "true" | "1" | "yes" | "on" => Ok(true),
            "false" | "0" | "no" | "off" => Ok(false),
            _ => Err("expected true or false".into()),
        }
    }
}

impl SettingValue for Duration {
    fn read(text: &str) -> Result<Self, String> {
        // Two numbers in a row, as in "1 30s", would be read as one.
        let words: Vec<&str> = text.split_whitespace().collect();
        let is_split = words.iter().zip(words.iter().skip(1)).any(|(before, after)| {
            before.ends_with(|c: char| c.is_ascii_digit()) && after.starts_with(|c: char| c.is_ascii_digit())
        });
        let parsed = humantime::parse_duration(text).ok().filter(|_| !is_split);
        parsed.ok_or_else(|| "expected a duration with a unit, such as 25s, 2m or 1h".into())
    }
}

impl SettingValue for Timing {
    fn read(text: &str) -> Result<Self, String> {
        match text.to_ascii_lowercase().as_str() {
            "lan" => Ok(Self::lan()),
            "wan" => Ok(Self::wan()),
            _ => Err("expected lan or wan".into()),
        }
    }
}

impl SettingValue for Copies {
    fn read(text: &str) -> Result<Self, String> {
        let parsed = text.to_ascii_lowercase().parse();
        parsed.map_err(|_| "expected a number of copies, such as 2, or majority".into())
    }
}

impl SettingValue for BTreeMap<String, u16> {
    fn read(text: &str) -> Result<Self, String> {
        let resource = |entry: &str| {
            let (name, count) = entry.split_once('=').filter(|(name, _)| !name.trim().is_empty())?;
            Some((name.trim().to_owned(), count.trim().parse::<u16>().ok()?))
        };
        let mut all = Self::new();
        for entry in text.split(',').filter(|entry| !entry.trim().is_empty()) {
            let (name, count) =
                resource(entry).ok_or("expected names with counts of up to 65535, such as gpu=2,disk=1")?;
            if all.insert(name.clone(), count).is_some() {
                return Err(format!("the resource {name} is listed twice"));
            }
        }
        Ok(all)
    }
}

/// Removes surrounding whitespace and quotes. `docker run --env-file` and `set` on Windows keep the quotes of a value.
pub(super) fn bare(text: &str) -> &str {
    let text = text.trim();
    let within = |quote: char| text.strip_prefix(quote)?.strip_suffix(quote).filter(|t| !t.contains(quote));
    within('"').or_else(|| within('\'')).map_or(text, str::trim)
}

/// Splits the entries of a list further, at commas, semicolons and whitespace, and removes repetitions.
pub(super) fn entries(list: &[String]) -> Vec<String> {
    let joined = list.join(",");
    let mut seen = std::collections::BTreeSet::new();
    let all = bare(&joined).split(|c: char| matches!(c, ',' | ';') || c.is_whitespace()).map(bare);
    all.filter(|entry| !entry.is_empty() && seen.insert(*entry)).map(str::to_owned).collect()
}

/// Whether the value of an optional address disables it.
pub(super) fn is_off(text: &str) -> bool {
    ["off", "false", "no", "none"].iter().any(|off| text.eq_ignore_ascii_case(off))
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a single value: a string, a whole number, true or false")]
enum FileScalar {
    Text(String),
    Number(i64),
    Flag(bool),
}

/// Reads a value of the file, with or without quotes. An empty string counts as unset.
pub(super) fn in_file<'de, D: Deserializer<'de>, T: SettingValue>(from: D) -> Result<Option<T>, D::Error> {
    let text = match Option::<FileScalar>::deserialize(from)? {
        Some(FileScalar::Text(text)) => text,
        Some(FileScalar::Number(number)) => number.to_string(),
        Some(FileScalar::Flag(flag)) => flag.to_string(),
        None => String::new(),
    };
    Some(bare(&text)).filter(|text| !text.is_empty()).map(T::read).transpose().map_err(D::Error::custom)
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a list of strings, such as [\"worker-1\", \"worker-2:7400\"]")]
enum FileList {
    Many(Vec<String>),
    One(String),
}

/// Reads a list of the file: an array, or one string as in the environment.
pub(super) fn list_in_file<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    Ok(match FileList::deserialize(from)? {
        FileList::Many(all) => all,
        FileList::One(text) => vec![text],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_needs_a_unit() {
        let seconds = |text| Duration::read(text).map(|time| time.as_secs());
        assert_eq!(["25s", "2m", "1m 30s", "2 min", "0s"].map(seconds), [25, 120, 90, 120, 0].map(Ok));
        for wrong in ["25", "-5s", "1:30", "1 30s", "s", "soon", "99999999999999999999h"] {
            assert!(seconds(wrong).unwrap_err().contains("25s"), "{wrong}");
        }
    }

    #[test]
    fn lists_may_use_any_common_separator() {
        for list in ["a,b", "a b", "a;b", " a,\r\n b,\n", "\"a,b\"", "'a' 'b'", "\"a\",\"b\"", "a,b,a"] {
            let split_by_clap: Vec<String> = list.split(',').map(str::to_owned).collect();
            assert_eq!(entries(&split_by_clap), ["a", "b"], "{list:?}");
        }
    }

    #[test]
    fn resources_are_named_once() {
        let read = <BTreeMap<String, u16>>::read;
        assert_eq!(read("gpu = 2, disk=1,").unwrap(), [("gpu".into(), 2), ("disk".into(), 1)].into());
        for wrong in ["gpu", "gpu=-1", "gpu=65536", "=1", "gpu=1 disk=1", "gpu=1,gpu=2"] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
