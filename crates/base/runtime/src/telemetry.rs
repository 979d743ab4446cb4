//! Logs on standard error, as text for people or JSON for machines. An event is one line, whatever
//! its fields contain.

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    io::{self, IsTerminal, Write},
};

use tracing_subscriber::{
    EnvFilter, Layer, Registry,
    field::RecordFields,
    filter::Targets,
    fmt::{
        self, FormatFields,
        format::{DefaultFields, Writer},
    },
    layer::SubscriberExt,
    reload,
    util::{SubscriberInitExt, TryInitError},
};

use crate::recent_warnings::Recorder;
use crate::{
    escape, trace_context,
    traces::{Export, ExportError, Traces},
};

/// The format of a log line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// One line of text for a person.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// Logging could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    /// The filter has a syntax error.
    #[error("log filter {filter:?} is not valid")]
    Filter {
        /// The filter.
        filter: String,
        /// The syntax error.
        #[source]
        source: tracing_subscriber::filter::ParseError,
    },
    /// The filter has a misspelt level, and would let no line through.
    #[error(
        "log filter {filter:?}: {word:?} is no level; levels are error, warn, info, debug, trace and off"
    )]
    NoLevel {
        /// The filter.
        filter: String,
        /// The word that would be mistaken for the name of a module.
        word: String,
    },
    /// The collector's address is not valid.
    #[error(transparent)]
    Export(#[from] ExportError),
    /// A subscriber was set earlier.
    #[error("logging is already set up")]
    AlreadySetUp(#[source] TryInitError),
    /// The filter of a running process can't be replaced.
    #[error(transparent)]
    Reload(#[from] reload::Error),
}

/// Changes which lines this process logs.
pub struct LogFilter(Box<dyn Fn(EnvFilter) -> Result<(), reload::Error> + Send + Sync>);

impl LogFilter {
    fn new<S: 'static>(handle: reload::Handle<EnvFilter, S>) -> Self {
        Self(Box::new(move |filter| handle.reload(filter)))
    }

    /// Replaces the filter.
    ///
    /// # Errors
    /// The errors of [`check`].
    pub fn set(&self, filter: &str) -> Result<(), TelemetryError> {
        Ok((self.0)(parse(filter)?)?)
    }
}

impl std::fmt::Debug for LogFilter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LogFilter")
    }
}

/// Sends this process's logs to standard error. `filter` has the form of `RUST_LOG`, such as
/// `info,holdfast_wal=debug`.
///
/// # Errors
/// If the filter does not parse, or logging is already set up.
pub fn init(format: LogFormat, filter: &str) -> Result<LogFilter, TelemetryError> {
    let (filter, handle) = reload::Layer::new(parse(filter)?);
    tracing_subscriber::registry()
        .with(log_layer(format).and_then(Recorder))
        // On top of everything, so that a line that is not logged costs nothing.
        .with(filter)
        .try_init()
        .map_err(TelemetryError::AlreadySetUp)?;
    Ok(LogFilter::new(handle))
}

/// Like [`init`], and also sends the spans of this project's crates to a collector, whatever the
/// filter says about them.
///
/// # Errors
/// As [`init`], and if the collector's address is not valid.
///
/// # Panics
/// Outside a tokio runtime.
pub fn init_with_traces(
    format: LogFormat,
    filter: &str,
    export: &Export<'_>,
) -> Result<(LogFilter, Traces), TelemetryError> {
    let (filter, handle) = reload::Layer::new(parse(filter)?);
    let traces = Traces::start(export)?;
    let spans = tracing_opentelemetry::layer()
        .with_tracer(traces.tracer())
        .with_filter(Targets::new().with_target("holdfast", tracing::Level::INFO));
    tracing_subscriber::registry()
        .with(log_layer(format).and_then(Recorder).with_filter(filter))
        .with(spans)
        .try_init()
        .map_err(TelemetryError::AlreadySetUp)?;
    trace_context::turn_on();
    Ok((LogFilter::new(handle), traces))
}

/// Checks that [`init`] would accept this filter.
///
/// # Errors
/// If it does not parse, or a typo in it would silence the log.
pub fn check(filter: &str) -> Result<(), TelemetryError> {
    parse(filter).map(drop)
}

