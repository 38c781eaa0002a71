//! Merges the command line, the environment and the settings file, and reads the token.

use clap::error::{ContextKind, ContextValue};
use clap::{Args, FromArgMatches};
use std::env;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::values::{self, SettingValue, bare};
use super::{Settings, paths, savepoints};
use crate::identity::Token;
use crate::limits::{MAX_KIND_BYTES, MAX_MEMBERS, MAX_SETTINGS_BYTES};
use crate::util::text;

/// The settings file that is read if it exists and no other is named.
pub(super) const DEFAULT_FILE: &str = "standin.toml";

const TOKEN_VARIABLE: &str = "STANDIN_TOKEN";
/// A digest of the variables that `standin run` has set for the program. They count as arguments.
const LAUNCHER_VARIABLE: &str = "STANDIN_RUN_VARIABLES";
/// The variables that are valid although [`Settings`] has no field for them.
const OTHER_VARIABLES: [&str; 3] = [TOKEN_VARIABLE, LAUNCHER_VARIABLE, "STANDIN_PEER_ADDRESSES"];
const TOKEN_PLACES: &str =
    "put the token into the variable STANDIN_TOKEN, or into a file that `token-file` names";

const DAY: Duration = Duration::from_secs(24 * 3600);

fn is_blank(variable: &str) -> bool {
    env::var(variable).is_ok_and(|value| bare(&value).is_empty())
}

/// Hides an empty variable from clap, which would reject it or let it override the file.
pub(super) fn unless_blank(variable: &'static str) -> Option<&'static str> {
    (!is_blank(variable)).then_some(variable)
}

/// The parser of a flag and its variable. clap's message names only the flag, even if the variable is at fault.
pub(super) fn or_variable<T: SettingValue>(
    variable: &'static str,
) -> impl Fn(&str) -> Result<T, String> + Clone + Send + Sync + 'static {
    move |text| {
        T::read(bare(text)).map_err(|why| match env::var(variable) {
            Ok(value) if value == text => format!("{why} (the value comes from {variable})"),
            _ => why,
        })
    }
}

/// clap quotes the arguments that it rejects, and its help shows the values of variables.
pub(super) fn without_tokens(error: clap::Error) -> clap::Error {
    let (text, kind) = (error.to_string(), clap::error::ErrorKind::InvalidValue);
    if Token::redact(&text) == text {
        return error;
    }
    clap::Error::raw(kind, format!("an argument or a setting's variable contains a token; {TOKEN_PLACES}\n"))
}

/// Suggests `--job-zone` for `--zone`, and likewise for every flag that has a prefix which its setting lacks.
/// Any other unknown argument may be meant for the program.
pub(super) fn with_hint(mut error: clap::Error) -> clap::Error {
    if error.kind() != clap::error::ErrorKind::UnknownArgument {
        return error;
    }
    let Some(ContextValue::String(typed)) = error.get(ContextKind::InvalidArg) else { return error };
    let is_meant = |long: &&str| long.split_once('-').is_some_and(|(_, name)| *typed == format!("--{name}"));
    let flags = flags();
    if let Some(long) = flags.get_arguments().filter_map(clap::Arg::get_long).find(is_meant) {
        error.insert(ContextKind::SuggestedArg, ContextValue::String(format!("--{long}")));
    } else {
        let hint = "a program with its own arguments calls `Job::start_with`";
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![hint.into()]));
    }
    error
}

fn flags() -> clap::Command {
    Settings::augment_args(clap::Command::new("job"))
}

/// Warns of `STANDIN_` variables that have no effect, which are probably misspelled.
pub(super) fn warn_of_unknown_variables() {
    let flags = flags();
    let is_setting =
        |name: &str| flags.get_arguments().any(|flag| flag.get_env().is_some_and(|env| env == name));
    for (name, value) in env::vars_os() {
        let (name, value) = (name.to_string_lossy(), value.to_string_lossy());
        let is_ours = name.to_ascii_uppercase().starts_with("STANDIN_") && !bare(&value).is_empty();
        let is_known = is_setting(&name) || OTHER_VARIABLES.contains(&&*name);
        if is_ours && !is_known && !describes_service(&name, &value) {
            crate::warn!(variable = %Token::redact(&name), "ignoring an unknown environment variable");
        }
    }
}

