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

/// How long to wait for an encryption key, which delays the other databases on the channel.
const KEY_WAIT_MAX: Duration = Duration::from_secs(2);

/// The result of decoding a record that may be encrypted.
#[derive(Debug)]
pub enum Decoded {
    /// The fully decoded record.
    Record(Record),
    /// The record stays encrypted, because its key is unavailable for the given reason.
    Locked(EncryptedRecord, Failure),
}

/// Decodes one batch of records, with the encryption keys that were fetched for it.
#[derive(Debug, Default)]
pub struct Decoder {
    keys: BTreeMap<KeyId, Result<DataKey, Locked>>,
    /// The encrypted collections whose records are not wanted.
    others: BTreeSet<CollectionId>,
}

impl Decoder {
    /// Creates a decoder for the records of all collections in `entries`. A key that takes too long
    /// to fetch counts as locked.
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
                // Fetch in a separate task, so that a slow key still arrives after the timeout.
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

    /// Creates a decoder for the `wanted` collections. Encrypted records of other collections read
    /// as empty writes, so their keys are not needed.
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

    /// Like [`Self::decode`], but returns a locked record as [`Decoded::Locked`] instead of
    /// failing.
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
