//! Records whose rows are in the object store.

use std::collections::BTreeMap;

use holdfast_meta::CatalogSnapshot;
use holdfast_runtime::{MemoryKind, Reservation};
use holdfast_types::{Code, Failure, Lsn, SegmentId, ShardId};
use holdfast_wal::record::{ImportPart, ImportRecord};

use super::ChannelState;
use crate::{damage::Lost, flush};

impl ChannelState {
    /// Fetches the rows of an import that another process logged, except for shards that do not need
    /// them. A shard whose files are lost counts as damaged from then on.
    ///
    /// # Errors
    /// `Unavailable`: try again. Otherwise as [`Self::replay`].
    pub(super) async fn fetch_rows(
        &self,
        lsn: Lsn,
        import: &mut ImportRecord,
    ) -> Result<(), Failure> {
        let components = &self.node.components;
        for part in &mut import.parts {
            let id = ShardId {
                collection: import.collection,
                index: part.shard,
            };
            if self.damage.has(id)
                || self
                    .shard(id)
                    .is_some_and(|shard| shard.covers() >= lsn || shard.is_locked())
            {
                continue;
            }
            // An older definition could lack fields that the rows have.
            let Some(meta) = components.catalog.latest(id.collection).await? else {
                return Ok(());
            };
            let shard = self.shard_of(&meta, id.index)?;
            let fetching = async {
                // The owner flushes at once. Some time after that, the files may be gone.
                if let Some(current) = components.manifests.current(id).await? {
                    let manifests = &components.manifests;
                    let clock = &*components.clock;
                    flush::learn(manifests, &shard, current.version, clock).await?;
                }
                if shard.covers() >= lsn {
                    return Ok(Vec::new());
                }
                let store = &components.store;
                let pool = &components.pool;
                holdfast_history::imported_rows(store, pool, &part.segments, &meta).await
            };
            let fetched: Result<_, Failure> = fetching.await;
            match fetched {
                Ok(rows) => part.rows = rows,
                Err(failure) if failure.code == Code::Corrupt => {
                    let lost = self.lost_file(&part.segments).await;
                    self.damage.note(id, &failure, lost);
                    self.shards.write().remove(&id);
                    self.changed.add(id);
                }
                Err(failure) if failure.code == Code::Locked => shard.lock(failure),
                // The local disk is full, or a file was lost while it was read.
                Err(failure) if matches!(failure.code, Code::QuotaExceeded | Code::Conflict) => {
                    return Err(Failure::new(Code::Unavailable, failure.message));
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    }

    /// The first file of these segments that can't be read.
    async fn lost_file(&self, segments: &[bytes::Bytes]) -> Lost {
        for segment in segments {
            let files = holdfast_storage::imported::decode(segment).map(|it| it.files);
            for file in files.unwrap_or_default() {
                if self
                    .node
                    .components
                    .store
                    .verify(&file.object)
                    .await
                    .is_err()
                {
                    return Lost::Imported(file.object);
                }
            }
        }
        Lost::Unknown
    }

    /// Applies an import record, after the rows that are needed have been fetched.
    pub(super) fn apply_import(
        &self,
        catalog: &CatalogSnapshot,
        lsn: Lsn,
        import: ImportRecord,
        memory: Option<Reservation>,
        ids: &mut Vec<SegmentId>,
    ) -> Result<(), Failure> {
        let Some(meta) = catalog.collection(import.collection) else {
            return Ok(());
        };
        // Segments charge what they take beyond this.
        let budget = &self.node.components.budget;
        let mut memory = memory.unwrap_or_else(|| budget.charge(MemoryKind::Growing, 0));
        let mut shards: BTreeMap<u32, Vec<ImportPart>> = BTreeMap::new();
        for part in import.parts {
            shards.entry(part.shard).or_default().push(part);
        }
        for (index, parts) in shards {
            let collection = meta.id;
            if !self.damage.has(ShardId { collection, index }) {
                let shard = self.shard_of(meta, index)?;
                shard.apply_import((lsn, import.ts), meta, parts, &mut memory, ids)?;
            }
        }
        Ok(())
    }
}
