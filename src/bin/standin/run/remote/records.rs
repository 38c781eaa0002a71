//! Reads the results of `standin map` from the hosts. Every host can provide all of them, so any one suffices.

use std::path::Path;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::launcher::{HostLauncher, HostSlot};
use super::{Fleet, Surveys};
use crate::map::delivery::Delivery;
use crate::map::error_log::ErrorLog;
use crate::map::records::{RecordHeader, ResultRecord};
use crate::run::files::receive;
use crate::run::mark::RunPhase;
use crate::run::plan::{RunPlan, RunStart};
use crate::run::ssh::{HostScript, SshError, SshSession};
use crate::run::supervisor::RunEnd;
use crate::screen::plain;

/// The pause before the launcher follows the next host.
const SWITCH_DELAY: Duration = Duration::from_millis(500);
/// A host without new results may be cut off from its peers, so it is left after this time, which then doubles.
const IDLE_TIMEOUTS: (Duration, Duration) = (Duration::from_secs(15), Duration::from_secs(240));

/// Returns `None` at the end of the connection.
async fn next_record(session: &mut SshSession) -> Result<Option<ResultRecord>, SshError> {
    let damaged = || SshError::Failed("its copy of the results is damaged".into());
    let (mut header, mut body) = (RecordHeader([0; RecordHeader::BYTES]), vec![]);
    if !receive(session, RecordHeader::BYTES as u64, &mut &mut header.0[..]).await?
        || !receive(session, header.body_bytes().ok_or_else(damaged)?, &mut body).await?
    {
        return Ok(None);
    }
    header.decode(body).map(Some).ok_or_else(damaged)
}

impl Fleet {
    /// Says which input file of a map has changed since its task ran, unless the plan begins a run, which checks that.
    pub(super) async fn find_changed_input(&self, plan: &RunPlan, surveys: &Surveys) -> Option<String> {
        let job = plan.latest.as_ref().filter(|job| job.is_map && plan.start != RunStart::Resume)?;
        let reachable = Vec::from_iter((0..surveys.len()).filter(|slot| surveys[*slot].is_ok()));
        let script = |_| HostScript::of(["find_changed_input", &plan.run.to_string()]);
        let replies = self.request(&job.id, &reachable, script).await;
        replies
            .iter()
            .flatten()
            .flatten()
            .find_map(|it| Some(plain(it.strip_prefix("changed ")?).to_string()))
    }
}

impl HostLauncher {
    /// Whether a process of a map has advised `--redo`.
    pub(super) async fn has_doubts(&self) -> bool {
        let script = |_| HostScript::of(["has_doubts"]);
        let replies = self.fleet.request(&self.followed.id, &self.reachable(), script).await;
        replies.iter().flatten().flatten().any(|reply| reply == "doubts")
    }

    /// Returns `None` if the host does not hold the job.
    async fn open_records(
        &self,
        slot: usize,
        delivery: &Delivery,
        follows: bool,
    ) -> Result<Option<SshSession>, SshError> {
        let run = self.followed.run.to_string();
        let mut words = vec!["send_records".to_owned(), run];
        words.extend(follows.then(|| "--follow".into()));
        // An earlier release lacks this option, but also has no stored output.
        if let Some((index, offset)) = delivery.awaited() {
            words.extend(["--partial".into(), index.to_string(), offset.to_string()]);
        }
        let call = HostScript::of(words);
        let mut session = self.fleet.ssh.open(&self.fleet.hosts[slot], &self.followed.id, call).await?;
        session.send(&delivery.received().0[..]).await?;
        session.close_input();
        Ok(session.next_reply().await?.map(|_| session))
    }

