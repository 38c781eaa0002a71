//! Expands the paths in settings, and chooses the default data directory.

use std::env;
use std::ffi::OsString;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use super::values::bare;
use crate::job::development::own_dir;

/// Resolves a setting's path against `base`, and expands a leading `~` or `$HOME`. Other shell syntax is refused,
/// because it would create a directory with that literal name.
pub(super) fn expand(
    setting: &str,
    path: &Path,
    base: &Path,
    home: Option<&Path>,
) -> Result<PathBuf, String> {
    let Some(text) = path.to_str().map(str::trim) else { return Ok(base.join(path)) };
    let literal = base.join(text);
    let expanded = expand_text(bare(text), base, home);
    // Such a directory may hold the data of an earlier run.
    if expanded.as_ref() != Ok(&literal) && literal.exists() {
        crate::warn!(
            setting, path = %literal.display(),
            advice = "if `~`, `$` or quotes should be interpreted, stop the process, move the data to the \
             intended location, and start it again",
            "using a path literally, because it exists"
        );
        return Ok(literal);
    }
    expanded.map_err(|why| format!("setting `{setting}`: {text:?} {why}"))
}

fn expand_text(text: &str, base: &Path, home: Option<&Path>) -> Result<PathBuf, &'static str> {
    let (first, rest) = text.split_once('/').unwrap_or((text, ""));
    let (base, rest) = match first {
        "~" | "$HOME" | "${HOME}" => {
            (home.ok_or("refers to the home directory, but HOME is not set")?, rest.trim_start_matches('/'))
        }
        _ if first.starts_with('~') => {
            return Err("refers to another user's home directory; write the full path");
        }
        _ => (base, text),
    };
    if has_variable(rest) {
        return Err("contains a variable; only a leading ~ or $HOME is expanded, so write the full path");
    }
    Ok(base.join(rest))
}

/// Whether a text contains `$NAME`, `${NAME}` or `$(NAME)`.
pub(super) fn has_variable(text: &str) -> bool {
    let starts_name = |after: &str| after.starts_with(|c: char| c.is_ascii_alphabetic() || "_{(".contains(c));
    text.split('$').skip(1).any(starts_name)
}

/// The value of a variable that names a directory.
pub(super) fn directory_in(variable: &str) -> Option<PathBuf> {
    env::split_paths(&env::var_os(variable)?).next().filter(|dir| dir.is_absolute())
}

/// The name of a job's default directory. A finished job stays finished in its data directories, so the name differs
/// whenever another job is evidently meant: with another token, program, contact list or arguments.
pub(super) fn job_name(
    program: Option<&Path>,
    token: &str,
    contacts: &[String],
    arguments: &[OsString],
) -> String {
    let program = program.map(PathBuf::from).or_else(|| env::current_exe().ok());
    let program = program.as_deref().and_then(Path::file_name).unwrap_or("job".as_ref()).to_string_lossy();
    let mut contacts = contacts.to_vec();
    contacts.sort();
    // The hash reveals nothing about the token.
    let mut hasher = blake3::Hasher::new_derive_key("standin default data directory 1");
    let contacts = contacts.join(",");
    let parts = [token.as_bytes(), contacts.as_bytes()].into_iter();
    for part in parts.chain(arguments.iter().map(|argument| argument.as_encoded_bytes())) {
        hasher.update(part).update(&[0]);
    }
    format!("{program}-{}", hasher.finalize().to_hex().chars().take(16).collect::<String>())
}

/// This machine's host name, unless it is one that every machine has.
pub(in crate::job) fn host_name() -> Option<String> {
    #[cfg(target_os = "linux")]
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    #[cfg(not(target_os = "linux"))]
    let name = rustix::system::uname().nodename().to_str().ok()?.to_owned();
    Some(name.trim().replace('/', "_")).filter(|name| !name.is_empty() && !name.starts_with("localhost"))
}

