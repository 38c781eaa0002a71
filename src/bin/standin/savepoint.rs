//! `standin savepoint`: takes a savepoint through a peer, and manages those in a location.

use std::path::Path;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use standin::identity::Role;
use standin::savepoint::{Location, OldCluster, Savepoint, SavepointError};

use crate::Finding;
use crate::access::{Access, Visit};
use crate::screen::{self, Screen, count, plain, plain_lines, size, write};

/// The name that stands for the newest savepoint that no restore has superseded, even if it is damaged.
const LATEST: &str = "latest";

#[derive(Subcommand)]
pub enum SavepointCommand {
    /// Take a savepoint of a running cluster, and wait until it is complete. It is kept until you delete it.
    ///
    /// With --json, the output has `taken`, with the savepoint's name.
    Take {
        /// Deadline for the savepoint, such as 10m.
        #[arg(long, value_name = "TIME", default_value = "1h", value_parser = humantime::parse_duration)]
        within: Duration,
        #[command(flatten)]
        access: Access,
    },
    /// List the savepoints in a location, newest first.
    ///
    /// The exit status is 4 if there is no savepoint, or if `latest` is unusable.
    ///
    /// With --json, the output has `location` and `savepoints`, each with `name`, `taken_at` (RFC 3339), `generation`,
    /// `actors`, `lost_actors`, `bytes`, `problem`, `is_superseded` and `is_kept`.
    List {
        #[command(flatten)]
        store: LocationArguments,
    },
    /// Keep a savepoint until you delete it. Otherwise only the newest three are kept.
    ///
    /// With --json, the output has `kept`, with the savepoint's name.
    Keep {
        /// A name from `standin savepoint list`, or `latest`.
        ///
        /// `latest` is the newest savepoint that is not superseded, even if it is corrupt. A savepoint is superseded if
        /// a different one has been restored since it was taken.
        name: String,
        #[command(flatten)]
        store: LocationArguments,
    },
    /// Delete a savepoint that no recovery needs.
    ///
    /// A savepoint is kept if it is being read, was restored last, or may be the one from which a recovery starts.
    ///
    /// With --json, the output has `deleted`, with the savepoint's name.
    Delete {
        /// A name from `standin savepoint list`.
        name: String,
        #[command(flatten)]
        store: LocationArguments,
    },
    /// Download a savepoint and check all of its data.
    ///
    /// The exit status is 4 if a part of the savepoint is missing or corrupt.
    ///
    /// With --json, the output has `name`, `is_intact`, and `problem`, which may be null.
    Verify {
        /// A name from `standin savepoint list`, or `latest`.
        ///
        /// `latest` is the newest savepoint that is not superseded, even if it is corrupt. A savepoint is superseded if
        /// a different one has been restored since it was taken.
        #[arg(default_value = LATEST)]
        name: String,
        #[command(flatten)]
        store: LocationArguments,
    },
    /// Replace the current cluster with one that starts from a savepoint. All changes since then are lost.
    ///
    /// With --json, the output has `restored`, with the savepoint's name, and `location`, from which the next cluster
    /// starts.
    Restore {
        /// A name from `standin savepoint list`, or `latest`.
        ///
        /// `latest` is the newest savepoint that is not superseded, even if it is corrupt. A savepoint is superseded if
        /// a different one has been restored since it was taken.
        name: String,
        /// Leave the cluster unchanged, and copy the savepoint to this unused location for a second cluster.
        #[arg(long, value_name = "LOCATION")]
        to: Option<String>,
        /// Confirm that no peer is running. Required if the cluster has no automatic recovery.
        #[arg(long, conflicts_with = "to")]
        old_cluster_is_stopped: bool,
        #[command(flatten)]
        store: LocationArguments,
    },
}

#[derive(Args)]
pub struct LocationArguments {
    /// The cluster's setting `savepoints`: a directory, or a URL such as s3://BUCKET/PATH.
    ///
    /// The command does not contact the cluster. It reads a store's credentials from the same variables as the peers.
    #[arg(long, env = "STANDIN_SAVEPOINTS", hide_env_values = true, value_name = "LOCATION")]
    savepoints: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// What a command has found, for people and for programs.
struct SavepointOutput {
    text: String,
    json: Value,
    finding: Finding,
}

impl SavepointOutput {
    fn fine(text: String, json: Value) -> Self {
        Self { text, json, finding: Finding::Fine }
    }

