//! A standby answers for fresh rows when a view allows it.

use holdfast_node_api::{
    Reader, StreamNode,
    placement::SegmentFilter,
    read::{Guarantee, NodeQuery, ReadPoint, ReadView, ShardView},
};
use holdfast_segment::QuerySpec;
use holdfast_testkit::{Rig, rows, until};
use holdfast_types::{Code, Lsn};

/// A count of the rows that are not in the newest manifest of a point.
fn fresh_rows(rig: &Rig, point: &ReadPoint, allows_standby: bool) -> NodeQuery {
    let shard = ShardView {
        shard: 0,
        version: point.shards[0].newest,
        lsn: point.shards[0].lsn,
    };
    NodeQuery {
        view: ReadView {
            collection: rig.collection,
            shards: [shard].into(),
            partitions: None,
            allows_standby,
            namespace: None,
        },
        segment_filter: SegmentFilter::default(),
        spec: QuerySpec {
            filter: None,
            keys: None,
            fields: Vec::new(),
            limit: None,
            after: None,
            at: point.ts,
            ttl_before: None,
            one_per_namespace: false,
        }
        .into(),
        bytes_max: None,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_answers_with_the_rows_of_the_owner_or_not_at_all() {
    let rig = super::rig().await;
    let standby = &rig.fleet.nodes()[1];
    let mut fresh = 0;
    for round in 0..12 {
        let rows = rows::rows_of(round * 5..round * 5 + 5, 1);
        rig.put(&rows, 1, false).await.expect("a write");
        let last = rig.delete(&[round * 5]).await.expect("a delete");
        fresh += 4;
        if round % 4 == 1 {
            rig.flush().await.expect("a flush");
            fresh = 0;
        }
        let point = rig
            .streams
            .read_point(rig.collection.into(), Guarantee::Strong);
        let mut point = point.await.expect("a point");
        until("the standby answers", async || {
            match standby.count(fresh_rows(&rig, &point, true)).await {
                Ok(count) => assert_eq!(count, fresh, "round {round}"),
                Err(failure) if failure.code == Code::NotOwner => return false,
                Err(failure) => panic!("{failure}"),
            }
            true
        })
        .await;
        let own = standby.applied_point(rig.collection.into()).await;
        assert!((last..=point.ts).contains(&own.expect("its own point").ts));

        let unasked = standby.count(fresh_rows(&rig, &point, false)).await;
        assert_eq!(unasked.map_err(|f| f.code), Err(Code::NotOwner));
        if round == 0 {
            point.shards[0].lsn = Lsn(u64::MAX);
            let ahead = standby.count(fresh_rows(&rig, &point, true)).await;
            assert_eq!(ahead.map_err(|f| f.code), Err(Code::NotOwner));
        }
    }
}