/// Whether Kubernetes has set this variable for a Service whose name starts with `standin`.
fn describes_service(name: &str, value: &str) -> bool {
    let has_port_number =
        name.split("_PORT_").skip(1).any(|rest| rest.starts_with(|c: char| c.is_ascii_digit()));
    let is_url = name.ends_with("_PORT") && value.contains("://");
    has_port_number || is_url || name.ends_with("_SERVICE_HOST") || name.contains("_SERVICE_PORT")
}

/// The arguments that belong to the program, and not to [`Settings`]. `is_setting` gets each flag that has the name of
/// a setting, together with its value.
pub(super) fn own_arguments(
    mut all: impl Iterator<Item = OsString>,
    is_setting: impl Fn(&[OsString]) -> bool,
) -> Vec<OsString> {
    let (flags, mut own) = (flags(), vec![]);
    while let Some(argument) = all.next() {
        let text = argument.to_str().and_then(|text| text.strip_prefix("--")).unwrap_or_default();
        let (name, value) = text.split_once('=').map_or((text, None), |(name, value)| (name, Some(value)));
        if !flags.get_arguments().any(|flag| flag.get_long() == Some(name)) {
            own.push(argument);
            continue;
        }
        let separate_value = if value.is_none() { all.next() } else { None };
        let flag = Vec::from_iter([argument].into_iter().chain(separate_value));
        if !is_setting(&flag) {
            own.extend(flag);
        }
    }
    own
}

/// The settings from all sources.
pub(super) struct MergedSettings {
    pub(super) settings: Settings,
    pub(super) token: Option<Token>,
    /// The settings file, if it exists and sets nothing.
    pub(super) empty_file: Option<PathBuf>,
}

impl Settings {
    /// A digest of the program's own arguments. Jobs store it, so later releases must compute the same one.
    pub(super) fn digest_of_arguments(&self, all: impl Iterator<Item = OsString>) -> u64 {
        let own = own_arguments(all, |flag| self.has_value_for(flag));
        let mut hasher = blake3::Hasher::new_derive_key("standin arguments of a job 1");
        for part in own.into_iter().chain(env::var_os(LAUNCHER_VARIABLE)) {
            hasher.update(part.as_encoded_bytes()).update(&[0]);
        }
        let mut digest = [0; 8];
        hasher.finalize_xof().fill(&mut digest);
        u64::from_be_bytes(digest)
    }

    /// Whether the setting that a flag names has the flag's value. Otherwise the program has a flag of the same name,
    /// such as a `--data-dir` for its inputs.
    fn has_value_for(&self, flag: &[OsString]) -> bool {
        let command = flags().no_binary_name(true).mut_args(|flag| flag.env(None));
        let parsed = command.try_get_matches_from(flag).and_then(|flags| Self::from_arg_matches(&flags));
        let Ok(parsed) = parsed else { return false };
        // `--contacts` can be repeated, and `or` does not merge `settings`.
        let has_contacts = parsed.contacts.iter().all(|contact| self.contacts.contains(contact));
        let settings = parsed.settings.clone().or_else(|| self.settings.clone());
        let overridden = Self { settings, contacts: vec![], ..parsed }.or(self.clone());
        has_contacts && overridden == *self
    }

    /// Returns these settings with those of the environment, and those of the file.
    pub(super) fn with_sources(self) -> Result<(Self, Self), String> {
        let given = self.or_environment(&|name| env::var_os(name))?.cleaned(Path::new(""))?;
        read_file(given.settings.as_deref()).map(|file| (given, file))
    }

    /// Adds the values of the environment, the file and the token, and checks the ranges of all values.
    pub(super) fn merged(mut self) -> Result<MergedSettings, String> {
        // `standin chaos` destroys data, so only the places that it has put into the environment may be used.
        if env::var_os("_STANDIN_CHAOS").is_some() {
            (self.data_dir, self.savepoints) = (None, None);
        }
        // A field may hold its variable's value already. Any other value is a flag's or the program's.
        let overrides = |path: &Option<PathBuf>, variable: &str| {
            path.as_ref().is_some_and(|path| env::var_os(variable).is_none_or(|value| *path != value))
        };
        let chooses_identity = overrides(&self.identity, "STANDIN_IDENTITY");
        let chooses_token = overrides(&self.token_file, "STANDIN_TOKEN_FILE");
        let (given, file) = self.with_sources()?;
        let path = given.settings.clone().unwrap_or_else(|| DEFAULT_FILE.into());
        let empty_file = Some(path).filter(|path| file == Self::default() && path.exists());
        let overrides_token = chooses_identity && !chooses_token && file.token_file.is_none();
        let overrides_token = overrides_token && given.identity.is_some();
        let settings = given.or(file);
        settings.check_ranges()?;
        // A program with its own certificate may inherit the token of another job.
        let token = if overrides_token { None } else { settings.token(chooses_token)? };
        Ok(MergedSettings { settings, token, empty_file })
    }