fn parse(filter: &str) -> Result<EnvFilter, TelemetryError> {
    if let Some(word) = misspelt_level(filter) {
        return Err(TelemetryError::NoLevel {
            filter: filter.to_owned(),
            word: word.to_owned(),
        });
    }
    EnvFilter::try_new(filter).map_err(|source| TelemetryError::Filter {
        filter: filter.to_owned(),
        source,
    })
}

/// Finds a misspelt level. A word without a level names a module and logs everything in it; so
/// `infoo` would be mistaken for a module, and everything else would be silent.
fn misspelt_level(filter: &str) -> Option<&str> {
    let is_level = |word: &str| {
        let levels = ["error", "warn", "info", "debug", "trace", "off"];
        let named = levels.iter().any(|level| level.eq_ignore_ascii_case(word));
        named || matches!(word.as_bytes(), [b'0'..=b'5'])
    };
    let words = || {
        filter
            .split(',')
            .map(str::trim)
            .filter(|word| !word.is_empty())
    };
    // Spans can come from any crate.
    let is_ours = |word: &str| word.starts_with("holdfast") || word.starts_with('[');
    if words().any(|word| is_level(word) || is_ours(word)) {
        return None;
    }
    words().find(|word| !word.contains(['=', '[']))
}

fn log_layer(format: LogFormat) -> Box<dyn Layer<Registry> + Send + Sync> {
    match format {
        LogFormat::Text => fmt::layer()
            // Colours are for people at a terminal, not for files.
            .with_ansi(io::stderr().is_terminal())
            .fmt_fields(EscapedFields)
            .with_writer(io::stderr)
            .boxed(),
        LogFormat::Json => fmt::layer()
            .json()
            .flatten_event(true)
            .with_writer(|| EscapedJson)
            .boxed(),
    }
}

/// Formats the fields of events and spans, the message among them, on one line.
struct EscapedFields;

impl<'w> FormatFields<'w> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut out: Writer<'w>, fields: R) -> std::fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        out.write_str(&escape::one_line(&text))
    }
}

/// Writes JSON lines to standard error, escaping characters that JSON allows in strings but some
/// readers treat as line breaks. Each line must arrive in one write.
struct EscapedJson;

impl Write for EscapedJson {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let escaped = escape::lines(&String::from_utf8_lossy(line), "\n");
        io::stderr().write_all(escaped.as_bytes())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

/// Reports each panic on one line of standard error, because its message may quote untrusted text.
pub fn escape_panics() {
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        let name = thread.name().unwrap_or("<unnamed>");
        let mut report = format!("thread '{name}' {}\n", escape::one_line(&panic.to_string()));
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            report += &backtrace.to_string();
        }
        // If standard error is closed, there is nowhere else to report to.
        drop(io::stderr().write_all(report.as_bytes()));
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_that_logs_nothing_by_mistake_is_refused() {
        let levels = ["info", "WARN,hyper=debug", "off", "3", "hyper,error", ""];
        let modules = [
            "holdfast_wal",
            "holdfast_wal=debug",
            "hyper=debug",
            "[search]=trace",
        ];
        for good in levels.into_iter().chain(modules) {
            check(good).unwrap_or_else(|e| panic!("{e}"));
        }
        for (bad, expect) in [
            ("infoo", "\"infoo\" is no level"),
            ("hyper=warn, debgu", "\"debgu\" is no level"),
            ("holdfast_wal=debgu,==", "is not valid"),
        ] {
            let refused = check(bad).unwrap_err().to_string();
            assert!(refused.contains(expect), "{refused}");
        }
    }

    #[test]
    fn a_bad_filter_is_named_and_a_second_setup_is_refused() {
        let bad = init(LogFormat::Text, "info,=nonsense=").unwrap_err();
        assert!(bad.to_string().contains("nonsense"), "{bad}");
        init(LogFormat::Json, "error").unwrap();
        assert!(matches!(
            init(LogFormat::Text, "error"),
            Err(TelemetryError::AlreadySetUp(_))
        ));
    }
}
