//! What tells one job from another when its executable runs many different jobs.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use super::Settings;

/// Replaces the executable and its arguments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::job) struct ProgramIdentity {
    pub(in crate::job) program: PathBuf,
    /// A hash of the arguments, which may contain secrets.
    arguments: String,
}

impl Settings {
    /// Identifies the job by this program and these arguments, instead of the executable and its command line. Use it
    /// in an executable that runs other programs, such as an interpreter, or to leave out arguments that affect no
    /// result.
    ///
    /// Both select the development cluster and the default data directory. A job refuses processes with
    /// [other arguments](Settings::ignore_arguments), and `standin jobs` shows the program's file name.
    #[must_use]
    pub fn identified_by(
        self,
        program: impl AsRef<Path>,
        arguments: impl IntoIterator<Item = impl AsRef<OsStr>>,
    ) -> Self {
        // Jobs store a digest of this hash, so later releases must compute the same one.
        let mut hasher = blake3::Hasher::new_derive_key("standin identity of a program 1");
        for argument in arguments {
            hasher.update(argument.as_ref().as_encoded_bytes()).update(&[0]);
        }
        let identity =
            ProgramIdentity { program: program.as_ref().into(), arguments: hasher.finalize().to_string() };
        Self { program_identity: Some(identity), ..self }
    }

    /// The command line after the program, or its replacement.
    pub(super) fn identifying_arguments(&self) -> std::vec::IntoIter<OsString> {
        match &self.program_identity {
            Some(identity) => vec![identity.arguments.clone().into()].into_iter(),
            None => Vec::from_iter(std::env::args_os().skip(1)).into_iter(),
        }
    }

    pub(in crate::job) fn identifying_program(&self) -> Option<&Path> {
        self.program_identity.as_ref().map(|identity| identity.program.as_path())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digest_depends_only_on_the_given_arguments() {
        let digest = |program: &str, arguments: &[&str]| {
            let settings = Settings::default().identified_by(program, arguments);
            settings.digest_of_arguments(settings.identifying_arguments())
        };
        assert_eq!(digest("a", &["x", "y"]), digest("b", &["x", "y"]));
        assert_ne!(digest("a", &["x", "y"]), digest("a", &["xy"]));
        assert_ne!(digest("a", &["--peers", "3"]), digest("a", &["--peers", "4"]));
    }
}
