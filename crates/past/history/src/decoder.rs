//! Decodes records. This is the only place where they are decrypted.
//!
//! A key may have to be fetched, and decrypting is work for the CPU pool. So a [`Decoder`] first gets
//! the keys of a batch. It is dropped with the batch, so that no key outlives a revocation.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use holdfast_crypto::{DataKey, KeyId, Keys, Locked};
use holdfast_types::{ChannelId, Coded, CollectionId, Failure};
use holdfast_wal::{Record, WalEntry, record::EncryptedRecord};
use tokio::time::{Instant, timeout_at};

/// How long a key may delay the other databases of a channel.
const KEY_WAIT_MAX: Duration = Duration::from_secs(2);

/// A record, as far as it can be read.
#[derive(Debug)]
pub enum Decoded {
    /// All of it.
    Record(Record),
    /// Its key is not available, for this reason.
    Locked(EncryptedRecord, Failure),
}

/// Decodes the records that it was made for.
#[derive(Debug, Default)]
pub struct Decoder {
    keys: BTreeMap<KeyId, Result<DataKey, Locked>>,
    /// The encrypted collections whose records are not wanted.
    others: BTreeSet<CollectionId>,
}

impl Decoder {
    /// For a reader that serves all collections of a channel. A key that takes long counts as locked.
    pub async fn for_all(keys: &Keys, entries: &[WalEntry]) -> Self {
        let mut decoder = Self::default();
        let mut deadline = None;
        for entry in entries {
            let Ok(Some(record)) = EncryptedRecord::parse(&entry.payload) else {
                continue;
            };
            let id = record.key();
            if decoder.keys.contains_key(&id) {
                continue;
            }
            let mut key = keys.cached_key(id).map(Ok);
            if key.is_none() {
                let keys = keys.clone();
                // In a task of its own, so that a slow key arrives in the end.
                let fetching = tokio::spawn(async move { keys.key(id).await });
                let deadline = *deadline.get_or_insert_with(|| Instant::now() + KEY_WAIT_MAX);
                key = timeout_at(deadline, fetching)
                    .await
                    .ok()
                    .and_then(Result::ok);
            }
            let late = || {
                Err(Locked(format!(
                    "the key service has not unwrapped {id} yet"
                )))
            };
            decoder.keys.insert(id, key.unwrap_or_else(late));
        }
        decoder
    }

    /// For a reader of these collections. Encrypted records of others read as empty writes, so their
    /// keys are not needed.
    pub async fn for_collections(
        keys: &Keys,
        entries: &[WalEntry],
        wanted: &[CollectionId],
    ) -> Self {
        let mut decoder = Self::default();
        for entry in entries {
            decoder.prepare(keys, &entry.payload, wanted).await;
        }
        decoder
    }

    /// Decodes a single record, as [`Self::for_collections`] would.
    ///
    /// # Errors
    /// As [`Self::decode`].
    pub async fn decode_one(
        keys: &Keys,
        payload: &Bytes,
        wanted: &[CollectionId],
    ) -> Result<Record, Failure> {
        let mut decoder = Self::default();
        decoder.prepare(keys, payload, wanted).await;
        decoder.read_payload(payload)?.unlocked()
    }

    async fn prepare(&mut self, keys: &Keys, payload: &Bytes, wanted: &[CollectionId]) {
        // Damage is reported when the record is read.
        let Ok(Some(record)) = EncryptedRecord::parse(payload) else {
            return;
        };
        if wanted.contains(&record.collection()) {
            self.keys.insert(record.key(), keys.key(record.key()).await);
        } else {
            self.others.insert(record.collection());
        }
    }

    /// Decodes a record. Unless it is encrypted, its rows share memory with the entry.
    ///
    /// # Errors
    /// `Locked`; `Corrupt`; `Unsupported` for a record of a later release.
    pub fn decode(&self, channel: ChannelId, entry: &WalEntry) -> Result<Record, Failure> {
        self.read(channel, entry)?.unlocked()
    }

    /// The same for a reader that goes on after a locked record.
    ///
    /// # Errors
    /// `Corrupt`; `Unsupported` for a record of a later release.
    pub fn read(&self, channel: ChannelId, entry: &WalEntry) -> Result<Decoded, Failure> {
        let read = self.read_payload(&entry.payload);
        read.map_err(|it| it.within(format_args!("channel {channel}, record {}", entry.lsn)))
    }

    fn read_payload(&self, payload: &Bytes) -> Result<Decoded, Failure> {
        let Some(record) = EncryptedRecord::parse(payload)? else {
            return Ok(Decoded::Record(Record::decode(payload.clone())?));
        };
        if self.others.contains(&record.collection()) {
            return Ok(Decoded::Record(record.for_other_collections()));
        }
        match self.keys.get(&record.key()) {
            Some(Ok(key)) => Ok(Decoded::Record(record.decrypt(key)?)),
            Some(Err(locked)) => Ok(Decoded::Locked(record, locked.to_failure())),
            None => Err(Failure::internal("a decoder was made for other records")),
        }
    }
}

impl Decoded {
    fn unlocked(self) -> Result<Record, Failure> {
        match self {
            Self::Record(record) => Ok(record),
            Self::Locked(_, why) => Err(why),
        }
    }
}
