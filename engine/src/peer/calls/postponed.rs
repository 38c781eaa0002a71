//! Reports what is postponed because this peer runs an outdated program, or because an actor has no room. Senders retry
//! every second, possibly for days, so the reports are rate-limited.

use std::sync::Mutex;
use std::time::Duration;

use crate::clock::Mono;
use crate::id::ActorId;
use crate::peer::calls::Calls;
use crate::peer::own_process::waits::WaitCause;
use crate::protocol::event::Event;
use crate::report::BlockerKind;
use crate::util::lock::lock;

/// Each reason is reported once within this time.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// The number of different reasons that are reported within that time.
const MAX_REASONS: usize = 8;
/// A decoding error can quote the message.
const MAX_REASON_BYTES: usize = 512;
/// A wait has ended after this time without a retry. It is too short for a single attempt to become a blocker.
const RETRY_LIFETIME: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct PostponedReports {
    /// The reasons that were logged recently, and when.
    logged: Mutex<Vec<(Mono, String)>>,
    latest: Mutex<Option<(Mono, WaitCause)>>,
}

impl PostponedReports {
    fn admits(&self, why: &str, now: Mono) -> bool {
        let mut recent = lock(&self.logged);
        recent.retain(|(at, _)| now.since(*at) < REPORT_INTERVAL);
        let is_new = recent.len() < MAX_REASONS && recent.iter().all(|(_, other)| other != why);
        if is_new {
            recent.push((now, why.to_owned()));
        }
        is_new
    }
}

impl Calls {
    /// Whether a newer program than this one may have left messages, timers or states, as far as this peer knows.
    pub(crate) fn is_outdated(&self) -> bool {
        self.own.state(|s| s.newest_program() > self.program) == Some(true)
    }

    /// A rolling upgrade or a slow receiver may take any time, so this kind of blocker never makes a process give up.
    pub(super) fn note_postponed(&self, awaited: String, advice: &str) {
        let cause = WaitCause::new(BlockerKind::SlowTask, awaited, advice);
        *lock(&self.postponed.latest) = Some((self.own.now(), cause));
    }

    pub(crate) fn postponed_cause(&self) -> Option<WaitCause> {
        let (at, cause) = lock(&self.postponed.latest).clone()?;
        (self.own.now().since(at) < RETRY_LIFETIME).then_some(cause)
    }

    pub(super) fn report_postponed(&self, actor: ActorId, mut why: String) {
        why.truncate(why.floor_char_boundary(MAX_REASON_BYTES));
        self.note_postponed(
            format!("a newer program to handle a message or timer of the actor {actor} ({why})"),
            "Complete the upgrade. To abandon it and discard what waits, run `standin upgrade finalize`.",
        );
        if self.postponed.admits(&why, self.own.now()) {
            crate::warn!(
                %actor, why, program = self.program,
                advice = "the sender's later messages wait too; finish the upgrade, or after a rollback \
                 either roll forward or discard them with `standin upgrade finalize`",
                "a reliable message or durable timer is postponed until a newer program can handle it"
            );
            self.own.emit(Event::Postponed { actor, why });
        }
    }
}
