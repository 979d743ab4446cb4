//! Keeps the latest warnings and errors of this process for bug reports, without the text of users' rows.

use std::{
    collections::VecDeque,
    fmt::{self, Write},
    sync::{Mutex, PoisonError},
};

use tracing::{Event, Level, Subscriber, field::Field};
use tracing_subscriber::{
    Layer,
    fmt::{
        format::Writer,
        time::{FormatTime, SystemTime},
    },
    layer::Context,
};

use crate::escape;

const LINES_MAX: usize = 500;
const LINE_BYTES_MAX: usize = 2_048;

/// Fields that are kept in every event. Others, such as `error`, may quote a value, a key or a filter.
const SAFE_FIELDS: [&str; 9] = [
    "message",
    "node",
    "channel",
    "collection",
    "shard",
    "segment",
    "epoch",
    "job",
    "code",
];

/// Crates that never decode a row or a login, so that all fields of their events are kept.
const SAFE_CRATES: [&str; 9] = [
    "holdfast_members",
    "holdfast_meta_etcd",
    "holdfast_tls",
    "holdfast_quorum_wal",
    "holdfast_log_node",
    "holdfast_log_maintenance",
    "holdfast_journal",
    "holdfast_storage_s3",
    "holdfast_stores",
];

static LINES: Mutex<VecDeque<String>> = Mutex::new(VecDeque::new());

/// Returns the latest warnings and errors, one in a line, the oldest first.
#[must_use]
pub fn text() -> String {
    LINES
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .iter()
        .flat_map(|line| [line, "\n"])
        .collect()
}

/// The layer of the log that records Holdfast's own warnings and errors.
pub(crate) struct Recorder;

impl<S: Subscriber> Layer<S> for Recorder {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let metadata = event.metadata();
        if *metadata.level() > Level::WARN || !metadata.target().starts_with("holdfast") {
            return;
        }
        let Ok(mut line) = format(event) else { return };
        line.truncate(line.floor_char_boundary(LINE_BYTES_MAX));
        let mut lines = LINES.lock().unwrap_or_else(PoisonError::into_inner);
        if lines.len() == LINES_MAX {
            lines.pop_front();
        }
        lines.push_back(escape::one_line(&line).into_owned());
    }
}

fn format(event: &Event<'_>) -> Result<String, fmt::Error> {
    let target = event.metadata().target();
    let is_safe_crate = target
        .split("::")
        .next()
        .is_some_and(|name| SAFE_CRATES.contains(&name));
    let mut line = String::new();
    SystemTime.format_time(&mut Writer::new(&mut line))?;
    write!(line, " {} {target}:", event.metadata().level())?;
    event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
        line += &if is_safe_crate || SAFE_FIELDS.contains(&field.name()) {
            format!(" {field}={value:?}")
        } else {
            format!(" {field}=<left out>")
        };
    });
    Ok(line)
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[test]
    fn only_the_latest_warnings_are_kept_and_without_what_may_quote_a_row() {
        tracing::subscriber::with_default(tracing_subscriber::registry().with(Recorder), || {
            for channel in 0..=LINES_MAX {
                tracing::warn!(target: "holdfast_proxy", channel, error = "key Alice", "a write failed");
            }
            tracing::error!(target: "holdfast_tls::listener", error = "expired", "no handshake");
            tracing::info!(target: "holdfast_proxy", "ready");
        });
        let text = text();
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), LINES_MAX);
        assert!(
            lines[0].ends_with("message=a write failed channel=2 error=<left out>"),
            "{}",
            lines[0]
        );
        assert!(text.ends_with("message=no handshake error=\"expired\"\n"));
    }
}
