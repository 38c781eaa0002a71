//! Who is told what.

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{
    ALLOW, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderName, HeaderValue, REFERRER_POLICY,
    X_CONTENT_TYPE_OPTIONS,
};
use hyper::{Method, Request, Response, StatusCode};
use percent_encoding::percent_decode_str;
use serde::Serialize;
use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::timeout;

use crate::http::health::HealthVerdict;
use crate::http::stage_labels::StageLabels;
use crate::http::{StatusSource, metrics, page};
use crate::limits::{ACTORS_SHOWN, PULSE_DEADLINE};
use crate::report::{ActorReport, PastEvent, Report};
use crate::util::lock::lock;

const TEXT: &str = "text/plain; charset=utf-8";
const JSON: &str = "application/json";

pub(super) type HttpResponse = Response<Full<Bytes>>;

/// Answers requests about one peer.
pub(super) struct HttpService {
    source: Arc<dyn StatusSource>,
    /// Whether no copy was missing at some moment since this process began.
    had_all_copies: AtomicBool,
    stage_labels: Mutex<StageLabels>,
}

/// What `/status.json` holds.
#[derive(Serialize)]
struct StatusDocument {
    headline: String,
    #[serde(flatten)]
    report: Report,
    events: Vec<EventDocument>,
    /// Those that were asked for by name.
    #[serde(skip_serializing_if = "Option::is_none")]
    named: Option<Vec<ActorReport>>,
}

/// An event, and what it says in words.
#[derive(Serialize)]
struct EventDocument {
    text: String,
    #[serde(flatten)]
    event: PastEvent,
}

impl HttpService {
    pub(super) fn new(source: Arc<dyn StatusSource>) -> Self {
        Self { source, had_all_copies: AtomicBool::new(false), stage_labels: Mutex::default() }
    }

    pub(super) async fn to<B>(&self, request: &Request<B>) -> HttpResponse {
        if request.method() != Method::GET && request.method() != Method::HEAD {
            let why = "only GET and HEAD are supported: this server is read-only";
            let mut refusal = said(StatusCode::METHOD_NOT_ALLOWED, why);
            refusal.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
            return refusal;
        }
        match request.uri().path() {
            "/" => page(),
            "/metrics" => self.metrics().await,
            "/health/live" => self.live(request.uri().query().unwrap_or_default()).await,
            "/health/ready" => judged(self.ready()),
            "/status.json" => self.status(request.uri().query().unwrap_or_default()).await,
            _ => {
                let all =
                    "not found; the paths are /, /metrics, /status.json, /health/live and /health/ready";
                said(StatusCode::NOT_FOUND, all)
            }
        }
    }

    async fn live(&self, query: &str) -> HttpResponse {
        let seconds = query.split('&').find_map(|part| part.strip_prefix("max_blocked_seconds="));
        let Ok(seconds) = seconds.map(str::parse::<u64>).transpose() else {
            return said(StatusCode::BAD_REQUEST, "`max_blocked_seconds` must be an integer, such as 600");
        };
        let has_pulse = timeout(PULSE_DEADLINE, self.source.pulse()).await.is_ok();
        judged(self.source.health().is_live(self.source.node(), has_pulse, seconds.map(Duration::from_secs)))
    }

    fn ready(&self) -> HealthVerdict {
        let (health, node) = (self.source.health(), self.source.node());
        let verdict = health.is_ready(node, None);
        if verdict.is_err() || self.had_all_copies.load(Ordering::Relaxed) {
            return verdict;
        }
        // That takes a look at the whole directory, so it comes last.
        let short_of_copies = self.source.report().map(|report| report.actors.short_of_copies);
        let verdict = health.is_ready(node, short_of_copies);
        self.had_all_copies.store(verdict.is_ok(), Ordering::Relaxed);
        verdict
    }

    async fn status(&self, query: &str) -> HttpResponse {
        let asked = |what| query.split('&').find_map(|part| part.strip_prefix(what));
        let pattern = asked("actors=").map(|pattern| percent_decode_str(pattern).decode_utf8());
        let Ok(pattern) = pattern.transpose() else {
            return said(StatusCode::BAD_REQUEST, "`actors` must be a name pattern, such as counter/*");
        };
        let Ok(after) = asked("after=").map_or(Ok(0), str::parse) else {
            return said(StatusCode::BAD_REQUEST, "`after` must be an event number, such as 17");
        };
        let Some(report) = self.source.report_with_job().await else { return ended() };
        let events = self.source.past_events(after).into_iter();
        let events = events.map(|event| EventDocument { text: event.event.to_string(), event }).collect();
        let named = pattern.map(|pattern| self.source.actors(&pattern, ACTORS_SHOWN));
        written(
            JSON,
            serde_json::to_vec(&StatusDocument { headline: report.headline(), report, events, named }),
        )
    }

    async fn metrics(&self) -> HttpResponse {
        let Some(report) = self.source.report_with_job().await else { return ended() };
        let stages = report.job.as_ref().map(|job| lock(&self.stage_labels).group(job)).unwrap_or_default();
        written(metrics::CONTENT_TYPE, metrics::text(report, self.source.machine(), stages))
    }
}

/// The page for people. All that it does it holds itself.
fn page() -> HttpResponse {
    let mut drawn = [0; 16];
    if let Err(e) = getrandom::fill(&mut drawn) {
        return said(StatusCode::INTERNAL_SERVER_ERROR, &format!("cannot generate random numbers: {e}"));
    }
    let nonce = format!("{:032x}", u128::from_le_bytes(drawn));
    let mut answer = answer(StatusCode::OK, "text/html; charset=utf-8", page::html(&nonce));
    let policy = HeaderValue::from_str(&page::policy(&nonce));
    answer.headers_mut().extend(policy.map(|policy| (CONTENT_SECURITY_POLICY, policy)));
    answer
}

fn written(kind: &'static str, text: Result<impl Into<Bytes>, impl Display>) -> HttpResponse {
    match text {
        Ok(text) => answer(StatusCode::OK, kind, text),
        Err(e) => said(StatusCode::INTERNAL_SERVER_ERROR, &format!("cannot encode the response: {e}")),
    }
}

fn judged(verdict: HealthVerdict) -> HttpResponse {
    match verdict {
        Ok(good) => said(StatusCode::OK, &good),
        Err(bad) => said(StatusCode::SERVICE_UNAVAILABLE, &bad),
    }
}

fn ended() -> HttpResponse {
    said(StatusCode::SERVICE_UNAVAILABLE, "this peer has stopped")
}

fn said(status: StatusCode, sentence: &str) -> HttpResponse {
    answer(status, TEXT, format!("{sentence}\n"))
}

fn answer(status: StatusCode, kind: &'static str, body: impl Into<Bytes>) -> HttpResponse {
    let mut answer = Response::new(Full::new(body.into()));
    *answer.status_mut() = status;
    let headers: [(HeaderName, &str); 4] = [
        (CONTENT_TYPE, kind),
        (CACHE_CONTROL, "no-store"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
    ];
    answer.headers_mut().extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    answer
}
