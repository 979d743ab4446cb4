//! The command that recovers from a backup or from the second bucket, on a deployment like this one.

use std::time::Duration;

use holdfast_settings::Kind;
use holdfast_types::shell::option;

use super::{Assessment, Facts, copies::path_of};
use crate::verdict::{CopyKind, Findings, Recovery};

impl Assessment<'_> {
    pub(super) fn bootstrap_from(&mut self, kind: CopyKind, source: String, loss_ms: u64) {
        let (command, preparations) = command(self.facts, kind, &source);
        let survival = survival(self.facts, kind, &source);
        self.recoveries.push(Recovery {
            kind,
            loss_seconds: Duration::from_millis(loss_ms).as_secs_f64(),
            command,
            assumes: all_of(&survival, preparations),
            source,
            findings: Findings::default(),
        });
    }
}

/// The condition that the copy survives the loss of this site.
fn survival(facts: &Facts<'_>, kind: CopyKind, source: &str) -> String {
    match (is_on_own_disk(facts, kind, source), facts.is_encrypted) {
        (false, false) => format!("{source} outlives this site"),
        (false, true) => format!("{source} and the root keys outlive this site"),
        (true, false) => {
            format!("{source}, which is on this server's own disk, outlives this site")
        }
        (true, true) => format!(
            "{source}, which is on this server's own disk, and the root keys outlive this site"
        ),
    }
}

/// Lists conditions, each of which is a whole clause and may have commas of its own.
fn all_of(first: &str, others: &[&str]) -> String {
    match others {
        [] => first.to_owned(),
        [second] => format!("{first}, and {second}"),
        [middle @ .., last] => format!("{first}; {}; and {last}", middle.join("; ")),
    }
}

fn is_on_own_disk(facts: &Facts<'_>, kind: CopyKind, source: &str) -> bool {
    let mut backups = facts.copies.backups.iter();
    match kind {
        CopyKind::Backup => backups.any(|it| it.is_on_own_disk && path_of(it) == source),
        CopyKind::SecondBucket => facts.copies.is_second_bucket_on_own_disk,
        CopyKind::Site => false,
    }
}

/// Returns the command, and a clause for each thing that must be prepared for it.
fn command(facts: &Facts<'_>, kind: CopyKind, source: &str) -> (String, &'static [&'static str]) {
    let from = option("--from", source);
    let standalone = format!("holdfast bootstrap {from} --data-dir NEW_DIR");
    let is_cluster = facts.config.kind == Kind::Node;
    // Such a server uses the objects of a second bucket where they are.
    let has_store = facts.config.store.is_separate();
    match kind {
        CopyKind::SecondBucket if is_cluster => (
            format!("holdfast bootstrap {from} --config FILE --assume-dead"),
            &[
                "FILE and the settings of all nodes name this copy as [store]",
                "those settings have another [second_bucket] and an empty etcd",
                "you start the nodes on empty disks when the command waits for them",
            ],
        ),
        CopyKind::SecondBucket if has_store => (
            format!("{standalone} --config FILE --assume-dead"),
            &["FILE names this copy as [store] and has another [second_bucket]"],
        ),
        _ if is_cluster => (
            format!("holdfast restore cluster {from} --server NEW_CLUSTER"),
            &["NEW_CLUSTER is the address of a new, empty cluster that can read the backup"],
        ),
        _ if has_store => (
            format!("{standalone} --config FILE"),
            &["FILE names an empty [store]"],
        ),
        // Only the settings say where the root keys are, and how a bucket is reached.
        _ if facts.is_encrypted || !source.starts_with('/') => {
            (format!("{standalone} --config FILE"), &[])
        }
        _ => (standalone, &[]),
    }
}
