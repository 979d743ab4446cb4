//! Metrics that exist from the start of a process: descriptions of all metrics, counters for alerts
//! at 0, and the process's own memory, files and CPU time.
//!
//! If a counter first appeared with its first event, Prometheus would see it start at 1, and
//! `increase` would miss that event.

use std::collections::BTreeMap;

use holdfast_settings::{Config, ConfiguredRole, Kind};
use holdfast_types::Code;
use metrics::{KeyName, SharedString, counter, gauge};

/// The page that describes each metric. A test checks that it matches the code.
const PAGE: &str = include_str!("../../../../docs/reference/metrics.md");

/// Adds a description to every metric.
pub(crate) fn describe() {
    for (name, kind, meaning) in PAGE.lines().filter_map(row) {
        let key = KeyName::from(name);
        let meaning = SharedString::from(plain(meaning));
        metrics::with_recorder(|recorder| match kind {
            "counter" => recorder.describe_counter(key, None, meaning),
            "gauge" => recorder.describe_gauge(key, None, meaning),
            _ => recorder.describe_histogram(key, None, meaning),
        });
    }
}

/// Renders metrics that the recorder does not have, with their descriptions. `samples` maps each
/// name to its sample lines.
pub(crate) fn described(samples: &BTreeMap<String, String>) -> String {
    let metrics = PAGE
        .lines()
        .filter_map(row)
        .filter_map(|(name, kind, meaning)| {
            let lines = samples.get(name)?;
            let help = plain(meaning);
            Some(format!(
                "# HELP {name} {help}\n# TYPE {name} {kind}\n{lines}\n"
            ))
        });
    metrics.collect()
}

/// Leaves out the samples that name a database which is not visible.
pub(crate) fn only_databases(text: &str, is_visible: impl Fn(&str) -> bool) -> String {
    let lines = text.split_inclusive('\n').filter(|line| {
        let label = line.split_once("database=\"");
        let name = label.and_then(|(_, rest)| rest.split('"').next());
        name.is_none_or(|name| name == "*" || is_visible(name))
    });
    lines.collect()
}

/// Parses a row of the page's tables (name, kind, unit, labels, meaning). Returns name, kind and
/// meaning.
fn row(line: &'static str) -> Option<(&'static str, &'static str, &'static str)> {
    let cells = line.strip_prefix("| `")?.trim_end_matches('|');
    let cells: Vec<&str> = cells.split('|').map(str::trim).collect();
    let [name, kind, _, _, meaning] = cells[..] else {
        return None;
    };
    Some((name.trim_end_matches('`'), kind, meaning))
}

/// Removes the Markdown of links and code.
fn plain(text: &str) -> String {
    let mut plain = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('[') {
        let link = after.split_once("](").and_then(|(words, after)| {
            let (_, after) = after.split_once(')')?;
            Some((words, after))
        });
        let (words, after) = link.unwrap_or(("[", after));
        plain += before;
        plain += words;
        rest = after;
    }
    plain += rest;
    plain.replace('`', "")
}

/// Creates the counters that alerts and the dashboard use, with value 0, where their labels are
/// known. Prometheus sees no increase in a series whose first value is 1.
pub fn create_counters(config: &Config) {
    let has = |role| config.has(role);
    let failures = [
        Code::Unavailable,
        Code::OutcomeUnknown,
        Code::DeadlineExceeded,
        Code::NotOwner,
        Code::Corrupt,
        Code::Internal,
    ];
    if has(ConfiguredRole::Proxy) {
        holdfast_proxy::create_failure_counters(&failures);
    }
    if has(ConfiguredRole::StreamNode) {
        let full = Code::QuotaExceeded.name();
        counter!("holdfast_stream_writes_refused_total", "code" => full).increment(0);
        counter!("holdfast_stream_flush_failures_total").increment(0);
    }
    if has(ConfiguredRole::Coordinator) {
        for job in ["index", "merge"] {
            counter!("holdfast_coordinator_job_failures_total", "job" => job).increment(0);
        }
    }
    if has(ConfiguredRole::LogNode) {
        counter!("holdfast_log_maintenance_uploaded_segments_total").increment(0);
        counter!("holdfast_log_maintenance_copied_segments_total").increment(0);
        counter!("holdfast_log_maintenance_dropped_segments_total").increment(0);
        counter!("holdfast_log_maintenance_damaged_reads_total").increment(0);
        counter!("holdfast_log_maintenance_repaired_records_total").increment(0);
    }
    if config.second_bucket.is_on() {
        counter!("holdfast_second_bucket_failures_total").increment(0);
    }
    counter!("holdfast_storage_cache_evictions_total").increment(0);
    if config.kind == Kind::Node {
        for operation in ["get", "range", "txn"] {
            counter!("holdfast_meta_etcd_member_failures_total", "operation" => operation)
                .increment(0);
            for code in &failures[..3] {
                counter!("holdfast_meta_etcd_operations_total", "operation" => operation, "result" => code.name())
                    .increment(0);
            }
        }
    }
    for operation in ["put", "get", "get_range", "list", "delete", "head"] {
        for code in [Code::Unavailable, Code::DeadlineExceeded] {
            counter!("holdfast_storage_operations_total", "operation" => operation, "result" => code.name(), "purpose" => "store")
                .increment(0);
        }
    }
}