    fn print(self, as_json: bool) -> Result<Finding, String> {
        write(&(if as_json { screen::json(&self.json)? } else { plain_lines(&self.text) } + "\n"))?;
        Ok(self.finding)
    }
}

impl SavepointCommand {
    pub fn run(self) -> Result<Finding, String> {
        match self {
            Self::Take { within, access } => access.run(async |visit| take(visit, within).await),
            Self::List { store } => store.run(async |location| {
                Ok(listing(&location.to_string(), &location.list().await?, &Screen::of_stdout()))
            }),
            Self::Keep { name, store } => store.run(async |location| {
                let name = resolve(location, name).await?;
                location.keep(&name).await?;
                Ok(SavepointOutput::fine(
                    format!("Savepoint {name} is kept until you delete it."),
                    json!({ "kept": name }),
                ))
            }),
            Self::Delete { name, store } => store.run(async |location| {
                location.delete(&name).await?;
                Ok(SavepointOutput::fine(format!("Savepoint {name} is deleted."), json!({ "deleted": name })))
            }),
            Self::Verify { name, store } => store.run(async |location| verify(location, name).await),
            Self::Restore { name, to: Some(to), store, .. } => {
                let to = open(&to).map_err(|why| format!("--to: {why}"))?;
                store.run(async |location| copy(location, name, &to).await)
            }
            Self::Restore { name, to: None, old_cluster_is_stopped, store } => {
                let old =
                    if old_cluster_is_stopped { OldCluster::IsStopped } else { OldCluster::MayBeRunning };
                store.run(async |location| restore(location, name, old).await)
            }
        }
    }
}

fn open(location: &str) -> Result<Location, String> {
    Location::open(&expanded(location, std::env::var("HOME").ok())).map_err(|e| e.to_string())
}

/// Removes quotes and expands the home directory, as a job does with the same setting.
pub fn expanded(location: &str, home: Option<String>) -> String {
    let text = location.trim();
    let within = |quote: char| text.strip_prefix(quote)?.strip_suffix(quote);
    let text = within('"').or_else(|| within('\'')).map_or(text, str::trim);
    match (text.split_once('/').unwrap_or((text, "")), home) {
        (("~" | "$HOME" | "${HOME}", rest), Some(home)) if !Path::new(text).exists() => {
            format!("{home}/{rest}")
        }
        _ => text.into(),
    }
}

impl LocationArguments {
    fn run(
        self,
        work: impl AsyncFnOnce(&Location) -> Result<SavepointOutput, SavepointError>,
    ) -> Result<Finding, String> {
        let location = open(&self.savepoints).map_err(|why| format!("cannot open the savepoints: {why}"))?;
        let runtime = tokio::runtime::Runtime::new().map_err(|e| e.to_string())?;
        runtime.block_on(work(&location)).map_err(|e| e.to_string())?.print(self.json)
    }
}

async fn take(visit: &Visit, within: Duration) -> Result<Finding, String> {
    match visit.client.savepoint(within).await {
        Ok(name) => SavepointOutput::fine(format!("Savepoint {name} is complete."), json!({ "taken": name }))
            .print(visit.json),
        Err(e) => Err(visit.diagnose(&e, Role::Operator).await),
    }
}

async fn resolve(location: &Location, name: String) -> Result<String, SavepointError> {
    if name != LATEST {
        return Ok(name);
    }
    let newest = location.list().await?.into_iter().find(|it| !it.is_superseded).map(|it| it.name);
    newest.ok_or_else(|| SavepointError::Refused(format!("{location} has no savepoints")))
}

/// The time in UTC, unless it is unknown or beyond the year 9999.
fn taken_at(savepoint: &Savepoint) -> Option<String> {
    let mut text = String::new();
    let time = humantime::format_rfc3339_seconds(savepoint.taken_at?);
    std::fmt::write(&mut text, format_args!("{time}")).ok().map(|()| text)
}

fn listing(location: &str, all: &[Savepoint], screen: &Screen) -> SavepointOutput {
    let entry = |savepoint: &Savepoint| {
        let Savepoint { name, generation, actors, lost_actors, bytes, problem, .. } = savepoint;
        json!({
            "name": name, "taken_at": taken_at(savepoint), "generation": generation, "actors": actors,
            "lost_actors": lost_actors, "bytes": bytes, "problem": problem, "is_superseded": savepoint.is_superseded,
            "is_kept": savepoint.is_kept,
        })
    };
    let row = |savepoint: &Savepoint| {
        let Savepoint { name, generation, actors, lost_actors, bytes, problem, .. } = savepoint;
        let superseded = savepoint.is_superseded.then(|| "superseded by a later restore".to_owned());
        let lost = Some(*lost_actors).filter(|lost| *lost > 0);
        let lost = lost.map(|lost| count(lost, "actor is lost", "actors are lost"));
        [
            name.clone(),
            taken_at(savepoint).unwrap_or_else(|| "unknown".to_owned()),
            generation.map_or_else(|| "-".to_owned(), |number| number.to_string()),
            actors.to_string(),
            size(*bytes),
            if savepoint.is_kept { "yes" } else { "" }.to_owned(),
            problem.clone().or(superseded).or(lost).unwrap_or_default(),
        ]
    };
    let text = if all.is_empty() {
        format!("{} has no savepoints.", plain(location))
    } else {
        let names = ["NAME", "TAKEN", "GENERATION", "ACTORS", "SIZE", "KEPT", "PROBLEM"];
        screen.table(names, &[2, 3, 4], all.iter().map(row).collect())
    };
    let is_usable = all.iter().find(|it| !it.is_superseded).is_some_and(|newest| newest.problem.is_none());
    SavepointOutput {
        text,
        json: json!({ "location": location, "savepoints": Vec::from_iter(all.iter().map(entry)) }),
        finding: if is_usable { Finding::Fine } else { Finding::SomethingWaits },
    }
}

async fn verify(location: &Location, name: String) -> Result<SavepointOutput, SavepointError> {
    let name = resolve(location, name).await?;
    match location.verify(&name).await {
        Ok(savepoint) => Ok(SavepointOutput::fine(
            format!("Savepoint {name} is intact: {}.", contents(&savepoint)),
            json!({ "name": name, "is_intact": true, "problem": null }),
        )),
        Err(SavepointError::Damaged(why)) => Ok(SavepointOutput {
            text: format!(
                "{}\nTake a new savepoint, or verify an older one from `standin savepoint list`.",
                plain(&why)
            ),
            json: json!({ "name": name, "is_intact": false, "problem": why }),
            finding: Finding::SomethingWaits,
        }),
        Err(e) => Err(e),
    }
}

fn contents(savepoint: &Savepoint) -> String {
    let lost =
        if savepoint.lost_actors > 0 { format!(" ({} lost)", savepoint.lost_actors) } else { String::new() };
    let time = taken_at(savepoint).map(|time| format!(", taken at {time}")).unwrap_or_default();
    format!("{}{lost}, {}{time}", count(savepoint.actors, "actor", "actors"), size(savepoint.bytes))
}

async fn restore(
    location: &Location,
    name: String,
    old: OldCluster,
) -> Result<SavepointOutput, SavepointError> {
    let savepoint = location.restore(&resolve(location, name).await?, old).await?;
    let next = match old {
        OldCluster::IsStopped => {
            "Start the machines with empty data directories and the same settings as before. With `recover-after = \
             \"never\"`, machines that keep their old directories and cannot read the store would revive the old \
             cluster."
        }
        _ => {
            "Running peers stop when they detect the restore. A job's peers restart automatically; start any others \
             with the same settings as before. They can keep their data directories, which are treated as empty."
        }
    };
    let text = format!(
        "The cluster will continue from savepoint {}: {}.\n{next}\nAll changes after the savepoint are rolled back.",
        savepoint.name,
        contents(&savepoint)
    );
    Ok(SavepointOutput::fine(text, json!({ "restored": savepoint.name, "location": location.to_string() })))
}

async fn copy(location: &Location, name: String, to: &Location) -> Result<SavepointOutput, SavepointError> {
    let savepoint = location.copy_to(&resolve(location, name).await?, to).await?;
    let text = format!(
        "Savepoint {} is copied and verified: {}.\nTo run the copy, start empty machines with the setting \
         savepoints = {:?}, and with only each other as contacts.\nThe original cluster is not affected.",
        savepoint.name,
        contents(&savepoint),
        to.to_string()
    );
    Ok(SavepointOutput::fine(text, json!({ "restored": savepoint.name, "location": to.to_string() })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_is_spelled_as_for_a_job() {
        let read = [" 's3://b/~' ", "\"~/x\"", "$HOME/x"].map(|text| expanded(text, Some("/ann".into())));
        assert_eq!(read, ["s3://b/~", "/ann/x", "/ann/x"]);
    }
}
