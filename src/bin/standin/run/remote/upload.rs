//! Sends a file to a host, and reports a transfer that takes long.

use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use tokio::io::BufReader;
use tokio::time::timeout;

use super::READ_BYTES;
use crate::run::ssh::{SshError, SshSession};
use crate::screen::size;

/// The time before the first report of a transfer's progress, and between the later ones.
const REPORT_AFTER: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(30));

/// A file that a host's script may ask for.
pub struct Upload<'a> {
    pub path: &'a Path,
    /// Completes "sending 2 MB of".
    pub what: &'a str,
    /// Whether a quick transfer is reported too.
    pub is_announced: bool,
}

impl<'a> Upload<'a> {
    pub fn of_program(path: &'a Path) -> Self {
        Self { path, what: "the program", is_announced: false }
    }

    /// The host has the bytes before `offset`.
    pub(super) async fn send(
        &self,
        session: &mut SshSession,
        offset: u64,
        notify: impl Fn(String),
    ) -> Result<(), SshError> {
        let Self { path, what, is_announced } = *self;
        let unreadable = |e| SshError::Failed(format!("cannot read {}: {e}", path.display()));
        let mut file = File::open(path).map_err(unreadable)?;
        let total = size(file.metadata().map_err(unreadable)?.len());
        match file.seek(SeekFrom::Start(offset)).map_err(unreadable)? {
            0 if is_announced => notify(format!("sending {total} of {what}")),
            0 => {}
            sent => notify(format!("continuing the transfer at {} of {total}", size(sent))),
        }
        // The clone shares the position.
        let reader = tokio::fs::File::from_std(file.try_clone().map_err(unreadable)?);
        let sent = {
            let mut transfer = pin!(session.send(BufReader::with_capacity(READ_BYTES, reader)));
            let mut silence = REPORT_AFTER.0;
            loop {
                if let Ok(sent) = timeout(silence, &mut transfer).await {
                    break sent;
                }
                let position = file.stream_position().map_err(unreadable)?;
                notify(format!("still sending {what}: {} of {total}", size(position)));
                silence = REPORT_AFTER.1;
            }
        };
        session.close_input();
        sent
    }
}
