//! The program of a run: its private copy, its arguments and its environment.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Permissions};
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use standin::identity::Token;
use tempfile::TempDir;

use super::files::PackedFiles;
use super::interpreter::InterpretedCommand;
use super::manifest::ProgramIdentity;
use super::origin::JobOrigin;
use super::plan::{RunIntent, WantedJob};
use super::settings_file::is_off;
use super::ssh::{SshError, shell_line};

/// Passes a digest of the program's own variables to the job, which treats it as one of the program's arguments.
const DIGEST_VARIABLE: &str = "STANDIN_RUN_VARIABLES";
/// Names the job and the run of a process on a host.
pub const RUN_VARIABLE: &str = "RUN_OF_STANDIN";
/// Lets a job continue with other arguments, so it does not identify the job itself.
pub const IGNORE_VARIABLE: &str = "STANDIN_IGNORE_ARGUMENTS";
/// Applies to one run, so it identifies neither the job nor the environment of its processes.
const REDO_VARIABLE: &str = "STANDIN_REDO";
/// Linux limits a variable to 128 KiB, and one variable holds all those of a process on a host.
const MAX_REDO_BYTES: usize = 64 << 10;
/// Tells `Job::start` that a launcher supervises it. Earlier releases would warn about an unknown `STANDIN_` variable.
pub const SUPERVISED_VARIABLE: &str = "RUN_BY_STANDIN";
/// Identifies the launcher's program, whose change lets a wrapper start another one. `process.sh` sets it too.
pub const LAUNCHED_VARIABLE: &str = "_STANDIN_LAUNCHED";
/// Does not identify the job either, so that a job which gave up can resume with another limit.
const GIVE_UP_VARIABLE: &str = "STANDIN_GIVE_UP_AFTER";
const DEFAULT_GIVE_UP_AFTER: &str = "30m";
/// The start of the name of a run's directory.
pub const RUN_DIR_PREFIX: &str = "standin-run-";

/// The variables that describe a process's place in a cluster. The launcher sets or removes each of them.
pub const OWNED_VARIABLES: [&str; 16] = [
    "STANDIN_SETTINGS",
    "STANDIN_IDENTITY",
    "STANDIN_NODE",
    "STANDIN_TOKEN",
    "STANDIN_TOKEN_FILE",
    "STANDIN_DATA_DIR",
    "STANDIN_CONTACTS",
    "STANDIN_PEERS",
    "STANDIN_LISTEN",
    "STANDIN_ADVERTISE",
    "STANDIN_CLIENTS",
    "STANDIN_JOB_EXIT_STATUS",
    "STANDIN_JOB_PROGRESS",
    "STANDIN_PROGRAM",
    DIGEST_VARIABLE,
    RUN_VARIABLE,
];

/// The settings that are passed from the launcher's environment and settings file to the processes.
pub const FORWARDED_VARIABLES: [&str; 17] = [
    "STANDIN_TIMING",
    "STANDIN_COPIES",
    "STANDIN_VALUE_COPIES",
    "STANDIN_FAILOVER_AFTER",
    "STANDIN_LEAVE_WITHIN",
    "STANDIN_KEEP_VOTE",
    "STANDIN_NICE_TASKS",
    "STANDIN_DROP_SUPERSEDED",
    "STANDIN_STABLE",
    "STANDIN_ZONE",
    "STANDIN_RESOURCES",
    "STANDIN_HTTP",
    "STANDIN_SAVEPOINTS",
    "STANDIN_SAVEPOINT_EVERY",
    "STANDIN_RECOVER_AFTER",
    IGNORE_VARIABLE,
    GIVE_UP_VARIABLE,
];

/// The name under which a process's output is shown. The library reports it for the process's member.
pub const HOST_VARIABLE: &str = "_STANDIN_HOST";

/// The settings file of every process. Naming one keeps a standin.toml from filling in an identity or a node id.
pub const SETTINGS_FILE: &str = "job-exit-status = true\n";

