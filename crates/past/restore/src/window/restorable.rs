//! Finds the earliest moment from which every later moment of a collection can be restored. The
//! window says which moments are allowed; this module also checks the files and records that their
//! replays need.

use std::{
    collections::{BTreeMap, HashSet, btree_map},
    sync::Arc,
};

use futures::{StreamExt, TryStreamExt, stream};
use holdfast_proto::backup::BackupReport;
use holdfast_storage::{
    ObjectPath, StorageError,
    archive::{self, Archive},
    history::Entry,
};
use holdfast_types::{ChannelId, Code, Failure, Lsn, Timestamp};

use super::{
    READS, Window, lineage::Incarnation, moments::Past, records::gap_as_damage,
    states::concerns_one,
};

/// What the checks of later bases have found.
#[derive(Default)]
struct Found {
    files: HashSet<ObjectPath>,
    archives: BTreeMap<ChannelId, archive::Listing>,
    /// For each shard, the position after which its records are there.
    starts: BTreeMap<u32, Lsn>,
}

impl Window {
    /// Returns the earliest moment from which a collection can be restored without gaps. If that is
    /// after the start of its window, adds the reason to `report`.
    ///
    /// # Errors
    /// Not even the collection's last moment can be restored; or a node or a store is unreachable.
    pub(super) async fn first_restorable(
        &self,
        past: &Past,
        it: &Incarnation,
        report: &mut BackupReport,
    ) -> Result<Timestamp, Failure> {
        let allowed = self.first_moment(past, &it.meta, &it.changes)?;
        if allowed > self.begin_of(past, &it.meta, &it.changes)? {
            report.notes.push("earlier moments can't be restored at this site: it has missed changes while it was a standby".to_owned());
        }
        let allowed = allowed.max(it.last_damage.unwrap_or_default());
        if allowed > it.until {
            return Ok(allowed);
        }
        let mut bases = past.listing.bases_of(it.meta.id, it.until);
        bases.dedup_by_key(|base| base.ts);
        // The present needs no replay.
        let mut first = past.snapshot.collection(it.meta.id).map(|_| it.until);
        let mut found = Found::default();
        for entry in bases {
            let checking = async {
                past.snapshot
                    .check_complete_at(&it.meta, entry.ts.max(allowed))?;
                self.check_base(past, it, entry, &mut found).await
            };
            match (Box::pin(checking).await, first) {
                (Ok(()), _) if entry.ts <= allowed => break,
                (Ok(()), _) => first = Some(entry.ts),
                (Err(failure), Some(first)) if concerns_one(&failure) => {
                    let lines = if failure.code == Code::Corrupt {
                        &mut report.damage
                    } else {
                        &mut report.notes
                    };
                    lines.push(format!(
                        "not all moments from {} to {} can be restored: {failure}",
                        allowed.to_utc(),
                        first.to_utc()
                    ));
                    return Ok(first);
                }
                (Err(failure), _) => return Err(failure),
            }
        }
        Ok(allowed)
    }

    /// Checks the files of a base, and the records from there to the next one.
    async fn check_base(
        &self,
        past: &Past,
        it: &Incarnation,
        entry: Entry,
        found: &mut Found,
    ) -> Result<(), Failure> {
        let history = &self.history;
        let store = &self.store;
        let base = history.base(entry).await?;
        Box::pin(self.check_first_rows(&past.listing, &it.meta, entry, &base)).await?;
        let shards: Vec<_> = it.meta.shard_ids().zip(it.meta.shards.clone()).collect();
        for (shard, channel) in shards {
            let mut after = base.checkpoint(channel);
            if let Some(object) = base.manifests().get(&shard) {
                let manifest = history.manifest(object).await?;
                after = after.max(manifest.covers_lsn);
                let mut looks = Vec::new();
                for path in manifest
                    .paths()
                    .filter(|it| found.files.insert((*it).clone()))
                {
                    looks.push(async move {
                        let missing = || StorageError::NotFound {
                            path: path.to_string(),
                        };
                        store.size(path).await?.map(drop).ok_or_else(missing)
                    });
                }
                stream::iter(looks)
                    .buffered(READS)
                    .try_collect::<()>()
                    .await?;
            }
            let listing = match found.archives.entry(channel) {
                btree_map::Entry::Occupied(known) => known.into_mut(),
                btree_map::Entry::Vacant(new) => {
                    let archive =
                        Archive::new(Arc::clone(store), history.timeline().await?, channel);
                    new.insert(archive.list().await?)
                }
            };
            let last = match found.starts.insert(shard.index, after) {
                Some(next) => next,
                None if it.until == past.now => listing.last().max(after.next()),
                // The archive is not kept for a collection after it was dropped or replaced.
                None => after.next(),
            };
            // The log may have what the archive lacks.
            for missing in listing.missing(after, last) {
                let before = Lsn(missing.start().0 - 1);
                self.records(channel, vec![(it.meta.id, before)], it.until)
                    .await?
                    .next_batch()
                    .await
                    .map_err(gap_as_damage)?;
            }
        }
        Ok(())
    }
}
