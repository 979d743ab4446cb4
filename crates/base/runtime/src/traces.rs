//! The export of spans to a collector, by OTLP over gRPC.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use metrics::counter;
use opentelemetry::{KeyValue, trace::TracerProvider};
use opentelemetry_otlp::WithExportConfig;
use opentelemetry_sdk::{
    Resource,
    error::{OTelSdkError, OTelSdkResult},
    trace::{Sampler, SdkTracer, SdkTracerProvider, SpanData, SpanExporter},
};
use tokio::runtime::Handle;

/// Time limit for one export.
const EXPORT_MAX: Duration = Duration::from_secs(5);
/// Time limit for exporting the last spans when the process exits.
const LAST_EXPORT_MAX: Duration = Duration::from_secs(2);

/// Which spans are exported, and to which collector.
#[derive(Clone, Copy, Debug)]
pub struct Export<'a> {
    /// The collector, such as `http://127.0.0.1:4317`.
    pub endpoint: &'a str,
    /// Fraction of the traces beginning here that are exported, from 0 to 1. A call that belongs to
    /// a trace already follows its caller's decision.
    pub sample: f64,
    /// The name of this service in traces.
    pub service: &'a str,
    /// Which instance of the service this process is.
    pub instance: &'a str,
}

/// The collector's address is not valid.
#[derive(Debug, thiserror::Error)]
#[error("spans can't be sent to {endpoint:?}")]
pub struct ExportError {
    endpoint: String,
    #[source]
    source: opentelemetry_otlp::ExporterBuildError,
}

/// Exports spans while it lives. Dropping it exports the last ones, which blocks for at most 2 s.
#[must_use = "dropping it ends the export"]
pub struct Traces(SdkTracerProvider);

impl Traces {
    /// Starts the export. Must be called inside a multi-threaded tokio runtime, which does the
    /// sending. Does not connect yet.
    pub(crate) fn start(export: &Export<'_>) -> Result<Self, ExportError> {
        let &Export {
            endpoint,
            sample,
            service,
            instance,
        } = export;
        let inner = opentelemetry_otlp::SpanExporter::builder()
            .with_tonic()
            .with_endpoint(endpoint)
            .with_timeout(EXPORT_MAX)
            .build()
            .map_err(|source| ExportError {
                endpoint: endpoint.to_owned(),
                source,
            })?;
        let exporter = LoggingExporter {
            inner: Arc::new(inner),
            runtime: Handle::current(),
            failing: AtomicBool::new(false),
        };
        let resource = Resource::builder_empty()
            .with_service_name(service.to_owned())
            .with_attribute(KeyValue::new("service.instance.id", instance.to_owned()))
            .build();
        let sampler = Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(sample)));
        let provider = SdkTracerProvider::builder()
            .with_sampler(sampler)
            .with_resource(resource)
            .with_batch_exporter(exporter)
            .build();
        Ok(Self(provider))
    }

    pub(crate) fn tracer(&self) -> SdkTracer {
        self.0.tracer("holdfast")
    }
}

impl Drop for Traces {
    fn drop(&mut self) {
        if let Err(error) = self.0.shutdown_with_timeout(LAST_EXPORT_MAX) {
            tracing::debug!(%error, "the last spans were not exported");
        }
    }
}

impl fmt::Debug for Traces {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Traces")
    }
}

/// An exporter that counts its batches by result, and logs only when exports begin to fail or to
/// work again: an unreachable collector deserves a log line, but not one every few seconds.
struct LoggingExporter {
    inner: Arc<opentelemetry_otlp::SpanExporter>,
    /// gRPC needs a runtime, and batches come from a thread without one.
    runtime: Handle,
    failing: AtomicBool,
}

impl SpanExporter for LoggingExporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let inner = Arc::clone(&self.inner);
        let sent = self
            .runtime
            .spawn(async move { inner.export(batch).await })
            .await
            .unwrap_or_else(|e| Err(OTelSdkError::InternalFailure(e.to_string())));
        let result = if sent.is_ok() { "ok" } else { "failed" };
        counter!("holdfast_runtime_trace_exports_total", "result" => result).increment(1);
        let failed_before = self.failing.swap(sent.is_err(), Ordering::Relaxed);
        match &sent {
            Err(error) if !failed_before => {
                tracing::warn!(%error, "spans can't be exported; they are dropped until the collector answers again");
            }
            Ok(()) if failed_before => tracing::info!("spans are exported again"),
            _ => {}
        }
        sent
    }
}

impl fmt::Debug for LoggingExporter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Told")
    }
}
