//! From which state each shard continues, and up to which moment each collection is complete.
//!
//! The moment is a lower bound, never a guess. A manifest covers its shard up to the timestamp
//! that it covers. A log covers more only if it continues from there without a gap.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use holdfast_meta::{CollectionMeta, keys};
use holdfast_types::{
    ChannelId, CollectionId, Epoch, FieldId, Lsn, ManifestVersion, ShardId, Timestamp,
};

use super::{BootstrapError, Recovered, database_of};
use crate::{
    Digest, Manifest, ObjectInfo, Previous, StorageError,
    codec::{self, Pointer},
    history::Needs,
    manifests::found::FoundShard,
    paths,
};

/// Field ids that are skipped in a collection that is not complete. Its files may have fields that
/// were added after the definitions were copied, and no new field may inherit their values.
const FIELD_IDS_SKIPPED: i64 = 100;

/// What is left of the log of a channel.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogRemains {
    /// The position before the log's first remaining record.
    pub before: Lsn,
    /// The log's last remaining record. No record between `before` and this one is missing.
    pub last: Lsn,
    /// The timestamp of the last record that could be read; zero if there is none.
    pub last_ts: Timestamp,
    /// Whether it is proven that no later record was acknowledged.
    pub has_end: bool,
    /// Whether the new log has empty records after [`Self::last`], in place of lost ones.
    pub is_padded: bool,
    /// The first write of each collection to a partition or a field that the definitions lack.
    pub undefined: BTreeMap<CollectionId, Timestamp>,
    /// Shards that are known to have no record between their last flush and [`Self::before`].
    pub connected: BTreeSet<ShardId>,
    /// What is missing or damaged in the archive that the records come from.
    pub gaps: Vec<String>,
    /// The files of imports, as far as their records were read.
    pub imported: Vec<ObjectInfo>,
}

/// How much of a collection a bootstrap has recovered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Completeness {
    /// Every write that was acknowledged.
    Complete,
    /// Every write that was acknowledged up to a moment.
    UpTo {
        /// The moment.
        moment: Timestamp,
        /// Whether the collection may have writes that came after a missing one.
        has_later: bool,
        /// Why newer manifests are not used.
        problem: Option<String>,
    },
    /// The collection can't be opened.
    Damaged {
        /// What is missing.
        problem: String,
        /// Whether the collection has an earlier state, from which it could continue if the loss
        /// were accepted.
        has_earlier: bool,
    },
}

/// The decisions about all shards.
#[derive(Debug, Default)]
pub struct Outcome {
    /// Keys and values that replace those in [`Recovered::keys`].
    pub keys: Vec<(String, Bytes)>,
    /// How complete each collection is, by `database.collection`.
    pub collections: BTreeMap<String, Completeness>,
    /// The [`LogRemains::gaps`] of all channels.
    pub gaps: Vec<String>,
    /// What is missing or damaged in the history.
    pub damaged_entries: Vec<String>,
    /// Where the history begins, if it is known to have begun earlier; [`Timestamp::MAX`] if none is left.
    pub shorter_window: Option<Timestamp>,
    /// The shards that go back to their newest complete state.
    superseded: Vec<ShardId>,
    /// The collections that may lack writes.
    partial: Vec<CollectionId>,
}

impl Completeness {
    /// Combines the completeness of two parts of a collection into the worse of the two.
    fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Complete, other) | (other, Self::Complete) => other,
            (
                Self::UpTo {
                    moment,
                    has_later,
                    problem,
                },
                Self::UpTo {
                    moment: other_moment,
                    has_later: other_has_later,
                    problem: other_problem,
                },
            ) => Self::UpTo {
                moment: moment.min(other_moment),
                has_later: has_later || other_has_later,
                problem: problem.or(other_problem),
            },
            (Self::UpTo { .. }, damaged)
            | (
                Self::Damaged {
                    has_earlier: true, ..
                },
                damaged @ Self::Damaged { .. },
            )
            | (damaged, _) => damaged,
        }
    }
}

/// A pointer to a manifest that does not exist. Without one, the shard would be served as empty.
fn dangling_pointer(shard: ShardId) -> (String, Bytes) {
    let version = ManifestVersion(1);
    let epoch = Epoch(0);
    let manifest = ObjectInfo {
        path: paths::manifest(shard, version, epoch, 0),
        size: 0,
        blake3: Digest::of(&[]),
        encryption: None,
    };
    let pointer = Pointer {
        version,
        epoch,
        manifest,
    };
    (keys::manifest(shard), codec::encode_pointer(&pointer))
}

