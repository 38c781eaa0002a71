//! Lists and deletes the jobs that have data on this machine.

pub mod directory;
pub mod find;
pub mod own;
#[cfg(test)]
mod tests;

use std::fs::TryLockError;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use serde::Serialize;

use crate::access::wall_clock;
use crate::screen::{Screen, count, json, plain, size, time, write};
use directory::{JobDirectory, JobLayout, LocalState};

#[derive(Args)]
pub struct JobsArguments {
    #[command(subcommand)]
    action: Option<JobsAction>,
    /// Search this directory and two levels below it, instead of the default ones.
    #[arg(long, global = true, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Print JSON.
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Subcommand)]
enum JobsAction {
    /// Delete the data and the stored results of jobs. A running job is never deleted.
    ///
    /// The exit status is 1 if one of the named jobs is kept.
    ///
    /// With --json, the output has `deleted`, a list of jobs as in `standin jobs`, and `dry_run`.
    Delete(JobDeletion),
}

#[derive(Args, Default)]
struct JobDeletion {
    /// The names or the directories of the jobs.
    #[arg(value_name = "JOB", required_unless_present = "older_than", conflicts_with = "older_than")]
    names: Vec<PathBuf>,
    /// Delete the jobs whose data has not changed for this long, such as 30d.
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    older_than: Option<Duration>,
    /// Also delete jobs that could be resumed.
    #[arg(long)]
    unfinished: bool,
    /// Only show what would be deleted.
    #[arg(long)]
    dry_run: bool,
}

const PROGRAM_CHARACTERS: usize = 40;

#[derive(Serialize)]
struct ListedJob {
    name: String,
    program: Option<String>,
    /// Tells the jobs of one program apart.
    #[serde(skip)]
    command: Option<String>,
    state: &'static str,
    age_ms: u64,
    bytes: u64,
    directory: String,
    resume: Option<String>,
}

impl ListedJob {
    fn of(job: &JobDirectory) -> Self {
        let state = job.state();
        Self {
            name: job.name(),
            program: job.program(),
            command: job.command().filter(|_| job.path.join(crate::map::WORK_DIR).exists()),
            state: state.as_str(),
            age_ms: age(job).as_millis().try_into().unwrap_or(u64::MAX),
            bytes: job.usage().bytes,
            directory: job.path.display().to_string(),
            resume: job.launch().resume.filter(|line| state != LocalState::Running && !line.is_empty()),
        }
    }

    fn row(&self) -> [String; 5] {
        let age = Vec::from_iter(time(self.age_ms).split(' ').take(2)).join(" ");
        let program = self.command.as_ref().or(self.program.as_ref()).map_or("unknown", String::as_str);
        let program = program
            .char_indices()
            .nth(PROGRAM_CHARACTERS)
            .map_or(program.into(), |(at, _)| format!("{}...", &program[..at]));
        [self.name.clone(), program, self.state.into(), age, size(self.bytes)]
    }
}

fn age(job: &JobDirectory) -> Duration {
    wall_clock().duration_since(job.usage().changed).unwrap_or_default()
}

impl JobsArguments {
    pub fn run(self) -> Result<(), String> {
        if let Some(JobsAction::Delete(deletion)) = self.action {
            return deletion.run(self.dir.as_deref(), self.json);
        }
        let jobs = Vec::from_iter(find::all(self.dir.as_deref())?.iter().map(ListedJob::of));
        write(&if self.json { json(&serde_json::json!({ "jobs": jobs }))? + "\n" } else { as_text(&jobs) })?;
        Ok(())
    }
}

fn as_text(jobs: &[ListedJob]) -> String {
    if jobs.is_empty() {
        return "No jobs were found. If you have chosen a job's directory, pass it with --dir.\n".into();
    }
    let names = ["JOB", "PROGRAM", "STATE", "AGE", "SIZE"];
    let mut text = Screen::of_stdout().table(names, &[4], jobs.iter().map(ListedJob::row).collect());
    for job in jobs {
        if let Some(command) = &job.resume {
            text += &(plain(&format!("To continue {}: {command}", job.name)) + "\n");
        }
    }
    text
}

