//! The raw results of one part, and their file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

use serde::{Deserialize, Serialize};

use crate::{Conditions, Figures, Measure, Part};

/// The contender that the others are compared with.
pub const STANDIN: &str = "standin";

/// A size of the workload, or another count, that the results page states.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Parameter {
    TinyTasks,
    JobRounds,
    ShuffleMib,
    SlowTasks,
    Fits,
    FailedRuns,
    Nodes,
    Supersteps,
    StateMib,
    Actors,
    Voters,
}

/// Everything that one run of a part has measured.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Samples {
    pub part: Part,
    pub conditions: Conditions,
    pub rounds: usize,
    pub parameters: BTreeMap<Parameter, u64>,
    /// Names and versions of the contenders that `Cargo.lock` does not pin.
    pub versions: Vec<String>,
    /// The values by the measure's key, and then by contender.
    pub figures: BTreeMap<String, BTreeMap<String, Figures>>,
}

impl Samples {
    /// Starts a run without any values.
    pub fn new(part: Part, rounds: usize, parameters: &[(Parameter, u64)]) -> Self {
        let (conditions, parameters) = (Conditions::current(), parameters.iter().copied().collect());
        Self { part, conditions, rounds, parameters, versions: Vec::new(), figures: BTreeMap::new() }
    }

    pub fn add(&mut self, key: &str, contender: &str, value: f64) {
        let contenders = self.figures.entry(key.to_owned()).or_default();
        contenders.entry(contender.to_owned()).or_default().0.push(value);
    }

    /// Attributes the values of a run to standin. This is for measures that need a separate process.
    pub fn attribute_to_standin(&mut self, run: &str) {
        for contenders in self.figures.values_mut() {
            if let Some(figures) = contenders.remove(run) {
                contenders.insert(STANDIN.to_owned(), figures);
            }
        }
    }

    pub fn get(&self, measure: Measure, contender: &str) -> Option<&Figures> {
        self.figures.get(measure.key)?.get(contender)
    }

    /// The contenders that have values for the measure, with the best median first.
    pub fn ranking(&self, measure: Measure) -> Vec<(&str, &Figures)> {
        let all = self.figures.get(measure.key).into_iter().flatten();
        let mut all = Vec::from_iter(all.map(|(contender, figures)| (contender.as_str(), figures)));
        all.sort_by(|(_, a), (_, b)| a.median().total_cmp(&b.median()));
        if measure.is_more_better {
            all.reverse();
        }
        all
    }

    /// The speed of a contender relative to a reference. Above 1, the contender is better, also for times.
    pub fn speedup(&self, measure: Measure, contender: &str, reference: &str) -> Option<f64> {
        let (own, other) = (self.get(measure, contender)?, self.get(measure, reference)?);
        if measure.is_more_better { own.ratio(other) } else { other.ratio(own) }
    }

    /// Writes the part's file into the directory, replacing an earlier one.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn save(&self, directory: &Path) -> io::Result<()> {
        let (path, json) = (file(self.part, directory), serde_json::to_string_pretty(self)? + "\n");
        fs::create_dir_all(directory)
            .and_then(|()| fs::write(&path, json))
            .map_err(|error| io::Error::other(format!("cannot write {}: {error}", path.display())))
    }

    /// Reads the files of these parts.
    ///
    /// # Errors
    /// If a file is unreadable, or if any are missing. The error names all missing parts.
    pub fn load(parts: &[Part], directory: &Path) -> io::Result<Vec<Self>> {
        let missing = parts.iter().filter(|part| !file(**part, directory).exists());
        let missing = Vec::from_iter(missing.map(|part| part.name())).join(", ");
        if !missing.is_empty() {
            let directory = directory.display();
            return Err(io::Error::other(format!(
                "{directory} has no samples of these parts: {missing}. Run each with `--save {directory}` first."
            )));
        }
        let read = |path: &Path| io::Result::Ok(serde_json::from_str(&fs::read_to_string(path)?)?);
        let load = |path: PathBuf| {
            read(&path).map_err(|error| io::Error::other(format!("cannot read {}: {error}", path.display())))
        };
        parts.iter().map(|part| load(file(*part, directory))).collect()
    }
}

fn file(part: Part, directory: &Path) -> PathBuf {
    directory.join(part.name() + ".json")
}

/// The project's directory in the user's cache, or `None` if the user has no home directory.
pub fn cache_directory() -> Option<PathBuf> {
    let cache = env::var_os("XDG_CACHE_HOME").filter(|cache| !cache.is_empty()).map(PathBuf::from);
    Some(cache.or_else(|| Some(env::home_dir()?.join(".cache")))?.join("standin"))
}
