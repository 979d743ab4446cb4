//! Exports collections as they were at one timestamp, whatever is written meanwhile, and pins their
//! files. Backups export the present, and the window exports recent moments.
//!
//! | module      | what it knows                                |
//! |-------------|----------------------------------------------|
//! | `selection` | which collections the scopes of a task mean  |

mod selection;

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, TryStreamExt, future::try_join_all, stream};
use holdfast_backup::{BackedUpState, ExportedCollection, LeftOut};
use holdfast_meta::{
    Catalog, CatalogSnapshot, Channels, CollectionMeta, DatabaseMeta,
    format_level::cluster_id_in,
    keyring::{CIPHER_ENABLED, CIPHER_KEY, is_cipher_property},
    keys,
};
use holdfast_node_api::StreamNode;
use holdfast_runtime::{Clock, Hlc};
use holdfast_storage::{Manifest, Manifests, Store, decode_manifest, gc::Pin, mirror::Position};
use holdfast_types::{Code, CollectionId, Failure, Timestamp, backup::Logins};

pub(crate) use self::selection::{Selection, select};
use crate::{Components, pinning::Pinning, repairs::Repairs};

/// Number of collections that are exported concurrently.
const EXPORTS: usize = 4;

/// Interval between reminders that merges must keep the rows of the chosen timestamp.
const RENEWAL: Duration = Duration::from_secs(30);

/// An exported state whose objects are protected from garbage collection while this value lives.
pub(crate) struct PinnedState {
    pub(crate) state: BackedUpState,
    pub(crate) pins: Vec<Pin>,
    /// A line for each collection that the state should have, but lacks.
    pub(crate) left_out: Vec<String>,
}

impl PinnedState {
    /// The collection of a single-collection state.
    pub(crate) fn only(&self) -> Result<&ExportedCollection, Failure> {
        match &*self.state.collections {
            [only] => Ok(only),
            all => Err(Failure::internal(format!(
                "{} collections were exported instead of one",
                all.len()
            ))),
        }
    }
}

/// Asks the owners of shards for the collections as they were at a timestamp.
pub(crate) struct Exports {
    catalog: Arc<Catalog>,
    manifests: Arc<Manifests>,
    store: Arc<Store>,
    streams: Arc<dyn StreamNode>,
    channels: Channels,
    hlc: Arc<Hlc>,
    clock: Arc<dyn Clock>,
    release: String,
    pinning: Arc<Pinning>,
}

impl Exports {
    pub(crate) fn new(parts: &Components, pinning: &Arc<Pinning>) -> Self {
        Self {
            catalog: Arc::clone(&parts.catalog),
            manifests: Arc::clone(&parts.manifests),
            store: Arc::clone(&parts.store),
            streams: Arc::clone(&parts.streams),
            channels: parts.channels.clone(),
            hlc: Arc::clone(&parts.hlc),
            clock: Arc::clone(&parts.clock),
            release: parts.release.clone(),
            pinning: Arc::clone(pinning),
        }
    }

    /// Returns the id that distinguishes this server's backups from those of others. A bootstrapped
    /// server gets a new id, because it may lack rows that its predecessor's backups have.
    pub(crate) async fn server_id(&self) -> Result<String, Failure> {
        let stored = self.manifests.meta().get(keys::CLUSTER_ID).await?;
        let cluster = stored.and_then(|it| cluster_id_in(&it.value));
        let cluster = cluster
            .map(u128::from_be_bytes)
            .ok_or_else(|| Failure::internal("the metadata store has no cluster id"))?;
        Ok(format!(
            "{cluster:032x}/{}",
            Position::of(self.manifests.meta()).await?.timeline
        ))
    }

    /// A timestamp after every write that this site has, and the definitions at it.
    pub(crate) async fn present(&self) -> Result<(Arc<CatalogSnapshot>, Timestamp), Failure> {
        let streams = &self.streams;
        let channels = self.channels.now().into_iter();
        let points: Vec<_> = channels
            .map(|channel| streams.point_of_channel(channel, Timestamp::ZERO))
            .collect();
        for point in try_join_all(points).await? {
            self.hlc.observe(point.ts);
        }
        Ok(self.catalog.at_rest(|| self.hlc.next()).await)
    }

