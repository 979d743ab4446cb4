//! Tells a recorder about each change of a database or a collection before it is committed.
//!
//! The recorder keeps the definitions as they were, and gives the change its timestamp. That is
//! committed with the change, so any process that knows a definition can give rows later
//! timestamps.

use std::sync::{PoisonError, Weak};

use async_trait::async_trait;
use bytes::Bytes;
use holdfast_types::{Coded, Failure, Timestamp, limits::MAX_NAME_LENGTH};

use super::{Catalog, inventory::RecordedChange};
use crate::{CollectionMeta, CollectionState, DatabaseMeta, MetaError, Txn, codec, envelope, keys};

/// Keeps definitions that are about to change.
#[async_trait]
pub trait ChangeRecorder: Send + Sync {
    /// Records the changes of one transaction, which may still fail, and returns their timestamp.
    /// `None` if nothing is kept. No other change goes through this catalog meanwhile.
    ///
    /// # Errors
    /// Fails if the changes could not be recorded. The transaction is then refused.
    async fn record(&self, changes: &[DefinitionChange]) -> Result<Option<Timestamp>, Failure>;

    /// Gives the changes of one transaction their timestamp, without recording them.
    fn date(&self, changes: &[DefinitionChange]) -> Timestamp;
}

/// A database or a collection that clients see.
#[derive(Clone, Debug, PartialEq)]
pub enum Definition {
    /// A database.
    Database(DatabaseMeta),
    /// A collection.
    Collection(Box<CollectionMeta>),
}

/// What a transaction does to one definition. At least one of `before` and `after` is present.
#[derive(Clone, Debug)]
pub struct DefinitionChange {
    /// The definition's key, and its currently stored value.
    pub stored: (String, Option<Bytes>),
    /// The definition now.
    pub before: Option<Definition>,
    /// The definition after the transaction.
    pub after: Option<Definition>,
}

impl Definition {
    /// Decodes the value of a key of a database or a collection. `None` without a value, and for a
    /// collection that is hidden or being dropped.
    ///
    /// # Errors
    /// [`MetaError::Damaged`].
    pub fn decode(key: &str, value: Option<&Bytes>) -> Result<Option<Self>, MetaError> {
        let Some(value) = value else {
            return Ok(None);
        };
        if key.starts_with(keys::DATABASES) {
            return Ok(Some(Self::Database(codec::decode(key, value)?)));
        }
        let meta: CollectionMeta = codec::decode(key, value)?;
        let is_seen = meta.state == CollectionState::Active && meta.moment.is_none();
        Ok(is_seen.then(|| Self::Collection(Box::new(meta))))
    }

    /// The collection, if this is one.
    #[must_use]
    pub fn collection(&self) -> Option<&CollectionMeta> {
        match self {
            Self::Collection(meta) => Some(meta),
            Self::Database(_) => None,
        }
    }
}

impl DefinitionChange {
    /// Returns what clients see change when the value of any key goes from `old` to `new`. The
    /// catalog, standby sites and the second bucket all derive their histories with this.
    ///
    /// # Errors
    /// [`MetaError::Damaged`].
    pub fn between(
        key: &str,
        old: Option<&Bytes>,
        new: Option<&Bytes>,
    ) -> Result<Option<Self>, MetaError> {
        if old == new || !is_definition(key) {
            return Ok(None);
        }
        let before = Definition::decode(key, old)?;
        let after = Definition::decode(key, new)?;
        Ok((before != after).then(|| Self {
            stored: (key.to_owned(), old.cloned()),
            before,
            after,
        }))
    }

    /// Returns the change's entry in the inventory, without a base.
    ///
    /// # Panics
    /// If `before` and `after` are both absent.
    #[must_use]
    pub fn at(&self, ts: Timestamp) -> RecordedChange {
        RecordedChange::new(ts, self.before.as_ref(), self.after.as_ref())
            .expect("a change has a definition on one side")
    }
}

impl Catalog {
    /// Records every later change through this catalog, for as long as the recorder exists.
    pub fn set_recorder(&self, recorder: Weak<dyn ChangeRecorder>) {
        *self.recorder.lock().unwrap_or_else(PoisonError::into_inner) = Some(recorder);
    }

