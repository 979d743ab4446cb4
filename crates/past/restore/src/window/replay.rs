//! Replays the records from a base, and exports the result as manifests.
//!
//! Each channel is read once for all shards on it. When the rows in memory exceed their share of the
//! budget, they are written as segments, so a replay may be of any length.

mod shard;

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use futures::{StreamExt, TryStreamExt, stream};
use holdfast_backup::ExportedCollection;
use holdfast_history::{Change, Decoder, Rows, imported_rows, parked_records};
use holdfast_meta::CollectionMeta;
use holdfast_runtime::{CpuPool, MemoryKind, Reservation};
use holdfast_storage::{
    Manifest, StorageError,
    gc::Pin,
    history::{Base, Entry, Listing},
    imported::is_import,
    manifests::LoadError,
};
use holdfast_types::{ChannelId, Code, CollectionId, Failure, ShardId, Timestamp};
use holdfast_wal::WalEntry;

use self::shard::{Output, ShardReplay};
use super::{READS, Window, records::gap_as_damage};

/// Rows in memory may take the memory budget divided by this, and twice as much again while they are
/// written.
const BUDGET_DIVISOR: u64 = 24;

/// A collection that is replayed.
pub(super) struct Target {
    /// The definition to replay with. Rows of partitions that it lacks only delete older rows with
    /// their keys.
    pub(super) meta: Arc<CollectionMeta>,
    /// The last timestamp that is applied.
    pub(super) at: Timestamp,
    /// The latest timestamp of a usable base. A later base may lack rows or fields that the
    /// definition has.
    pub(super) base_until: Timestamp,
    /// For each shard, the result of an earlier replay, which replaces the rows of the base.
    pub(super) first_rows: Option<Vec<Option<Manifest>>>,
}

/// The shards on one channel, by collection.
type Shards = BTreeMap<CollectionId, Vec<ShardReplay>>;

impl Window {
    /// Replays the `targets`. Returns their exported states in the same order, and the pins on
    /// their objects.
    ///
    /// # Errors
    /// `SnapshotTooOld` if a base is no longer kept; `Corrupt` for damage, and for a gap in the
    /// archive; `InvalidArgument` if the disk lacks room; or a node or a store is unreachable.
    pub(super) async fn replay(
        &self,
        listing: &Listing,
        targets: &[Target],
    ) -> Result<(Vec<ExportedCollection>, Vec<Pin>), Failure> {
        let _until_pinned = self.pinning.begin().await;
        let mut pins = Vec::new();
        let mut bases = BTreeMap::new();
        let mut channels: BTreeMap<ChannelId, Shards> = BTreeMap::new();
        for target in targets {
            let catalog = self.catalog.snapshot();
            catalog.check_complete_at(&target.meta, target.at)?;
            let shards = self.start(listing, target, &mut bases, &mut pins).await;
            let shards =
                shards.map_err(|f| f.within(format!("collection {}", target.meta.name)))?;
            for (shard, channel) in shards.into_iter().zip(&target.meta.shards) {
                let on_channel = channels.entry(*channel).or_default();
                on_channel.entry(target.meta.id).or_default().push(shard);
            }
        }
        // Use a separate pool, so that searches are not slowed down.
        let pool = CpuPool::new(1).map_err(|e| Failure::internal(e.to_string()))?;
        let mut output = Output {
            window: self,
            pool: &pool,
            pins: &self.pinning.pins,
            kept: pins,
            reserved: Vec::new(),
        };
        let mut manifests: HashMap<ShardId, Manifest> = HashMap::new();
        for (channel, shards) in channels {
            let shards = self.replay_channel(channel, shards, &mut output).await?;
            for shard in shards.into_values().flatten() {
                let manifest = shard.finish(&mut output).await?;
                manifests.extend(manifest.map(|manifest| (manifest.shard, manifest)));
            }
        }
        let exported = targets
            .iter()
            .map(|Target { meta, .. }| ExportedCollection {
                meta: Arc::clone(meta),
                manifests: meta.shard_ids().map(|id| manifests.remove(&id)).collect(),
            });
        Ok((exported.collect(), output.kept))
    }

