//! Replaces the logs and keys of this site by a staged seed. The primary may be gone by then.

use std::{collections::BTreeMap, sync::atomic::AtomicU64};

use futures::{StreamExt, TryStreamExt, stream};
use holdfast_meta::{
    Txn, claim_from, keys,
    topology::{Freshness, Phase, Topology},
};
use holdfast_proto::admin as pb;
use holdfast_storage::{
    ObjectPath,
    archive::ArchivedRecord,
    staging::Staging,
    timeline::{Seeding, Timeline},
};
use holdfast_stream_node::{LostChannel, append_records};
use holdfast_types::{ChannelId, CollectionId, Epoch, Failure, Lsn, Timestamp};
use holdfast_wal::WalWriter;
use prost::Message;

use super::{
    SHARDS, Seeder,
    stage::{Seed, damaged},
};
use crate::{
    Followed,
    copy::{Copier, topology},
    imports::forget_arriving,
    past::{OwnSnapshots, install_history},
};

impl Seeder<'_> {
    /// Installs a seed, and lets the roles start.
    pub(super) async fn install(&self, copier: &Copier, seed: Seed) -> Result<(), Failure> {
        // A pass of garbage collection that began before the staging may have deleted files.
        let mut files = Vec::new();
        for fetched in &seed.manifests {
            files.extend(fetched.manifest.objects().cloned());
        }
        files.retain(|file| seed.damaged.iter().all(|path| path != file.path.as_str()));
        copier.copy_lacking(&files, &AtomicU64::new(0)).await?;

        let topology = topology(self.catalog)?;
        let group = &copier.group;
        Box::pin(self.leave_lost_history(&seed)).await?;
        Box::pin(install_history(
            &copier.manifests,
            &topology,
            group,
            &seed.past,
        ))
        .await?;
        self.install_logs(&copier.group, &seed).await?;
        self.install_manifests(&seed).await?;
        let mut base = seed.base.keys;
        let snapshots = OwnSnapshots {
            meta: &**self.meta,
            topology: &topology,
            group,
            are_sent: seed.base.has_snapshots,
        };
        Box::pin(snapshots.keep(&mut base, self.store, true)).await?;
        // The history has the changes that lead to these definitions.
        base.remove(keys::LAST_CHANGE);
        // The first group has this key, and may be seeded later. It only ever rises.
        let channels = seed.base.logs.iter().map(|log| log.channel + 1).max();
        if let Some(count) = channels {
            let entry = base.entry(keys::CHANNEL_COUNT.to_owned());
            entry.or_insert(Some(count.to_string().into()));
        }
        let changes = copier.difference(base).await?;
        copier
            .store_keys(changes, &|_, group| group.phase == Phase::Seeding)
            .await?;
        self.finish(&copier.group, &seed.base.topology).await
    }

    /// Begins a timeline whose archive has only the records that the primary has too.
    async fn leave_lost_history(&self, seed: &Seed) -> Result<(), Failure> {
        let shared = seed.base.logs.iter().map(|log| {
            (
                ChannelId(log.channel),
                Lsn(seed.past.shared.get(&log.channel).copied().unwrap_or(0)),
            )
        });
        let seeding = Seeding {
            topology: &seed.base.topology,
            keys: &seed.base.keys,
            manifests: seed.manifests.iter().map(|it| &it.manifest).collect(),
            shared: shared.collect(),
        };
        Timeline::begin(&**self.meta, self.store, &seeding).await
    }

    /// Replaces the logs of the group's channels by the staged records.
    async fn install_logs(&self, group: &str, seed: &Seed) -> Result<(), Failure> {
        let staging = Staging::new(self.store, group);
        let mut writers = BTreeMap::new();
        for log in &seed.base.logs {
            writers.insert(log.channel, self.reset_log(log).await?);
        }
        for name in &seed.records {
            let staged = pb::StagedRecords::decode(staging.get(name).await?).map_err(damaged)?;
            for records in staged.batches {
                let writer = writers.get(&records.channel);
                let writer = writer.ok_or_else(|| damaged("it has an unknown channel"))?;
                let mut batch = Vec::new();
                for (lsn, payload) in (records.first..).zip(records.payloads) {
                    batch.push(ArchivedRecord {
                        lsn: Lsn(lsn),
                        epoch: Epoch(0),
                        payload,
                    });
                }
                append_records(&**writer, stream::iter([Ok(batch)])).await?;
            }
        }
        Ok(())
    }

    /// Discards the log of a channel. Its next record is the first of `log`.
    async fn reset_log(&self, log: &pb::ReplicatedLog) -> Result<Box<dyn WalWriter>, Failure> {
        let id = ChannelId(log.channel);
        let before = Lsn(log.before);
        let topology = topology(self.catalog)?;
        let lowest = topology.first_epoch(topology.group_of(id));
        let key = keys::channel_epoch(id);
        let epoch = claim_from(&**self.meta, &key, "seeding", lowest)
            .await?
            .epoch;
        let closed = Timestamp(log.closed);
        let start = LostChannel {
            id,
            epoch,
            before,
            closed,
            now: closed,
        }
        .keys()?
        .into_iter();
        let start = start.fold(Txn::new(), |txn, (key, value)| txn.put(key, value));
        self.meta.txn(start).await.map(drop)?;

        Ok(self.wal.reset(id, epoch, before).await?)
    }

    /// Replaces the manifests of the seed's collections by its own.
    async fn install_manifests(&self, seed: &Seed) -> Result<(), Failure> {
        let collections = seed
            .base
            .keys
            .keys()
            .filter_map(|key| keys::collection_id(key));
        let mut newest: BTreeMap<CollectionId, Vec<ObjectPath>> =
            collections.map(|id| (id, Vec::new())).collect();
        for fetched in &seed.manifests {
            let paths = newest.entry(fetched.manifest.shard.collection).or_default();
            paths.push(fetched.object.path.clone());
        }
        self.store.discard_diverged(&newest).await?;
        let mut puts = Vec::new();
        for it in &seed.manifests {
            puts.push(
                self.store
                    .receive_manifest(&it.object, &it.manifest, it.bytes.clone()),
            );
        }
        let puts = stream::iter(puts).buffer_unordered(SHARDS);
        Ok(puts.try_collect::<()>().await?)
    }

    /// Marks a group's seeding as finished, which lets the roles start. This site inherits the
    /// primary's record of lost rows.
    async fn finish(&self, name: &str, primary: &Topology) -> Result<(), Failure> {
        let followed = Followed {
            lacks_window: true,
            lacks_snapshots: true,
            ..Followed::default()
        };
        forget_arriving(&**self.meta, name).await?;
        followed.store(&**self.meta, name).await?;
        let known = topology(self.catalog)?;
        let finishing = self.catalog.update_topology_in(&**self.meta, |now| {
            let mut now = now.unwrap_or(&known).clone();
            let replaced = now.incomplete_in(name);
            now.incomplete.retain(|id| !replaced.contains(id));
            now.inherit_losses(primary, name);
            if let Some(group) = now.group_mut(name) {
                group.phase = Phase::Active;
                group.freshness = Freshness::Starting;
            }
            Ok(now)
        });
        finishing.await.map(drop)
    }
}
