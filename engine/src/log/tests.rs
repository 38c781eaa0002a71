use futures_util::FutureExt;
use std::io::{self, Write};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;
use tracing::Subscriber;
use tracing::subscriber::{set_global_default, with_default};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::{EnvFilter, Layer, registry};

use super::{EVENTS, OutputQueue, WarningSite, flush, forwarded};
use crate::util::isolated::in_own_process;

/// A log that blocks while it is locked, and panics at the word "unwritable".
#[derive(Clone, Default)]
pub(crate) struct TestLog(Arc<Mutex<Vec<u8>>>);

impl Write for TestLog {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        assert!(!String::from_utf8_lossy(bytes).contains("unwritable"), "this panic is part of the test");
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl TestLog {
    fn layer<S: Subscriber + for<'a> LookupSpan<'a>>(&self) -> impl Layer<S> + use<S> {
        let log = self.clone();
        let plain = tracing_subscriber::fmt::layer().without_time().with_level(false).with_target(false);
        plain.with_ansi(false).with_writer(move || log.clone())
    }

    pub(crate) fn subscriber(&self, filter: &str) -> impl Subscriber + use<> {
        registry().with(self.layer()).with(EnvFilter::new(filter))
    }

    /// Returns the text, once all earlier events have been delivered.
    pub(crate) fn text(&self) -> String {
        let (done, delivered) = std::sync::mpsc::channel();
        EVENTS.submit(0, Box::new(move || done.send(()).unwrap()));
        let _ = delivered.recv_timeout(Duration::from_secs(60));
        String::from_utf8(self.0.lock().unwrap().clone()).unwrap()
    }
}

#[test]
fn events_keep_their_fields_spans_and_filters_and_are_escaped() {
    let (all, warnings) = (TestLog::default(), TestLog::default());
    let subscriber = registry()
        .with(all.layer().with_filter(EnvFilter::new("standin_engine::log::tests=info")))
        .with(warnings.layer().with_filter(EnvFilter::new("warn")));
    with_default(subscriber, || {
        let key = "a\nb\u{202e}";
        tracing::info_span!("span").in_scope(|| crate::info!(%key, count = 2, absent = None::<u8>, "{key}"));
        crate::debug!("hidden");
        crate::warn!(target: "other", name = "x", "warned");
    });
    assert_eq!(all.text(), "span: a\\nb\\u{202e} key=a\\nb\\u{202e} count=2\n");
    assert_eq!(warnings.text(), "warned name=\"x\"\n");
}

#[test]
fn a_subscriber_that_panics_loses_only_that_event() {
    let log = TestLog::default();
    with_default(log.subscriber("info"), || {
        tracing::info_span!("span").in_scope(|| crate::error!("unwritable"));
        forwarded(async { tracing::warn!(target: "dependency", "unwritable") }).now_or_never();
    });
    with_default(log.subscriber("info"), || crate::info!("later"));
    assert_eq!(log.text(), "later\n");
}

#[test]
fn a_blocked_subscriber_that_was_installed_late_learns_how_many_events_it_missed() {
    in_own_process(|| {
        let (log, text) = (TestLog::default(), "x".repeat(1 << 20));
        let emit = || crate::info!("{text}");
        emit();
        assert!(!tracing::dispatcher::has_been_set());
        set_global_default(log.subscriber("info")).unwrap();
        let blocked = log.0.lock().unwrap();
        (0..11).for_each(|_| emit());
        flush();
        drop(blocked);
        let deadline = Instant::now() + Duration::from_secs(60);
        let end = b"too slow count=3 advice=\"check the program that reads the log, or log at a less verbose level\"\n";
        while !log.0.lock().unwrap().ends_with(end) {
            assert!(Instant::now() < deadline);
            flush();
        }
        assert_eq!(log.text().lines().count(), 9);
    });
}

#[test]
fn a_statement_prints_ten_lines_a_minute_and_counts_the_rest() {
    let (site, start) = (WarningSite::new(), Instant::now());
    let at = |seconds| site.admit(start + Duration::from_secs(seconds));
    assert_eq!((0..60).filter_map(at).count(), 10);
    assert_eq!([at(60), at(61)], [Some(50), Some(0)]);
}

#[test]
fn a_later_test_does_not_write_on_the_thread_of_an_earlier_one() {
    static QUEUE: OutputQueue = OutputQueue::new("test");
    QUEUE.stop_thread_when_idle();
    let writer = || {
        let (done, thread) = std::sync::mpsc::channel();
        QUEUE.submit(0, Box::new(move || done.send(std::thread::current().id()).unwrap()));
        let deadline = Instant::now() + Duration::from_secs(60);
        while QUEUE.has_thread() {
            assert!(Instant::now() < deadline);
            std::thread::yield_now();
        }
        thread.try_recv().unwrap()
    };
    assert_ne!(writer(), writer());
}