/// Updates the metrics of the process itself. Most have the names that Prometheus's client
/// libraries use.
pub(crate) fn update() {
    if let Some(bytes) = holdfast_os::resident_bytes() {
        gauge!("process_resident_memory_bytes").set(bytes as f64);
    }
    if let Some(threads) = holdfast_os::threads() {
        gauge!("process_threads").set(threads as f64);
    }
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        gauge!("holdfast_process_tasks").set(runtime.metrics().num_alive_tasks() as f64);
    }
    if let Some(files) = holdfast_os::open_files() {
        gauge!("process_open_fds").set(files as f64);
    }
    if let Some(most) = holdfast_os::open_files_limit() {
        gauge!("process_max_fds").set(most as f64);
    }
    counter!("process_cpu_seconds_total").absolute(holdfast_os::cpu_time().as_secs());
}

#[cfg(test)]
mod tests {
    use metrics_exporter_prometheus::PrometheusBuilder;

    use super::*;

    const ALERTS: &str = include_str!("../../../../deploy/prometheus/alerts.yaml");

    /// The metrics of a process with all roles right after its start.
    fn shown() -> String {
        let recorder = PrometheusBuilder::new().build_recorder();
        let handle = recorder.handle();
        let node = Config {
            kind: Kind::Node,
            roles: vec![ConfiguredRole::All],
            ..Config::default()
        };
        metrics::with_local_recorder(&recorder, || {
            describe();
            create_counters(&node);
            update();
        });
        handle.render()
    }

    #[test]
    fn counters_that_alerts_use_exist_from_the_start() {
        let shown = shown();
        // These are created in other crates.
        let elsewhere = [
            // Created with its first sample. Its alert needs many samples, so missing the first is
            // harmless.
            "holdfast_collection_recall_samples_total",
            "holdfast_history_trims_total",
            "holdfast_runtime_memory_refusals_total",
            "holdfast_second_bucket_gaps_total",
            "holdfast_wal_rejected_records_total",
        ];
        let counters = PAGE.lines().filter_map(row);
        let counters =
            counters.filter(|(name, kind, _)| *kind == "counter" && ALERTS.contains(name));
        let mut seen = 0;
        for (name, ..) in counters.filter(|(name, ..)| !elsewhere.contains(name)) {
            let mut series = shown.lines().filter(|line| line.starts_with(name));
            assert!(
                series.next().is_some_and(|line| line.ends_with(" 0")),
                "{name}"
            );
            seen += 1;
        }
        assert_eq!(seen, 5);
    }

    #[test]
    fn every_metric_has_a_description() {
        let shown = shown();
        let help =
            "# HELP holdfast_stream_flush_failures_total Flushes that failed and are retried.";
        assert!(shown.contains(help), "{shown}");
        assert_eq!(plain("a [b](c#d) `e` [f"), "a b e [f");
        for line in shown.lines().filter(|line| line.starts_with("# TYPE")) {
            let name = line.split(' ').nth(2).unwrap();
            assert!(shown.contains(&format!("# HELP {name} ")), "{name}");
        }
    }

    #[test]
    fn memory_files_and_cpu_time_are_shown() {
        let shown = shown();
        let value = |name: &str| {
            let line = shown.lines().find_map(|line| line.strip_prefix(name));
            line.unwrap_or_else(|| panic!("{name}: {shown}"))
                .trim()
                .parse::<f64>()
                .unwrap()
        };
        assert!(value("process_open_fds ") >= 3.0);
        assert!(value("process_max_fds ") >= value("process_open_fds "));
        assert_eq!(value("process_cpu_seconds_total ").fract(), 0.0);
        if cfg!(target_os = "linux") {
            assert!(value("process_resident_memory_bytes ") > 1e6);
            assert!(value("process_threads ") >= 1.0);
        }
    }
}