    /// Delivers results while the job runs. It is cancel safe, and returns only if the output cannot be written.
    ///
    /// Failures are left to [`Self::collect_records`], because a host may still have those of an earlier run.
    /// Until then, they are only recorded in the job's `entry` on this machine.
    pub(super) async fn follow_records(&self, delivery: &mut Delivery, entry: Option<&Path>) -> String {
        let (mut slot, mut idle_timeout) = (0, IDLE_TIMEOUTS.0);
        loop {
            let is_attached = |host: &HostSlot| host.is_reachable && host.has_attached;
            if is_attached(&self.slots.borrow()[slot])
                && let Ok(Some(mut session)) = self.open_records(slot, delivery, true).await
            {
                let mut heard = Instant::now();
                while let Ok(Some(record)) = next_record(&mut session).await {
                    let delivered = match record {
                        ResultRecord::Output(index, output) => delivery.deliver(index, output).await,
                        ResultRecord::Piece { index, offset, bytes }
                            if delivery.awaited() == Some((index, offset)) =>
                        {
                            delivery.add_piece(&bytes).await
                        }
                        // The next connection tells its host what has arrived.
                        ResultRecord::Piece { .. } | ResultRecord::End => break,
                        ResultRecord::Failure(index) => {
                            entry.inspect(|dir| delivery.record_failure(dir, index));
                            continue;
                        }
                        _ if heard.elapsed() >= idle_timeout => {
                            idle_timeout = (idle_timeout * 2).min(IDLE_TIMEOUTS.1);
                            break;
                        }
                        _ => continue,
                    };
                    if let Err(why) = delivered {
                        return why;
                    }
                    (heard, idle_timeout) = (Instant::now(), IDLE_TIMEOUTS.0);
                }
            }
            sleep(SWITCH_DELAY).await;
            slot = (slot + 1) % self.fleet.hosts.len();
        }
    }

    /// Delivers the rest after the run. The logs of failed tasks go to the job's `entry` on this machine.
    pub(super) async fn collect_records(
        &self,
        delivery: &mut Delivery,
        end: &RunEnd,
        entry: Option<&Path>,
    ) -> Result<(), String> {
        let has_finished = matches!(end, RunEnd::Finished | RunEnd::FailedAfterFinish);
        if !has_finished && *end != RunEnd::Failed {
            return Ok(());
        }
        let mut failures = vec![];
        for slot in self.reachable() {
            if delivery.is_complete() && !delivery.has_repeated_tasks() {
                break;
            }
            let collect = async || match self.collect_from(slot, delivery, &mut failures, entry).await {
                Ok(by_host) => by_host.map(Ok),
                Err(locally) => Ok(Err(locally)),
            };
            match self.fleet.retrying(slot, super::TRANSFER_PATIENCE, collect).await {
                Ok(locally) => locally?,
                Err(why) => self.fleet.notify(slot, &format!("cannot deliver the results: {why}")),
            }
        }
        if !delivery.is_complete() && self.has_successor().await {
            // That command may have written the same file, which the remaining output would damage.
            let why =
                "another command has delivered, resumed or discarded the job, so this one lacks some results";
            return if has_finished { Err(why.into()) } else { Ok(()) };
        } else if has_finished && !delivery.is_complete() {
            let why = "no reachable host has delivered all results. Large output needs the job's processes, so run \
                       its `standin map` command with --resume";
            return Err(why.into());
        }
        failures.into_iter().for_each(|index| delivery.note_failure(index));
        delivery.finish().await?;
        entry.inspect(|dir| delivery.record_end(dir));
        Ok(())
    }

    /// Whether another command has resumed or deleted the job.
    async fn has_successor(&self) -> bool {
        let (followed, hosts) = (&self.followed, self.inspect_reachable().await);
        hosts.iter().any(|host| {
            followed.is_superseded_on(host) || host.mark_of(&followed.id).phase == RunPhase::Closed
        })
    }

    /// The outer error is about this machine, and the inner one about the host.
    async fn collect_from(
        &self,
        slot: usize,
        delivery: &mut Delivery,
        failures: &mut Vec<u32>,
        entry: Option<&Path>,
    ) -> Result<Result<(), SshError>, String> {
        let mut session = match self.open_records(slot, delivery, false).await {
            Ok(Some(session)) => session,
            other => return Ok(other.map(drop)),
        };
        loop {
            match next_record(&mut session).await {
                Ok(Some(ResultRecord::Output(index, output))) => delivery.deliver(index, output).await?,
                Ok(Some(ResultRecord::Failure(index))) => failures.push(index),
                Ok(Some(ResultRecord::Log(index, text))) => {
                    let heading = format!("[on {}]\n", self.fleet.hosts[slot].label());
                    // The host keeps its copy.
                    drop(
                        entry.map(|dir| {
                            ErrorLog::of(dir, index).append(&[heading.as_bytes(), &text].concat())
                        }),
                    );
                }
                Ok(Some(ResultRecord::Attempt(index, output))) => delivery.note_attempt(index, &output),
                Ok(Some(ResultRecord::Heartbeat | ResultRecord::Piece { .. } | ResultRecord::End)) => {}
                Ok(None) => return Ok(session.finish().await.map(drop)),
                Err(error) => return Ok(Err(error)),
            }
        }
    }
}