/// Why a job was not deleted.
enum NotDeleted {
    Protected(&'static str),
    Failed(std::io::Error),
}

impl JobDeletion {
    fn run(&self, dir: Option<&Path>, is_json: bool) -> Result<(), String> {
        // A misspelled name stops the command before it deletes anything.
        let all = find::all(dir)?;
        let mut jobs: Vec<_> =
            self.names.iter().map(|name| find::named(name, &all)).collect::<Result<_, _>>()?;
        if let Some(limit) = self.older_than {
            jobs.extend(all.into_iter().filter(|job| age(job) >= limit));
        }
        let verb = if self.dry_run { "Would delete" } else { "Deleted" };
        let (mut deleted, mut text, mut errors) = (vec![], String::new(), vec![]);
        for job in &jobs {
            let listed = ListedJob::of(job);
            let path = plain(&listed.directory);
            match self.delete(job) {
                Ok(()) => {
                    text += &format!("{verb} the {} job in {path} ({}).\n", listed.state, size(listed.bytes));
                    if !self.dry_run && job.layout != JobLayout::Development && job.path.exists() {
                        text += "The directory has other files, which were kept.\n";
                    }
                    if job.layout == JobLayout::Remote {
                        text += "That is only this machine's entry for it. Its data stays on its hosts.\n";
                    }
                    deleted.push(listed);
                }
                Err(NotDeleted::Protected(why)) if self.names.is_empty() => {
                    eprintln!("standin: kept {path}: {why}")
                }
                Err(NotDeleted::Protected(why)) => errors.push(format!("kept {path}: {why}")),
                Err(NotDeleted::Failed(e)) => errors.push(format!("cannot delete all of {path}: {e}")),
            }
        }
        text += &format!("{verb} {}.\n", count(deleted.len() as u64, "job", "jobs"));
        let value = serde_json::json!({ "deleted": deleted, "dry_run": self.dry_run });
        write(&if is_json { json(&value)? + "\n" } else { text })?;
        if errors.is_empty() { Ok(()) } else { Err(errors.join("\n")) }
    }

    fn delete(&self, found: &JobDirectory) -> Result<(), NotDeleted> {
        let locks = found.lock().map_err(|error| match error {
            TryLockError::WouldBlock => NotDeleted::Protected(RUNNING),
            TryLockError::Error(e) => NotDeleted::Failed(e),
        })?;
        // The job may have run since it was found, so the decision is made under its locks.
        let is_recent = self.older_than.is_some_and(|limit| age(found) < limit);
        if is_recent || JobDirectory::at(&found.path).as_ref() != Some(found) {
            return Err(NotDeleted::Protected("it has just changed"));
        }
        match protection(found.layout, found.recorded_state(), self.unfinished) {
            Some(why) => Err(NotDeleted::Protected(why)),
            None if self.dry_run => Ok(()),
            None => found.delete(locks).map_err(NotDeleted::Failed),
        }
    }
}

const RUNNING: &str = "it is running; stop it first, for example with `standin cancel`";

/// Why a job must not be deleted.
fn protection(layout: JobLayout, state: LocalState, includes_unfinished: bool) -> Option<&'static str> {
    match (layout, state) {
        (_, LocalState::Running) => Some(RUNNING),
        (JobLayout::Host, _) => Some(
            "it may be running on other hosts; to delete it, add --stop --discard to its `standin run` command",
        ),
        (JobLayout::Remote, _) => (!includes_unfinished).then_some(
            "its data is on its hosts; add --stop --discard to its `standin run` command, or add --unfinished here to \
             remove it from the list",
        ),
        (_, LocalState::Elsewhere) => Some(
            "another machine may be using it; if the job has stopped everywhere, remove the directory yourself",
        ),
        (JobLayout::Development, _) | (_, LocalState::Finished) => None,
        _ if includes_unfinished => None,
        _ => {
            Some("it can be resumed, or may continue on other machines; add --unfinished to delete its work")
        }
    }
}