    /// Records the changes of a transaction, and adds their timestamp and inventory keys to it.
    pub(super) async fn recorded(&self, txn: Txn) -> Result<Txn, Failure> {
        let recorder = {
            let set = self.recorder.lock().unwrap_or_else(PoisonError::into_inner);
            set.as_ref().and_then(Weak::upgrade)
        };
        let Some(recorder) = recorder else {
            return Ok(txn);
        };
        let changes = self.changes_of(&txn).await.map_err(|e| e.to_failure())?;
        if changes.is_empty() {
            return Ok(txn);
        }
        let Some(ts) = recorder.record(&changes).await? else {
            // Changes need a timestamp even if no history is kept, because recent moments can still
            // be read.
            let needs_date = changes
                .iter()
                .any(|it| dated(it, Timestamp::ZERO).is_some());
            if needs_date {
                return with_dates(txn, &changes, recorder.date(&changes));
            }
            return Ok(txn);
        };
        let mut txn = with_dates(with_timestamp(txn, ts), &changes, ts)?;
        for change in &changes {
            let mut change = change.at(ts);
            if let Some(id) = change.collection.filter(|_| change.is_creation) {
                let pointers = self.store.range(&keys::manifests(id)).await?;
                change.has_base = !pointers.items.is_empty();
            }
            txn = change.add_to(txn);
        }
        Ok(txn)
    }

    async fn changes_of(&self, txn: &Txn) -> Result<Vec<DefinitionChange>, MetaError> {
        let mut written: Vec<(&String, Option<&Bytes>)> = Vec::new();
        written.extend(txn.puts.iter().map(|(key, value)| (key, Some(value))));
        written.extend(txn.deletes.iter().map(|key| (key, None)));
        let mut changes = Vec::new();
        written.retain(|(key, _)| is_definition(key));
        for (key, value) in written {
            let stored = self.store.get(key).await?.map(|found| found.value);
            changes.extend(DefinitionChange::between(key, stored.as_ref(), value)?);
        }
        Ok(changes)
    }
}

fn is_definition(key: &str) -> bool {
    key.starts_with(keys::DATABASES) || key.starts_with(keys::COLLECTIONS)
}

fn with_dates(mut txn: Txn, changes: &[DefinitionChange], ts: Timestamp) -> Result<Txn, Failure> {
    for meta in changes.iter().filter_map(|change| dated(change, ts)) {
        let key = keys::collection(meta.id);
        if let Some((_, value)) = txn.puts.iter_mut().find(|(put, _)| *put == key) {
            *value = codec::encode(&key, &meta)?;
        }
    }
    Ok(txn)
}

/// Returns the collection that a change restores, moves or redefines, updated with the recorder's
/// timestamp `ts`; `None` for other changes. With the caller's earlier timestamp, the new
/// definition would be used for moments at which the old one held.
fn dated(change: &DefinitionChange, ts: Timestamp) -> Option<CollectionMeta> {
    let new = change.after.as_ref()?.collection()?;
    match change.before.as_ref().and_then(Definition::collection) {
        None => new.is_restored().then(|| new.clone().published_at(ts)),
        // Moments before `updated` need the privileges for the former database.
        Some(old) if old.database != new.database => Some(CollectionMeta {
            updated: new.updated.max(ts),
            ..new.clone()
        }),
        Some(old) => (old.redefined != new.redefined).then(|| CollectionMeta {
            redefined: new.redefined.max(ts),
            ..new.clone()
        }),
    }
}

/// Whether a transaction that changes two collections is within the limits of the store once it is
/// recorded.
pub(super) fn fits(mut txn: Txn) -> bool {
    for change in 0..2 {
        // An upper bound for the size of an inventory key and its value.
        let value = Bytes::from(vec![0; 2 * MAX_NAME_LENGTH]);
        txn = txn.put(format!("{}{change}", keys::HISTORY), value);
    }
    super::receipts::with_receipt(with_timestamp(txn, Timestamp::ZERO), 0)
        .check()
        .is_ok()
}

fn with_timestamp(txn: Txn, ts: Timestamp) -> Txn {
    let value = envelope::seal(keys::LAST_CHANGE, &ts.0.to_le_bytes());
    txn.put(keys::LAST_CHANGE, value)
}

/// Decodes the value of [`keys::LAST_CHANGE`].
///
/// # Errors
/// [`MetaError::Damaged`].
pub fn decode_timestamp(value: Option<&Bytes>) -> Result<Timestamp, MetaError> {
    let Some(value) = value else {
        return Ok(Timestamp::ZERO);
    };
    let payload = envelope::open(keys::LAST_CHANGE, value)?;
    let bytes = payload[..].try_into();
    let bytes = bytes.map_err(|_| MetaError::damaged(keys::LAST_CHANGE, "not a timestamp"))?;
    Ok(Timestamp(u64::from_le_bytes(bytes)))
}
