//! Saves rows as they are now, for when no records tell what the new primary lacks.

use std::{collections::BTreeMap, sync::Arc};

use holdfast_meta::{
    CollectionMeta,
    topology::{Fork, Group},
};
use holdfast_rewrite::{columns_of, encode, stored_fields, take_rows};
use holdfast_stream_node::Sent;
use holdfast_types::{ChannelId, CollectionId, Failure, PkList, Timestamp};
use holdfast_wal::record::EncodedRecord;

use super::{rows::Pages, save::Saver};

impl Saver<'_> {
    /// The collections to which the missing records may belong.
    pub(super) async fn with_missing_records(&self) -> Result<Vec<CollectionId>, Failure> {
        let mut found = Vec::new();
        for log in self.summary.logs.iter().filter(|log| log.missing > 0) {
            for meta in self.snapshot.collections() {
                for (shard, channel) in meta.shard_ids().zip(&meta.shards) {
                    if *channel != ChannelId(log.channel) {
                        continue;
                    }
                    // A log is trimmed only as far as its records are flushed.
                    let manifest = self.region.manifests.current(shard).await?;
                    if self.has_gap || manifest.is_some_and(|it| it.last_lsn().0 > log.fork) {
                        found.push(meta.id);
                    }
                }
            }
        }
        Ok(found)
    }

    /// If this site went back to a snapshot and so lost records of the new primary, returns the last
    /// timestamp in that snapshot. The histories have parted there: a later row that the saved rows
    /// lack was not deleted.
    pub(super) async fn went_back_to(
        &self,
        group: &Group,
        diverged: &Fork,
    ) -> Result<Option<Timestamp>, Failure> {
        // Unlike `diverged`, this fork was not moved back, so it has what the new primary had.
        let Some(fork) = group.forks.iter().find(|it| it.term == diverged.term + 1) else {
            return Ok(None);
        };
        let sent = Sent::new(group, diverged.term, fork.primary);
        let mut has_lost = false;
        let mut newest = Timestamp::ZERO;
        for (channel, position) in &fork.positions {
            if let Some(start) = sent.start(&*self.region.meta, *channel).await? {
                has_lost |= start.after < *position;
                newest = newest.max(start.ts);
            }
        }
        Ok(has_lost.then_some(newest))
    }

    /// Saves all rows of a collection.
    pub(super) async fn save_copy(&mut self, meta: &Arc<CollectionMeta>) -> Result<(), Failure> {
        self.entry(meta).is_copy = true;
        self.save_present(meta, None).await
    }

    /// Saves the rows with these keys, or all, as writes: one for each timestamp among those that are
    /// read together.
    pub(super) async fn save_present(
        &mut self,
        meta: &Arc<CollectionMeta>,
        keys: Option<PkList>,
    ) -> Result<(), Failure> {
        let region = self.region;
        let schema = &meta.schema;
        let channel = meta.shards[0];
        let fields = stored_fields(schema).map(|field| field.id).collect();
        let mut pages = Pages::export(region, meta, Timestamp::MAX, fields)
            .await?
            .with_keys(keys);
        while let Some(page) = pages.next().await? {
            let mut writes: BTreeMap<Timestamp, Vec<u32>> = BTreeMap::new();
            for (row, ts) in (0..).zip(&page.written) {
                writes.entry(*ts).or_default().push(row);
            }
            for (ts, rows) in writes {
                let values = columns_of(schema, &take_rows(&page.rows, rows)?);
                let parts = encode(region.proxy.pool(), meta, page.partition, values).await?;
                let record = EncodedRecord::write(meta.id, None, &parts);
                self.push_new(channel, meta, record, ts).await?;
            }
            self.entry(meta).rows += page.written.len() as u64;
        }
        self.end_file(channel).await
    }
}