/// Finds or creates the directory `job/machine` in a location that survives a reboot. Machines that share a home
/// directory have different `machine` names.
pub(super) fn default_data_dir(job: &str, machine: &str) -> Result<PathBuf, String> {
    let own = [
        // systemd's `StateDirectory=`.
        directory_in("STATE_DIRECTORY"),
        directory_in("XDG_STATE_HOME"),
        directory_in("HOME").map(|home| home.join(".local/state")),
    ];
    let own: Vec<PathBuf> = own.into_iter().flatten().map(|dir| dir.join("standin")).collect();
    let shared = PathBuf::from(format!("/var/tmp/standin-{}", rustix::process::getuid().as_raw()));
    first_usable(&own, &shared, &Path::new(job).join(machine))
}

/// `shared` is in a directory that other users can write to.
fn first_usable(own: &[PathBuf], shared: &Path, name: &Path) -> Result<PathBuf, String> {
    let mut candidates: Vec<(PathBuf, bool)> = own.iter().map(|base| (base.join(name), false)).collect();
    candidates.push((shared.join(name), true));
    // A restart must find its data, even if a better location has become available.
    candidates.sort_by_key(|(dir, _)| !dir.exists());
    let mut failures = vec![];
    for (dir, is_shared) in candidates {
        let is_new = !dir.exists();
        let created = if is_shared {
            own_dir(&dir)
        } else {
            DirBuilder::new().recursive(true).mode(0o700).create(&dir)
        };
        match created {
            Ok(()) => {
                let state = if is_new { "a new" } else { "the existing" };
                crate::info!(dir = %dir.display(), "`data-dir` is not set; using {state} directory for this job");
                return Ok(dir);
            }
            Err(e) => failures.push(format!("{} ({e})", dir.display())),
        }
    }
    Err(format!("cannot create a default data directory: {}", failures.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn the_home_directory_is_expanded_and_other_variables_are_refused() {
        let base = tempfile::tempdir().unwrap();
        let read = |text: &str, home: Option<&str>| {
            expand("data-dir", Path::new(text), base.path(), home.map(Path::new))
        };
        for text in ["~/x", "~//x", "$HOME/x", "${HOME}/x", "\"~/x\"", " /home/ann/x\r"] {
            assert_eq!(read(text, Some("/home/ann")).unwrap(), Path::new("/home/ann/x"), "{text}");
        }
        for text in ["x", "a/~", "price$", "a$1"] {
            assert_eq!(read(text, None).unwrap(), base.path().join(text));
        }
        for text in ["~bob/x", "$HOMES/x", "~/$USER", "/scratch/job-${ID}", "/data/$(POD)"] {
            assert!(read(text, Some("/home/ann")).unwrap_err().contains("write the full path"), "{text}");
        }
        assert!(read("~/x", None).unwrap_err().contains("HOME is not set"));
        fs::create_dir_all(base.path().join("~/x")).unwrap();
        assert_eq!(read("~/x", Some("/home/ann")).unwrap(), base.path().join("~/x"), "it may hold data");
    }

    #[test]
    fn the_default_directory_is_the_first_that_exists_or_can_be_created() {
        let root = tempfile::tempdir().unwrap();
        let [home, shared, file] = ["home", "shared", "file"].map(|name| root.path().join(name));
        fs::write(&file, "").unwrap();
        let (first, second) = (Path::new("first/w1"), Path::new("second/w1"));
        let (unusable, usable) = ([file.clone()], [file.clone(), home.clone()]);
        assert_eq!(first_usable(&unusable, &shared, first).unwrap(), shared.join(first));
        assert_eq!(first_usable(&usable, &shared, first).unwrap(), shared.join(first));
        assert_eq!(first_usable(&usable, &shared, second).unwrap(), home.join(second));
        assert!(first_usable(&unusable, &file, first).unwrap_err().contains("file/first/w1"));
    }

    #[test]
    fn another_job_has_another_directory() {
        let name = |token, contacts: [&str; 2], argument: &str| {
            job_name(None, token, &contacts.map(String::from), &[argument.into()])
        };
        let first = name("t", ["a", "b"], "1");
        assert_eq!(name("t", ["b", "a"], "1"), first);
        for other in [name("u", ["a", "b"], "1"), name("t", ["a", "c"], "1"), name("t", ["a", "b"], "2")] {
            assert_ne!(other, first);
        }
    }
}
