//! Results of drills, for people and for programs.

use std::{
    collections::BTreeMap,
    fmt::{self, Write},
    time::Duration,
};

use serde_json::{Map, Value, json};

use crate::{checker::Anomaly, client_stats::ClientStats, drills::Drill, violations::Violations};

/// Measurements of one injection of a fault.
#[derive(Clone, Debug, Default)]
pub struct Figures {
    /// What clients noticed before the fault.
    pub before: ClientStats,
    /// What clients noticed from the fault until everything had recovered.
    pub noticed: ClientStats,
    /// Time from the repair until all shards accepted writes.
    pub back: Duration,
    /// Time from the repair until every process was ready.
    pub whole: Duration,
    /// Time from the repair until every record of the log had all its copies.
    pub redundant: Duration,
    /// Time from the fault until a collection could be created.
    pub defined_after_fault: Duration,
    /// Time from the repair until a collection could be created.
    pub defined_after_repair: Duration,
}

impl Figures {
    /// The factor by which the 99th percentile of read latency grew.
    #[must_use]
    pub fn reads_ratio(&self) -> f64 {
        let before = self.before.reads.quantile(0.99).as_secs_f64().max(1e-6);
        self.noticed.reads.quantile(0.99).as_secs_f64() / before
    }

    /// All measured times by name.
    fn times(&self) -> [(&'static str, Duration); 7] {
        [
            ("write_gap", self.noticed.write_gap),
            ("read_p99", self.noticed.reads.quantile(0.99)),
            ("back", self.back),
            ("whole", self.whole),
            ("redundant", self.redundant),
            ("defined_after_strike", self.defined_after_fault),
            ("defined_after_mending", self.defined_after_repair),
        ]
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, time) in self.times() {
            write!(f, "{name}={time:.2?} ")?;
        }
        let ClientStats {
            acked,
            refused,
            unknown,
            failed_reads,
            ..
        } = self.noticed;
        write!(
            f,
            "acked={acked} refused={refused} unknown={unknown} failed_reads={failed_reads}"
        )
    }
}

/// The result of one drill.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// Name of the drill.
    pub name: &'static str,
    /// Description of the drill's fault.
    pub description: &'static str,
    /// Why the drill was skipped, if it was.
    pub skipped: Option<String>,
    /// Measurements of each injection.
    pub figures: Vec<Figures>,
    /// Further figures of the last injection, by name.
    pub measured: BTreeMap<&'static str, Value>,
    /// Conditions that did not hold.
    pub failures: Vec<String>,
    /// Answers that were not correct.
    pub violations: Violations<Anomaly>,
    /// Errors that clients received, and how often.
    pub errors: BTreeMap<String, u64>,
    /// Exit messages of processes that exited on their own.
    pub ended: Vec<String>,
}

impl Outcome {
    /// Creates the outcome of a drill that has not started.
    #[must_use]
    pub fn new(drill: &Drill) -> Self {
        Self {
            name: drill.name,
            description: drill.description,
            skipped: None,
            figures: Vec::new(),
            measured: BTreeMap::new(),
            failures: Vec::new(),
            violations: Violations::default(),
            errors: BTreeMap::new(),
            ended: Vec::new(),
        }
    }

    /// Whether all conditions held. A skipped drill counts as successful.
    #[must_use]
    pub fn holds(&self) -> bool {
        self.failures.is_empty() && self.violations.counts.is_empty()
    }

    /// Median and maximum of each measured time.
    fn spread(&self) -> Vec<(&'static str, Duration, Duration)> {
        let mut times: BTreeMap<usize, (&'static str, Vec<Duration>)> = BTreeMap::new();
        for figures in &self.figures {
            for (at, (name, time)) in figures.times().into_iter().enumerate() {
                times.entry(at).or_insert((name, Vec::new())).1.push(time);
            }
        }
        let spread = times.into_values().map(|(name, mut times)| {
            times.sort_unstable();
            (name, times[times.len() / 2], times[times.len() - 1])
        });
        spread.collect()
    }

    fn sum(&self, of: impl Fn(&ClientStats) -> u64) -> u64 {
        self.figures.iter().map(|f| of(&f.noticed)).sum()
    }

    /// Formats the outcome as JSON.
    #[must_use]
    pub fn to_json(&self) -> Value {
        let mut times = Map::new();
        for (name, half, worst) in self.spread() {
            let value =
                json!({ "p50": half.as_millis() as u64, "worst": worst.as_millis() as u64 });
            times.insert(format!("{name}_ms"), value);
        }
        let violations = self.violations.counts.iter();
        let violations: Map<String, Value> = violations
            .map(|(wrong, count)| (wrong.to_string(), json!(count)))
            .collect();
        json!({
            "name": self.name,
            "says": self.description,
            "left_out": self.skipped,
            "holds": self.holds(),
            "failures": self.failures,
            "times": self.figures.len(),
            "figures": times,
            "measured": self.measured,
            "reads_ratio_worst": self.figures.iter().map(Figures::reads_ratio).fold(0.0, f64::max),
            "writes": {
                "acked": self.sum(|n| n.acked),
                "refused": self.sum(|n| n.refused),
                "unknown": self.sum(|n| n.unknown),
            },
            "reads": {
                "answered": self.sum(|n| n.reads.len() as u64),
                "failed": self.sum(|n| n.failed_reads),
            },
            "violations": violations,
            "violation_texts": self.violations.texts,
            "troubles": self.errors,
            "ended": self.ended,
        })
    }
}

/// A table with one line per drill, followed by what did not hold.
#[must_use]
pub fn table(outcomes: &[Outcome]) -> String {
    let mut table = format!(
        "{:<18} {:<9} {:>5}  {:>15}  {:>8} {:>7} {:>7} {:>7}\n",
        "drill", "", "times", "write gap, s", "acked", "refused", "unknown", "reads -"
    );
    for outcome in outcomes {
        let verdict = match (&outcome.skipped, outcome.holds()) {
            (Some(_), _) => "skipped",
            (None, true) => "holds",
            (None, false) => "FAILS",
        };
        let gap = outcome
            .spread()
            .into_iter()
            .find(|(name, ..)| *name == "write_gap");
        let gap = gap.map_or(String::new(), |(_, half, worst)| {
            format!("{:.2} / {:.2}", half.as_secs_f64(), worst.as_secs_f64())
        });
        let line = writeln!(
            table,
            "{:<18} {verdict:<9} {:>5}  {gap:>15}  {:>8} {:>7} {:>7} {:>7}",
            outcome.name,
            outcome.figures.len(),
            outcome.sum(|n| n.acked),
            outcome.sum(|n| n.refused),
            outcome.sum(|n| n.unknown),
            outcome.sum(|n| n.failed_reads),
        );
        line.expect("writing to a String cannot fail");
        for (name, value) in &outcome.measured {
            writeln!(table, "    {name}: {value}").expect("writing to a String cannot fail");
        }
        let reasons = outcome.skipped.iter().chain(&outcome.failures);
        for reason in reasons.chain(outcome.violations.texts.iter().take(5)) {
            writeln!(table, "    {reason}").expect("writing to a String cannot fail");
        }
        for (error, count) in outcome.errors.iter().filter(|_| !outcome.holds()).take(10) {
            writeln!(table, "    {count} x {error}").expect("writing to a String cannot fail");
        }
    }
    table
}