    fn token(&self, prefers_file: bool) -> Result<Option<Token>, String> {
        let has_variable = env::var_os(TOKEN_VARIABLE).is_some() && !is_blank(TOKEN_VARIABLE);
        let file = self.token_file.as_ref().filter(|_| prefers_file || !has_variable);
        if let Some(identity) = self.identity.as_ref().filter(|_| has_variable || file.is_some()) {
            let token = if file.is_some() { "`token-file`" } else { TOKEN_VARIABLE };
            return Err(format!(
                "both {token} and `identity` ({}) are set, but a process uses either a token or a certificate: unset \
                 one of them",
                identity.display()
            ));
        }
        match file {
            Some(file) => Token::load(file).map(Some).map_err(|e| format!("setting `token-file`: {e}")),
            None if has_variable => Token::from_env().map_err(|e| e.to_string()),
            // As after `STANDIN_TOKEN=$(cat missing)`. A development cluster would hide the mistake.
            None if self.identity.is_none() && is_blank(TOKEN_VARIABLE) => {
                Err("STANDIN_TOKEN is empty: set it to the output of `standin token new`, or unset it".into())
            }
            None => Ok(None),
        }
    }

    /// Trims the values, removes empty ones, and resolves relative paths against `base`.
    fn cleaned(self, base: &Path) -> Result<Self, String> {
        // As a path or a host name, it would reach logs and DNS servers.
        if let Some((before, _)) = Token::redact(&format!("{self:?}")).split_once("<token>") {
            let field = before.rsplit_once(": ").and_then(|(before, _)| before.rsplit(' ').next());
            let setting = field.unwrap_or_default().replace('_', "-");
            return Err(format!("setting `{setting}` contains a token; {TOKEN_PLACES}"));
        }
        let text =
            |text: Option<String>| text.map(|text| bare(&text).to_owned()).filter(|text| !text.is_empty());
        let home = paths::directory_in("HOME");
        let path = |setting: &str, path: Option<PathBuf>| {
            let path = path.filter(|path| !bare(&path.to_string_lossy()).is_empty());
            path.map(|path| paths::expand(setting, &path, base, home.as_deref())).transpose()
        };
        Ok(Self {
            settings: path("settings", self.settings)?,
            identity: path("identity", self.identity)?,
            data_dir: path("data-dir", self.data_dir)?,
            token_file: path("token-file", self.token_file)?,
            contacts: values::entries(&self.contacts),
            listen: text(self.listen),
            advertise: text(self.advertise),
            node: text(self.node),
            clients: text(self.clients),
            http: text(self.http),
            zone: text(self.zone),
            savepoints: text(self.savepoints)
                .map(|location| savepoints::resolve(location, base, home.as_deref()))
                .transpose()?,
            ..self
        })
    }

    pub(super) fn or(self, file: Self) -> Self {
        Self {
            settings: self.settings,
            program_identity: self.program_identity,
            identity: self.identity.or(file.identity),
            data_dir: self.data_dir.or(file.data_dir),
            contacts: if self.contacts.is_empty() { file.contacts } else { self.contacts },
            peers: self.peers.or(file.peers),
            listen: self.listen.or(file.listen),
            advertise: self.advertise.or(file.advertise),
            node: self.node.or(file.node),
            clients: self.clients.or(file.clients),
            http: self.http.or(file.http),
            job_exit_status: self.job_exit_status.or(file.job_exit_status),
            resources: self.resources.or(file.resources),
            job_progress: self.job_progress.or(file.job_progress),
            token_file: self.token_file.or(file.token_file),
            zone: self.zone.or(file.zone),
            timing: self.timing.or(file.timing),
            copies: self.copies.or(file.copies),
            value_copies: self.value_copies.or(file.value_copies),
            failover_after: self.failover_after.or(file.failover_after),
            leave_within: self.leave_within.or(file.leave_within),
            keep_vote: self.keep_vote.or(file.keep_vote),
            nice_tasks: self.nice_tasks.or(file.nice_tasks),
            resume: self.resume.or(file.resume),
            resume_from: self.resume_from.or(file.resume_from),
            redo: self.redo.or(file.redo),
            drop_superseded: self.drop_superseded.or(file.drop_superseded),
            stable: self.stable.or(file.stable),
            program: self.program.or(file.program),
            savepoints: self.savepoints.or(file.savepoints),
            savepoint_every: self.savepoint_every.or(file.savepoint_every),
            recover_after: self.recover_after.or(file.recover_after),
            ignore_arguments: self.ignore_arguments.or(file.ignore_arguments),
            give_up_after: self.give_up_after.or(file.give_up_after),
        }
    }

