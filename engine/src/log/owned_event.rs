//! A copy of an event that another thread can deliver. All of its text is escaped.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use tracing::field::{Field, Visit, display};
use tracing::span::Id;
use tracing::{Dispatch, Event, Metadata, Value};

use crate::util::text::escape;

/// Further fields are omitted.
const MAX_FIELDS: usize = 32;

pub(super) struct OwnedEvent {
    subscriber: Dispatch,
    metadata: &'static Metadata<'static>,
    /// The enclosing span, which stays open until this event is dropped.
    span: Option<Id>,
    values: Vec<(Field, Box<dyn Value + Send>)>,
    pub(super) text_bytes: usize,
}

impl OwnedEvent {
    pub(super) fn new(event: &Event<'_>, subscriber: &Dispatch) -> Self {
        let current = subscriber.current_span();
        let span = if event.is_contextual() { current.id() } else { event.parent() };
        let mut owned = Self {
            subscriber: subscriber.clone(),
            metadata: event.metadata(),
            span: span.map(|span| subscriber.clone_span(span)),
            values: Vec::new(),
            text_bytes: 0,
        };
        event.record(&mut owned);
        owned
    }

    pub(super) fn deliver(self) {
        let Some(padding) = self.metadata.fields().iter().next() else { return };
        let mut values: [(&Field, Option<&dyn Value>); MAX_FIELDS] = [(&padding, None); MAX_FIELDS];
        for (slot, (field, value)) in values.iter_mut().zip(&self.values) {
            *slot = (field, Some(&**value));
        }
        let _entered = self.span.as_ref().map(|span| {
            self.subscriber.enter(span);
            SpanExit { subscriber: &self.subscriber, span }
        });
        // The filters of individual layers keep their decisions in a thread-local, so this thread must ask too.
        if self.subscriber.enabled(self.metadata) {
            self.subscriber.event(&Event::new(self.metadata, &self.metadata.fields().value_set(&values)));
        }
    }

    fn push(&mut self, field: &Field, value: impl Value + Send + 'static) {
        self.values.push((field.clone(), Box::new(value)));
    }

    fn copy_text(&mut self, text: &str) -> String {
        let text = escape(text).into_owned();
        self.text_bytes += text.len();
        text
    }
}

impl Drop for OwnedEvent {
    fn drop(&mut self) {
        if let Some(span) = self.span.take() {
            drop(catch_unwind(AssertUnwindSafe(|| self.subscriber.try_close(span))));
        }
    }
}

struct SpanExit<'a> {
    subscriber: &'a Dispatch,
    span: &'a Id,
}

impl Drop for SpanExit<'_> {
    fn drop(&mut self) {
        // A second panic of the subscriber would abort the process.
        drop(catch_unwind(AssertUnwindSafe(|| self.subscriber.exit(self.span))));
    }
}

impl Visit for OwnedEvent {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let text = self.copy_text(&format!("{value:?}"));
        self.push(field, display(text));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        let text = self.copy_text(value);
        self.push(field, text);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.push(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.push(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.push(field, value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.push(field, value);
    }
}
