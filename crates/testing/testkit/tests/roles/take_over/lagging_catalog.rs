//! Roles whose catalog is behind that of the proxy.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::sync::Arc;

use holdfast_meta::{
    Catalog, MetaStore,
    testing::{FaultyMetaStore, MetaCall},
};
use holdfast_node_api::{
    Reader, StreamNode,
    placement::SegmentFilter,
    read::{Guarantee, NodeQuery, ReadPoint, ReadView, ShardView},
    write::{WritePart, WriteRequest},
};
use holdfast_runtime::Shutdown;
use holdfast_segment::QuerySpec;
use holdfast_stream_node::{Components, StreamNodeService};
use holdfast_testkit::{Rig, Settings, rows, until};
use holdfast_types::{ChannelId, Code, Epoch, ManifestVersion, Timestamp, columns};
use holdfast_worker::WorkerService;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_of_a_field_that_the_owner_has_not_heard_of_are_kept() {
    write_to_a_new_field(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_of_a_field_that_a_standby_has_not_heard_of_are_kept() {
    write_to_a_new_field(true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_of_a_field_that_a_worker_has_not_heard_of_are_merged() {
    let mut rig = Rig::new(Settings::default()).await;
    let (lagging, catalog) = lagging_catalog(&rig).await;
    let shared = &rig.query_components;
    let components = holdfast_worker::Components {
        catalog,
        store: Arc::clone(&shared.store),
        manifests: Arc::clone(&shared.manifests),
        clock: Arc::clone(&shared.clock),
        pool: Arc::clone(&shared.pool),
        budget: Arc::clone(&shared.budget),
        epoch: Epoch(99),
    };
    rig.worker = WorkerService::new(rig.settings.worker.clone(), components);

    lagging.watch_gate().send_replace(false);
    let changed = rig.catalog.update_collection(rig.collection, None, |meta| {
        let mut meta = meta.clone();
        meta.schema = Arc::new(rows::later(&meta.schema));
        Ok(meta)
    });
    changed.await.unwrap();
    rig.put(&[(1, 7)], 1, false).await.unwrap();
    rig.flush().await.unwrap();
    let flushed = rig.newest().await[0].version;
    rig.compact(Timestamp::ZERO).await.unwrap();
    let merged = rig.newest().await[0].version;
    assert!(merged > flushed);

    let point = rig
        .streams
        .read_point(rig.collection.into(), Guarantee::Strong);
    let point = point.await.unwrap();
    assert_new_field_has_value(&rig, &*rig.queries, &point, merged).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_refuses_to_remove_the_rows_of_a_partition_that_exists() {
    let rig = Rig::new(Settings::default()).await;
    rig.put(&[(1, 7)], 1, false).await.unwrap();
    rig.flush().await.unwrap();
    rig.put(&[(2, 7)], 1, false).await.unwrap();
    let partition = rig.meta().partitions[0].id;
    let removed = rig.streams.drop_partition(rig.collection.into(), partition);
    assert_eq!(removed.await.unwrap_err().code, Code::InvalidArgument);
    assert_eq!(rig.strong().await.1, rows::map(&[(1, 7), (2, 7)]));
}

/// Returns a catalog and its metadata store. The gate that holds back the store's watch events
/// opens when keys are listed.
async fn lagging_catalog(rig: &Rig) -> (Arc<FaultyMetaStore>, Arc<Catalog>) {
    let lagging = FaultyMetaStore::new(Arc::clone(&rig.meta) as _);
    let gate = lagging.watch_gate();
    lagging.fail(move |call| {
        if matches!(call, MetaCall::Range(_)) {
            gate.send_replace(true);
        }
        None
    });
    let store: Arc<dyn MetaStore> = Arc::clone(&lagging) as _;
    let now = Timestamp::from_unix_ms(rig.query_components.clock.unix_ms());
    (lagging, Catalog::open(store, now).await.unwrap())
}

/// The field replaces another one, so the number of fields stays the same.
async fn write_to_a_new_field(is_standby: bool) {
    let rig = Rig::new(Settings::default()).await;
    let meta: Arc<dyn MetaStore> = Arc::clone(&rig.meta) as _;
    let (lagging, catalog) = lagging_catalog(&rig).await;
    let shared = &rig.query_components;
    let shutdown = Shutdown::new();
    let components = Components {
        dead_rows_retention: None,
        meta,
        catalog,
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

    lagging.watch_gate().send_replace(false);
    let changed = rig.catalog.update_collection(rig.collection, None, |meta| {
        let mut meta = meta.clone();
        let mut schema = rows::later(&meta.schema);
        schema.fields.retain(|field| field.id != rows::TEXT);
        meta.schema = Arc::new(schema);
        Ok(meta)
    });
    let changed = changed.await.unwrap();
    let written = writer.write(WriteRequest {
        name: None,
        collection: rig.collection,
        unchanged_since: None,
        keeps_partition_keys: false,
        request: None,
        parts: vec![WritePart {
            shard: 0,
            partition: changed.partitions[0].id,
            deletes: None,
            rows: Some(rows::batch(&changed.schema, &[(1, 7)])),
            updates: None,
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
    assert_new_field_has_value(&rig, &owner, &point, ManifestVersion(0)).await;
    shutdown.trigger();
}

async fn assert_new_field_has_value(
    rig: &Rig,
    node: &dyn Reader,
    point: &ReadPoint,
    version: ManifestVersion,
) {
    let shard = ShardView {
        shard: 0,
        version,
        lsn: point.shards[0].lsn,
    };
    let found = node.query(NodeQuery {
        view: ReadView {
            collection: rig.collection,
            shards: [shard].into(),
            partitions: None,
            allows_standby: false,
            namespace: None,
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
            one_per_namespace: false,
        }),
        bytes_max: None,
    });
    let found = found.await.unwrap();
    let values = columns::column(&found.batch, rows::LATER).unwrap();
    assert_eq!((values.len(), values.null_count()), (1, 0));
}
