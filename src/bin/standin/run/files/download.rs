//! Copies the output files of each host into a temporary directory. An interrupted copy continues where it has stopped.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use tempfile::TempDir;
use tokio::time::Instant;

use super::output_path;
use crate::run::plan::FollowedRun;
use crate::run::remote::{Fleet, TRANSFER_PATIENCE};
use crate::run::ssh::{HostScript, SshError, SshSession};
use crate::screen::count;

const MAX_FILES_PER_HOST: usize = 1_000_000;
const MAX_NAME_BYTES: u64 = 4096;
/// A host is told about this many of the largest contents that have arrived, and does not send them again.
const KNOWN_CONTENTS: usize = 512;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
const READ_BYTES: u64 = 64 * 1024;

/// A file in the output directory of one host.
#[derive(Default)]
pub struct OutputFile {
    pub host: String,
    pub path: PathBuf,
    pub hash: String,
    pub bytes: u64,
    pub mode: u32,
    /// A time in UTC, in a form that sorts as text.
    pub modified: String,
    /// The local file with the content. Several entries can share it.
    pub download: PathBuf,
    /// Whether the host's process has run to its end, so that it was not interrupted while writing the result.
    pub has_completed: bool,
    /// Whether the host's process has neither completed nor left the job, so that the file may be truncated.
    pub was_interrupted: bool,
    /// Whether a local file keeps the name, because this one may be truncated.
    pub yields_to_local: bool,
}

impl OutputFile {
    /// Parses a reply of `file_sender` in `files.sh`. Also returns the length of the name that follows it.
    fn parse(header: &str) -> Option<(Self, u64)> {
        let mut words = header.splitn(5, ' ');
        let name_bytes = words.next()?.parse().ok().filter(|bytes| *bytes <= MAX_NAME_BYTES)?;
        let file = Self {
            hash: words.next()?.into(),
            bytes: words.next()?.parse().ok()?,
            mode: u32::from_str_radix(words.next()?, 8).ok()?,
            modified: words.next()?.into(),
            ..Self::default()
        };
        Some((file, name_bytes))
    }
}

/// What one host has delivered.
#[derive(Default)]
pub struct HostOutput {
    pub files: Vec<OutputFile>,
    pub disk: String,
    /// The disks that the job has used, as far as this host knows.
    pub known_disks: Vec<String>,
    /// Whether the job has written files that are not fetched.
    pub has_other_files: bool,
}

fn unwritable(error: &io::Error) -> SshError {
    SshError::Failed(format!("cannot write to the output directory on this machine: {error}"))
}

/// Copies bytes that a reply has announced. Returns false if the connection ends first.
pub async fn receive(
    session: &mut SshSession,
    mut left: u64,
    target: &mut impl Write,
) -> Result<bool, SshError> {
    let mut buffer = vec![0; left.min(READ_BYTES) as usize];
    while left > 0 {
        let length @ 1.. = session.read(&mut buffer[..left.min(READ_BYTES) as usize]).await? else { break };
        target.write_all(&buffer[..length]).map_err(|e| unwritable(&e))?;
        left -= length as u64;
    }
    Ok(left == 0)
}

/// The downloads that have begun or ended, with their lengths, by the hashes of their whole contents.
#[derive(Clone, Default)]
struct KnownContents(BTreeMap<String, (PathBuf, u64)>);

impl KnownContents {
    fn largest(&self) -> Self {
        let mut by_size = Vec::from_iter(self.0.clone());
        by_size.sort_by_key(|(_, (_, bytes))| *bytes);
        Self(by_size.into_iter().rev().take(KNOWN_CONTENTS).collect())
    }
}

pub struct OutputFetch<'a> {
    pub fleet: &'a Fleet,
    pub run: &'a FollowedRun,
    /// The directory to fetch. If it is empty, the hosts send the one with which the job has last run.
    pub selected: &'a Path,
    /// `None` without `--output`.
    pub downloads: Option<TempDir>,
    /// The hosts for which a lost connection is retried.
    pub reachable: Vec<usize>,
}

