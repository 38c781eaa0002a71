//! Packs the files of `--send`, and installs them on a host.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use walkdir::{DirEntry, WalkDir};

use super::FileArguments;
use crate::run::console::Console;
use crate::run::manifest::RunManifest;
use crate::run::mark::HostMark;
use crate::run::program::{DeathWatch, JobProgram, RUN_DIR_PREFIX, file_digest, hash_of};
use crate::run::remote::{Fleet, Upload};
use crate::run::ssh::{HostScript, SshError, shell_line};

const ARCHIVE: &str = "files.tar";
/// Python writes these directories when it imports a module, and checks their files against the source itself.
const BYTECODE_DIR: &str = "__pycache__";

/// A snapshot of the sent files, so that a host which is replaced hours later gets the same ones as the others.
#[derive(Clone, Serialize, Deserialize)]
pub struct PackedFiles {
    arguments: FileArguments,
    #[serde(skip)]
    archive: PathBuf,
    /// The hash of the archive's bytes, which include times.
    archive_digest: String,
    pub digests: FileDigests,
    /// Release 0.1.2 has included Python's bytecode in the digests.
    released_digests: FileDigests,
}

/// Hosts store these, so later releases must compute the same ones.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileDigests {
    /// Covers the sent files, if there are any.
    pub sent: Option<String>,
    /// Also covers the setup commands. Programs with the same value share a working directory.
    directory: String,
    /// Also covers the name of the output directory.
    pub all: String,
}

impl PackedFiles {
    pub fn output(&self) -> Option<&Path> {
        self.arguments.output()
    }

    pub fn archive(&self) -> &Path {
        &self.archive
    }

    pub fn archive_digest(&self) -> &str {
        &self.archive_digest
    }

    pub fn has_setup(&self) -> bool {
        !self.arguments.setup_bytes().is_empty()
    }

    /// The digest of what the program can read, unless the working directory is empty.
    pub fn inputs(&self) -> Option<&str> {
        let is_empty = self.digests.sent.is_none() && !self.has_setup();
        (!is_empty).then_some(&self.digests.directory)
    }

    /// These files, with an archive in another directory.
    pub fn moved_to(&self, dir: &Path) -> Self {
        Self { archive: dir.join(ARCHIVE), ..self.clone() }
    }

    /// These files as release 0.1.2 identifies them, if that differs.
    pub fn as_released(&self) -> Option<Self> {
        (self.digests != self.released_digests)
            .then(|| Self { digests: self.released_digests.clone(), ..self.clone() })
    }
}

impl FileArguments {
    /// Creates an archive in `scratch`. Returns `None` if the program needs no working directory.
    /// Cancelling it deletes `scratch`. The `omitted` paths are those that the run itself creates.
    pub async fn pack(
        &self,
        scratch: &Path,
        omitted: &[&Path],
        console: &Console,
    ) -> Result<Option<PackedFiles>, String> {
        if *self == Self::default() {
            return Ok(None);
        }
        self.check()?;
        if !self.send.is_empty() {
            console.notify("reading the files to send");
        }
        let failed = |e: io::Error| format!("cannot pack the files: {e}");
        // The launcher does not wait for the thread, which may create files until the process exits.
        let cleanup = DeathWatch::removing(scratch).map_err(failed)?;
        let (arguments, scratch) = (self.clone(), scratch.to_owned());
        let omitted = Vec::from_iter(omitted.iter().filter_map(|path| path.canonicalize().ok()));
        let (sender, packed) = oneshot::channel();
        let work = move || {
            if sender.send(arguments.pack_blocking(&scratch, &omitted)).is_err() {
                drop(fs::remove_dir_all(scratch));
            }
            drop(cleanup);
        };
        std::thread::Builder::new().name("pack".into()).spawn(work).map_err(failed)?;
        packed.await.map_err(|e| failed(io::Error::other(e)))?.map(Some)
    }

