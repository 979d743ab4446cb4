//! Compares etcd with the object store before the roles of a process change anything.
//!
//! The record of etcd's last change lags by up to a second on log-nodes, and a minute in the bucket.
//! The mirror and the manifests never lag, so they also reveal a snapshot that was taken
//! a moment before everything stopped.

use std::{sync::Arc, time::Duration};

use holdfast_members::MemberRole;

use holdfast_meta_etcd::{
    EtcdStore,
    history::{ChangeStatus, KnownChange, outdated_message},
};
use holdfast_storage::{
    Mirror, Store,
    manifests::{LoadError, pointers},
    mirror::history::{History, LastPut},
};
use holdfast_types::{Code, Coded};

use crate::{MetadataProblem, last_change::report_rollback};

/// Time between two inconclusive comparisons.
const RETRY_EVERY: Duration = Duration::from_secs(1);

/// Whether etcd is as new as the object store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// etcd has every change that the object store knows of.
    Current,
    /// etcd lacks the described change.
    Outdated(String),
    /// etcd lacks the described change, unless a process deleted the key and failed to mirror the
    /// deletion. The history that would tell has been compacted.
    Doubtful(String),
}

/// Compares etcd's definitions with the object store. With `pointers`, also compares the manifest
/// pointers.
pub(crate) async fn compare(
    etcd: &EtcdStore,
    store: &Arc<Store>,
    pointers: bool,
) -> anyhow::Result<Verdict> {
    let what = |revision| format!("schemas of revision {revision}");
    match Mirror::new(Arc::clone(store)).compare_history(etcd).await? {
        // Without a mirror, `holdfast bootstrap` could not repair anything.
        History::NotMirrored => return Ok(Verdict::Current),
        History::Contains => {}
        History::Lacks(position) => return Ok(Verdict::Outdated(what(position.revision))),
        History::Unknown(put) => match status(etcd, &put).await? {
            ChangeStatus::Missing => return Ok(Verdict::Outdated(what(put.position.revision))),
            ChangeStatus::Compacted if put.is_any_absent => {
                return Ok(Verdict::Doubtful(what(put.position.revision)));
            }
            ChangeStatus::Present | ChangeStatus::Compacted => {}
        },
    }
    if !pointers {
        return Ok(Verdict::Current);
    }
    match pointers::rolled_back(store, etcd).await {
        Ok(Some(shard)) => Ok(Verdict::Outdated(format!("manifests of shard {shard}"))),
        Ok(None) => Ok(Verdict::Current),
        // A reader of that pointer refuses its collection, and serves the others.
        Err(LoadError::Meta(error)) if error.code() == Code::Corrupt => {
            tracing::warn!(%error, "a pointer is damaged, so the pointers are not compared with the manifests");
            Ok(Verdict::Current)
        }
        Err(other) => Err(other.into()),
    }
}

async fn status(etcd: &EtcdStore, put: &LastPut) -> anyhow::Result<ChangeStatus> {
    match KnownChange::of(put.position.revision, &put.key, &put.value) {
        Some(change) => Ok(etcd.change_status(&change).await?),
        None => Ok(ChangeStatus::Compacted),
    }
}

/// Waits until etcd is known to be as new as the object store. Never returns if it went back in time.
pub(super) async fn wait_until_current(
    etcd: &EtcdStore,
    store: &Arc<Store>,
    roles: &[MemberRole],
    problem: &MetadataProblem,
) {
    // Only roles that move pointers have to compare them.
    let commits = |role: &MemberRole| !matches!(role, MemberRole::Proxy | MemberRole::QueryNode);
    let pointers = roles.iter().any(commits);
    let mut has_doubted = false;
    loop {
        match compare(etcd, store, pointers).await {
            Ok(Verdict::Current) => break,
            Ok(Verdict::Outdated(what)) => {
                report_rollback(etcd, &outdated_message("the object store", &what)).await;
            }
            // Don't mark etcd as outdated: if it is current, a running process will mirror the
            // deletion.
            Ok(Verdict::Doubtful(what)) if !has_doubted => {
                let text = outdated_message("the object store", &what);
                tracing::error!(
                    problem = text,
                    "etcd seems to have gone back in time: waiting"
                );
                problem.send_replace(Some(text.into()));
                has_doubted = true;
            }
            Ok(Verdict::Doubtful(_)) => {}
            Err(error) => {
                let error = format!("{error:#}");
                tracing::warn!(
                    error,
                    "etcd can't be compared with the object store yet: trying again"
                );
            }
        }
        tokio::time::sleep(RETRY_EVERY).await;
    }
    if has_doubted {
        problem.send_replace(None);
    }
}