    /// Asks the shard owners to export collections whose definitions held at `ts`.
    pub(crate) async fn export_all(
        &self,
        selection: Selection,
        ts: Timestamp,
        repairs: &dyn Repairs,
    ) -> Result<PinnedState, Failure> {
        whole(self.export_intact(selection, ts, repairs).await?)
    }

    /// Like [`Self::export_all`], without the collections that are damaged beyond repair.
    pub(crate) async fn export_intact(
        &self,
        selection: Selection,
        ts: Timestamp,
        repairs: &dyn Repairs,
    ) -> Result<(PinnedState, Vec<LeftOut>), Failure> {
        let Selection {
            databases,
            collections,
        } = selection;
        let ids: Vec<CollectionId> = collections.iter().map(|meta| meta.id).collect();
        let exports = collections
            .into_iter()
            .map(|meta| self.export_repaired(&databases, meta, ts, repairs));
        let exports: Vec<_> = exports.collect();
        let exporting = stream::iter(exports).buffered(EXPORTS);
        let exported: Vec<Result<_, LeftOut>> = tokio::select! {
            exported = exporting.try_collect() => exported?,
            never = self.keep_readable(&ids, ts) => match never {},
        };
        let left_out = exported
            .iter()
            .filter_map(|it| it.as_ref().err().cloned())
            .collect();
        let (collections, pins): (Vec<_>, Vec<_>) = exported.into_iter().flatten().unzip();
        if collections.is_empty() {
            // A missing encryption key must not be reported as damage.
            ids.iter().try_for_each(|id| self.store.keys().check(*id))?;
        }
        let pinned = PinnedState {
            state: BackedUpState {
                ts,
                release: self.release.clone(),
                databases: self.with_present_keys(databases),
                collections,
                logins: Logins::Unknown,
                users: None,
                next_id: self.catalog.next_id().await?,
                server: Some(self.server_id().await?),
            },
            pins: pins.into_iter().flatten().collect(),
            left_out: Vec::new(),
        };
        Ok((pinned, left_out))
    }

    async fn export_repaired(
        &self,
        databases: &[Arc<DatabaseMeta>],
        meta: Arc<CollectionMeta>,
        ts: Timestamp,
        repairs: &dyn Repairs,
    ) -> Result<Result<(ExportedCollection, Vec<Pin>), LeftOut>, Failure> {
        let mut exported = self.export(Arc::clone(&meta), ts).await;
        if exported.as_ref().is_err_and(|it| it.code == Code::Corrupt)
            && repairs.repair_collection(meta.id).await
        {
            exported = self.export(Arc::clone(&meta), ts).await;
        }
        match exported {
            Ok(exported) => Ok(Ok(exported)),
            Err(failure) => leave_out(databases, &meta, failure).map(Err),
        }
    }

    /// Makes merges keep the rows that these collections had at `ts`, as for an iterator. Otherwise
    /// exports that take longer than dead rows are kept would have to start over each time.
    async fn keep_readable(&self, collections: &[CollectionId], ts: Timestamp) -> ! {
        loop {
            tokio::time::sleep(RENEWAL).await;
            for id in collections {
                let now_ms = self.clock.unix_ms();
                if let Err(error) = self.catalog.protect(*id, ts, now_ms).await {
                    tracing::debug!(collection = %id, %error, "the rows for a backup are not protected from merges; a later timestamp may be necessary");
                }
            }
        }
    }

    /// Has the owners of its shards export a collection whose definition held at `ts`.
    pub(crate) async fn export(
        &self,
        meta: Arc<CollectionMeta>,
        ts: Timestamp,
    ) -> Result<(ExportedCollection, Vec<Pin>), Failure> {
        self.store.keys().check(meta.database)?;
        let _until_pinned = self.pinning.begin().await;
        let exported = self.streams.export(meta.id.into(), ts).await;
        let exported = exported.map_err(|f| f.within(format_args!("collection {}", meta.name)))?;
        let mut manifests: Vec<Option<Manifest>> = vec![None; meta.shards.len()];
        let mut pins = Vec::new();
        for shard in exported {
            let slot = manifests.get_mut(shard.shard as usize).ok_or_else(|| {
                Failure::internal(format!("collection {} has no such shard", meta.id))
            })?;
            let Some(bytes) = shard.manifest else {
                continue;
            };
            let mut manifest = decode_manifest(&bytes).map_err(Failure::internal)?;
            // Rows of a dropped partition may not have been removed yet.
            let exists = |id| meta.partition_by_id(id).is_some();
            manifest
                .segments
                .retain(|segment| exists(segment.partition));
            pins.push(self.pinning.pins.manifest(&manifest));
            *slot = (!manifest.segments.is_empty()).then_some(manifest);
        }
        self.check_unchanged(&meta)?;
        Ok((ExportedCollection { meta, manifests }, pins))
    }

