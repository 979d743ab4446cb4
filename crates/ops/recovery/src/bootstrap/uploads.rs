//! Reads the uploaded segments of a log whose end is lost.
//!
//! They may be all that is left, and come from a copy of the bucket that was made while they were
//! written and deleted. So each is verified, and its records say up to when the log goes.

use std::collections::BTreeMap;

use holdfast_log_store::{LogStore, LogStoreError};
use holdfast_meta::{CatalogSnapshot, CollectionMeta};
use holdfast_storage::mirror::bootstrap::Recovered;
use holdfast_types::{ChannelId, CollectionId, Lsn, ShardId, Timestamp, columns};
use holdfast_wal::record::{Record, WriteRecord};
use holdfast_wal_protocol::bootstrap::UploadedSegment;

/// What the records of a segment say.
#[derive(Debug, Default)]
pub(super) struct Contents {
    /// The timestamp of the last one.
    pub(super) last_ts: Timestamp,
    /// Whether some write is in no manifest.
    pub(super) is_needed: bool,
    /// The first write of each collection that is in no manifest, and that the definitions have no
    /// partition or no field for.
    pub(super) undefined: BTreeMap<CollectionId, Timestamp>,
}

/// Reads a segment. `None` if one of its objects is missing or damaged.
pub(super) async fn read(
    objects: &LogStore,
    log: ChannelId,
    segment: &UploadedSegment,
    recovered: &Recovered,
) -> Result<Option<Contents>, LogStoreError> {
    let catalog = recovered.catalog();
    let reading = async {
        let mut stored = objects.open_segment(log, &segment.manifest).await?;
        let (mut contents, mut next) = (Contents::default(), segment.first);
        loop {
            let entries = stored.read(next).await?;
            if entries.is_empty() {
                return Ok::<_, LogStoreError>(contents);
            }
            for entry in entries {
                next = entry.lsn.next();
                // The next owner of the log reports a record that it can't decode.
                if let Ok(record) = Record::decode(entry.payload) {
                    contents.note(entry.lsn, &record, &catalog, recovered);
                }
            }
        }
    };
    match reading.await {
        Ok(contents) => Ok(Some(contents)),
        Err(LogStoreError::Missing { .. } | LogStoreError::Damaged { .. }) => Ok(None),
        Err(other) => Err(other),
    }
}

impl Contents {
    fn note(
        &mut self,
        lsn: Lsn,
        record: &Record,
        catalog: &CatalogSnapshot,
        recovered: &Recovered,
    ) {
        self.last_ts = self.last_ts.max(record.ts());
        let Record::Write(write) = record else {
            return;
        };
        let Some(collection) = catalog.collection(write.collection) else {
            return;
        };
        let mut shards = write.parts.iter().map(|part| ShardId {
            collection: collection.id,
            index: part.shard,
        });
        if shards.any(|shard| lsn > recovered.flushed(shard)) {
            self.is_needed = true;
            if !is_defined(write, collection) {
                self.undefined.entry(collection.id).or_insert(write.ts);
            }
        }
    }
}

/// Whether the collection has the partitions and the fields of these rows.
fn is_defined(write: &WriteRecord, collection: &CollectionMeta) -> bool {
    write.parts.iter().all(|part| {
        let Some(rows) = &part.rows else { return true };
        let fields = rows.schema_ref().fields().iter();
        let mut ids = fields.filter_map(|field| columns::field_id(field));
        collection.partition_by_id(part.partition).is_some()
            && ids.all(|id| id < collection.next_field_id)
    })
}
