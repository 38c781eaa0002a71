//! Merges the output directories of all hosts into the local one.
//!
//! Contents are downloaded into a temporary directory and then renamed, so a file in the output is always complete.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io::{self, BufReader, Read};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::download::{OutputFetch, OutputFile};
use crate::run::plan::FollowedRun;
use crate::run::remote::Fleet;
use crate::run::scratch::move_into_place;
use crate::run::ssh::SshError;
use crate::run::supervisor::JobSupervisor;
use crate::screen::count;

const CONFLICTS_SHOWN: usize = 10;

/// Whether there are files, and several hosts have each of them. That is so if every process writes the whole result,
/// but not if tasks write the files. The copy of an interrupted process does not count.
fn is_replicated(files: &[OutputFile]) -> bool {
    let mut copies = BTreeMap::new();
    for file in files.iter().filter(|file| !file.was_interrupted) {
        *copies.entry((&file.path, &file.hash)).or_insert(0_usize) += 1;
    }
    let paths = BTreeSet::from_iter(copies.keys().map(|(path, _)| *path));
    files.iter().all(|file| paths.contains(&file.path))
        && copies.into_values().min().is_some_and(|fewest| fewest > 1)
}

/// Fails unless each version that has kept its name is both the newest and the longest, or is one of those that all
/// `completed` processes have written. Neither time nor length suffices: a superseded attempt can write last, and a
/// revised stage can write less.
fn check_versions(
    files: &[OutputFile],
    names: &BTreeMap<PathBuf, &OutputFile>,
    completed: usize,
) -> Result<(), String> {
    let mut hashes: BTreeMap<&Path, Vec<&str>> = BTreeMap::new();
    for file in files.iter().filter(|file| file.has_completed) {
        hashes.entry(&file.path).or_default().push(&file.hash);
    }
    let prevails = |chosen: &OutputFile, other: &OutputFile| {
        (chosen.modified >= other.modified && chosen.bytes > other.bytes)
            || hashes
                .get(&*chosen.path)
                .is_some_and(|all| all.len() == completed && all.contains(&&*chosen.hash))
    };
    let mut renamed = names.iter().filter(|(name, file)| **name != file.path);
    match renamed.find(|(_, other)| !names.get(&other.path).is_some_and(|chosen| prevails(chosen, other))) {
        Some((name, file)) => Err(format!(
            "cannot tell whether {} or {} is the complete version. Compare each NAME.from-HOST with its NAME, keep \
             the right one, and delete the job with --stop --discard",
            file.path.display(),
            name.display()
        )),
        None => Ok(()),
    }
}

/// Keeps the files in `dir` that would be replaced by what only interrupted processes have written.
fn protect_local_files(files: &mut [OutputFile], dir: &Path) {
    let intact =
        BTreeSet::from_iter(files.iter().filter(|file| !file.was_interrupted).map(|file| file.path.clone()));
    let content = |path: &Path| {
        File::open(path).into_iter().flat_map(|file| BufReader::new(file).bytes().map_while(Result::ok))
    };
    for file in files.iter_mut().filter(|file| !intact.contains(&file.path)) {
        let local = dir.join(&file.path);
        file.yields_to_local = local.is_file() && content(&local).ne(content(&file.download));
    }
}

