//! Protected timestamps: while an iterator reads at an old timestamp, merges keep the rows that
//! were live then.
//!
//! A proxy that reads a collection page by page at an old timestamp writes a note here. The
//! coordinator reads the notes before it lets merges drop dead rows. A note counts only as long as
//! it is renewed. Reads do not rely on it: the manifest of a shard says which reads it can't answer
//! any more.

use holdfast_types::{CollectionId, Failure, Timestamp};

use super::Catalog;
use crate::{MetaError, Txn, TxnOutcome, Versioned, envelope, keys};

/// Notes are written for whole minutes, so that readers which began in the same minute share one.
const NOTE_PERIOD_MS: u64 = 60_000;

/// A timestamp at which a collection is being read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProtectedTimestamp {
    /// The collection that is read.
    pub collection: CollectionId,
    /// Rows that were live at this timestamp have to stay readable.
    pub ts: Timestamp,
    /// When the note was last renewed, in milliseconds since 1970.
    pub renewed_ms: u64,
    stored: Versioned,
}

/// The timestamp of the note that protects `ts`: the start of its minute.
#[must_use]
pub fn protection_timestamp(ts: Timestamp) -> Timestamp {
    Timestamp::from_unix_ms(ts.unix_ms() / NOTE_PERIOD_MS * NOTE_PERIOD_MS)
}

impl Catalog {
    /// Records that a collection is being read at `ts`. `now_ms` is the current time.
    ///
    /// # Errors
    /// Any error of the store. The note may have been written.
    pub async fn protect(
        &self,
        collection: CollectionId,
        ts: Timestamp,
        now_ms: u64,
    ) -> Result<(), Failure> {
        let key = keys::protected(collection, protection_timestamp(ts));
        let value = envelope::seal(&key, &now_ms.to_le_bytes());
        match self.store.txn(Txn::new().put(key, value)).await? {
            // `Failed` can't happen: the transaction has no compares.
            TxnOutcome::Done { .. } | TxnOutcome::Failed => Ok(()),
        }
    }

    /// All notes, in order of collections.
    ///
    /// # Errors
    /// Any error of the store, and [`MetaError::Damaged`] for a key or a value that can't be
    /// decoded.
    pub async fn protected(&self) -> Result<Vec<ProtectedTimestamp>, Failure> {
        let notes = self.store.range(keys::PROTECTED).await?.items;
        let notes = notes.into_iter().map(|stored| Ok(read(stored)?));
        notes.collect()
    }

    /// Removes a note, unless it was renewed since it was read.
    ///
    /// # Errors
    /// Any error of the store. The note may have been removed.
    pub async fn unprotect(&self, note: &ProtectedTimestamp) -> Result<(), Failure> {
        let key = &note.stored.key;
        let txn = Txn::new()
            .expect_unchanged(key, Some(&note.stored))
            .delete(key);
        match self.store.txn(txn).await? {
            TxnOutcome::Done { .. } | TxnOutcome::Failed => Ok(()),
        }
    }
}

fn read(stored: Versioned) -> Result<ProtectedTimestamp, MetaError> {
    let damaged = |problem: &str| MetaError::Damaged {
        what: format!("metadata key {}", stored.key),
        problem: problem.to_owned(),
    };
    let (collection, ts) =
        keys::protected_by(&stored.key).ok_or_else(|| damaged("it names no timestamp"))?;
    let payload = envelope::open(&stored.key, &stored.value)?;
    let renewed = payload.as_ref().try_into();
    let renewed = renewed.map_err(|_| damaged("its value does not have 8 bytes"))?;
    Ok(ProtectedTimestamp {
        collection,
        ts,
        renewed_ms: u64::from_le_bytes(renewed),
        stored,
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::MemoryStore;

    const C: CollectionId = CollectionId(1_000);

    #[tokio::test]
    async fn readers_that_began_in_one_minute_share_a_note() {
        let catalog = Catalog::open(Arc::new(MemoryStore::new()), Timestamp(1))
            .await
            .unwrap();
        let at = |ms| Timestamp(Timestamp::from_unix_ms(ms).0 + 5);
        catalog.protect(C, at(60_000), 200_000).await.unwrap();
        let before = catalog.protected().await.unwrap();
        catalog.protect(C, at(119_999), 230_000).await.unwrap();
        catalog.protect(C, at(120_000), 240_000).await.unwrap();
        let seen = async || -> Vec<(CollectionId, u64, u64)> {
            let notes = catalog.protected().await.unwrap().into_iter();
            notes
                .map(|note| (note.collection, note.ts.unix_ms(), note.renewed_ms))
                .collect()
        };
        let both = [(C, 60_000, 230_000), (C, 120_000, 240_000)];
        assert_eq!(seen().await, both);
        catalog.unprotect(&before[0]).await.unwrap();
        assert_eq!(seen().await, both, "it was renewed meanwhile");
        let now = catalog.protected().await.unwrap();
        catalog.unprotect(&now[0]).await.unwrap();
        assert_eq!(seen().await, both[1..]);
    }
}
