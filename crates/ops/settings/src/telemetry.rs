//! Logging and tracing: their settings and initialization.

use anyhow::{Context, ensure};
use holdfast_runtime::{
    telemetry::{self, LogFilter},
    traces::{Export, Traces},
};
use serde::{Deserialize, Serialize};

/// Settings of the log lines.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Log {
    /// `text` for people, `json` for programs. Log lines go to standard error.
    pub format: LogFormat,
    /// Filter for log lines: a level, then exceptions by module, such as `info,holdfast_wal=debug`.
    pub filter: String,
}

/// Format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Text for people.
    #[default]
    Text,
    /// JSON for programs.
    Json,
}

impl From<LogFormat> for holdfast_runtime::telemetry::LogFormat {
    fn from(format: LogFormat) -> Self {
        match format {
            LogFormat::Text => Self::Text,
            LogFormat::Json => Self::Json,
        }
    }
}

impl Log {
    pub(crate) fn validate(&self) -> anyhow::Result<()> {
        telemetry::check(&self.filter).context("filter")
    }
}

impl Default for Log {
    fn default() -> Self {
        Self {
            format: LogFormat::default(),
            // `hnsw_rs` logs several lines for every build.
            filter: "info,hnsw_rs=warn".to_owned(),
        }
    }
}

/// Settings of traces.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Trace {
    /// OTLP collector (gRPC) that receives the spans, such as `http://127.0.0.1:4317`. Empty: no
    /// traces.
    pub endpoint: String,
    /// Fraction of calls that are traced, from 0 to 1. A client that sends a `traceparent` decides
    /// for its own calls.
    pub sample: f64,
}

impl Default for Trace {
    fn default() -> Self {
        Self {
            endpoint: String::new(),
            sample: 0.01,
        }
    }
}

impl Trace {
    pub(crate) fn validate(&self) -> anyhow::Result<()> {
        let Self { endpoint, sample } = self;
        ensure!(
            endpoint.is_empty() || endpoint.starts_with("http://"),
            "endpoint: {endpoint:?} does not begin with http://"
        );
        ensure!(
            (0.0..=1.0).contains(sample),
            "sample: {sample} is not in 0..=1"
        );
        Ok(())
    }

    /// Starts logging, and tracing if an endpoint is set. Must be called inside the async runtime.
    /// Keep the result for as long as the process runs.
    ///
    /// # Errors
    /// The filter or the endpoint is invalid.
    pub fn init(&self, log: &Log, node: &str) -> anyhow::Result<(LogFilter, Option<Traces>)> {
        let format = log.format.into();
        let filter = &log.filter;
        if self.endpoint.is_empty() {
            let filter = telemetry::init(format, filter).context("log.filter")?;
            return Ok((filter, None));
        }
        let export = Export {
            endpoint: &self.endpoint,
            sample: self.sample,
            service: "holdfast",
            instance: node,
        };
        let started = telemetry::init_with_traces(format, filter, &export);
        let (filter, traces) = started.context("log.filter, trace.endpoint")?;
        Ok((filter, Some(traces)))
    }
}
