//! What openraft says, kept back.
//!
//! It logs by its own lights: each of its steps at `info`, and at `warn` whatever does not get through to a peer
//! that is away, several times a second and with ids that no operator knows; and at `error` that it steps down or
//! ends, as it is told to. What an operator should hear this library says itself, an end for want of a disk
//! included. So openraft is heard only by who asks for its lines at `debug`.

use std::future::poll_fn;
use std::pin::pin;

use crate::log::ForwardScope;
use crate::store::Durable;
use crate::task::PanicMonitor;

const TARGET: &str = "openraft";

fn enter_scope() -> Option<ForwardScope> {
    ForwardScope::enter((!tracing::enabled!(target: TARGET, tracing::Level::DEBUG)).then_some(TARGET))
}

/// Wraps a callback into openraft that the store calls on its own thread.
pub(super) fn store_callback(callback: impl FnOnce(std::io::Result<()>) + Send + 'static) -> Durable {
    let mut panics = PanicMonitor::current();
    Box::new(move |result| {
        let _scope = enter_scope();
        panics.run(|| callback(result));
    })
}

/// Runs a part of openraft.
pub(super) async fn quietly<F: Future>(runs: F) -> F::Output {
    let mut runs = pin!(runs);
    poll_fn(|task| {
        let _scope = enter_scope();
        runs.as_mut().poll(task)
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::tests::TestLog;
    use futures_util::FutureExt;

    /// The words that are logged within a task of openraft's, and after it.
    fn logged(filter: &str) -> String {
        let log = TestLog::default();
        tracing::subscriber::with_default(log.subscriber(filter), || {
            let task = quietly(async {
                tracing::warn!(target: "openraft::replication", "theirs");
                tracing::error!(target: "openraft::core", "grave");
                let span = tracing::info_span!("within");
                let _entered = span.enter();
                tracing::info!("ours");
                quietly(async { tracing::info!("nested") }).now_or_never();
            });
            task.now_or_never().unwrap();
            crate::warn!(target: "openraft::replication", "after");
        });
        log.text()
    }

    #[test]
    fn openraft_is_heard_by_who_asks_for_its_lines_and_this_library_always_is() {
        assert_eq!(logged("info"), "within: ours\nwithin: nested\nafter\n");
        assert_eq!(logged("info,openraft=debug"), "theirs\ngrave\nwithin: ours\nwithin: nested\nafter\n");
        assert_eq!(logged("off"), "");
    }
}
