//! The inventory of the history: one small key for each recorded change of a definition.
//!
//! A listing of the object store can't show that an object is missing. So the transaction of a change
//! also puts a key here, and whoever has the new definition knows which objects lead to it.

use bytes::{Buf, BufMut, Bytes};
use holdfast_types::{CollectionId, DatabaseId, Timestamp};

use crate::{Definition, MetaError, Txn, envelope, keys};

const IS_CREATION: u8 = 1;
const HAS_BASE: u8 = 2;

/// A committed schema change for which the history in the object store must have an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordedChange {
    /// The timestamp of the change.
    pub ts: Timestamp,
    /// The database that changed, or that the collection was in.
    pub database: DatabaseId,
    /// The collection that changed; `None` for a change of the database.
    pub collection: Option<CollectionId>,
    /// The name of the database or collection before the change, or at its creation.
    pub name: String,
    /// Whether the change created the database or collection.
    pub is_creation: bool,
    /// Whether the collection was created with rows, which only the base at this timestamp
    /// contains.
    pub has_base: bool,
}

impl RecordedChange {
    /// The change from one definition to another, without a base. `None` if both are absent.
    #[must_use]
    pub fn new(
        ts: Timestamp,
        before: Option<&Definition>,
        after: Option<&Definition>,
    ) -> Option<Self> {
        let (database, collection, name) = match before.or(after)? {
            Definition::Database(meta) => (meta.id, None, &meta.name),
            Definition::Collection(meta) => (meta.database, Some(meta.id), &meta.name),
        };
        Some(Self {
            ts,
            database,
            collection,
            name: name.clone(),
            is_creation: before.is_none(),
            has_base: false,
        })
    }

    /// Returns the change's key in the metadata store.
    #[must_use]
    pub fn key(&self) -> String {
        let prefix = keys::HISTORY;
        let ts = self.ts.0;
        match self.collection {
            Some(id) => format!("{prefix}{ts:020}.collection.{}", id.0),
            None => format!("{prefix}{ts:020}.database.{}", self.database.0),
        }
    }

    /// Adds the inventory key to the transaction that makes the change.
    #[must_use]
    pub fn add_to(&self, txn: Txn) -> Txn {
        let flags = u8::from(self.is_creation) * IS_CREATION + u8::from(self.has_base) * HAS_BASE;
        let mut payload = vec![flags];
        payload.put_i64_le(self.database.0);
        payload.put_slice(self.name.as_bytes());
        let key = self.key();
        let value = envelope::seal(&key, &payload);
        txn.put(key, value)
    }

    /// Decodes a key below [`keys::HISTORY`].
    ///
    /// # Errors
    /// [`MetaError::Damaged`].
    pub fn decode(key: &str, value: &Bytes) -> Result<Self, MetaError> {
        let parsed = Self::parse(key, envelope::open(key, value)?);
        parsed.ok_or_else(|| MetaError::damaged(key, "not a recorded change"))
    }

    fn parse(key: &str, mut payload: Bytes) -> Option<Self> {
        let (ts, subject) = key.strip_prefix(keys::HISTORY)?.split_once('.')?;
        let collection = match subject.split_once('.')? {
            ("collection", id) => Some(CollectionId(id.parse().ok()?)),
            ("database", _) => None,
            _ => return None,
        };
        let flags = payload.try_get_u8().ok()?;
        Some(Self {
            ts: Timestamp(ts.parse().ok()?),
            database: DatabaseId(payload.try_get_i64_le().ok()?),
            collection,
            name: String::from_utf8(payload.to_vec()).ok()?,
            is_creation: flags & IS_CREATION != 0,
            has_base: flags & HAS_BASE != 0,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_keeps_its_golden_bytes() {
        let change = RecordedChange {
            ts: Timestamp(7),
            database: DatabaseId(1),
            collection: Some(CollectionId(1_002)),
            name: "books".to_owned(),
            is_creation: true,
            has_base: true,
        };
        let (key, value) = change.add_to(Txn::new()).puts.remove(0);
        assert_eq!(key, "history/00000000000000000007.collection.1002");
        assert_eq!(value, envelope::seal(&key, b"\x03\x01\0\0\0\0\0\0\0books"));
        assert_eq!(RecordedChange::decode(&key, &value).unwrap(), change);
        assert!(RecordedChange::decode(&key, &envelope::seal(&key, b"\x03")).is_err());
    }
}