impl Recovered {
    /// Decides from which state each shard continues, as [`Self::judge_shards`] does, and carries
    /// that out. If a shard's newest manifest lacks objects, its newest complete state is written as
    /// a new manifest. A collection that is refused keeps its damaged manifests. Also carries the
    /// recovery window over to the new timeline.
    ///
    /// # Errors
    /// [`BootstrapError`].
    pub async fn open_shards(
        &self,
        logs: &BTreeMap<ChannelId, LogRemains>,
        accepts_loss: bool,
    ) -> Result<Outcome, BootstrapError> {
        let mut outcome = Box::pin(self.judge_shards(logs, accepts_loss)).await?;
        for shard in std::mem::take(&mut outcome.superseded) {
            let pointer = self.supersede(shard, &self.found.shards[&shard]).await?;
            outcome.keys.push(pointer);
        }
        for collection in std::mem::take(&mut outcome.partial) {
            outcome.keys.extend(self.skip_field_ids(collection).await?);
        }
        self.continue_history(logs).await?;
        Ok(outcome)
    }

    /// Says how complete each collection will be, given what is left of the logs, and writes
    /// nothing. A shard whose newest manifest lacks objects goes back to its newest complete state,
    /// provided that the log has the rest or `accepts_loss` is set. Otherwise its collection is
    /// refused.
    ///
    /// # Errors
    /// [`BootstrapError`].
    pub async fn judge_shards(
        &self,
        logs: &BTreeMap<ChannelId, LogRemains>,
        accepts_loss: bool,
    ) -> Result<Outcome, BootstrapError> {
        let catalog = self.catalog();
        let mut logs = logs.clone();
        // Manifests know the timestamps of some records, too.
        for collection in catalog.collections() {
            for (shard, channel) in collection.shard_ids().zip(&collection.shards) {
                let log = logs.entry(*channel).or_default();
                let found = self.found.shards.get(&shard);
                if let Some(state) = found.and_then(|found| found.state.as_ref())
                    && state.covers_lsn <= log.last
                    && !self.found.restored.contains(&shard)
                {
                    log.last_ts = log.last_ts.max(state.covers_ts);
                }
            }
        }
        let mut outcome = Outcome {
            gaps: logs.values().flat_map(|log| log.gaps.clone()).collect(),
            ..Outcome::default()
        };
        for channel in &self.archived {
            let log = &logs[channel];
            if log.last == Lsn(0) && !log.has_end && log.gaps.is_empty() {
                outcome.gaps.push(format!(
                    "the archive of channel {channel} is missing, and may have had writes that were not flushed"
                ));
            }
        }
        let mut damaged_imports = Box::pin(self.damaged_imports(&logs)).await?;
        for collection in catalog.collections() {
            let mut all = Completeness::Complete;
            for (shard, channel) in collection.shard_ids().zip(&collection.shards) {
                let of_shard =
                    self.judge(collection, shard, (*channel, &logs[channel]), accepts_loss);
                all = all.and(of_shard);
            }
            // A collection that is refused stays as it is, so that what is missing can be put back.
            if !matches!(all, Completeness::Damaged { .. }) {
                for shard in collection.shard_ids() {
                    let found = self.found.shards.get(&shard);
                    if found.is_some_and(|found| found.problem.is_some()) {
                        outcome.superseded.push(shard);
                    }
                }
            }
            let restored = collection
                .shard_ids()
                .filter(|shard| self.lacks_restored(*shard));
            outcome.keys.extend(restored.map(dangling_pointer));
            if all != Completeness::Complete {
                outcome.partial.push(collection.id);
            }
            // Only the report changes: once the file is back, the replay goes on from these keys.
            if let Some(problem) = damaged_imports.remove(&collection.id) {
                all = all.and(Completeness::Damaged {
                    problem,
                    has_earlier: false,
                });
            }
            let name = format!("{}.{}", database_of(&catalog, collection), collection.name);
            outcome.collections.insert(name, all);
        }
        let checked = Box::pin(self.check_history(&mut outcome)).await;
        checked.map_err(holdfast_types::Failure::from)?;
        Ok(outcome)
    }

    /// Returns the collections whose replay needs a missing or damaged imported file, each with a
    /// message that names the file.
    async fn damaged_imports(
        &self,
        logs: &BTreeMap<ChannelId, LogRemains>,
    ) -> Result<BTreeMap<CollectionId, String>, StorageError> {
        let mut needs = Needs::default();
        for collection in self.catalog().collections() {
            for shard in collection.shard_ids() {
                needs.replay_after(shard, self.flushed(shard));
            }
        }
        let mut damaged = BTreeMap::new();
        for log in logs.values() {
            for file in &log.imported {
                if !needs.replays(&file.path) {
                    continue;
                }
                let size = self.store.size(&file.path).await?;
                if size == Some(file.size) && !self.verifies {
                    continue;
                }
                match self.store.verify(file).await {
                    Err(error @ (StorageError::Damaged { .. } | StorageError::NotFound { .. })) => {
                        damaged.insert(file.path.name().collection(), error.to_string());
                    }
                    verified => verified?,
                }
            }
        }
        Ok(damaged)
    }

    /// Whether a log continues from the last flush of a shard.
    pub(super) fn is_connected(&self, shard: ShardId, log: &LogRemains) -> bool {
        log.before <= self.flushed(shard) || log.connected.contains(&shard)
    }

    /// Whether a shard has files from a backup, and no manifest.
    fn lacks_restored(&self, shard: ShardId) -> bool {
        self.found.restored.contains(&shard) && !self.found.shards.contains_key(&shard)
    }