/// Chooses the local path of each distinct version of a file. The newest version keeps its name, because an older one
/// may be left from an interrupted attempt. But if its process has not completed, it yields to a longer version, or to
/// an equally long one on which two completed processes agree.
fn local_names(files: &[OutputFile]) -> BTreeMap<PathBuf, &OutputFile> {
    let mut newest_first = Vec::from_iter(files);
    newest_first.sort_by(|a, b| b.modified.cmp(&a.modified));
    let mut completed: BTreeMap<&Path, Vec<&OutputFile>> = BTreeMap::new();
    for file in newest_first.iter().filter(|file| file.has_completed) {
        completed.entry(&file.path).or_default().push(file);
    }
    newest_first.sort_by_cached_key(|file| match completed.get(&*file.path).map(Vec::as_slice) {
        Some([newest, others @ ..]) if !file.has_completed => {
            file.bytes < newest.bytes
                || (file.bytes == newest.bytes && others.iter().any(|other| other.hash == newest.hash))
        }
        _ => false,
    });
    let directories: BTreeSet<&Path> = files.iter().flat_map(|file| file.path.ancestors().skip(1)).collect();
    let originals: BTreeSet<&Path> = files.iter().map(|file| &*file.path).collect();
    let mut versions = BTreeSet::new();
    let mut names = BTreeMap::new();
    for file in newest_first.into_iter().filter(|file| versions.insert((&file.path, &file.hash))) {
        let mut name = file.path.clone();
        while names.contains_key(&name)
            || directories.contains(&*name)
            || (name == file.path && file.yields_to_local)
            || (name != file.path && originals.contains(&*name))
        {
            name.as_mut_os_string().push(format!(".from-{}", file.host));
        }
        names.insert(name, file);
    }
    names
}

/// Moves the downloads into `dir`, and makes them durable, because the hosts' copies are deleted next.
fn store(names: &BTreeMap<PathBuf, &OutputFile>, dir: &Path) -> Result<(), String> {
    let (mut moved, mut stored) = (BTreeMap::new(), BTreeSet::new());
    let inode = |path: &Path| fs::symlink_metadata(path).map(|file| (file.dev(), file.ino()));
    for (name, file) in names {
        let target = dir.join(name);
        let mut store_file = || {
            if inode(&target).is_ok_and(|inode| stored.contains(&inode)) {
                return Err(io::Error::other(
                    "it would replace another output file, because of a link or a file system that ignores case",
                ));
            }
            if let Some(same_content) = moved.insert(&file.download, target.clone()) {
                fs::copy(same_content, &file.download)?;
            }
            fs::set_permissions(&file.download, Permissions::from_mode((file.mode & 0o755) | 0o600))?;
            File::open(&file.download)?.sync_all()?;
            move_into_place(&file.download, &target)?;
            inode(&target).map(|inode| stored.extend([inode]))
        };
        store_file().map_err(|e| format!("cannot write {}: {e}", target.display()))?;
    }
    for parent in names.keys().flat_map(|name| name.ancestors().skip(1)).collect::<BTreeSet<_>>() {
        // Some file systems cannot sync a directory.
        drop(File::open(dir.join(parent)).and_then(|parent| parent.sync_all()));
    }
    Ok(())
}

/// Which files to fetch, and from where.
pub struct FetchOrder<'a> {
    /// `None` without `--output`. The hosts are asked anyway, because an earlier run may have had that option.
    pub dir: Option<&'a Path>,
    /// Whether `dir` also names the directory on the hosts. Otherwise they send the one that the job has last used.
    pub selects_dir: bool,
    pub has_savepoints: bool,
    /// The hosts that may have files, and those among all that have answered until now.
    pub slots: Vec<usize>,
    pub reachable: Vec<usize>,
    /// The disks that the job has used.
    pub disks: BTreeSet<String>,
}