/// The variables that place one process in the cluster, except for paths.
pub fn cluster_variables(
    listen: SocketAddr,
    advertise: SocketAddr,
    clients: SocketAddr,
    contacts: &[SocketAddr],
    peers: usize,
) -> [(&'static str, String); 8] {
    let contacts: Vec<String> = contacts.iter().map(SocketAddr::to_string).collect();
    [
        ("STANDIN_LISTEN", listen.to_string()),
        ("STANDIN_ADVERTISE", advertise.to_string()),
        ("STANDIN_CLIENTS", clients.to_string()),
        ("STANDIN_CONTACTS", contacts.join(",")),
        ("STANDIN_PEERS", peers.to_string()),
        ("STANDIN_JOB_EXIT_STATUS", "true".into()),
        ("STANDIN_JOB_PROGRESS", "false".into()),
        (SUPERVISED_VARIABLE, "1".into()),
    ]
}

/// The settings in the launcher's environment.
pub fn inherited_settings() -> impl Iterator<Item = (String, String)> {
    let inherited = |name: &str| Some((name.to_owned(), std::env::var(name).ok().filter(|v| !v.is_empty())?));
    FORWARDED_VARIABLES.into_iter().filter_map(inherited)
}

/// A value of `--env`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProgramVariable {
    name: String,
    value: String,
    /// Whether the value comes from the launcher's environment, as a secret should.
    is_secret: bool,
}

impl ProgramVariable {
    pub fn assignment(&self) -> (String, String) {
        (self.name.clone(), self.value.clone())
    }
}

/// Parses the value of `--env`.
pub fn variable(text: &str) -> Result<ProgramVariable, String> {
    let (name, value) = text.split_once('=').map_or((text, None), |(name, value)| (name, Some(value)));
    let is_name = name.starts_with(|c: char| !c.is_ascii_digit())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    if !is_name {
        return Err("expected NAME=VALUE or NAME, with a name of letters, digits and underscores".into());
    }
    if OWNED_VARIABLES.contains(&name) {
        return Err(format!("`standin run` controls {name} itself"));
    }
    let is_secret = value.is_none();
    let value = value.map(str::to_owned).or_else(|| std::env::var(name).ok());
    let value = value.ok_or_else(|| format!("{name} is not set: export it, or write {name}=VALUE"))?;
    Ok(ProgramVariable { name: name.into(), value, is_secret })
}

/// Identifies the values that `--env` gives to the program, apart from secrets, settings and the variables that control
/// diagnostics. `None` if there are none.
pub fn digest_of(variables: &[ProgramVariable]) -> Option<String> {
    const DIAGNOSTICS: [&str; 5] =
        ["RUST_LOG", "RUST_LOG_STYLE", "RUST_BACKTRACE", "RUST_LIB_BACKTRACE", "NO_COLOR"];
    let is_input = |name: &str| !name.starts_with("STANDIN_") && !DIAGNOSTICS.contains(&name);
    let own = variables.iter().filter(|variable| !variable.is_secret && is_input(&variable.name));
    let own: BTreeMap<_, _> = own.map(|variable| (&variable.name, &variable.value)).collect();
    let text: String =
        own.iter().flat_map(|(name, value)| [name.as_str(), "=", value.as_str(), "\0"]).collect();
    (!own.is_empty()).then(|| format!("{:.32}", blake3::hash(text.as_bytes()).to_hex()))
}

/// A shell that runs `script` after the launcher has exited, even if it was killed. It leads a new process group.
pub struct DeathWatch(Child);

impl DeathWatch {
    pub fn start(script: &str, argument: &OsStr) -> io::Result<Self> {
        // Only the launcher has the other end of the shell's input, and it never writes to it.
        let mut shell = Command::new("/bin/sh");
        shell
            .args(["-c", &format!("trap '' HUP INT TERM; read -r _; {script}"), "standin-run"])
            .arg(argument);
        shell
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()
            .map(Self)
    }

    /// Removes a directory. The delay lets the processes die before their files are removed.
    pub fn removing(dir: &Path) -> io::Result<Self> {
        Self::start(
            r#"sleep 1; rm -rf -- "$1" || { chmod -R u+rwX -- "$1"; rm -rf -- "$1"; }"#,
            dir.as_os_str(),
        )
    }

    /// The id of the process group. It cannot be reused while this value exists.
    pub fn group(&self) -> rustix::process::Pid {
        rustix::process::Pid::from_child(&self.0)
    }
}

impl Drop for DeathWatch {
    fn drop(&mut self) {
        let _ = rustix::process::kill_process_group(self.group(), rustix::process::Signal::KILL);
        drop(self.0.wait());
    }
}

