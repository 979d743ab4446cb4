//! A sample value of each request and response type.

use std::{ops::Bound, sync::Arc};

use arrow_array::{ArrayRef, Int64Array, RecordBatch};
use holdfast_expr::{CompareOp, Operand, Predicate};
use holdfast_index::{DistanceRange, QueryVector};
use holdfast_node_api::{
    coordinator::{CollectionName, CompactionProgress, MergePlan, MergeState},
    placement::{Candidate, Choice, Placement, SegmentFilter},
    read::{
        HitLists, NodeFetch, NodeQuery, NodeSearch, NodeTerms, ReadPoint, ReadView, ShardPoint,
        ShardView,
    },
    write::{EncodedRows, WritePart, WriteRequest},
};
use holdfast_proto::backup::BackupJob;
use holdfast_segment::{
    GroupValue, Hit, Holder, QuerySpec, RowRef, SearchParams, SearchSpec, TermSpec,
};
use holdfast_types::{
    CollectionId, CollectionSchema, DataType, FieldId, FieldSchema, Lsn, ManifestVersion, Metric,
    PartitionId, Pk, PkList, RowIdx, SegmentId, Timestamp, Value,
};

pub(super) fn key_field() -> FieldSchema {
    FieldSchema {
        is_primary: true,
        ..FieldSchema::plain(FieldId(100), "id", DataType::Int64)
    }
}

pub(super) fn schema() -> CollectionSchema {
    CollectionSchema {
        description: "books".to_owned(),
        fields: vec![key_field()],
        functions: Vec::new(),
        structs: Vec::new(),
        enable_dynamic_field: false,
        version: 1,
    }
}

pub(super) fn name() -> CollectionName {
    CollectionName {
        database: "default".to_owned(),
        collection: "books".to_owned(),
    }
}

pub(super) fn batch() -> RecordBatch {
    let keys: ArrayRef = Arc::new(Int64Array::from(vec![3, 5]));
    RecordBatch::try_from_iter([("id", keys)]).unwrap()
}

pub(super) fn write() -> WriteRequest {
    WriteRequest {
        name: None,
        collection: CollectionId(1),
        unchanged_since: None,
        keeps_partition_keys: false,
        request: Some((9, 1)),
        parts: vec![WritePart {
            shard: 0,
            partition: PartitionId(2),
            rows: Some(EncodedRows::encode(batch()).unwrap()),
            deletes: Some(PkList::Int(vec![4])),
            updates: None,
        }],
    }
}

fn view() -> ReadView {
    let shard = ShardView {
        shard: 1,
        version: ManifestVersion(2),
        lsn: Lsn(3),
    };
    ReadView {
        collection: CollectionId(1),
        shards: [shard].into(),
        partitions: None,
        allows_standby: false,
        namespace: None,
    }
}

fn segment_filter() -> SegmentFilter {
    let candidate = Candidate {
        node: "query-0".into(),
        zone: "a".into(),
        weight: 1.5,
    };
    let placement = Placement {
        candidates: [candidate].into(),
        copies: 2,
        placed: Arc::new([(SegmentId(3), vec!["query-0".into()])].into()),
    };
    let choice = Choice {
        placement,
        turn: 1,
        chosen: "query-0".into(),
    };
    SegmentFilter {
        choices: vec![choice],
        ..SegmentFilter::default()
    }
}

fn filter() -> Arc<Predicate> {
    Arc::new(Predicate::Compare {
        left: Operand::Column(holdfast_expr::FieldAccess::column(&key_field())),
        op: CompareOp::Gt,
        right: Operand::Literal(Value::Int(2)),
    })
}

pub(super) fn search() -> NodeSearch {
    search_of(vec![0.5; 4])
}

pub(super) fn search_of(vector: Vec<f32>) -> NodeSearch {
    let spec = SearchSpec {
        field: FieldId(101),
        metric: Metric::Cosine,
        queries: [QueryVector::F32(vector)].into(),
        top_k: 10,
        params: SearchParams::default(),
        within: DistanceRange {
            from: Bound::Unbounded,
            to: Bound::Excluded(0.5),
        },
        filter: Some(filter()),
        group_by: None,
        at: Timestamp(5),
        ttl_before: None,
        explain: None,
    };
    NodeSearch {
        view: view(),
        segment_filter: segment_filter(),
        spec: Arc::new(spec),
    }
}

pub(super) fn query() -> NodeQuery {
    let spec = QuerySpec {
        filter: Some(filter()),
        keys: Some(PkList::Str(vec!["a".into()])),
        fields: vec![FieldId(100)],
        limit: Some(3),
        after: Some(Pk::Int(-1)),
        at: Timestamp(5),
        ttl_before: Some(Timestamp(1).into()),
        one_per_namespace: false,
    };
    NodeQuery {
        view: view(),
        segment_filter: segment_filter(),
        spec: Arc::new(spec),
        bytes_max: Some(7),
    }
}

pub(super) fn terms() -> NodeTerms {
    let spec = TermSpec {
        field: FieldId(102),
        terms: [3, 9].into(),
        at: Timestamp(5),
        ttl_before: None,
    };
    NodeTerms {
        view: view(),
        segment_filter: segment_filter(),
        spec: Arc::new(spec),
    }
}

pub(super) fn fetch() -> NodeFetch {
    NodeFetch {
        view: view(),
        rows: vec![row(3)],
        fields: vec![FieldId(100)],
        at: Timestamp::MAX,
    }
}

fn row(row: u32) -> RowRef {
    RowRef {
        segment: SegmentId(6),
        row: RowIdx(row),
        holder: Holder::StreamNode { shard: 2 },
    }
}

pub(super) fn hits() -> HitLists {
    let hit = |n: u32| Hit {
        distance: n as f32 / 8.0,
        rank: n as f32 / 8.0,
        exceeds_share: false,
        pk: Pk::Int(n.into()),
        ts: Timestamp(4),
        row: row(n),
        element: None,
        group: Some(GroupValue::Int(1)),
    };
    vec![(0..10).map(hit).collect(), Vec::new()]
}

pub(super) fn read_point() -> ReadPoint {
    let shard = ShardPoint {
        shard: 0,
        lsn: Lsn(1),
        oldest: ManifestVersion(2),
        newest: ManifestVersion(3),
        flushed_in: None,
    };
    ReadPoint {
        ts: Timestamp(4),
        shards: vec![shard],
        is_leased: false,
    }
}

pub(super) fn compaction() -> CompactionProgress {
    let plan = MergePlan {
        id: 1,
        compaction: 2,
        collection: 3,
        shard: 4,
        partition: 5,
        sources: vec![6],
        target: None,
        state: Some(MergeState::Failed("damaged".to_owned())),
    };
    CompactionProgress {
        executing: 0,
        completed: 1,
        failed: 1,
        plans: vec![plan],
    }
}

pub(super) fn backup_job() -> BackupJob {
    BackupJob {
        id: 7,
        ..BackupJob::default()
    }
}