impl Fleet {
    /// Fetches what the hosts can deliver. After an error, files may be missing, so the job must not be deleted.
    /// Returns false if a host was unreachable, which also forbids that.
    pub async fn fetch_output(
        &self,
        run: &FollowedRun,
        order: FetchOrder<'_>,
        supervisor: &JobSupervisor,
    ) -> Result<bool, String> {
        let FetchOrder { dir, selects_dir, has_savepoints, mut slots, reachable, mut disks } = order;
        let downloads = dir.map(|dir| {
            self.console.notify(&format!("fetching the output into {}", dir.display()));
            let downloads = fs::create_dir_all(dir).and_then(|()| TempDir::with_prefix_in(".standin-", dir));
            downloads.map_err(|e| format!("cannot write to {}: {e}", dir.display()))
        });
        slots.retain(|slot| dir.is_some() || reachable.contains(slot));
        let selected = dir.filter(|_| selects_dir).unwrap_or(Path::new(""));
        let fetch = OutputFetch { fleet: self, run, selected, downloads: downloads.transpose()?, reachable };
        let mut files = vec![];
        let mut failures = vec![];
        let mut delivered = BTreeSet::new();
        let mut unreachable = 0;
        let mut completed = 0;
        let mut has_other_files = false;
        for (slot, result) in slots.iter().zip(fetch.download_all(&slots).await) {
            let label = self.hosts[*slot].label();
            match result {
                Ok(output) => {
                    let has_completed = supervisor.has_completed(*slot);
                    let was_interrupted = supervisor.was_interrupted(*slot);
                    completed += usize::from(has_completed);
                    has_other_files |= output.has_other_files;
                    files.extend(output.files.into_iter().map(|file| OutputFile {
                        has_completed,
                        was_interrupted,
                        ..file
                    }));
                    disks.extend(output.known_disks);
                    delivered.extend((!was_interrupted).then_some(output.disk));
                }
                Err(SshError::Refused) if dir.is_none() => {}
                // The files may be those of another run, so none of them is stored.
                Err(SshError::Refused) => {
                    return Err(
                        "another command has resumed or discarded the job, so its files are not fetched"
                            .into(),
                    );
                }
                Err(SshError::Failed(why)) => failures.push(format!("{label}: {why}")),
                Err(SshError::Unreachable(why)) => {
                    unreachable += 1;
                    self.console.notify(&format!("[{label}] cannot deliver its files: {why}"));
                }
            }
        }
        if let Some(dir) = dir {
            protect_local_files(&mut files, dir);
        }
        let names = local_names(&files);
        if let Some(dir) = dir {
            store(&names, dir)?;
            self.report_fetched(&names, dir);
        }
        if !failures.is_empty() {
            return Err(format!(
                "cannot fetch the output files of these hosts:\n  {}",
                failures.join("\n  ")
            ));
        }
        if dir.is_some() || !disks.is_empty() {
            self.check_complete(
                &files,
                disks.difference(&delivered).count().max(unreachable),
                has_savepoints,
            )?;
        }
        if dir.is_some() && files.is_empty() && has_other_files {
            return Err("the job has written files, but none in the output directory. Run the command again with the \
                        correct --output and without --discard, or delete the job with --stop --discard".into());
        }
        check_versions(&files, &names, completed).map(|()| unreachable == 0)
    }

    /// `missing` is the number of the job's disks that have delivered nothing, or whose process was interrupted.
    fn check_complete(
        &self,
        files: &[OutputFile],
        missing: usize,
        has_savepoints: bool,
    ) -> Result<(), String> {
        let hosts = count(missing as u64, "host", "hosts");
        let cause = format!(
            "the files of {hosts} are missing (interrupted, unreachable, replaced, deleted, or no longer listed)"
        );
        match (missing, is_replicated(files)) {
            (0, false) if has_savepoints => self.console.notify(
                "savepoints contain no output files. If this job continues an earlier run from a savepoint, the files \
                 that tasks wrote in that run were not fetched",
            ),
            (0, _) => {}
            (_, true) => self.console.notify(&format!(
                "{cause}. Several hosts have written each fetched file, so the output is complete unless a task \
                 writes files too"
            )),
            (_, false) => {
                return Err(format!(
                    "the output may be incomplete, because {cause}\n  \
                     - if a process was interrupted, use --resume\n  \
                     - if the files still exist, list their host, and use --resume when it is reachable\n  \
                     - if you have all that you need, delete the job with --stop --discard\n  \
                     - to compute everything again, use --discard. Files that are written after job.finish survive \
                     the loss of a host"
                ));
            }
        }
        Ok(())
    }

