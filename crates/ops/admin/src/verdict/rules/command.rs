//! The command that recovers from a backup or from the second bucket.

use std::time::Duration;

use super::Assessment;
use crate::{
    shell::operand as quoted,
    verdict::{CopyKind, Findings, Recovery},
};

impl Assessment<'_> {
    pub(super) fn bootstrap_from(&mut self, kind: CopyKind, source: String, loss_ms: u64) {
        let keys = if self.facts.is_encrypted {
            " and the root keys outlive"
        } else {
            " outlives"
        };
        // Only the settings say where a named location is.
        let is_named = !source.starts_with('/') && !source.contains("://");
        let settings = if is_named { " --config FILE" } else { "" };
        self.recoveries.push(Recovery {
            kind,
            loss_seconds: Duration::from_millis(loss_ms).as_secs_f64(),
            command: format!(
                "holdfast bootstrap --from {} --data-dir NEW_DIR{settings}",
                quoted(&source)
            ),
            assumes: format!("{source}{keys} this site"),
            source,
            findings: Findings::default(),
        });
    }
}
