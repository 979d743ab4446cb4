//! An owner or a standby whose catalog is behind that of the proxy.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::sync::Arc;

use async_trait::async_trait;
use futures::StreamExt;
use holdfast_meta::{
    Catalog, MetaError, MetaStore, Range, Txn, TxnOutcome, Versioned, WatchStream,
};
use holdfast_node_api::{
    Reader, StreamNode,
    placement::SegmentFilter,
    read::{Guarantee, NodeQuery, ReadView, ShardView},
    write::{WritePart, WriteRequest},
};
use holdfast_runtime::Shutdown;
use holdfast_segment::QuerySpec;
use holdfast_stream_node::{Components, StreamNodeService};
use holdfast_testkit::{Rig, Settings, rows, until};
use holdfast_types::{ChannelId, ManifestVersion, Timestamp, columns};
use tokio::sync::watch;

/// While it is behind, its watches deliver nothing. It catches up when keys are listed.
struct Lagging {
    inner: Arc<dyn MetaStore>,
    is_behind: watch::Sender<bool>,
}

#[async_trait]
impl MetaStore for Lagging {
    async fn get(&self, key: &str) -> Result<Option<Versioned>, MetaError> {
        self.inner.get(key).await
    }

    async fn range(&self, prefix: &str) -> Result<Range, MetaError> {
        self.is_behind.send_replace(false);
        self.inner.range(prefix).await
    }

    async fn txn(&self, txn: Txn) -> Result<TxnOutcome, MetaError> {
        self.inner.txn(txn).await
    }

    async fn watch(&self, prefix: &str, after_revision: u64) -> Result<WatchStream, MetaError> {
        let changes = self.inner.watch(prefix, after_revision).await?;
        let is_behind = self.is_behind.subscribe();
        let delayed = changes.then(move |change| {
            let mut is_behind = is_behind.clone();
            async move {
                drop(is_behind.wait_for(|is_behind| !is_behind).await);
                change
            }
        });
        Ok(delayed.boxed())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_of_a_field_that_the_owner_has_not_heard_of_are_kept() {
    write_to_a_new_field(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_of_a_field_that_a_standby_has_not_heard_of_are_kept() {
    write_to_a_new_field(true).await;
}

/// The field replaces another one, so the number of fields stays the same.
async fn write_to_a_new_field(is_standby: bool) {
    let rig = Rig::new(Settings::default()).await;
    let meta: Arc<dyn MetaStore> = Arc::clone(&rig.meta) as _;
    let lagging = Arc::new(Lagging {
        inner: Arc::clone(&meta),
        is_behind: watch::Sender::new(false),
    });
    let (shared, shutdown) = (&rig.query_components, Shutdown::new());
    let store: Arc<dyn MetaStore> = Arc::clone(&lagging) as _;
    let now = Timestamp::from_unix_ms(shared.clock.unix_ms());
    let components = Components {
        dead_rows_retention: None,
        meta,
        catalog: Catalog::open(store, now).await.unwrap(),
        wal: Arc::clone(&shared.wal),
        store: Arc::clone(&shared.store),
        manifests: Arc::clone(&shared.manifests),
        clock: Arc::clone(&shared.clock),
        pool: Arc::clone(&shared.pool),
        budget: Arc::clone(&shared.budget),
    };
    let owner = StreamNodeService::new("lagging", &rig.settings.stream, &components, &shutdown);
    owner.stand_by(ChannelId(0)).await;
    if !is_standby {
        owner.take_over(ChannelId(0)).await.unwrap();
    }
    let writer = if is_standby { &*rig.streams } else { &owner };
    let catch_up = async || {
        let end = writer.point_of_channel(ChannelId(0), Timestamp::ZERO).await;
        let end = end.unwrap().lsn;
        until("it has applied all records", async || {
            let point = owner.applied_point(rig.collection.into()).await;
            point.is_ok_and(|point| point.shards[0].lsn >= end)
        })
        .await;
    };
    catch_up().await;

    lagging.is_behind.send_replace(true);
    let changed = rig.catalog.update_collection(rig.collection, None, |meta| {
        let mut meta = meta.clone();
        let mut schema = rows::later(&meta.schema);
        schema.fields.retain(|field| field.id != rows::TEXT);
        meta.schema = Arc::new(schema);
        Ok(meta)
    });
    let changed = changed.await.unwrap();
    let written = writer.write(WriteRequest {
        collection: rig.collection,
        unchanged_since: None,
        request: None,
        parts: vec![WritePart {
            shard: 0,
            partition: changed.partitions[0].id,
            deletes: None,
            rows: Some(rows::batch(&changed.schema, &[(1, 7)])),
        }],
    });
    written.await.unwrap();
    catch_up().await;

    components.catalog.latest(rig.collection).await.unwrap();
    if is_standby {
        owner.take_over(ChannelId(0)).await.unwrap();
    }
    let point = owner.read_point(rig.collection.into(), Guarantee::Strong);
    let point = point.await.unwrap();
    let shard = ShardView {
        shard: 0,
        version: ManifestVersion(0),
        lsn: point.shards[0].lsn,
    };
    let found = owner.query(NodeQuery {
        view: ReadView {
            collection: rig.collection,
            shards: [shard].into(),
            partitions: None,
            allows_standby: false,
        },
        segment_filter: SegmentFilter::default(),
        spec: Arc::new(QuerySpec {
            filter: None,
            keys: None,
            fields: vec![rows::LATER],
            limit: None,
            after: None,
            at: point.ts,
            ttl_before: None,
        }),
        bytes_max: None,
    });
    let found = found.await.unwrap();
    let values = columns::column(&found.batch, rows::LATER).unwrap();
    assert_eq!((values.len(), values.null_count()), (1, 0));
    shutdown.trigger();
}
