//! Reads the variables of the settings that are not set yet.
//!
//! clap does the same while it parses a command line, but a program can create its settings without clap.

use std::ffi::OsString;
use std::path::PathBuf;

use super::Settings;
use super::savepoints::TimeOrNever;
use super::values::{SettingValue, bare};

/// Looks up a variable by its name.
struct Variables<'a>(&'a dyn Fn(&str) -> Option<OsString>);

impl Variables<'_> {
    fn get(&self, name: &str) -> Option<OsString> {
        self.0(name).filter(|value| !bare(&value.to_string_lossy()).is_empty())
    }

    fn path(&self, given: Option<PathBuf>, name: &str) -> Option<PathBuf> {
        given.or_else(|| self.get(name).map(PathBuf::from))
    }

    /// A variable that is overridden is not parsed, so it may be invalid.
    fn value<T: SettingValue>(&self, given: Option<T>, name: &str) -> Result<Option<T>, String> {
        let Some(value) = self.get(name).filter(|_| given.is_none()) else { return Ok(given) };
        let text = value.to_str().ok_or_else(|| format!("the variable {name} is not valid UTF-8"))?;
        T::read(bare(text)).map(Some).map_err(|why| format!("the variable {name} is invalid: {why}"))
    }
}

impl Settings {
    /// Takes each setting that is not set from its variable.
    pub(super) fn or_environment(self, lookup: &dyn Fn(&str) -> Option<OsString>) -> Result<Self, String> {
        let variables = Variables(lookup);
        let contacts = Some(self.contacts).filter(|contacts| !contacts.is_empty());
        let delay = self.recover_after.map(TimeOrNever);
        let limit = self.give_up_after.map(TimeOrNever);
        Ok(Self {
            settings: variables.path(self.settings, "STANDIN_SETTINGS"),
            identity: variables.path(self.identity, "STANDIN_IDENTITY"),
            data_dir: variables.path(self.data_dir, "STANDIN_DATA_DIR"),
            contacts: variables.value(contacts, "STANDIN_CONTACTS")?.unwrap_or_default(),
            peers: variables.value(self.peers, "STANDIN_PEERS")?,
            listen: variables.value(self.listen, "STANDIN_LISTEN")?,
            advertise: variables.value(self.advertise, "STANDIN_ADVERTISE")?,
            node: variables.value(self.node, "STANDIN_NODE")?,
            clients: variables.value(self.clients, "STANDIN_CLIENTS")?,
            http: variables.value(self.http, "STANDIN_HTTP")?,
            job_exit_status: variables.value(self.job_exit_status, "STANDIN_JOB_EXIT_STATUS")?,
            resources: variables.value(self.resources, "STANDIN_RESOURCES")?,
            job_progress: variables.value(self.job_progress, "STANDIN_JOB_PROGRESS")?,
            token_file: variables.path(self.token_file, "STANDIN_TOKEN_FILE"),
            zone: variables.value(self.zone, "STANDIN_ZONE")?,
            timing: variables.value(self.timing, "STANDIN_TIMING")?,
            copies: variables.value(self.copies, "STANDIN_COPIES")?,
            value_copies: variables.value(self.value_copies, "STANDIN_VALUE_COPIES")?,
            keep_vote: variables.value(self.keep_vote, "STANDIN_KEEP_VOTE")?,
            nice_tasks: variables.value(self.nice_tasks, "STANDIN_NICE_TASKS")?,
            resume: variables.value(self.resume, "STANDIN_RESUME")?,
            resume_from: variables.value(self.resume_from, "STANDIN_RESUME_FROM")?,
            redo: variables.value(self.redo, "STANDIN_REDO")?,
            drop_superseded: variables.value(self.drop_superseded, "STANDIN_DROP_SUPERSEDED")?,
            failover_after: variables.value(self.failover_after, "STANDIN_FAILOVER_AFTER")?,
            leave_within: variables.value(self.leave_within, "STANDIN_LEAVE_WITHIN")?,
            stable: variables.value(self.stable, "STANDIN_STABLE")?,
            program: variables.value(self.program, "STANDIN_PROGRAM")?,
            savepoints: variables.value(self.savepoints, "STANDIN_SAVEPOINTS")?,
            savepoint_every: variables.value(self.savepoint_every, "STANDIN_SAVEPOINT_EVERY")?,
            recover_after: variables.value(delay, "STANDIN_RECOVER_AFTER")?.map(|delay| delay.0),
            ignore_arguments: variables.value(self.ignore_arguments, "STANDIN_IGNORE_ARGUMENTS")?,
            give_up_after: variables.value(limit, "STANDIN_GIVE_UP_AFTER")?.map(|limit| limit.0),
            program_identity: self.program_identity,
        })
    }
}
