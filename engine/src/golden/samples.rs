//! Samples against what is kept of them.

use serde::{Serialize, de::DeserializeOwned};
use std::collections::BTreeMap;
use std::fmt::Debug;

use crate::golden::look::Seen;
use crate::golden::{NEXT, RELEASES, SampleSink, read, write};

const FILE: &str = "values.txt";

/// Compares samples as they come, and remembers what is wrong.
pub(crate) struct Samples {
    release: &'static str,
    kept: BTreeMap<&'static str, Option<BTreeMap<String, Vec<u8>>>>,
    made: BTreeMap<&'static str, Vec<(String, Vec<u8>)>>,
    pub(super) seen: Seen,
    faults: Vec<String>,
}

impl Samples {
    pub(super) fn new() -> Self {
        let kept = |release| (release, read(release, FILE).map(|file| parse(&file)));
        Self {
            release: RELEASES[0],
            kept: RELEASES.iter().copied().map(kept).collect(),
            made: BTreeMap::new(),
            seen: Seen::default(),
            faults: vec![],
        }
    }

    /// Something that every later version reads, and may write in another way.
    pub(crate) fn read_only(
        &mut self,
        name: &str,
        make: impl FnOnce() -> Vec<u8>,
        reads: impl FnOnce(&[u8]) -> bool,
    ) -> Vec<u8> {
        let kept = self.kept[self.release].as_ref().map(|kept| kept.get(name).cloned());
        if kept == Some(None) {
            self.fault(name, "is not in the file; a new value needs a new level: see src/golden/mod.rs");
        }
        let bytes = kept.flatten().unwrap_or_else(make);
        if !reads(&bytes) {
            self.fault(name, "is not read as what it was");
        }
        let made = self.made.entry(self.release).or_default();
        if made.iter().any(|(other, _)| other == name) {
            self.fault(name, "is there twice");
        } else {
            made.push((name.to_owned(), bytes.clone()));
        }
        bytes
    }

    /// Messages that only peers of one earlier release sent to each other, and that were never stored.
    pub(crate) fn retired(&mut self, names: &[&str]) {
        let made = self.made.entry(self.release).or_default();
        made.extend(names.iter().map(|name| ((*name).to_owned(), vec![])));
    }

    /// Something that several samples have to do together.
    pub(crate) fn expect(&mut self, what: &str, holds: bool) {
        if !holds {
            self.fault(what, "does not hold");
        }
    }

    fn fault(&mut self, name: &str, what: &str) {
        self.faults.push(format!("{} of {}: {name} {what}", FILE, self.release));
    }

    /// All that is wrong. Writes the files that are missing, if nothing is.
    pub(super) fn finish(mut self) -> Vec<String> {
        for &release in RELEASES {
            self.release = release;
            let made = self.made.remove(release).unwrap_or_default();
            let Some(kept) = self.kept.remove(release).flatten() else {
                if self.faults.is_empty() {
                    let line = |(name, bytes): &(String, Vec<u8>)| format!("{name}: {}\n", hex(bytes));
                    write(release, FILE, made.iter().map(line).collect::<String>().as_bytes());
                }
                continue;
            };
            for name in kept.keys().filter(|name| !made.iter().any(|(made, _)| made == *name)) {
                self.fault(name, "has no sample any more");
            }
        }
        self.faults
    }
}

impl SampleSink for Samples {
    fn since(&mut self, release: &'static str) {
        assert!(RELEASES.contains(&release), "{release} has no folder");
        assert_ne!(release, NEXT, "a new value needs a new level, or a reason why it needs none");
        self.release = release;
    }

    fn without_level(&mut self, _reason: &str) {
        self.release = NEXT;
    }

    fn value<T>(&mut self, name: &str, value: T)
    where
        T: Serialize + DeserializeOwned + PartialEq + Debug,
    {
        self.seen.note(&value);
        let written = rmp_serde::to_vec(&value).unwrap();
        self.bytes(name, written, |bytes| {
            crate::msgpack::from_slice::<T>(bytes).is_ok_and(|read| read == value)
        });
    }

    fn values<T>(&mut self, name: &str, values: impl IntoIterator<Item = T>)
    where
        T: Serialize + DeserializeOwned + PartialEq + Debug,
    {
        for (n, value) in (1..).zip(values) {
            self.value(&format!("{name} {n}"), value);
        }
    }

    fn frames<T: Serialize + DeserializeOwned>(&mut self, name: &str, values: impl IntoIterator<Item = T>) {
        for (n, value) in (1..).zip(values) {
            self.seen.note(&value);
            let again = |bytes: &[u8]| {
                let read = crate::msgpack::from_slice::<T>(bytes);
                read.is_ok_and(|read| rmp_serde::to_vec(&read).unwrap() == bytes)
            };
            self.bytes(&format!("{name} {n}"), rmp_serde::to_vec(&value).unwrap(), again);
        }
    }

    fn named<T>(&mut self, name: &str, values: impl IntoIterator<Item = T>)
    where
        T: Serialize + DeserializeOwned + PartialEq + Debug,
    {
        for (n, value) in (1..).zip(values) {
            self.seen.note(&value);
            let written = rmp_serde::to_vec_named(&value).unwrap();
            let reads = |bytes: &[u8]| crate::msgpack::from_slice::<T>(bytes).is_ok_and(|read| read == value);
            self.bytes(&format!("{name} {n}"), written, reads);
        }
    }

    fn bytes(&mut self, name: &str, written: Vec<u8>, reads: impl FnOnce(&[u8]) -> bool) {
        let kept = self.read_only(name, || written.clone(), reads);
        if kept != written {
            let (kept, written) = (hex(&kept), hex(&written));
            self.fault(name, &format!("is written in another way:\n  before {kept}\n  now    {written}"));
        }
    }

    fn note(&mut self, value: &impl Serialize) {
        self.seen.note(value);
    }
}

fn parse(file: &[u8]) -> BTreeMap<String, Vec<u8>> {
    let line = |line: &str| {
        let (name, hex) = line.rsplit_once(": ").expect("a name and bytes");
        let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        (name.to_owned(), (0..hex.len()).step_by(2).map(byte).collect())
    };
    str::from_utf8(file).unwrap().lines().map(line).collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
