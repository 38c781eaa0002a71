//! The cluster token: creating one, finding it, and keeping it out of arguments and output.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use standin::identity::{IdentityError, Token};

#[derive(Subcommand)]
pub enum TokenCommand {
    /// Create a token and print it. Give every machine the same token, through STANDIN_TOKEN or STANDIN_TOKEN_FILE.
    New {
        /// Write the token to this new file, readable only by you, instead of printing it.
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
}

/// Runs the command and returns its output.
pub fn run(TokenCommand::New { out }: TokenCommand) -> Result<String, String> {
    let token = Token::generate().map_err(|e| e.to_string())?;
    let Some(out) = out else { return Ok(token.expose()) };
    match token.save(&out) {
        Ok(()) => {
            Ok(format!("The token is in {}. Keep it secret, and copy it to every machine.", out.display()))
        }
        Err(IdentityError::Exists(_)) => Err(format!(
            "{} already exists and was not changed; choose another file, or remove it if no cluster uses it",
            out.display()
        )),
        Err(e) => Err(e.to_string()),
    }
}

/// The token in `file`, or else the one that the environment provides.
pub fn find(file: Option<&Path>) -> Result<Option<Token>, String> {
    file.map_or_else(Token::from_env, |file| Token::load(file).map(Some)).map_err(|e| e.to_string())
}

/// Refuses arguments that contain a token. This must precede parsing, whose errors quote arguments.
pub fn check_arguments(arguments: impl IntoIterator<Item = OsString>) -> Result<(), &'static str> {
    let has_token = |argument: OsString| {
        let argument = argument.to_string_lossy();
        Token::redact(&argument) != argument
    };
    if arguments.into_iter().any(has_token) {
        return Err(
            "an argument contains a token, where other users and the shell's history can see it. Set \
                    STANDIN_TOKEN, or pass the path of a file with --token-file",
        );
    }
    Ok(())
}