    /// The shards of a collection, from the newest base that has no later rows.
    async fn start(
        &self,
        listing: &Listing,
        target: &Target,
        bases: &mut BTreeMap<Entry, Arc<Base>>,
        pins: &mut Vec<Pin>,
    ) -> Result<Vec<ShardReplay>, Failure> {
        let history = &self.history;
        let meta = &target.meta;
        for entry in listing.bases_of(meta.id, target.base_until) {
            let base = match bases.get(&entry) {
                Some(base) => Arc::clone(base),
                None => Arc::new(history.base(entry).await.map_err(no_longer_kept)?),
            };
            bases.insert(entry, Arc::clone(&base));
            let mut manifests: Vec<Option<Arc<Manifest>>> = Vec::new();
            for shard in meta.shard_ids() {
                manifests.push(match base.manifests().get(&shard) {
                    Some(object) => Some(history.manifest(object).await.map_err(no_longer_kept)?),
                    None => None,
                });
            }
            // A stream-node's clock may have been ahead of that of the coordinator.
            if manifests.iter().flatten().any(|m| m.covers_ts > target.at) {
                continue;
            }
            Box::pin(self.check_first_rows(listing, meta, entry, &base)).await?;
            let mut shards = Vec::new();
            for (id, manifest) in meta.shard_ids().zip(manifests) {
                if let Some(manifest) = &manifest {
                    pins.push(self.pinning.pins.manifest(manifest));
                    self.check_kept(manifest).await?;
                }
                let checkpoint = base.checkpoint(meta.shards[id.index as usize]);
                shards.push(ShardReplay::new(
                    id,
                    target,
                    checkpoint,
                    manifest.as_deref(),
                ));
            }
            return Ok(shards);
        }
        let problem = format!("the recovery window begins after {}", target.at.to_utc());
        Err(Failure::new(Code::SnapshotTooOld, problem))
    }

    /// Refuses a manifest whose objects were deleted while the window was shorter.
    async fn check_kept(&self, manifest: &Manifest) -> Result<(), Failure> {
        let store = &self.store;
        let looks: Vec<_> = manifest.paths().map(|path| store.size(path)).collect();
        let sizes: Vec<Option<u64>> = stream::iter(looks).buffered(READS).try_collect().await?;
        match manifest.paths().zip(sizes).find(|(_, size)| size.is_none()) {
            None => Ok(()),
            Some((path, _)) => Err(gone(path.as_str())),
        }
    }

    async fn replay_channel(
        &self,
        channel: ChannelId,
        mut shards: Shards,
        output: &mut Output<'_>,
    ) -> Result<Shards, Failure> {
        for its in shards.values_mut() {
            for shard in std::mem::take(its) {
                its.push(self.replay_parked(channel, shard, output).await?);
            }
        }
        let wanted = shards
            .iter()
            .filter_map(|(id, its)| Some((*id, its.iter().map(ShardReplay::after).min()?)))
            .collect();
        let until = latest(&shards);
        let mut memory = self.budget.charge(MemoryKind::Build, 0);
        let mut records = self.records(channel, wanted, until).await?;
        while let Some(batch) = records.next_batch().await.map_err(gap_as_damage)? {
            let replaying = self.replay_batch(channel, &batch, &mut shards, &mut memory, output);
            if Box::pin(replaying).await? {
                break;
            }
        }
        Ok(shards)
    }

    /// Applies the records that the manifest of a shard's base has parked.
    async fn replay_parked(
        &self,
        channel: ChannelId,
        mut shard: ShardReplay,
        output: &mut Output<'_>,
    ) -> Result<ShardReplay, Failure> {
        let parked = std::mem::take(&mut shard.parked);
        // Replay this shard alone: another shard would get only the records that it shares with
        // this one.
        let mut alone = Shards::from([(shard.id.collection, vec![shard])]);
        let mut memory = self.budget.charge(MemoryKind::Build, 0);
        for entry in &parked {
            let batch = parked_records(&self.store, entry).await?;
            Box::pin(self.replay_batch(channel, &batch, &mut alone, &mut memory, output)).await?;
        }
        let mut shard = alone.into_values().flatten().next().expect("it has one");
        shard.skip_to_checkpoint();
        Ok(shard)
    }