/// What every process of a run executes.
pub struct JobProgram {
    /// A copy, so that rebuilding the program during the run does not change what a restart executes.
    pub path: PathBuf,
    pub arguments: Vec<OsString>,
    pub variables: BTreeMap<String, String>,
    /// The working directory on hosts, which counts as part of the program file.
    pub files: Option<PackedFiles>,
    /// The token of a new job, from the settings file. An existing job keeps its own.
    pub token: Option<Token>,
    /// See [`JobOrigin::checks_variables`].
    pub checks_variables: bool,
    /// Whether the program is that of `standin map`, which has no `--roll`.
    pub is_map: bool,
    /// The hash of the file, once it is [sealed](Self::seal).
    pub digest: String,
    /// The first UDP port on hosts.
    pub port: u16,
    pub restarts_on_boot: bool,
    /// The absolute path of the directory on this machine for the output files.
    pub local_output: Option<PathBuf>,
    /// The names of the variables whose values come from the launcher's environment.
    pub secrets: Vec<String>,
    /// Those that a saved program needs, and that the environment lacks.
    pub missing_secrets: Vec<String>,
    /// The variables that the fingerprint omits: secrets, and the settings from the file.
    unpinned: Vec<String>,
    dir: TempDir,
    /// Deletes `dir` if the launcher is killed.
    _cleanup: DeathWatch,
}

impl JobProgram {
    /// Creates a private directory under `parent` for [`Self::copy`], which lasts as long as the run.
    pub fn prepare(
        command: &[OsString],
        variables: &[ProgramVariable],
        parent: &Path,
    ) -> Result<Self, String> {
        let (program, arguments) = command.split_first().ok_or("no program is given")?;
        let source =
            Path::new(InterpretedCommand::recognize(command).map_or(&**program, |command| command.name));
        let failed =
            |e: io::Error| format!("cannot copy {} into {}: {e}", source.display(), parent.display());
        fs::create_dir_all(parent).map_err(failed)?;
        let mut builder = tempfile::Builder::new();
        let dir =
            builder.prefix(RUN_DIR_PREFIX).permissions(Permissions::from_mode(0o700)).tempdir_in(parent);
        let dir = dir.map_err(failed)?;
        let cleanup = DeathWatch::removing(dir.path()).map_err(failed)?;
        let bin = dir.path().join("bin");
        let path = bin.join(source.file_name().unwrap_or("program".as_ref()));
        fs::create_dir(&bin).map_err(failed)?;
        let mut all: BTreeMap<_, _> = inherited_settings().collect();
        // Color codes would be shown as escapes.
        all.insert("NO_COLOR".into(), "1".into());
        all.extend(variables.iter().map(ProgramVariable::assignment));
        all.extend(digest_of(variables).map(|digest| (DIGEST_VARIABLE.into(), digest)));
        let unpinned: Vec<String> =
            variables.iter().filter(|v| v.is_secret).map(|v| v.name.clone()).collect();
        Ok(Self {
            path,
            arguments: arguments.to_vec(),
            variables: all,
            files: None,
            token: None,
            checks_variables: true,
            is_map: false,
            digest: String::new(),
            port: super::DEFAULT_PORT,
            restarts_on_boot: false,
            local_output: None,
            secrets: unpinned.clone(),
            missing_secrets: vec![],
            unpinned,
            dir,
            _cleanup: cleanup,
        })
    }

    /// Copies the program. This is a separate step, because a local setup command may build it.
    pub fn copy(&self, command: &[OsString]) -> Result<(), String> {
        let program = Path::new(command.first().ok_or("no program is given")?);
        match InterpretedCommand::recognize(command) {
            Some(command) => fs::write(&self.path, command.wrapper()?)
                .and_then(|()| fs::set_permissions(&self.path, Permissions::from_mode(0o700))),
            None => fs::copy(find_program(program)?, &self.path).map(drop),
        }
        .map_err(|e| format!("cannot copy {} into {}: {e}", program.display(), self.dir().display()))
    }

    /// Appends bytes to the copy of the program, which may be read-only.
    pub fn append(&self, bytes: &[u8]) -> Result<(), String> {
        fs::set_permissions(&self.path, Permissions::from_mode(0o700))
            .and_then(|()| File::options().append(true).open(&self.path)?.write_all(bytes))
            .map_err(|e| format!("cannot write to {}: {e}", self.path.display()))
    }

