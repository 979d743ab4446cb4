//! The result of a run, for people and for programs.

use std::{collections::BTreeMap, fmt::Write, time::Duration};

use serde_json::{Map, Value, json};

use super::{
    faults::Plan,
    history::{Counts, Violation},
    nemesis::{Effect, FaultKind},
};
use crate::violations::Violations;

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// Options of the run.
    pub plan: Plan,
    /// Whether processes had their own network namespaces, and one log-node a small disk.
    pub isolated: bool,
    /// How long the run took.
    pub took: Duration,
    /// Effects by kind of fault.
    pub effects: BTreeMap<FaultKind, Effect>,
    /// Number of faults that were skipped because copies were missing.
    pub skipped: u64,
    /// Appends to all logs, by outcome.
    pub counts: Counts,
    /// Number of records that readers have seen.
    pub records: usize,
    /// How often logs were opened.
    pub opens: u64,
    /// Violations.
    pub violations: Violations<Violation>,
    /// Unexpected errors.
    pub errors: Vec<String>,
    /// Output of `holdfast ctl wal verify` at the end.
    pub verify: Value,
}

impl Report {
    /// Creates a report with the effects of the faults. The results of the logs are added later.
    #[must_use]
    pub fn new(
        plan: Plan,
        effects: BTreeMap<FaultKind, Effect>,
        skipped: u64,
        violations: Violations<Violation>,
    ) -> Self {
        Self {
            plan,
            isolated: false,
            took: Duration::ZERO,
            effects,
            skipped,
            counts: Counts::default(),
            records: 0,
            opens: 0,
            violations,
            errors: Vec::new(),
            verify: Value::Null,
        }
    }

    /// Whether there were no violations.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.violations.counts.is_empty()
    }

    /// Formats the report as JSON.
    #[must_use]
    pub fn to_json(&self) -> Value {
        let mut faults = Map::new();
        for (kind, effect) in &self.effects {
            let value = json!({
                "count": effect.count, "gap_ms_max": effect.gap_max.as_millis() as u64,
                "gap_ms_mean": effect.gap_mean_ms(),
                "recovery_ms_max": effect.recovery_max.as_millis() as u64,
            });
            faults.insert(kind.to_string(), value);
        }
        let mut report = json!({
            "seed": self.plan.seed, "nodes": self.plan.nodes, "logs": self.plan.logs,
            "namespaces": self.isolated, "small_disk": self.isolated,
            "seconds": self.took.as_secs(), "faults": faults, "faults_left_out": self.skipped,
            "appends": {
                "acked": self.counts.acked, "unknown": self.counts.unknown,
                "rejected": self.counts.rejected,
            },
            "records": self.records, "opens": self.opens,
            "violations": self.violations.texts, "troubles": self.errors, "verify": self.verify,
        });
        for violation in Violation::ALL {
            report[violation.to_string()] = self.violations.count(violation).into();
        }
        report
    }

    /// Formats the report as a table.
    #[must_use]
    pub fn to_table(&self) -> String {
        let mut table = format!(
            "{:<20} {:>6} {:>14} {:>14} {:>16}\n",
            "fault", "times", "gap max ms", "gap mean ms", "recovery max ms"
        );
        let mut line =
            |text: String| writeln!(table, "{text}").expect("writing to a String cannot fail");
        for (kind, effect) in &self.effects {
            line(format!(
                "{:<20} {:>6} {:>14} {:>14} {:>16}",
                kind.to_string(),
                effect.count,
                effect.gap_max.as_millis(),
                effect.gap_mean_ms(),
                effect.recovery_max.as_millis(),
            ));
        }
        let Counts {
            acked,
            rejected,
            unknown,
        } = self.counts;
        line(format!(
            "appends: {acked} acknowledged, {unknown} unknown, {rejected} rejected; {} records read; {} openings; {} faults skipped",
            self.records, self.opens, self.skipped
        ));
        let counts = Violation::ALL.map(|v| format!("{v} = {}", self.violations.count(v)));
        line(counts.join("; "));
        for text in &self.violations.texts {
            line(format!("  {text}"));
        }
        table
    }
}

impl Effect {
    fn gap_mean_ms(&self) -> u64 {
        self.gap_sum.as_millis() as u64 / self.count.max(1)
    }
}
