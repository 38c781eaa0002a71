//! Reports a panic in a library task to the peer that the task belongs to.
//!
//! A task belongs to the monitor that was current when its [`Spawner`](super::Spawner) was created. That monitor is
//! current while the task runs, so the tasks that it spawns belong to the same peer.

use std::any::Any;
use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use crate::log::{ForwardScope, is_library_thread};
pub(crate) use crate::util::text::{panic_text, whole_panic_text};

thread_local! {
    static CURRENT: RefCell<PanicMonitor> = const { RefCell::new(PanicMonitor(None)) };
}

/// The default monitor belongs to no peer, and reports nothing.
#[derive(Clone, Default)]
pub(crate) struct PanicMonitor(Option<Arc<PanicRecord>>);

type PanicHandler = Box<dyn Fn(&str) + Send + Sync>;

#[derive(Default)]
struct PanicRecord {
    first: OnceLock<String>,
    handler: OnceLock<PanicHandler>,
}

impl PanicMonitor {
    pub(crate) fn new() -> Self {
        Self(Some(Arc::default()))
    }

    pub(crate) fn current() -> Self {
        CURRENT.try_with(|current| current.borrow().clone()).unwrap_or_default()
    }

    /// Sets the function that receives the description of the first panic. Call it before any task is spawned.
    pub(crate) fn on_panic(&self, handler: impl Fn(&str) + Send + Sync + 'static) {
        if let Some(record) = &self.0 {
            record.handler.get_or_init(|| Box::new(handler));
        }
    }

    #[cfg(feature = "job")]
    pub(crate) fn first_panic(&self) -> Option<&str> {
        self.0.as_ref()?.first.get().map(String::as_str)
    }

    /// Runs `work` with this monitor as the current one. A panic is reported, and then continues to unwind.
    #[inline]
    pub(crate) fn run<T>(&mut self, work: impl FnOnce() -> T) -> T {
        let _log = if is_library_thread() { ForwardScope::enter(None) } else { None };
        self.swap_with_current();
        let result = catch_unwind(AssertUnwindSafe(work));
        self.swap_with_current();
        result.unwrap_or_else(|panic| self.report(panic))
    }

    /// Applies [`Self::run`] to each poll of a future.
    pub(crate) fn watch<F: Future>(self, future: F) -> MonitoredTask<F> {
        MonitoredTask { monitor: self, future }
    }

    /// Swapping avoids a reference count that all threads would share.
    #[inline]
    fn swap_with_current(&mut self) {
        let _ = CURRENT.try_with(|current| std::mem::swap(self, &mut current.borrow_mut()));
    }

    #[cold]
    fn report(&self, panic: Box<dyn Any + Send>) -> ! {
        let why = describe_library_panic(&*panic);
        #[cfg(feature = "testing")]
        super::simulation::note_panic(&why);
        if let Some(record) = &self.0
            && record.first.set(why.clone()).is_ok()
            && let Some(handler) = record.handler.get()
        {
            handler(&why);
        }
        resume_unwind(panic)
    }
}

pin_project_lite::pin_project! {
    pub(crate) struct MonitoredTask<F> {
        monitor: PanicMonitor,
        #[pin]
        future: F,
    }
}

impl<F: Future> Future for MonitoredTask<F> {
    type Output = F::Output;

    #[inline]
    fn poll(self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        this.monitor.run(|| this.future.poll(task))
    }
}

/// Drops a value of the program. A panic in its destructor is not the library's, and must not fail the peer.
pub(crate) fn drop_caught<T>(value: T) {
    drop(catch_unwind(AssertUnwindSafe(|| drop(value))));
}

pub(crate) fn describe_library_panic(panic: &(dyn Any + Send)) -> String {
    let text = panic_text(panic);
    format!(
        "an internal task of standin panicked: {}; restart this process and report the bug",
        crate::util::text::escape(&text)
    )
}

// Each field is written once, so a panic leaves no partial state. Public types that contain a monitor rely on this.
impl std::panic::RefUnwindSafe for PanicRecord {}