    /// Follows the last change of the copy.
    pub fn seal(&mut self) -> Result<(), String> {
        self.digest = file_digest(&self.path).map_err(|e| self.unreadable(&e))?;
        Ok(())
    }

    fn unreadable(&self, error: &io::Error) -> String {
        format!("cannot read {}: {error}", self.path.display())
    }

    /// The call with which a host receives the file.
    pub fn receive_call(&self) -> Result<[String; 3], SshError> {
        let file = fs::metadata(&self.path).map_err(|e| SshError::Failed(self.unreadable(&e)))?;
        Ok(["receive".into(), self.digest.clone(), file.len().to_string()])
    }

    /// Refuses an executable for another system than the one that `uname -sm` names.
    pub fn check_platform(&self, platform: &str) -> Result<(), String> {
        let mut header = vec![];
        File::open(&self.path)
            .and_then(|file| file.take(20).read_to_end(&mut header))
            .map_err(|e| self.unreadable(&e))?;
        let Some(own) = foreign_platform(&header, platform) else { return Ok(()) };
        let remedy = if self.is_map {
            "run `standin map` on a machine like the hosts"
        } else {
            "build it for the hosts"
        };
        Err(format!("the host is {platform}, but the program is for {own}; {remedy}"))
    }

    /// Shell code that gives the program's variables to a setup command.
    pub fn exports(&self) -> Result<Vec<u8>, SshError> {
        shell_line(["export".to_owned()].into_iter().chain(self.assignments()))
    }

    /// The relative path of the output directory.
    pub fn output(&self) -> Option<&Path> {
        self.files.as_ref()?.output()
    }

    /// Adds the settings from the file and the launcher's defaults, unless a variable overrides them.
    pub fn add_settings(&mut self, file: BTreeMap<String, String>) {
        for (name, value) in file.into_iter().chain([(GIVE_UP_VARIABLE.into(), DEFAULT_GIVE_UP_AFTER.into())])
        {
            self.variables.entry(name).or_insert_with_key(|name| {
                self.unpinned.push(name.clone());
                value
            });
        }
    }

    /// Takes the values of `--redo`.
    pub fn request_redo(&mut self, stages: &[String]) -> Result<(), String> {
        let text = stages.join(";");
        if text.len() > MAX_REDO_BYTES {
            return Err("--redo selects too many separate tasks; redo them in several runs".into());
        } else if !stages.is_empty() {
            self.variables.insert(REDO_VARIABLE.into(), text);
            self.unpinned.push(REDO_VARIABLE.into());
        }
        Ok(())
    }

    /// A notice for each `STANDIN_` variable that hosts do not get, although it is no setting of this command either.
    pub fn unknown_variables(&self) -> Vec<String> {
        let is_known = |name: &str| {
            [&OWNED_VARIABLES[..], &FORWARDED_VARIABLES, &["STANDIN_PEER_ADDRESSES"]].concat().contains(&name)
                || self.variables.contains_key(name)
        };
        let names = std::env::vars_os().map(|(name, _)| name.to_string_lossy().into_owned());
        let notice = |name| {
            format!(
                "ignoring the unknown variable {name}; correct it, or if the program knows it, pass it with --env"
            )
        };
        names.filter(|name| name.starts_with("STANDIN_") && !is_known(name)).map(notice).collect()
    }

    pub fn has_savepoints(&self) -> bool {
        self.savepoints().is_some()
    }

    pub fn savepoints(&self) -> Option<&String> {
        self.variables.get("STANDIN_SAVEPOINTS").filter(|location| !is_off(location))
    }