    fn check_ranges(&self) -> Result<(), String> {
        if let Some(peers) = self.peers.filter(|peers| !(1..=MAX_MEMBERS).contains(peers)) {
            return Err(format!(
                "setting `peers`: {peers} is not a number of machines from 1 to {MAX_MEMBERS}"
            ));
        }
        if self.zone.as_ref().is_some_and(|zone| zone.len() > MAX_KIND_BYTES) {
            return Err(format!("setting `zone`: the name is longer than {MAX_KIND_BYTES} bytes"));
        }
        if let Some(zone) = self.zone.as_ref().filter(|zone| zone.contains('$')) {
            return Err(format!("setting `zone`: {zone:?} contains a variable that was not expanded"));
        }
        for (setting, time, least, most) in [
            ("failover-after", self.failover_after, Duration::ZERO, DAY * 30),
            ("leave-within", self.leave_within, Duration::from_secs(1), DAY),
            ("savepoint-every", self.savepoint_every, Duration::from_secs(1), DAY * 30),
            ("give-up-after", self.give_up_limit(), Duration::from_secs(1), DAY * 30),
            ("recover-after", self.recovery_delay(), Duration::from_secs(1), DAY),
        ] {
            if let Some(time) = time.filter(|time| !(least..=most).contains(time)) {
                let [time, least, most] = [time, least, most].map(humantime::format_duration);
                return Err(format!("setting `{setting}`: {time} is not between {least} and {most}"));
            }
        }
        Ok(())
    }
}

/// Reads the named file, or else the default file if it exists.
fn read_file(named: Option<&Path>) -> Result<Settings, String> {
    let path = named.unwrap_or(Path::new(DEFAULT_FILE));
    let settings = match text::read_file(path, MAX_SETTINGS_BYTES) {
        Ok(bytes) => parse_file(&bytes).and_then(|file| file.cleaned(path.parent().unwrap_or(Path::new("")))),
        Err(e) if named.is_none() && e.kind() == ErrorKind::NotFound => Ok(Settings::default()),
        Err(e) => Err(e.to_string()),
    };
    settings.map_err(|why| format!("cannot read the settings file {}: {why}", path.display()))
}

/// The error names the line and its key, but does not quote the line, which may contain a secret.
pub(super) fn parse_file(bytes: &[u8]) -> Result<Settings, String> {
    let text = text::decode(bytes)?;
    toml::from_str(&text).map_err(|e: toml::de::Error| {
        let message = e.message().trim_end();
        let Some(before) = e.span().and_then(|span| text.get(..span.start)) else {
            return message.to_owned();
        };
        let index = before.matches('\n').count();
        let line = text.lines().nth(index).unwrap_or_default();
        let key = line.split_once(['=', ':']).map(|(key, _)| bare(key)).unwrap_or_default();
        let is_key =
            !key.is_empty() && key.chars().all(|c| c.is_ascii_alphabetic() || matches!(c, '-' | '_'));
        let number = index + 1;
        // Text that was copied from a web page or a word processor looks valid.
        let hint =
            match line.chars().find(|c| "“”‘’„–\u{200b}".contains(*c) || !c.is_ascii() && c.is_whitespace())
            {
                Some(c) => format!("; replace the typographic character U+{:04X} with ASCII", u32::from(c)),
                None => String::new(),
            };
        if key.to_ascii_lowercase().ends_with("token") || Token::redact(line) != line {
            format!("line {number}: the settings file must not contain the token; {TOKEN_PLACES}")
        } else if is_key {
            format!("line {number} (`{key}`): {message}{hint}")
        } else {
            format!("line {number}: {message}{hint}")
        }
    })
}
