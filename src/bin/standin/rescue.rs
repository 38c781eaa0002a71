//! `standin rescue`: rebuilds a cluster from the disks that have survived the loss of its majority.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use standin::id::ActorId;
use standin::savepoint::{DiskExport, Location, OutdatedDisks, RescuePlan};

use crate::screen::{self, Screen, count, plain};

#[derive(Subcommand)]
pub enum RescueCommand {
    /// Export a stopped peer's log and checkpoint copies. The data directory is not changed.
    ///
    /// The export is written to FOLDER/exports.
    Export {
        /// The peer's data directory.
        data_dir: PathBuf,
        /// The directory that collects the exports of all survivors. It is created if it does not exist.
        folder: PathBuf,
    },
    /// List the actors that will be missing, and turn the exports into a savepoint to start a new cluster from.
    ///
    /// The exit status is 1 if nothing was written because data would be lost.
    Finish {
        /// The directory with the exports of all survivors.
        folder: PathBuf,
        /// Write the savepoint even if actors are missing or rolled back, or a log is unreadable.
        #[arg(long)]
        accept_loss: bool,
        /// Also use the exports of disks that the cluster had replaced or removed.
        #[arg(long)]
        include_outdated: bool,
        /// Maximum number of missing actors, and of rolled-back actors, to list by name.
        #[arg(long, value_name = "N", default_value_t = 1000)]
        most: usize,
    },
}

impl RescueCommand {
    pub fn run(self) -> Result<(), String> {
        let runtime = tokio::runtime::Runtime::new().map_err(|e| format!("cannot start a runtime: {e}"))?;
        match self {
            Self::Export { data_dir, folder } => runtime.block_on(export(&data_dir, &folder)),
            Self::Finish { folder, accept_loss, include_outdated, most } => {
                let outdated = if include_outdated { OutdatedDisks::Include } else { OutdatedDisks::Refuse };
                runtime.block_on(finish(&folder, outdated, accept_loss, most))
            }
        }
    }
}

fn open(folder: &Path, may_create: bool) -> Result<Location, String> {
    let text = folder.to_str().filter(|text| !text.contains("://"));
    let text = text.ok_or("FOLDER must be a directory whose path is valid UTF-8, and not a URL")?;
    if may_create {
        std::fs::create_dir_all(folder).map_err(|e| format!("cannot create {}: {e}", folder.display()))?;
    }
    Location::open(text).map_err(|e| e.to_string())
}

async fn export(data_dir: &Path, folder: &Path) -> Result<(), String> {
    let export = open(folder, true)?.export_directory(data_dir).await.map_err(|e| e.to_string())?;
    let (table, folder) = (exports_table(&[export]), plain(&folder.to_string_lossy()));
    screen::write(&format!(
        "{table}\nWhen {folder} has the exports of all survivors, run `standin rescue finish {folder}`.\n"
    ))
    .map(drop)
}

async fn finish(
    folder: &Path,
    outdated: OutdatedDisks,
    accept_loss: bool,
    most: usize,
) -> Result<(), String> {
    let location = open(folder, false)?;
    let plan = location.plan_rescue(outdated).await.map_err(|e| e.to_string())?;
    screen::write(&describe(&plan, most))?;
    if plan.has_loss() && !accept_loss {
        return Err("nothing was written: add the exports of more disks, or pass --accept-loss".into());
    }
    let savepoint = plan.finish().await.map_err(|e| e.to_string())?;
    screen::write(&format!(
        "\nWrote savepoint {}. Start the peers with empty data directories and `savepoints = {:?}`.\nIf the machines \
         do not share that directory, do not copy it to several of them: start one machine with this setting and \
         `recover-after = \"never\"`, and then start the others without either setting.\n",
        savepoint.name,
        location.to_string()
    ))
    .map(drop)
}

