//! Keeps encrypted records from reaching the second bucket before their keys. A bootstrap could never
//! read such a record, nor any later one of its shard. Files follow the metadata anyway.

use std::{collections::BTreeSet, time::Duration};

use holdfast_crypto::{Header, KeyId};
use holdfast_meta::keys;
use holdfast_proto::persisted::record::{Record, record::Body};
use holdfast_types::Failure;
use prost::Message;
use tokio::time::sleep;

use super::Session;
use crate::archive::ArchivedRecord;

/// The first byte of an encrypted record: the tag of field 6 or 7 of `Record`.
const ENCRYPTED_TAGS: [u8; 2] = [0x32, 0x3a];
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Session<'_> {
    /// Waits until the second bucket has the keyrings of these records. Only the first record of each
    /// key needs the metadata store.
    pub(super) async fn wait_for_keyrings(
        &self,
        records: &[ArchivedRecord],
    ) -> Result<(), Failure> {
        let needed: BTreeSet<KeyId> = records.iter().filter_map(key_of).collect();
        if needed.is_subset(&self.copied_keys.lock()) {
            return Ok(());
        }
        loop {
            let stored = self.parts.meta.range(keys::KEYRINGS).await?;
            if self.state.lock().await.has_all(&stored) {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        self.copied_keys.lock().extend(needed);
        Ok(())
    }
}

fn key_of(record: &ArchivedRecord) -> Option<KeyId> {
    if !ENCRYPTED_TAGS.contains(record.payload.first()?) {
        return None;
    }
    let (Body::EncryptedWrite(body) | Body::EncryptedImport(body)) =
        Record::decode(record.payload.clone()).ok()?.body?
    else {
        return None;
    };
    Some(Header::parse(&body.record).ok()?.key)
}
