//! Turns the user's `standin.toml` into variables. The program checks their values.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use standin::identity::Token;
use toml::{Table, Value};

use super::program::{FORWARDED_VARIABLES, OWNED_VARIABLES};
use super::{hosts, read_bounded};
use crate::savepoint::expanded;

pub const FILE_VARIABLE: &str = "STANDIN_SETTINGS";

#[derive(Debug, Default)]
pub struct FileSettings {
    pub variables: BTreeMap<String, String>,
    /// Describes the keys that the launcher must choose itself.
    ignored: Vec<String>,
    /// A notice for each key that this release does not know. The program may be newer.
    pub unknown: Vec<String>,
    token_file: Option<PathBuf>,
}

impl FileSettings {
    /// Reads the file that the program would read without the launcher.
    pub fn read() -> Result<Self, String> {
        let named = std::env::var_os(FILE_VARIABLE).filter(|path| !path.is_empty()).map(PathBuf::from);
        let path = named.as_deref().unwrap_or("standin.toml".as_ref());
        let settings = match read_bounded(path) {
            Ok(bytes) => hosts::decode(&bytes).and_then(|text| Self::parse(&text, path)),
            Err(e) if named.is_none() && e.kind() == ErrorKind::NotFound => Ok(Self::default()),
            Err(e) => Err(e.to_string()),
        };
        settings.map_err(|why| format!("cannot read the settings file {}: {why}", path.display()))
    }

    fn parse(text: &str, path: &Path) -> Result<Self, String> {
        let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
        // The error's own text quotes the line, which may contain a secret.
        let table: Table = toml::from_str(&text).map_err(|e| {
            let before = e.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
            format!("line {}: {}", before.matches('\n').count() + 1, e.message().trim_end())
        })?;
        let mut this = Self::default();
        for (key, value) in &table {
            let name = format!("STANDIN_{}", key.to_ascii_uppercase().replace('-', "_"));
            if let ("STANDIN_TOKEN_FILE", Some(file)) = (name.as_str(), value.as_str().map(str::trim)) {
                this.token_file = (!file.is_empty())
                    .then(|| path.with_file_name(expanded(file, std::env::var("HOME").ok())));
                continue;
            } else if OWNED_VARIABLES.contains(&name.as_str()) {
                this.ignored.push(format!("`{key}` in {}", path.display()));
                continue;
            } else if !FORWARDED_VARIABLES.contains(&name.as_str()) {
                this.unknown.push(format!(
                    "ignoring the unknown setting `{key}` in {}; correct it, or if the program knows it, pass its \
                     variable with --env",
                    path.display()
                ));
                continue;
            }
            let value = as_variable(value)
                .ok_or_else(|| format!("`{key}` must be a string, a whole number, true or false"))?;
            if value.contains(char::REPLACEMENT_CHARACTER) {
                return Err(format!("`{key}` is not valid text; save the file as UTF-8"));
            } else if !value.is_empty() {
                let value = if name == "STANDIN_SAVEPOINTS" { resolve(value, path)? } else { value };
                this.variables.insert(name, value);
            }
        }
        Ok(this)
    }

    /// The token that `token-file` names. The file may be meant for other machines, so the run continues without it.
    pub fn token(&self) -> Result<Option<Token>, String> {
        let loaded = self.token_file.as_ref().map(Token::load).transpose();
        loaded.map_err(|e| format!("ignoring the setting `token-file`: {e}"))
    }

    /// Describes the user's settings that this run does not use.
    pub fn notice(&self) -> Option<String> {
        let is_set = |name: &&str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
        let variables = OWNED_VARIABLES.into_iter().filter(|name| *name != FILE_VARIABLE).filter(is_set);
        let ignored = Vec::from_iter(variables.map(str::to_owned).chain(self.ignored.clone())).join(", ");
        (!ignored.is_empty())
            .then(|| format!("ignoring {ignored}, because this command sets up its own cluster"))
    }
}

fn as_variable(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.trim().into()),
        Value::Integer(number) => Some(number.to_string()),
        Value::Boolean(flag) => Some(flag.to_string()),
        Value::Table(resources) => {
            let entries =
                resources.iter().map(|(name, count)| Some(format!("{name}={}", count.as_integer()?)));
            Some(entries.collect::<Option<Vec<_>>>()?.join(","))
        }
        _ => None,
    }
}

/// Whether this value of `savepoints` disables them.
pub fn is_off(location: &str) -> bool {
    ["", "off", "false", "no", "none"].iter().any(|off| location.trim().eq_ignore_ascii_case(off))
}

/// Resolves a relative directory against the file's directory, as a program does.
fn resolve(location: String, file: &Path) -> Result<String, String> {
    let is_url = location.split('/').next().is_some_and(|first| first.contains(':'));
    if is_url || is_off(&location) || location.starts_with(['~', '$']) {
        return Ok(location);
    }
    let path = std::path::absolute(file.with_file_name(location)).map_err(|e| e.to_string())?;
    path.into_os_string().into_string().map_err(|_| "the path of `savepoints` is not valid UTF-8".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<String, String> {
        let settings = FileSettings::parse(text, "/job/standin.toml".as_ref())?;
        Ok(Vec::from_iter(settings.variables.iter().map(|(name, value)| format!("{name}={value}"))).join(" "))
    }

    #[test]
    fn settings_become_variables_unless_the_launcher_chooses_them() {
        for (text, variables) in [
            ("\u{feff}copies = 2\r\nstable = true\rzone = ''", "STANDIN_COPIES=2 STANDIN_STABLE=true"),
            ("[resources]\ndisk = 1\ngpu = 2", "STANDIN_RESOURCES=disk=1,gpu=2"),
            ("contacts = ['a']\ngive-up-after = '1h'", "STANDIN_GIVE_UP_AFTER=1h"),
            ("savepoints = 'saved/a'", "STANDIN_SAVEPOINTS=/job/saved/a"),
            ("savepoints = '/saved'", "STANDIN_SAVEPOINTS=/saved"),
            ("savepoints = '~/saved'", "STANDIN_SAVEPOINTS=~/saved"),
            ("savepoints = 's3://b/j'", "STANDIN_SAVEPOINTS=s3://b/j"),
        ] {
            assert_eq!(read(text).unwrap(), variables);
        }
    }

    #[test]
    fn the_token_file_is_relative_to_the_settings_file() {
        let dir = tempfile::tempdir().unwrap();
        let settings = FileSettings::parse("token-file = 't'", &dir.path().join("standin.toml")).unwrap();
        assert!(settings.token().is_err() && settings.variables.is_empty());
        let token = Token::generate().unwrap();
        token.save(dir.path().join("t")).unwrap();
        assert_eq!(settings.token().unwrap().unwrap().expose(), token.expose());
    }

    #[test]
    fn an_unknown_key_is_named_and_the_others_apply() {
        let settings =
            FileSettings::parse("savepoint = ['secret']\ncopies = 2", "standin.toml".as_ref()).unwrap();
        assert_eq!(Vec::from_iter(settings.variables.keys()), ["STANDIN_COPIES"]);
        let notices = settings.unknown.concat();
        assert!(notices.contains("`savepoint`") && !notices.contains("secret"), "{notices}");
    }

    #[test]
    fn a_mistake_is_named_without_quoting_its_value() {
        for (text, why) in
            [("\nzone = 'secret", "line 2"), ("zone = []", "`zone`"), ("zone = 'secret\u{fffd}'", "UTF-8")]
        {
            let error = read(text).unwrap_err();
            assert!(error.contains(why) && !error.contains("secret"), "{error}");
        }
    }
}