    fn pack_blocking(self, scratch: &Path, omitted: &[PathBuf]) -> Result<PackedFiles, String> {
        let [digests, released_digests] = self.snapshot(".".as_ref(), &scratch.join("files"), omitted)?;
        let archive = scratch.join(ARCHIVE);
        let archive_digest = create_archive(scratch).and_then(|()| file_digest(&archive)).map_err(|e| {
            format!(
                "cannot pack the files with tar in {}: {e}. TMPDIR selects that directory",
                scratch.display()
            )
        })?;
        Ok(PackedFiles { arguments: self, archive, archive_digest, digests, released_digests })
    }

    /// Copies the files from `base` to `copy`, and returns the digests of the copy without and with Python's bytecode.
    /// `omitted` are canonical paths.
    fn snapshot(&self, base: &Path, copy: &Path, omitted: &[PathBuf]) -> Result<[FileDigests; 2], String> {
        let output = self.output.as_ref().map(|output| base.join(output));
        let is_input = |entry: &DirEntry| {
            let is_job = entry.file_type().is_dir()
                && entry.file_name().as_bytes().starts_with(RUN_DIR_PREFIX.as_bytes());
            let is_omitted = entry.depth() > 0
                && !omitted.is_empty()
                && entry.path().canonicalize().is_ok_and(|path| omitted.contains(&path));
            Some(entry.path()) != output.as_deref() && !is_job && !is_omitted
        };
        let walk = |path| WalkDir::new(base.join(path)).follow_links(true).into_iter().filter_entry(is_input);
        let mut copied = BTreeMap::new();
        for entry in self.send.iter().flat_map(walk) {
            let entry = entry.map_err(|e| format!("--send: {}", crate::walk_error::describe(&e)))?;
            let path = entry.path().strip_prefix(base).map_err(|e| format!("--send: {e}"))?;
            if !copied.contains_key(path) {
                let failed = |e| format!("--send: cannot copy {} to {}: {e}", path.display(), copy.display());
                copied.insert(path.to_owned(), copy_entry(&entry, &copy.join(path)).map_err(failed)?);
            }
        }
        let released = self.digests(&copied);
        copied.retain(|path, _| !path.iter().any(|part| part == BYTECODE_DIR));
        Ok([self.digests(&copied), released])
    }

    fn digests(&self, files: &BTreeMap<PathBuf, String>) -> FileDigests {
        let sent = hash_of(
            files.iter().flat_map(|(path, content)| [path.as_os_str().as_bytes(), content.as_bytes()]),
        );
        let all = hash_of([&self.setup_bytes(), self.output_bytes(), sent.as_bytes()].into_iter());
        let directory = hash_of([&self.setup_bytes(), sent.as_bytes()].into_iter());
        FileDigests { sent: (!self.send.is_empty()).then_some(sent), directory, all }
    }

    /// Identifies both setup commands.
    fn setup_bytes(&self) -> Vec<u8> {
        let boot = self.boot_setup.iter().flat_map(|command| ["\0", command]);
        self.setup.as_deref().into_iter().chain(boot).collect::<String>().into()
    }

    fn output_bytes(&self) -> &[u8] {
        self.output.as_ref().map_or(&[], |path| path.as_os_str().as_bytes())
    }
}

/// Returns a text that identifies the content. It omits times and most permissions, which differ between checkouts.
fn copy_entry(entry: &DirEntry, target: &Path) -> io::Result<String> {
    if entry.file_type().is_dir() {
        return fs::create_dir_all(target).map(|()| "directory".into());
    }
    if !entry.file_type().is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    target.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::copy(entry.path(), target)?;
    let file = File::open(target)?;
    // A setup command such as `make` compares these times.
    file.set_modified(entry.metadata()?.modified()?)?;
    let is_executable = file.metadata()?.permissions().mode() & 0o100 != 0;
    Ok(format!("{} {is_executable}", blake3::Hasher::new().update_reader(file)?.finalize()))
}

