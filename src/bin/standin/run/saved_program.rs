//! The owner's copy of a run's program and files, with which `--attach` can start processes after any edit.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::{fs, io};

use serde::{Deserialize, Serialize};

use super::files::PackedFiles;
use super::kept::{create_private, write_json};
use super::manifest::{ProgramIdentity, RunManifest};
use super::mark::RunNumber;
use super::program::{JobProgram, hash_of};
use crate::jobs::directory::read_json;

const DESCRIPTION: &str = "program.json";

#[derive(Serialize, Deserialize)]
struct SavedProgram {
    /// The run, and the identity of the program.
    manifest: String,
    /// The subdirectory with the files. Each program has its own, so a running command never reads those of another.
    dir: String,
    name: OsString,
    digest: String,
    arguments: Vec<OsString>,
    /// Without the secrets, which are read from the environment again.
    variables: BTreeMap<String, String>,
    secrets: Vec<String>,
    files: Option<PackedFiles>,
    local_output: Option<OsString>,
    is_map: bool,
    restarts_on_boot: bool,
}

fn link_or_copy(source: &Path, target: &Path) -> io::Result<()> {
    if target.exists() || fs::hard_link(source, target).is_ok() {
        return Ok(());
    }
    let partial = tempfile::NamedTempFile::new_in(target.parent().ok_or(io::ErrorKind::InvalidInput)?)?;
    fs::copy(source, &partial)?;
    partial.persist(target).map(drop).map_err(|e| e.error)
}

impl JobProgram {
    /// Replaces the program in `parent`.
    pub fn save(&self, parent: &Path, manifest: &RunManifest) -> io::Result<()> {
        let archive = self.files.as_ref().map(PackedFiles::archive_digest).unwrap_or_default();
        let name = hash_of([self.digest.as_bytes(), archive.as_bytes()].into_iter());
        let (dir, file_name) = (parent.join(&name), self.path.file_name().unwrap_or_default());
        create_private(&dir.join("bin"))?;
        link_or_copy(&self.path, &dir.join("bin").join(file_name))?;
        if let Some(files) = &self.files {
            link_or_copy(files.archive(), files.moved_to(&dir).archive())?;
        }
        let mut variables = self.variables.clone();
        variables.retain(|name, _| !self.secrets.contains(name));
        let saved = SavedProgram {
            manifest: manifest.to_line(),
            dir: name,
            name: file_name.into(),
            digest: self.digest.clone(),
            arguments: self.arguments.clone(),
            variables,
            secrets: self.secrets.clone(),
            files: self.files.clone(),
            local_output: self.local_output.clone().map(Into::into),
            is_map: self.is_map,
            restarts_on_boot: self.restarts_on_boot,
        };
        write_json(parent, DESCRIPTION, &saved)?;
        let others = fs::read_dir(parent)?
            .flatten()
            .map(|entry| entry.path())
            .filter(|path| path.is_dir() && *path != dir);
        others.for_each(|path| drop(fs::remove_dir_all(path)));
        Ok(())
    }

    /// Returns `None` unless `parent` has the program of this run.
    pub fn load(parent: &Path, run: RunNumber) -> Option<(Self, ProgramIdentity)> {
        let saved: SavedProgram = read_json(&parent.join(DESCRIPTION))?;
        let manifest = RunManifest::parse(&saved.manifest).filter(|manifest| manifest.run == run)?;
        let dir = parent.join(saved.dir);
        let mut program =
            Self::prepare(std::slice::from_ref(&saved.name), &[], &std::env::temp_dir()).ok()?;
        program.path = Some(dir.join("bin").join(saved.name)).filter(|path| path.is_file())?;
        program.digest = saved.digest;
        program.arguments = saved.arguments;
        program.variables = saved.variables;
        for name in &saved.secrets {
            match std::env::var(name) {
                Ok(value) => drop(program.variables.insert(name.clone(), value)),
                Err(_) => program.missing_secrets.push(name.clone()),
            }
        }
        program.secrets = saved.secrets;
        program.files = saved.files.map(|files| files.moved_to(&dir));
        program.local_output = saved.local_output.map(Into::into);
        program.is_map = saved.is_map;
        program.restarts_on_boot = saved.restarts_on_boot;
        program.checks_variables = manifest.origin.checks_variables;
        program.port = manifest.port;
        Some((program, manifest.identity))
    }
}