    fn judge(
        &self,
        collection: &CollectionMeta,
        shard: ShardId,
        (channel, log): (ChannelId, &LogRemains),
        accepts_loss: bool,
    ) -> Completeness {
        let found = self.found.shards.get(&shard);
        let state = found.and_then(|found| found.state.as_ref());
        let flushed = self.flushed(shard);
        if self.lacks_restored(shard) {
            return Completeness::Damaged {
                problem: if self.was_second {
                    format!("its shard {shard} had not arrived in the second bucket")
                } else {
                    format!("the manifest of the restored shard {shard} is missing")
                },
                has_earlier: false,
            };
        }
        let is_connected = self.is_connected(shard, log);
        let mut lost = None;
        if let Some(found) = found
            && let Some(problem) = &found.problem
        {
            let newest = found.covers_lsn.unwrap_or(Lsn(u64::MAX));
            let is_in_log = is_connected && (log.has_end || newest <= log.last);
            let is_lossless = newest <= flushed || is_in_log;
            // Before its first flush a shard was empty. But if a part of that flush exists, the
            // rest was more likely lost than not copied yet, and can be put back.
            let first = found.first.filter(|first| first.is_flush);
            let has_earlier =
                state.is_some() || first.is_some_and(|first| is_lossless || !first.has_objects);
            if !has_earlier || !(is_lossless || accepts_loss) {
                return Completeness::Damaged {
                    problem: problem.clone(),
                    has_earlier,
                };
            }
            lost = (!is_lossless).then(|| problem.clone());
        }
        // A log is trimmed once no shard needs it. If neither a manifest nor a drop accounts for that,
        // the objects are older than the log.
        let covered = self
            .covered
            .get(&channel)
            .map_or(Lsn(0), |covered| covered.lsn);
        let is_trim_explained = log.before <= covered || !self.found.dropped.is_empty();
        // A second bucket may have the last flush of one shard, and lack that of another.
        let is_trim_explained = is_trim_explained && !self.was_second;
        if log.has_end && lost.is_none() && (is_connected || is_trim_explained) {
            return Completeness::Complete;
        }
        let mut moment = state.map_or(Timestamp::ZERO, |state| state.covers_ts);
        if is_connected {
            moment = moment.max(log.last_ts);
        }
        let segments = state.into_iter().flat_map(|state| &state.segments);
        let undefined = segments.filter(|s| collection.partition_by_id(s.partition).is_none());
        let in_log = log.undefined.get(&collection.id).copied();
        let first_undefined = undefined.map(|segment| segment.min_ts).chain(in_log).min();
        if let Some(first) = first_undefined {
            moment = moment.min(Timestamp::from_unix_ms(first.unix_ms().saturating_sub(1)));
        }
        Completeness::UpTo {
            moment: moment.max(collection.created),
            has_later: first_undefined.is_some() || (!is_connected && log.before < log.last),
            problem: lost,
        }
    }

    /// Writes the newest complete state of a shard as the version after its newest manifest, and
    /// returns the pointer. So versions keep increasing, and no later search finds a manifest that
    /// was abandoned.
    async fn supersede(
        &self,
        shard: ShardId,
        found: &FoundShard,
    ) -> Result<(String, Bytes), BootstrapError> {
        let Pointer {
            version,
            epoch,
            manifest: object,
        } = found.newest.clone();
        let mut manifest = found.state.clone().unwrap_or_else(|| Manifest {
            shard,
            version,
            epoch,
            covers_lsn: Lsn(0),
            covers_ts: Timestamp::ZERO,
            segments: Vec::new(),
            delete_logs: Vec::new(),
            parked: Vec::new(),
            truncated: None,
            complete_from: Timestamp::ZERO,
            created: Timestamp::ZERO,
            previous: None,
        });
        manifest.version = version.next();
        manifest.epoch = epoch;
        manifest.previous = Some(Previous { version, object });
        let (nonce, _) = uuid::Uuid::new_v4().as_u64_pair();
        let path = paths::manifest(shard, manifest.version, epoch, nonce);
        let object = self.store.put(&path, codec::encode_manifest(&manifest));
        let pointer = Pointer {
            version: manifest.version,
            epoch,
            manifest: object.await?,
        };
        Ok((keys::manifest(shard), codec::encode_pointer(&pointer)))
    }

    /// Advances a collection's next field id past any that may have been used, and returns the key
    /// and value to store.
    async fn skip_field_ids(
        &self,
        id: CollectionId,
    ) -> Result<Option<(String, Bytes)>, BootstrapError> {
        let skipping = self.catalog.update_collection(id, None, |old| {
            Ok(CollectionMeta {
                next_field_id: FieldId(old.next_field_id.0.saturating_add(FIELD_IDS_SKIPPED)),
                ..old.clone()
            })
        });
        skipping.await?;
        let stored = self.meta.get(&keys::collection(id)).await?;
        Ok(stored.map(|stored| (stored.key, stored.value)))
    }
}
