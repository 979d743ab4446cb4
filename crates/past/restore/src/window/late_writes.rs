//! Finds the writes that a collection took between the moment of a restore and its replacement.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_history::{Change, Decoder};
use holdfast_meta::CollectionMeta;
use holdfast_types::{ChannelId, Failure, Lsn, Timestamp};

use super::Window;

impl Window {
    /// Counts the log records that have changed rows of a collection after `since`. `starts` has a
    /// position before that moment for each of its channels.
    ///
    /// # Errors
    /// The log or the archive can't be read.
    pub(crate) async fn count_writes(
        &self,
        meta: &CollectionMeta,
        starts: &BTreeMap<ChannelId, Lsn>,
        since: Timestamp,
    ) -> Result<u64, Failure> {
        let mut writes = 0;
        for channel in BTreeSet::from_iter(meta.shards.iter().copied()) {
            let start = starts.get(&channel).copied().unwrap_or_default();
            let wanted = vec![(meta.id, start)];
            let mut records = self.records(channel, wanted, self.hlc.next()).await?;
            while let Some(batch) = records.next_batch().await? {
                let keys = self.store.keys();
                let decoder = Decoder::for_collections(keys, &batch, &[meta.id]).await;
                for entry in &batch {
                    let record = decoder.decode(channel, entry)?;
                    let change = Change::of(&record);
                    let is_late = change.collection == meta.id && change.ts > since;
                    writes += u64::from(is_late && !change.is_empty());
                }
            }
        }
        Ok(writes)
    }
}