    /// Refuses an export if rows or fields may have been removed since its timestamp was chosen: a
    /// merge may have left out the values of a dropped field by now.
    fn check_unchanged(&self, meta: &CollectionMeta) -> Result<(), Failure> {
        let snapshot = self.catalog.snapshot();
        let now = snapshot.require_collection(meta.id)?;
        let mut partitions = meta.partitions.iter();
        let has_lost = partitions.any(|partition| now.partition_by_id(partition.id).is_none());
        if has_lost || now.truncated != meta.truncated || now.schema != meta.schema {
            return Err(Failure::new(
                Code::Conflict,
                format!(
                    "rows or fields of collection {} were changed meanwhile",
                    meta.name
                ),
            ));
        }
        Ok(())
    }

    /// Builds a pinned state without users, because a restore to a moment never brings back old
    /// privileges.
    pub(crate) async fn pinned_state(
        &self,
        ts: Timestamp,
        databases: Vec<Arc<DatabaseMeta>>,
        collections: Vec<ExportedCollection>,
        pins: Vec<Pin>,
    ) -> Result<PinnedState, Failure> {
        let state = BackedUpState {
            ts,
            release: self.release.clone(),
            databases: self.with_present_keys(databases),
            collections,
            logins: Logins::Unknown,
            users: None,
            next_id: self.catalog.next_id().await?,
            server: None,
        };
        Ok(PinnedState {
            state,
            pins,
            left_out: Vec::new(),
        })
    }

    /// Gives earlier definitions of databases the encryption that they have today, or had when they
    /// were dropped. Their rows may be in newer files, and a root key may have been replaced because
    /// it has leaked. Call it after the files of a state are known.
    fn with_present_keys(&self, mut databases: Vec<Arc<DatabaseMeta>>) -> Vec<Arc<DatabaseMeta>> {
        let snapshot = self.catalog.snapshot();
        for database in &mut databases {
            let keyring = snapshot.keyrings().of(database.id);
            let Some(keyring) = keyring.filter(|it| it.current.is_some()) else {
                continue;
            };
            let cipher = [
                (CIPHER_ENABLED.to_owned(), "true".to_owned()),
                (CIPHER_KEY.to_owned(), keyring.root_keys().join(",")),
            ];
            if !cipher.iter().all(|it| database.properties.contains(it)) {
                let properties = &mut Arc::make_mut(database).properties;
                properties.retain(|(key, _)| !is_cipher_property(key));
                properties.extend(cipher);
            }
        }
        databases
    }
}

/// Refuses a state that lacks a collection.
pub(crate) fn whole(
    (pinned, mut left_out): (PinnedState, Vec<LeftOut>),
) -> Result<PinnedState, Failure> {
    left_out
        .pop()
        .map_or(Ok(pinned), |it| Err(Failure::new(Code::Corrupt, it.reason)))
}

/// Turns the failure of a damaged or locked collection into a [`LeftOut`] entry. Any other failure
/// is returned as an error.
pub(crate) fn leave_out(
    databases: &[Arc<DatabaseMeta>],
    meta: &CollectionMeta,
    failure: Failure,
) -> Result<LeftOut, Failure> {
    match databases.iter().find(|it| it.id == meta.database) {
        Some(database) if matches!(failure.code, Code::Corrupt | Code::Locked) => Ok(LeftOut {
            database: database.name.clone(),
            collection: meta.name.clone(),
            reason: failure.message,
        }),
        _ => Err(failure),
    }
}
