//! Whether the history of a metadata store contains the changes that the mirror has.
//!
//! Revisions alone do not tell. In a store that was restored from an old snapshot they rise again
//! with every process that starts, and soon pass that of the mirror. So the definitions themselves are
//! compared, each with the revision that changed it.
//!
//! The store may be ahead of the mirror: a change is mirrored after its transaction, and not at all if
//! its process dies in between. So a key that is newer in the store, or gone from it, proves nothing.

use std::collections::BTreeMap;

use bytes::Bytes;
use holdfast_meta::{MetaStore, Versioned, keys};

use super::{Mirror, MirrorError, Position, read::LastChanges};
use crate::StorageError;

/// Prefixes of the keys that are compared. Every release that writes the mirror has them in it, and
/// changes them only through it.
const COMPARED: [&str; 4] = [keys::CATALOG, "names/", "access/", "worker/"];

pub(super) fn is_compared(key: &str) -> bool {
    COMPARED.iter().any(|prefix| key.starts_with(prefix))
}

/// How a metadata store relates to the mirror.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum History {
    /// There is no mirror, as in a store that only earlier releases have used.
    NotMirrored,
    /// The store has every change of the mirror.
    Contains,
    /// The store lacks a change that was made at or before this position.
    Lacks(Position),
    /// The store's current keys are not enough to decide.
    Unknown(LastPut),
}

/// The last put that the mirror has, whose key the store has changed or deleted since, or never had.
/// If the store's history contains this put, the store lacks nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastPut {
    /// The put's timeline and revision.
    pub position: Position,
    /// The key that was put.
    pub key: String,
    /// The value that was put.
    pub value: Bytes,
    /// Whether the store lacks a mirrored definition that is newer than every put that the two
    /// share. Either the store never had it, or its deletion was not mirrored.
    pub is_any_absent: bool,
    /// Whether the store has a change that the mirror lacks although it has later ones.
    pub has_other_changes: bool,
}

impl Mirror {
    /// Compares the definitions in a metadata store with those in the mirror. Others may change both
    /// meanwhile.
    ///
    /// # Errors
    /// A store is unreachable.
    pub async fn compare_history(&self, meta: &dyn MetaStore) -> Result<History, MirrorError> {
        // Read the mirror first, so that an up-to-date store has everything that was read.
        let (mirrored, changes) = match self.last_changes().await {
            Ok(changes) => (changes.as_ref().map(|changes| changes.position), changes),
            // The next complete copy repairs a damaged mirror, so the damage must not prevent a
            // start.
            Err(error @ StorageError::Damaged { .. }) => {
                tracing::warn!(%error, "the copy of the catalog is damaged: only its revision is compared with the metadata");
                (self.position().await?, None)
            }
            Err(other) => return Err(other.into()),
        };
        let Some(mirrored) = mirrored else {
            return Ok(History::NotMirrored);
        };
        let found = Position::of(meta).await?;
        if found < mirrored {
            return Ok(History::Lacks(mirrored));
        }
        // A later timeline was bootstrapped from the mirror.
        let Some(changes) = changes.filter(|_| found.timeline == mirrored.timeline) else {
            return Ok(History::Contains);
        };
        let mut stored = BTreeMap::new();
        for prefix in COMPARED {
            let items = meta.range(prefix).await?.items.into_iter();
            stored.extend(items.map(|item| (item.key.clone(), item)));
        }
        Ok(compare(&changes, &stored))
    }
}

/// Compares the mirror with `stored`, the compared keys of a metadata store, which must have been
/// read after the mirror.
fn compare(mirror: &LastChanges, stored: &BTreeMap<String, Versioned>) -> History {
    let at = |revision| Position {
        timeline: mirror.position.timeline,
        revision,
    };
    // The newest revision at which both have the same put. Up to there the history is the same.
    let mut shared = 0;
    let mut has_other_changes = false;
    for item in stored.values() {
        let last = mirror.last.get(&item.key);
        // A key that the mirror does not have did not exist when the complete copy was made.
        let (revision, value) = last.map_or((mirror.copied, None), |last| {
            (last.revision, last.value.as_ref())
        });
        if item.mod_revision > revision {
            has_other_changes |= item.mod_revision <= mirror.position.revision;
        } else if item.mod_revision == revision && value == Some(&item.value) {
            shared = shared.max(revision);
        } else {
            return History::Lacks(at(revision));
        }
    }
    let Some(put) = mirror.last_put.as_ref().filter(|put| put.revision > shared) else {
        return History::Contains;
    };
    let is_any_absent = mirror.last.values().any(|last| {
        let is_defined = last.value.is_some() && is_compared(&last.key);
        is_defined && last.revision > shared && !stored.contains_key(&last.key)
    });
    History::Unknown(LastPut {
        position: at(put.revision),
        key: put.key.clone(),
        value: put.value.clone().unwrap_or_default(),
        is_any_absent,
        has_other_changes,
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use holdfast_meta::{MemoryStore, Txn};

    use super::*;
    use crate::{MirroredStore, Store};

    /// `+a` puts a definition, `-a` deletes it, and `.` is a change of something else.
    async fn run(meta: &dyn MetaStore, steps: &str) {
        for step in steps.split_whitespace() {
            let key = format!("access/{}", &step[1..]);
            let txn = match &step[..1] {
                "+" => Txn::new().put(key, Bytes::new()),
                "-" => Txn::new().delete(key),
                _ => Txn::new().put("member/a", Bytes::new()),
            };
            meta.txn(txn).await.map(drop).unwrap();
        }
    }

    /// Compares a metadata store that has run the steps `stored` with a mirror. The mirror has a
    /// complete copy of the steps `copied`, and the steps `later` as single changes.
    async fn verdict(copied: &str, later: &str, stored: &str) -> &'static str {
        let dir = tempfile::tempdir().unwrap();
        let mirror = Mirror::new(Arc::new(Store::open_local(dir.path()).unwrap()));
        let original = MirroredStore::new(Arc::new(MemoryStore::new()));
        original.attach(mirror.clone()).await.unwrap();
        run(&original, copied).await;
        original.copy_all().await.unwrap();
        run(&original, later).await;
        let store = MemoryStore::new();
        run(&store, stored).await;
        match mirror.compare_history(&store).await.unwrap() {
            History::NotMirrored => "not mirrored",
            History::Contains => "contains",
            History::Lacks(_) => "lacks",
            History::Unknown(put) if put.is_any_absent => "absent",
            History::Unknown(_) => "unknown",
        }
    }

    #[tokio::test]
    async fn a_store_is_known_by_its_changes_whatever_its_revision() {
        for (copied, later, stored, expect) in [
            ("+a", "+b -a", "+a +b -a . .", "contains"),
            ("+a", "+b", "+a", "lacks"),
            // Old snapshots whose revision has passed that of the mirror.
            ("+a", "-a", "+a . . .", "lacks"),
            ("+a", "+a", "+a . . .", "lacks"),
            ("+a +b -a", "", "+a +b . . .", "lacks"),
            ("+a", "+b", "+a . . .", "absent"),
            ("+a", "+b -b", "+a . . .", "unknown"),
            // The last change was not mirrored.
            ("+a", "+b", "+a +b -a", "contains"),
            ("+a", "+b", "+a +b +c", "contains"),
            ("+a", "+b", "+a +b +b", "unknown"),
            ("+a", "+b", "+a +b -b", "absent"),
        ] {
            let found = verdict(copied, later, stored).await;
            assert_eq!(found, expect, "{copied} | {later} | {stored}");
        }
    }
}