/// Takes both steps for data directories on this machine. `say` gets the description of what will be missing.
pub fn from_directories(
    data_dirs: &[PathBuf],
    folder: &Path,
    accepts_loss: bool,
    say: impl FnOnce(&str),
) -> Result<(), String> {
    const LISTED_ACTORS: usize = 20;
    let runtime = tokio::runtime::Runtime::new().map_err(|e| format!("cannot start a runtime: {e}"))?;
    runtime.block_on(async {
        let location = open(folder, true)?;
        for dir in data_dirs {
            location.export_directory(dir).await.map_err(|e| e.to_string())?;
        }
        // A listed host may hold a disk that the cluster has replaced.
        let outdated = if accepts_loss { OutdatedDisks::Include } else { OutdatedDisks::Refuse };
        let plan = location.plan_rescue(outdated).await.map_err(|e| e.to_string())?;
        say(&describe(&plan, LISTED_ACTORS));
        if plan.has_loss() && !accepts_loss {
            return Err("list more hosts that have the job's data, or add --accept-loss".into());
        }
        plan.finish().await.map(drop).map_err(|e| e.to_string())
    })
}

fn exports_table(exports: &[DiskExport]) -> String {
    let row = |export: &DiskExport| {
        let log =
            export.last_log_index.as_ref().map_or_else(|why| format!("unreadable: {why}"), u64::to_string);
        let log = if export.has_lost_writes { log + " (the disk has LOST acknowledged writes)" } else { log };
        let (copies, corrupt) = (export.copies.to_string(), export.corrupt_copies.to_string());
        [export.node.to_string(), copies, corrupt, log, export.path.clone()]
    };
    let names = ["NODE", "COPIES", "CORRUPT", "LAST LOG ENTRY", "EXPORT"];
    Screen::of_stdout().table(names, &[1, 2], exports.iter().map(row).collect())
}

fn describe(plan: &RescuePlan, most: usize) -> String {
    let actors = |number: usize| count(number as u64, "actor", "actors");
    let mut text = exports_table(&plan.exports) + "\n";
    if !plan.absent.is_empty() {
        let nodes = Vec::from_iter(plan.absent.iter().map(ToString::to_string)).join(", ");
        text += &format!("No export: {nodes}. Changes that only those disks had logged are lost.\n");
    }
    text += &format!("{} will be recovered.\n", count(plan.recovered, "actor", "actors"));
    if !plan.rolled_back.is_empty() {
        text += &format!(
            "\n{} will be ROLLED BACK to the same point in time, because all copies of a newer checkpoint are lost. \
             This may undo acknowledged changes.\n{}",
            actors(plan.rolled_back.len()),
            listing(&plan.rolled_back, most)
        );
    }
    if plan.missing.is_empty() {
        return text + "No actor will be missing.\n";
    }
    text += &format!(
        "\n{} will be MISSING. Calls to them fail, and no new savepoint is taken, until your program stops them.\n{}",
        actors(plan.missing.len()),
        listing(&plan.missing, most)
    );
    if plan.missing.iter().any(|actor| actor.kind().starts_with("standin.")) {
        text += "The kinds `standin.*` hold a job's progress and results. Missing values do not prevent savepoints. \
                 A job that needs one fails until it calls `revise` before the stage that has stored it. Without its \
                 scheduler, it must be run again from the start.\n";
    }
    text
}

/// The number of actors of each kind, followed by the first names.
fn listing(actors: &[ActorId], most: usize) -> String {
    let mut kinds = BTreeMap::<&str, usize>::new();
    actors.iter().for_each(|actor| *kinds.entry(actor.kind()).or_default() += 1);
    let kinds = kinds.into_iter().map(|(kind, number)| format!("  {number} of kind {}\n", plain(kind)));
    let names = actors.iter().take(most).map(|actor| format!("    {}\n", plain(&actor.to_string())));
    let rest = (actors.len() > most).then(|| format!("    and {} more: see --most\n", actors.len() - most));
    kinds.chain(names).chain(rest).collect()
}
