//! Implements `--rescue`: rebuilds a job that has lost its majority from the disks of the listed hosts.
//!
//! The hosts may lack the `standin` command, so this machine turns copies of their data into a savepoint. One host
//! starts from it, and the others join with empty data directories. Their old ones stay in `kept`.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use futures_util::future::join_all;
use standin::report::{MemberState, Report};
use tokio::time::sleep;

use super::install::RunSource;
use super::launcher::HostLauncher;
use super::roll::ClusterLink;
use super::{READ_BYTES, Surveys, TRANSFER_PATIENCE, Upload};
use crate::run::mark::RunNumber;
use crate::run::program::file_digest;
use crate::run::scratch::ScratchDir;
use crate::run::ssh::{HostScript, SshError};
use crate::run::survey::{HostSurvey, hosts_of_job};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A job with little work left finishes before the restart of its first host, which would only cost it that process.
const RESTART_AFTER: Duration = Duration::from_secs(15);

fn tar(dir: &Path, arguments: &[&str]) -> Result<(), String> {
    let mut command = Command::new("tar");
    command.env("COPYFILE_DISABLE", "1").env_remove("TAR_OPTIONS").current_dir(dir).args(arguments);
    let output = command.output().map_err(|e| format!("cannot run tar: {e}"))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(format!("tar: {}", String::from_utf8_lossy(&output.stderr).trim()))
    }
}

/// Turns the archive `data.tar` in each of the `disks` into the archive `rescue.tar` in `dir`. `say` gets the plan.
fn build_savepoint(
    dir: &Path,
    disks: &[PathBuf],
    accepts_loss: bool,
    say: impl FnOnce(&str),
) -> Result<(), String> {
    for disk in disks {
        tar(disk, &["-xof", "data.tar"])?;
        drop(fs::remove_file(disk.join("data.tar")));
    }
    let folder = dir.join("savepoint");
    crate::rescue::from_directories(
        &Vec::from_iter(disks.iter().map(|disk| disk.join("data"))),
        &folder,
        accepts_loss,
        say,
    )?;
    drop(fs::remove_dir_all(folder.join("exports")));
    tar(&folder, &["-cf", "../rescue.tar", "."])
}

impl HostLauncher {
    /// The survivors of the job's current cluster.
    fn has_disk(&self, host: &HostSurvey, rescued: Option<RunNumber>) -> bool {
        host.has_data
            && !host.is_drained()
            && host.manifest_of(&self.followed.id).is_some_and(|job| job.rescued == rescued)
    }

    fn survivors(&self) -> Vec<usize> {
        let slots = self.slots.borrow();
        let manifests = slots.iter().filter_map(|slot| slot.survey.as_ref()?.manifest_of(&self.followed.id));
        let rescued = manifests.map(|job| job.rescued).max().flatten();
        (0..slots.len())
            .filter(|slot| slots[*slot].survey.as_ref().is_some_and(|host| self.has_disk(host, rescued)))
            .collect()
    }

    /// A rescue can lose acknowledged work, so it is refused while the job can continue without one.
    pub(super) async fn check_rescue(
        &self,
        source: &RunSource,
        surveys: &Surveys,
        accepts_loss: bool,
    ) -> Result<(), String> {
        let members = hosts_of_job(&self.followed.id, surveys.iter().flatten()).len();
        if source.program.has_savepoints() {
            Err("the job has savepoints, from which it recovers without a rescue; use --resume".into())
        } else if self.survivors().is_empty() {
            Err("no reachable host has data of the job; to start again, use --discard".into())
        } else if surveys.iter().flatten().any(|host| host.is_running)
            && ClusterLink::new(self)?.report().await.is_some()
        {
            Err("the job has a majority, so it needs no rescue; run the command without --rescue".into())
        } else if self.survivors().len() * 2 > members && !accepts_loss {
            Err("most of the job's hosts still have their disks; use --resume. If that finds no majority, repeat this \
                 command with --accept-loss"
                .into())
        } else {
            Ok(())
        }
    }

    /// Follows the announcement of the run, which has stopped all processes.
    pub(super) async fn rescue(&self, source: &RunSource, accepts_loss: bool) -> Result<(), String> {
        let stopped = |why: String| format!("the job is stopped, and its data is unchanged: {why}");
        let scratch = ScratchDir::create(source.program.dir()).map_err(|e| stopped(e.to_string()))?;
        let slots = self.survivors();
        let disks = Vec::from_iter(slots.iter().map(|slot| scratch.path().join(slot.to_string())));
        self.fleet.console.notify(&format!("copying the surviving data into {}", scratch.path().display()));
        let download = async |(slot, dir): (&usize, &PathBuf)| {
            self.fleet.retrying(*slot, TRANSFER_PATIENCE, async || self.download_data(*slot, dir).await).await
        };
        let results = join_all(slots.iter().zip(&disks).map(download)).await;
        self.fleet
            .expect_all("cannot copy the data of these hosts", slots.iter().copied().zip(&results))
            .map_err(stopped)?;
        let (dir, console) = (scratch.path().to_owned(), self.fleet.console.clone());
        let build =
            move || build_savepoint(&dir, &disks, accepts_loss, |text| console.notify(text.trim_end()));
        tokio::task::spawn_blocking(build).await.map_err(|e| e.to_string()).flatten().map_err(stopped)?;
        let (seed, archive) = (slots[0], scratch.path().join("rescue.tar"));
        let started = self
            .fleet
            .retrying(seed, TRANSFER_PATIENCE, async || self.start_seed(seed, source, &archive).await);
        started
            .await
            .map_err(|why| format!("the rescue has stopped at {}: {why}", self.fleet.hosts[seed].label()))
    }