impl OutputFetch<'_> {
    /// Returns all files of a host, or none. `arrived` gets the contents in either case.
    async fn download(&self, slot: usize, arrived: &mut KnownContents) -> Result<HostOutput, SshError> {
        let (host, known) = (&self.fleet.hosts[slot], arrived.largest());
        let words =
            Vec::from_iter(known.0.iter().map(|(hash, (_, bytes))| format!("{hash}={bytes}"))).join(" ");
        // The files belong to this run only if no later one has begun when the last of them is sent.
        let check = HostScript::empty().under(self.run.any_phase());
        let send = HostScript::of([b"send_output", words.as_bytes(), self.selected.as_os_str().as_bytes()]);
        let mut session =
            self.fleet.ssh.open(host, &self.run.id, check.clone().then(send).then(check)).await?;
        let failed = |why: &str| SshError::Failed(why.into());
        let (mut output, mut reported) = (HostOutput::default(), Instant::now());
        while let Some(reply) = session.next_reply().await? {
            if reported.elapsed() >= PROGRESS_INTERVAL {
                reported = Instant::now();
                let files = count(output.files.len() as u64, "file", "files");
                self.fleet.notify(slot, &format!("has delivered {files} so far"));
            }
            match (reply.split_once(' ').unwrap_or((&reply, "")), &self.downloads) {
                (("notice", text), _) => self.fleet.notify(slot, text),
                (("elsewhere", _), _) => output.has_other_files = true,
                (("disk", id), _) => output.disk = id.into(),
                (("disks", ids), _) => output.known_disks = ids.split_whitespace().map(Into::into).collect(),
                (("removed", _), Some(_)) => {
                    return Err(failed("another command has fetched or discarded the files"));
                }
                (("file", _), None) => return Err(failed("the job has output files; add --output DIR")),
                (("file", _), _) if output.files.len() == MAX_FILES_PER_HOST => {
                    return Err(failed(
                        "there are too many files; copy them from the job's directory with rsync",
                    ));
                }
                (("file", header), Some(dir)) => {
                    let Some(file) = receive_file(&mut session, header, dir.path(), &known, arrived).await?
                    else {
                        session.finish().await?;
                        return Err(failed("the copy of a file is incomplete"));
                    };
                    output.files.push(OutputFile { host: host.label(), ..file });
                }
                _ => {}
            }
        }
        session.finish().await.map(|_| output)
    }

    async fn download_with_retries(
        &self,
        slot: usize,
        arrived: &mut KnownContents,
    ) -> Result<HostOutput, SshError> {
        let patience = if self.reachable.contains(&slot) { TRANSFER_PATIENCE } else { Duration::ZERO };
        self.fleet.retrying(slot, patience, async || self.download(slot, arrived).await).await
    }

    /// Every process usually writes the same result, so the first host is asked before the others.
    pub async fn download_all(&self, slots: &[usize]) -> Vec<Result<HostOutput, SshError>> {
        let Some((first, others)) = slots.split_first() else { return vec![] };
        let mut arrived = KnownContents::default();
        let first = self.download_with_retries(*first, &mut arrived).await;
        // Several hosts must not continue one partial download.
        let shared = if first.is_ok() { arrived.largest() } else { KnownContents::default() };
        let download = async |slot: &usize| self.download_with_retries(*slot, &mut shared.clone()).await;
        [first].into_iter().chain(join_all(others.iter().map(download)).await).collect()
    }
}

/// Returns `None` if the connection ends first. `known` is what the host was told, and `arrived` gets this content.
async fn receive_file(
    session: &mut SshSession,
    header: &str,
    dir: &Path,
    known: &KnownContents,
    arrived: &mut KnownContents,
) -> Result<Option<OutputFile>, SshError> {
    let invalid = || SshError::Failed("the host sent an invalid file name or size".into());
    let (file, name_bytes) = OutputFile::parse(header).ok_or_else(invalid)?;
    let mut name = vec![];
    if !receive(session, name_bytes, &mut name).await? {
        return Ok(None);
    }
    let path = output_path(OsStr::from_bytes(&name).into()).map_err(|_| invalid())?;
    let (download, start) = match known.0.get(&file.hash).cloned() {
        Some((download, bytes)) if bytes >= file.bytes => {
            return Ok(Some(OutputFile { path, download, ..file }));
        }
        Some(partial) => partial,
        None => {
            let created =
                tempfile::NamedTempFile::new_in(dir).and_then(|file| file.keep().map_err(|e| e.error));
            (created.map_err(|e| unwritable(&e))?.1, 0)
        }
    };
    let opened =
        File::options().append(true).open(&download).and_then(|file| file.set_len(start).map(|()| file));
    let mut target = opened.map_err(|e| unwritable(&e))?;
    let received = receive(session, file.bytes - start, &mut target).await;
    arrived
        .0
        .insert(file.hash.clone(), (download.clone(), target.metadata().map_err(|e| unwritable(&e))?.len()));
    Ok(received?.then_some(OutputFile { path, download, ..file }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_header_is_refused() {
        assert!(OutputFile::parse("3 ab 10 644 2026-01-01 10:00:00.5 +0000").is_some());
        for header in ["", "3 ab 10 644", "99999999999 ab 10 644 t", "3 ab -1 644 t", "3 ab 1 9 t"] {
            assert!(OutputFile::parse(header).is_none(), "{header}");
        }
    }
}
