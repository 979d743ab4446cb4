//! The trace that a call belongs to, across processes: W3C trace context in its headers.
//!
//! While traces are not exported, everything here does nothing and costs one check of a flag.

use std::sync::atomic::{AtomicBool, Ordering};

use http::{HeaderMap, HeaderName, HeaderValue};
use opentelemetry::{
    Context,
    propagation::{Extractor, Injector, TextMapPropagator},
};
use opentelemetry_sdk::propagation::TraceContextPropagator;
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt;

static ON: AtomicBool = AtomicBool::new(false);

/// Whether spans are exported.
#[must_use]
pub fn is_on() -> bool {
    ON.load(Ordering::Relaxed)
}

/// Enables trace propagation for the rest of the process's life.
pub(crate) fn turn_on() {
    ON.store(true, Ordering::Relaxed);
}

/// The span of an incoming call, as a child of the caller's span. Made for [`tonic`'s `trace_fn`].
///
/// [`tonic`'s `trace_fn`]: https://docs.rs/tonic/latest/tonic/transport/server/struct.Server.html#method.trace_fn
#[must_use]
pub fn server_span(request: &http::Request<()>) -> Span {
    if !is_on() {
        return Span::none();
    }
    let name = request.uri().path().trim_start_matches('/');
    let span = tracing::info_span!("call", otel.name = name, otel.kind = "server");
    // Missing or malformed headers begin a new trace.
    let caller = TraceContextPropagator::new()
        .extract_with_context(&Context::new(), &HeaderReader(request.headers()));
    // Fails if a filter has disabled the span; it then has no parent.
    drop(span.set_parent(caller));
    span
}

/// A child of the current span, for one part of a call: a request to another process, or a phase
/// that takes time.
#[must_use]
pub fn child_span(name: &'static str) -> Span {
    if !is_on() {
        return Span::none();
    }
    tracing::info_span!("part", otel.name = name)
}

/// Writes the current span into the headers of an outgoing call. With tonic:
/// `inject(request.metadata_mut().as_mut())`.
pub fn inject(headers: &mut HeaderMap) {
    if is_on() {
        let current = Span::current().context();
        TraceContextPropagator::new().inject_context(&current, &mut HeaderWriter(headers));
    }
}

struct HeaderReader<'a>(&'a HeaderMap);

impl Extractor for HeaderReader<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(HeaderName::as_str).collect()
    }
}

struct HeaderWriter<'a>(&'a mut HeaderMap);

impl Injector for HeaderWriter<'_> {
    fn set(&mut self, key: &str, value: String) {
        // Anything that arrived in a header also fits into one.
        if let (Ok(key), Ok(value)) = (HeaderName::try_from(key), HeaderValue::try_from(value)) {
            self.0.insert(key, value);
        }
    }
}