    async fn download_data(&self, slot: usize, dir: &Path) -> Result<(), SshError> {
        let unwritable = |e| {
            SshError::Failed(format!("cannot write to {}: {e}. TMPDIR selects that directory", dir.display()))
        };
        fs::create_dir_all(dir).map_err(unwritable)?;
        let mut file =
            File::options().create(true).append(true).open(dir.join("data.tar")).map_err(unwritable)?;
        let offset = file.metadata().map_err(unwritable)?.len().to_string();
        let script = HostScript::empty().under(self.followed.started()).call(["send_data", &offset]);
        let mut session = self.fleet.ssh.open(&self.fleet.hosts[slot], &self.followed.id, script).await?;
        let mut buffer = vec![0; READ_BYTES];
        if session.next_reply().await?.is_some() {
            while let length @ 1.. = session.read(&mut buffer).await? {
                file.write_all(&buffer[..length]).map_err(unwritable)?;
            }
        }
        session.finish().await.map(drop)
    }

    /// Returns when the host has a cluster. Until then, the other hosts would start an empty one.
    async fn start_seed(&self, slot: usize, source: &RunSource, archive: &Path) -> Result<(), SshError> {
        let mut survey = self.fleet.inspect(slot).await?;
        if survey.manifest_of(&self.followed.id).is_none_or(|job| job.run != self.followed.run) {
            let unreadable = |e| SshError::Failed(format!("cannot read {}: {e}", archive.display()));
            let (digest, bytes) =
                (file_digest(archive).map_err(unreadable)?, fs::metadata(archive).map_err(unreadable)?.len());
            let upload = Upload { path: archive, what: "rescued state", is_announced: true };
            let receive = HostScript::of(["receive", &digest, &bytes.to_string()]);
            self.fleet.perform(slot, &self.followed.id, receive, Some(upload)).await?;
            survey = self.install(slot, source, &survey, HostScript::of(["unpack_rescue", &digest])).await?;
        }
        self.call(slot, self.prepare_start(slot, source, &survey).await?).await?;
        self.fleet.notify(slot, "is restoring the job; the other hosts join afterwards");
        loop {
            sleep(POLL_INTERVAL).await;
            let survey = self.fleet.inspect(slot).await?;
            if survey.cluster.as_ref().is_some_and(|cluster| !cluster.hosts.is_empty()) {
                return Ok(());
            } else if let Some(exit) = self.followed.exit_on(&survey) {
                let errors = self.call(slot, HostScript::of(["last_errors", "0"])).await?;
                errors.iter().for_each(|line| self.fleet.notify(slot, line));
                return Err(SshError::Failed(format!(
                    "its process {exit}. Correct the cause, and use --resume"
                )));
            }
        }
    }

    /// Restarts the first host without its savepoint location, once the others have their copies.
    pub(super) async fn complete_rescue<Never>(&self, mut cluster: ClusterLink<'_>) -> Never {
        sleep(RESTART_AFTER).await;
        while !cluster.report().await.is_some_and(|report| self.has_all_copies(&report)) {
            sleep(POLL_INTERVAL).await;
        }
        drop(cluster);
        let has_rescue =
            |slot: &usize| self.slots.borrow()[*slot].survey.as_ref().is_some_and(|host| host.has_rescue);
        if let Some(slot) = (0..self.fleet.hosts.len()).find(has_rescue) {
            let end =
                async || self.call(slot, HostScript::of(["end_rescue"]).under(self.followed.started())).await;
            // The next launcher tries again.
            drop(self.fleet.retrying(slot, TRANSFER_PATIENCE, end).await);
        }
        std::future::pending().await
    }

    fn has_all_copies(&self, report: &Report) -> bool {
        let is_up = |slot: usize| {
            let address = self.slots.borrow()[slot].address;
            report
                .members
                .values()
                .any(|member| Some(member.addr.ip()) == address && member.state == MemberState::Up)
        };
        report.actors.waiting == 0
            && report.actors.short_of_copies == 0
            && self.reachable().into_iter().all(is_up)
    }
}
