//! A subscriber that stands in for the program's while the library logs, and queues the events for it.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::LazyLock;
use tracing::dispatcher::{DefaultGuard, set_default};
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::{Interest, NoSubscriber};
use tracing::{Dispatch, Event, Metadata, Subscriber};

use crate::log::EVENTS;
use crate::log::owned_event::OwnedEvent;

thread_local! {
    /// The program's subscriber, while this thread is in a [`ForwardScope`].
    static REPLACED: RefCell<Option<Dispatch>> = const { RefCell::new(None) };
    /// The prefix of the targets that are not forwarded.
    static MUTED: Cell<Option<&'static str>> = const { Cell::new(None) };
}

/// Forwards this thread's events until it is dropped. It must not be held across an `await`.
pub(crate) struct ForwardScope {
    /// Only the outermost scope replaces the subscriber.
    replacement: Option<DefaultGuard>,
    outer_muted: Option<&'static str>,
}

impl ForwardScope {
    /// Returns `None` if nothing in this process is logged. Targets that start with `muted` are disabled.
    pub(crate) fn enter(muted: Option<&'static str>) -> Option<Self> {
        static FORWARDER: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(EventForwarder));
        if LevelFilter::current() == LevelFilter::OFF {
            return None;
        }
        let is_outermost = REPLACED.try_with(|replaced| replaced.borrow().is_none()).ok()?;
        let mut replacement = None;
        if is_outermost {
            // There is also none inside a call of a scoped subscriber, where replacing it would panic.
            let subscriber = Some(Dispatch::default()).filter(|found| !found.is::<NoSubscriber>())?;
            REPLACED.set(Some(subscriber));
            replacement = Some(set_default(&FORWARDER));
        }
        Some(Self { replacement, outer_muted: MUTED.replace(muted.or(MUTED.get())) })
    }
}

impl Drop for ForwardScope {
    fn drop(&mut self) {
        MUTED.set(self.outer_muted);
        if self.replacement.take().is_some() {
            REPLACED.take();
        }
    }
}

/// Forwards the events of a dependency's future, whichever thread polls it.
pub(crate) async fn forwarded<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    poll_fn(|task| {
        let _scope = ForwardScope::enter(None);
        future.as_mut().poll(task)
    })
    .await
}

pub(super) fn has_subscriber() -> bool {
    !Dispatch::default().is::<NoSubscriber>()
}

fn replaced() -> Option<Dispatch> {
    REPLACED.try_with(|replaced| replaced.borrow().clone()).ok().flatten()
}

/// Calls the program's subscriber. Returns `None` if it panics.
fn call<T>(method: impl FnOnce(&Dispatch) -> T) -> Option<T> {
    // A span can outlive the scope in which it was created.
    let subscriber =
        replaced().or_else(|| Some(Dispatch::default()).filter(|found| !found.is::<EventForwarder>()))?;
    catch_unwind(AssertUnwindSafe(|| method(&subscriber))).ok()
}

struct EventForwarder;

impl Subscriber for EventForwarder {
    /// Only the program's subscriber enables events, so disabled ones stay cheap.
    fn register_callsite(&self, _: &'static Metadata<'static>) -> Interest {
        Interest::never()
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::OFF)
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        !MUTED.get().is_some_and(|muted| metadata.target().starts_with(muted))
            && call(|subscriber| subscriber.enabled(metadata)).unwrap_or(false)
    }

    fn event(&self, event: &Event<'_>) {
        call(|subscriber| {
            let (event, subscriber) = (OwnedEvent::new(event, subscriber), subscriber.clone());
            let bytes = event.text_bytes;
            let deliver = move || {
                // Subscribers close spans through the thread's default. A simulation is still inside its scope.
                let _default = replaced().is_none().then(|| set_default(&subscriber));
                event.deliver();
            };
            EVENTS.submit(bytes, Box::new(deliver));
        });
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        call(|subscriber| subscriber.new_span(span)).unwrap_or_else(|| Id::from_u64(u64::MAX))
    }

    fn record(&self, span: &Id, values: &Record<'_>) {
        call(|subscriber| subscriber.record(span, values));
    }

    fn record_follows_from(&self, span: &Id, follows: &Id) {
        call(|subscriber| subscriber.record_follows_from(span, follows));
    }

    fn enter(&self, span: &Id) {
        call(|subscriber| subscriber.enter(span));
    }

    fn exit(&self, span: &Id) {
        call(|subscriber| subscriber.exit(span));
    }

    fn clone_span(&self, span: &Id) -> Id {
        call(|subscriber| subscriber.clone_span(span)).unwrap_or_else(|| span.clone())
    }

    fn try_close(&self, span: Id) -> bool {
        call(|subscriber| subscriber.try_close(span)).unwrap_or(false)
    }
}
