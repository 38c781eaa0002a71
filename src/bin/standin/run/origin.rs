//! What the stored results of a job on hosts depend on. Each host keeps it as a line of words.

/// The default stands for a job of release ca39c9c, which has recorded nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JobOrigin {
    /// A hash of the program's arguments and variables.
    pub arguments: Option<String>,
    /// A hash of the files of `--send`.
    pub sent_files: Option<String>,
    /// A hash of the savepoint location.
    pub savepoints: Option<String>,
    /// Whether the processes count the variables among their arguments. That must not change during a job.
    pub checks_variables: bool,
}

impl JobOrigin {
    /// Ignores the words of later releases.
    pub fn parse(line: &str) -> Self {
        let value = |key: &str| line.split(' ').find_map(|word| word.strip_prefix(key)).map(str::to_owned);
        Self {
            arguments: value("arguments="),
            sent_files: value("files="),
            savepoints: value("savepoints="),
            checks_variables: value("checks-variables").is_some(),
        }
    }

    pub fn to_line(&self) -> String {
        let hashes =
            [("arguments", &self.arguments), ("files", &self.sent_files), ("savepoints", &self.savepoints)];
        let words = hashes.into_iter().filter_map(|(key, hash)| Some(format!("{key}={}", hash.as_ref()?)));
        Vec::from_iter(words.chain(self.checks_variables.then(|| "checks-variables".into()))).join(" ")
    }

    /// False if either side sends no files.
    pub fn has_other_files(&self, other: &Self) -> bool {
        self.sent_files.as_ref().zip(other.sent_files.as_ref()).is_some_and(|(own, other)| own != other)
    }

    pub fn shares_savepoints(&self, other: &Self) -> bool {
        self.savepoints.is_some() && self.savepoints == other.savepoints
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_stays_readable() {
        const GOLDEN: &str = "arguments=1 files=2 savepoints=3 checks-variables";
        assert_eq!(JobOrigin::parse(&format!("{GOLDEN} later=4")).to_line(), GOLDEN);
        assert_eq!(JobOrigin::parse(""), JobOrigin::default());
    }
}
