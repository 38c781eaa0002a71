//! Lets tasks yield the CPU to the peer that runs them.

use crate::peer::{Builder, Peer};
use crate::task::is_simulated;

/// How much a task's nice value exceeds that of its process.
#[cfg(target_os = "linux")]
const NICE_INCREMENT: i32 = 10;

/// The value of [`Builder::nice_tasks`].
struct NiceTasks(bool);

impl Builder {
    /// Sets whether blocking tasks, and the commands and Python workers that they start, run with a nice value that is
    /// higher by 10, so that they cannot starve this peer. The default is `true`. It has an effect only on Linux.
    #[must_use]
    pub fn nice_tasks(self, is_enabled: bool) -> Self {
        self.resource(NiceTasks(is_enabled))
    }
}

/// Lowers the priority of the calling thread permanently. The threads and processes that it starts inherit that.
pub(super) fn lower_for_thread(peer: &Peer) {
    if !is_simulated() && peer.resource::<NiceTasks>().map_or(true, |setting| setting.0) {
        // Other systems would apply it to the whole process. If it fails, the priority stays as it is.
        #[cfg(target_os = "linux")]
        let _ = rustix::process::nice(NICE_INCREMENT);
    }
}