    /// The variables of a process on a host, as `NAME=VALUE`.
    pub fn assignments(&self) -> impl Iterator<Item = String> {
        let variables =
            self.variables.iter().filter(|(name, _)| self.checks_variables || *name != DIGEST_VARIABLE);
        variables.map(|(name, value)| format!("{name}={value}"))
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn origin(&self) -> JobOrigin {
        let variables = self.variables.get(DIGEST_VARIABLE).map_or(&b""[..], String::as_bytes);
        let hash_location =
            |location: &String| hash_of([location.trim().trim_end_matches('/').as_bytes()].into_iter());
        JobOrigin {
            arguments: Some(hash_of(
                self.arguments.iter().map(|argument| argument.as_bytes()).chain([variables]),
            )),
            sent_files: self.files.as_ref().and_then(|files| files.digests.sent.clone()),
            savepoints: self.savepoints().map(hash_location),
            checks_variables: self.checks_variables,
        }
    }

    /// Identifies the variables of a process, including secrets. `own` are those of its host.
    pub fn environment(&self, own: &BTreeMap<String, String>) -> String {
        let all = self.variables.iter().filter(|(name, _)| *name != REDO_VARIABLE).chain(own);
        hash_of(all.flat_map(|(name, value)| [name.as_bytes(), value.as_bytes()]))
    }

    pub fn wanted(&self, intent: RunIntent) -> WantedJob {
        let is_true =
            |value: &String| ["true", "1", "yes", "on"].contains(&&*value.trim().to_ascii_lowercase());
        let ignores_arguments = self.variables.get(IGNORE_VARIABLE).is_some_and(is_true);
        let omits_savepoints = !self.variables.contains_key("STANDIN_SAVEPOINTS");
        let redoes = self.variables.contains_key(REDO_VARIABLE);
        WantedJob { intent, origin: self.origin(), ignores_arguments, omits_savepoints, redoes }
    }

    /// Saves the token, and returns its file.
    pub fn save_token(&self, token: &Token) -> Result<PathBuf, String> {
        let path = self.dir().join("token");
        token.save(&path).map(|()| path).map_err(|e| e.to_string())
    }

    /// Like [`Self::identity`]. If that makes it one of the `held` programs, it uses the digests of release 0.1.2.
    pub fn identity_among(&mut self, held: &[&str]) -> Result<ProgramIdentity, String> {
        let current = self.files.clone();
        if let Some(released) = current.as_ref().and_then(PackedFiles::as_released) {
            self.files = Some(released);
            if let Some(identity) = self.identity().ok().filter(|identity| held.contains(&&*identity.program))
            {
                return Ok(identity);
            }
            self.files = current;
        }
        self.identity()
    }

    /// Hosts store these hashes, so later releases must compute the same ones.
    fn identity(&self) -> Result<ProgramIdentity, String> {
        let mut hasher = blake3::Hasher::new();
        let read = File::open(&self.path).and_then(|file| hasher.update_reader(file).map(drop));
        read.map_err(|e| self.unreadable(&e))?;
        if let Some(files) = &self.files {
            hasher.update(files.digests.all.as_bytes());
        }
        // The tasks of a map are among its arguments, and its results do not depend on the version of this command.
        let files = self.files.as_ref().and_then(PackedFiles::inputs).unwrap_or_default();
        let inputs = if self.is_map {
            files.into()
        } else {
            hash_of([&*self.digest, files].map(str::as_bytes).into_iter())
        };
        let arguments: Vec<&[u8]> = self.arguments.iter().map(|argument| argument.as_bytes()).collect();
        let mut variables = self.variables.clone();
        variables.retain(|name, _| {
            !self.unpinned.contains(name)
                && ![DIGEST_VARIABLE, IGNORE_VARIABLE, GIVE_UP_VARIABLE].contains(&name.as_str())
        });
        let rest = serde_json::to_vec(&(arguments, variables, self.port)).map_err(|e| e.to_string())?;
        let [program, settings] =
            [hasher.finalize(), blake3::hash(&rest)].map(|hash| format!("{:.32}", hash.to_hex()));
        Ok(ProgramIdentity { program, settings, inputs })
    }
}

/// The platform of an executable with this header, if a host on `platform` cannot run it.
fn foreign_platform(header: &[u8], platform: &str) -> Option<&'static str> {
    const LINUX: [&str; 2] = ["Linux x86_64", "Linux aarch64"];
    let own = match header {
        [0x7f, b'E', b'L', b'F', .., 62, 0] => LINUX[0],
        [0x7f, b'E', b'L', b'F', .., 183, 0] => LINUX[1],
        [0xcf, 0xfa, 0xed, 0xfe, ..] | [0xca, 0xfe, 0xba, 0xbe, ..] => "macOS",
        _ => return None,
    };
    (LINUX.contains(&platform) && own != platform).then_some(own)
}

pub fn file_digest(path: &Path) -> io::Result<String> {
    Ok(format!("{:.32}", blake3::Hasher::new().update_reader(File::open(path)?)?.finalize().to_hex()))
}