    fn report_fetched(&self, names: &BTreeMap<PathBuf, &OutputFile>, dir: &Path) {
        let mut conflicts = names.iter().filter(|(name, file)| **name != file.path);
        for (name, file) in conflicts.by_ref().take(CONFLICTS_SHOWN) {
            let [path, name] = [&file.path, name].map(|path| path.display());
            let how = if file.yields_to_local {
                "is kept, because its writer was interrupted"
            } else {
                "differs between hosts"
            };
            self.console.notify(&format!("{path} {how}; another version is saved as {name}"));
        }
        if let more @ 1.. = conflicts.count() {
            self.console.notify(&format!("other versions that are saved as NAME.from-HOST: {more}"));
        }
        let files = count(names.len() as u64, "file", "files");
        self.console.notify(&format!("fetched {files} into {}", dir.display()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_version_of_a_file_gets_a_name_and_the_newest_keeps_its_own() {
        let files = [
            ["a", "same", "x", "1"],
            ["b", "same", "x", "2"],
            ["a", "log", "partial", "2"],
            ["b", "log", "whole", "3"],
            ["c", "log.from-a", "unrelated", "1"],
            ["a", "d", "file", "2"],
            ["b", "d/e", "nested", "1"],
        ];
        let files = files.map(|words| {
            let [host, path, hash, modified] = words.map(String::from);
            OutputFile { host, path: path.into(), hash, modified, ..OutputFile::default() }
        });
        let names = local_names(&files);
        let names =
            Vec::from_iter(names.iter().map(|(name, file)| format!("{}={}", name.display(), file.hash)));
        let expected =
            "d/e=nested d.from-a=file log=whole log.from-a=unrelated log.from-a.from-a=partial same=x";
        assert_eq!(names.join(" "), expected);
    }

    #[test]
    fn a_newer_file_that_its_process_has_not_completed_gets_another_name() {
        let file = |host: &str, bytes, has_completed| {
            let [host, hash, modified] = [host; 3].map(String::from);
            OutputFile {
                host,
                path: "result".into(),
                hash,
                modified,
                bytes,
                has_completed,
                ..OutputFile::default()
            }
        };
        for (bytes, has_completed, chosen) in [(30, false, "1"), (30, true, "2"), (2000, false, "2")] {
            let files = [file("1", 1000, true), file("2", bytes, has_completed)];
            assert_eq!(local_names(&files)[Path::new("result")].host, chosen);
        }
        for (bytes, chosen) in [(1000, "1"), (2000, "2")] {
            let files = [file("1", 1000, true), file("1", 1000, true), file("2", bytes, false)];
            assert_eq!(local_names(&files)[Path::new("result")].host, chosen);
        }
    }

    #[test]
    fn the_output_is_replicated_only_if_every_version_of_every_file_has_a_second_copy() {
        let file = |(path, hash): (&str, &str)| OutputFile {
            path: path.into(),
            hash: hash.into(),
            ..OutputFile::default()
        };
        let check = |files: &str| {
            is_replicated(&Vec::from_iter(files.split(' ').filter_map(|word| word.split_once('=')).map(file)))
        };
        assert!(check("a=1 a=1 b=2 b=2 b=2"));
        assert_eq!(["", "a=1", "a=1 a=2", "a=1 a=1 b=1"].map(check), [false; 4]);
    }

    #[test]
    fn a_file_never_replaces_another_one_that_has_the_same_local_path() {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(".", dir.path().join("alias")).unwrap();
        let files = [("alias/x", "1"), ("x", "2")].map(|(path, content)| {
            let download = dir.path().join(content);
            fs::write(&download, content).unwrap();
            OutputFile { path: path.into(), download, ..OutputFile::default() }
        });
        assert!(store(&local_names(&files), dir.path()).unwrap_err().contains("another output file"));
    }

    #[test]
    fn the_files_of_an_interrupted_process_prove_nothing() {
        let file = |(path, was_interrupted): (&str, bool)| OutputFile {
            path: path.into(),
            hash: was_interrupted.to_string(),
            was_interrupted,
            ..OutputFile::default()
        };
        assert!(is_replicated(&[("a", false), ("a", false), ("a", true)].map(file)));
        assert!(!is_replicated(&[("a", false), ("a", false), ("b", true), ("b", true)].map(file)));
    }
}
