//! An owner or a standby whose catalog is behind that of the proxy.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::sync::Arc;

use holdfast_meta::{
    Catalog, MetaStore,
    testing::{FaultyMetaStore, MetaCall},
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
    let lagging = FaultyMetaStore::new(Arc::clone(&meta));
    // It catches up when keys are listed.
    let gate = lagging.watch_gate();
    lagging.fail(move |call| {
        if matches!(call, MetaCall::Range(_)) {
            gate.send_replace(true);
        }
        None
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