    /// Applies consecutive records. Returns whether one was later than all shards need.
    async fn replay_batch(
        &self,
        channel: ChannelId,
        batch: &[WalEntry],
        shards: &mut Shards,
        memory: &mut Reservation,
        output: &mut Output<'_>,
    ) -> Result<bool, Failure> {
        let until = latest(shards);
        let wanted = Vec::from_iter(shards.keys().copied());
        // An import's rows are not in its record, so limit memory by taking one import at a time.
        let runs: Vec<Vec<WalEntry>> = batch
            .chunk_by(|a, b| !is_import(&a.payload) && !is_import(&b.payload))
            .map(<[_]>::to_vec)
            .collect();
        for run in runs {
            let decoder = Decoder::for_collections(self.store.keys(), &run, &wanted).await;
            self.fetch_import(&decoder, channel, &run[0], shards, output.pool)
                .await?;
            let mut taken = std::mem::take(shards);
            let applied = output.pool.run(move || {
                let is_done = apply(&decoder, &mut taken, channel, run, until)?;
                Ok::<_, Failure>((taken, is_done))
            });
            let is_done;
            (*shards, is_done) = applied.await??;
            loop {
                memory.resize(shards.values().flatten().map(ShardReplay::bytes).sum());
                let largest = shards.values_mut().flatten().max_by_key(|s| s.bytes());
                match largest {
                    Some(shard) if memory.bytes() > self.budget.total() / BUDGET_DIVISOR => {
                        shard.write(output).await?;
                    }
                    _ => break,
                }
            }
            if is_done {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// If the record is an import, hands its rows to the shards that need them.
    async fn fetch_import(
        &self,
        decoder: &Decoder,
        channel: ChannelId,
        entry: &WalEntry,
        shards: &mut Shards,
        pool: &CpuPool,
    ) -> Result<(), Failure> {
        if !is_import(&entry.payload) {
            return Ok(());
        }
        let record = decoder.decode(channel, entry)?;
        let change = Change::of(&record);
        for shard in shards.get_mut(&change.collection).into_iter().flatten() {
            for part in &change.parts {
                if let Some(Rows::Imported(import)) = part.rows
                    && shard.needs(entry.lsn, &change)
                    && shard.keeps_rows(part)
                {
                    let rows = imported_rows(&self.store, pool, &import.segments, &shard.meta);
                    shard.imported.insert(part.partition, rows.await?);
                }
            }
        }
        Ok(())
    }
}

/// The last timestamp that one of the shards needs.
fn latest(shards: &Shards) -> Timestamp {
    let all = shards.values().flatten().map(ShardReplay::at);
    all.max().unwrap_or_default()
}

/// Applies records up to `until`. Returns whether there was a later one.
fn apply(
    decoder: &Decoder,
    shards: &mut Shards,
    channel: ChannelId,
    batch: Vec<WalEntry>,
    until: Timestamp,
) -> Result<bool, Failure> {
    for mut entry in batch {
        // A copy, so that a few rows do not keep a whole file in memory.
        entry.payload = entry.payload.to_vec().into();
        let record = decoder.decode(channel, &entry)?;
        let change = Change::of(&record);
        if change.ts > until {
            return Ok(true);
        }
        for shard in shards.get_mut(&change.collection).into_iter().flatten() {
            shard.apply(entry.lsn, &change)?;
        }
    }
    Ok(false)
}

fn no_longer_kept(error: LoadError) -> Failure {
    match error {
        LoadError::Storage(StorageError::NotFound { path }) => gone(&path),
        other => other.into(),
    }
}

fn gone(path: &str) -> Failure {
    let problem = format!(
        "that moment needs object {path}, which is gone: the recovery window was shorter, or somebody has deleted it"
    );
    Failure::new(Code::SnapshotTooOld, problem)
}