/// Replaces the directory `files` by an archive. Its last member shows a host that nothing is missing.
fn create_archive(scratch: &Path) -> io::Result<()> {
    fs::create_dir_all(scratch.join("files"))?;
    fs::write(scratch.join("complete"), "")?;
    let mut tar = Command::new("tar");
    // On macOS, tar would add a file with the extended attributes of each file.
    tar.env("COPYFILE_DISABLE", "1").env_remove("TAR_OPTIONS");
    let output = tar.current_dir(scratch).args(["-cf", ARCHIVE, "files", "complete"]).output()?;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim()));
    }
    fs::remove_dir_all(scratch.join("files"))
}

impl Fleet {
    /// Creates the program's working directory on a host and runs the setup command, unless that has been done.
    pub async fn send_files(
        &self,
        slot: usize,
        manifest: &RunManifest,
        program: &JobProgram,
        mark: HostMark,
    ) -> Result<(), SshError> {
        let Some(files) = &program.files else { return Ok(()) };
        let [setup, boot_setup] =
            [&files.arguments.setup, &files.arguments.boot_setup].map(|it| it.as_deref().unwrap_or_default());
        let call = shell_line([
            manifest.identity.program.as_bytes(),
            files.digests.directory.as_bytes(),
            files.arguments.output_bytes(),
            setup.as_bytes(),
            boot_setup.as_bytes(),
        ])?;
        let unreadable = |e| SshError::Failed(format!("cannot read {}: {e}", files.archive.display()));
        let script = HostScript::of([
            &b"receive_files"[..],
            mark.to_string().as_bytes(),
            &program.exports()?,
            &call,
            files.archive_digest.as_bytes(),
            fs::metadata(&files.archive).map_err(unreadable)?.len().to_string().as_bytes(),
        ]);
        let upload =
            Upload { path: &files.archive, what: "files", is_announced: files.digests.sent.is_some() };
        self.attachment.borrow_mut().setups.extend(files.has_setup().then_some(slot));
        self.perform(slot, &manifest.id, script.isolated(), Some(upload)).await?;
        self.attachment.borrow_mut().setups.remove(&slot);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digest_covers_the_inputs_and_the_setup_but_not_the_output_files() {
        let base = tempfile::tempdir().unwrap();
        let path = |name: &str| base.path().join(name);
        let token = base.path().canonicalize().unwrap().join("in/token");
        let digest = |send: &[&str], setup: &str| {
            let send = send.iter().map(PathBuf::from).collect();
            let arguments = FileArguments {
                send,
                setup: Some(setup.into()),
                boot_setup: None,
                output: Some("in/out".into()),
            };
            arguments
                .snapshot(base.path(), tempfile::tempdir().unwrap().path(), std::slice::from_ref(&token))
                .map(|[digests, _]| digests.all)
        };
        fs::create_dir_all(path("in/out")).unwrap();
        fs::write(path("in/a"), "1").unwrap();
        let first = digest(&["in"], "make").unwrap();
        fs::write(path("in/out/result"), "1").unwrap();
        fs::write(&token, "1").unwrap();
        fs::create_dir(path("in/__pycache__")).unwrap();
        fs::write(path("in/__pycache__/a.pyc"), "1").unwrap();
        assert_eq!(digest(&["in/a", "in"], "make").unwrap(), first);
        assert_ne!(digest(&["in"], "make all").unwrap(), first);
        fs::rename(path("in/a"), path("in/b")).unwrap();
        let renamed = digest(&["in"], "make").unwrap();
        assert_ne!(renamed, first);
        fs::write(path("in/b"), "2").unwrap();
        assert_ne!(digest(&["in"], "make").unwrap(), renamed);
        std::os::unix::fs::symlink(".", path("in/cycle")).unwrap();
        assert!(digest(&["in"], "make").unwrap_err().contains("in/cycle"));
    }
}