pub fn hash_of<'a>(parts: impl Iterator<Item = &'a [u8]>) -> String {
    let mut hasher = blake3::Hasher::new();
    for part in parts {
        hasher.update(part).update(&[0]);
    }
    format!("{:.32}", hasher.finalize().to_hex())
}

/// Finds a program as a shell does.
pub fn find_program(program: &Path) -> Result<PathBuf, String> {
    let is_executable = |path: &Path| {
        fs::metadata(path).map(|found| found.is_file() && found.permissions().mode() & 0o111 != 0)
    };
    let name = program.display();
    if program.as_os_str().as_bytes().contains(&b'/') {
        return match is_executable(program) {
            Ok(true) => Ok(program.into()),
            Ok(false) => Err(format!("cannot run {name}: it is not an executable file")),
            Err(e) => Err(format!("cannot run {name}: {e}")),
        };
    }
    let dirs = std::env::var_os("PATH").unwrap_or_default();
    let mut paths = std::env::split_paths(&dirs).map(|dir| dir.join(program));
    paths.find(|path| is_executable(path).unwrap_or(false)).ok_or_else(|| {
        format!("cannot run {name}: it is not on the PATH. For a program in this directory, write ./{name}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_variable_needs_a_name_that_a_shell_accepts_and_the_launcher_does_not_control() {
        let read = |text| variable(text).map(|v| (v.name, v.value, v.is_secret));
        assert_eq!(read("A_1=b=c d"), Ok(("A_1".into(), "b=c d".into(), false)));
        assert_eq!(read("PATH"), Ok(("PATH".into(), std::env::var("PATH").unwrap(), true)));
        for text in [
            "A_THAT_IS_NOT_SET",
            "",
            "STANDIN_TOKEN",
            "=b",
            "1A=b",
            "A;B=c",
            "STANDIN_TOKEN=x",
            "STANDIN_PEERS=2",
        ] {
            assert!(variable(text).is_err(), "{text}");
        }
    }

    #[test]
    fn the_digest_covers_the_values_of_variables_other_than_secrets_and_settings() {
        let digest =
            |all: &str| digest_of(&Vec::from_iter(all.split(' ').map(|text| variable(text).unwrap())));
        assert_eq!(digest("PATH STANDIN_TIMING=wan RUST_LOG=debug RUST_BACKTRACE=1"), None);
        assert_eq!(digest("A=1 B=2"), digest("B=2 PATH A=0 A=1"));
        assert_ne!(digest("A=1 B=2"), digest("A=2 B=1"));
    }

    #[test]
    fn only_an_executable_for_another_known_platform_is_refused() {
        let arm = [&b"\x7fELF"[..], &[0; 14], &[183, 0]].concat();
        let found =
            ["Linux x86_64", "Linux aarch64", "Linux riscv64"].map(|host| foreign_platform(&arm, host));
        assert_eq!(found, [Some("Linux aarch64"), None, None]);
        assert_eq!(
            [&b"\xcf\xfa\xed\xfe"[..], b"#!/bin/sh"].map(|header| foreign_platform(header, "Linux x86_64")),
            [Some("macOS"), None]
        );
    }

    #[test]
    fn the_fingerprint_covers_the_file_the_arguments_the_variables_and_the_port() {
        let dir = tempfile::tempdir().unwrap();
        let fingerprint = |text: &str, arguments: &[&str], value: &str, port| {
            let path = dir.path().join("job");
            fs::write(&path, text).unwrap();
            fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
            let arguments: Vec<OsString> = arguments.iter().map(OsString::from).collect();
            let variables = [variable(&format!("A={value}")).unwrap()];
            let program = JobProgram::prepare(
                &[&[path.clone().into()], &arguments[..]].concat(),
                &variables,
                dir.path(),
            );
            let mut program = program.unwrap();
            program.port = port;
            program.copy(&[path.into()]).unwrap();
            program.identity().unwrap()
        };
        let first = fingerprint("1", &["a", "b"], "x", 1);
        assert_eq!(first, fingerprint("1", &["a", "b"], "x", 1));
        assert_ne!(first, fingerprint("2", &["a", "b"], "x", 1));
        assert_ne!(first, fingerprint("1", &["ab"], "x", 1));
        assert_ne!(first, fingerprint("1", &["a", "b"], "y", 1));
        assert_ne!(first, fingerprint("1", &["a", "b"], "x", 2));
    }
}
