//! Random values of every type that is sent.

use std::{ops::Bound, sync::Arc};

use arrow_array::{
    Array, ArrayRef, FixedSizeListArray, Float32Array, Int64Array, RecordBatch, StringArray,
};
use half::{bf16, f16};
use holdfast_expr::{
    ArithOp, CompareOp, ContainsMode, FieldAccess, InList, LikePattern, MatchMode, Operand,
    PathStep, Predicate,
};
use holdfast_index::{DistanceRange, QueryVector, SparseScoring};
use holdfast_node_api::{
    coordinator::{CollectionName, CreateCollection},
    placement::{Candidate, Choice, Placement, SegmentFilter},
    query_node::LoadedSegment,
    read::{
        HitLists, NodeFetch, NodeQuery, NodeSearch, NodeTerms, ReadPoint, ReadView, ShardPoint,
        ShardView,
    },
    stream_node::{FreshSegment, Shards},
    worker::CompactionJob,
    write::{EncodedRows, WritePart, WriteRequest},
};
use holdfast_segment::{
    Hit, Holder, QuerySpec, RowRef, SearchParams, SearchSpec, TermSpec, TermStatistics,
};
use holdfast_types::{
    CollectionId, CollectionSchema, DataType, FieldId, FieldSchema, Lsn, ManifestVersion, Metric,
    PartitionId, Pk, PkList, RowIdx, SegmentId, ShardId, Timestamp, TtlCutoff, Value,
};
use proptest::{
    collection::{btree_set, vec},
    option,
    prelude::*,
    sample::select,
};

fn finite() -> impl Strategy<Value = f64> {
    any::<f64>().prop_filter("finite", |x| x.is_finite())
}

fn finite32() -> impl Strategy<Value = f32> {
    any::<f32>().prop_filter("finite", |x| x.is_finite())
}

fn timestamp() -> impl Strategy<Value = Timestamp> {
    any::<u64>().prop_map(Timestamp)
}

fn field(id: i64, name: &str, data_type: DataType) -> FieldSchema {
    FieldSchema {
        dim: data_type.is_dense_vector().then_some(4),
        is_primary: id == 100,
        default: (data_type == DataType::Double).then_some(Value::Float(0.5)),
        type_params: vec![("dim".to_owned(), "4".to_owned())],
        ..FieldSchema::plain(FieldId(id), name, data_type)
    }
}

pub(crate) fn schema() -> CollectionSchema {
    CollectionSchema {
        description: "books".to_owned(),
        fields: vec![
            field(100, "id", DataType::Int64),
            field(101, "price", DataType::Double),
            field(102, "vector", DataType::FLOAT_VECTOR),
        ],
        functions: Vec::new(),
        structs: Vec::new(),
        enable_dynamic_field: false,
        version: 3,
    }
}

pub(crate) fn access() -> impl Strategy<Value = FieldAccess> {
    let json = prop_oneof![
        any::<String>().prop_map(PathStep::Key),
        any::<u32>().prop_map(|i| PathStep::Index(i as usize)),
    ];
    let scalars = [
        DataType::Bool,
        DataType::Int64,
        DataType::Double,
        DataType::VarChar,
    ];
    let plain = select(DataType::all().to_vec())
        .prop_filter("one without a path", |t| !t.is_vector() && !t.is_array())
        .prop_map(|t| (t, Vec::new()));
    let array = (select(scalars.to_vec()), option::of(any::<u8>())).prop_map(|(t, at)| {
        let path = at.map(|i| PathStep::Index(i.into()));
        (DataType::array(t), path.into_iter().collect())
    });
    let json = vec(json, 1..4).prop_map(|path| (DataType::Json, path));
    (any::<i64>(), prop_oneof![plain, array, json]).prop_map(|(field, (data_type, path))| {
        FieldAccess {
            field: FieldId(field),
            data_type,
            path,
        }
    })
}

fn value() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::Bool),
        any::<i64>().prop_map(Value::Int),
        finite().prop_map(Value::Float),
        any::<String>().prop_map(Value::Str),
    ];
    leaf.prop_recursive(3, 12, 4, |inner| vec(inner, 0..4).prop_map(Value::List))
}

fn non_literal() -> impl Strategy<Value = Operand> {
    use ArithOp::{Add, Div, Mod, Mul, Sub};
    let leaf = prop_oneof![
        access().prop_map(Operand::Column),
        access().prop_map(Operand::ArrayLength),
    ];
    leaf.prop_recursive(3, 8, 2, |inner| {
        let right = prop_oneof![inner.clone(), value().prop_map(Operand::Literal)];
        (inner, select(&[Add, Sub, Mul, Div, Mod]), right).prop_map(|(left, op, right)| {
            let left = Box::new(left);
            let right = Box::new(right);
            Operand::Arith { op, left, right }
        })
    })
}

fn match_mode() -> impl Strategy<Value = MatchMode> {
    prop_oneof![
        (1..=1_000u32).prop_map(|minimum| MatchMode::Terms { minimum }),
        (1..=2u32).prop_map(|distance| MatchMode::Fuzzy { distance }),
        any::<u32>().prop_map(|slop| MatchMode::Phrase { slop }),
    ]
}

fn elements() -> impl Strategy<Value = Predicate> {
    use holdfast_expr::Quantifier::{All, Any, AtLeast, AtMost, Exactly, Filter};
    any::<(i64, i64, u64, usize)>().prop_map(|(parent, id, n, kind)| {
        let lists = FieldSchema::plain(FieldId(id), "s[b]", DataType::array(DataType::Bool));
        Predicate::Elements {
            parent: FieldId(parent),
            array: FieldAccess::column(&lists),
            quantifier: [Filter, Any, All, AtLeast(n), AtMost(n), Exactly(n)][kind % 6],
            predicate: Box::new(Predicate::BoolColumn(FieldAccess::column(&lists.element()))),
        }
    })
}

/// Filters with the invariants that the parser guarantees.
pub(crate) fn predicate() -> impl Strategy<Value = Predicate> {
    use CompareOp::{Eq, Ge, Gt, Le, Lt, Ne};
    use ContainsMode::{All, Any, One};
    let right = prop_oneof![non_literal(), value().prop_map(Operand::Literal)];
    let leaf = prop_oneof![
        (non_literal(), select(&[Eq, Ne, Lt, Le, Gt, Ge]), right)
            .prop_map(|(left, op, right)| Predicate::Compare { left, op, right }),
        (non_literal(), vec(value(), 0..6)).prop_map(|(operand, values)| Predicate::In {
            operand,
            values: InList::new(values),
        }),
        (non_literal(), any::<String>()).prop_map(|(operand, pattern)| Predicate::Like {
            operand,
            pattern: LikePattern::new(&pattern),
        }),
        access().prop_map(|access| Predicate::IsNull { access }),
        access().prop_map(|access| Predicate::Exists { access }),
        (access(), select(&[One, All, Any]), vec(value(), 0..4)).prop_map(
            |(access, mode, values)| Predicate::Contains {
                access,
                mode,
                values
            }
        ),
        prop_oneof![access().prop_map(Predicate::BoolColumn), elements()],
        (any::<(i64, String)>(), match_mode()).prop_map(|((field, text), mode)| {
            let field = FieldSchema::plain(FieldId(field), "text", DataType::VarChar);
            let access = FieldAccess::column(&field);
            Predicate::TextMatch { access, text, mode }
        }),
    ];
    let tree = leaf.prop_recursive(4, 24, 4, |inner| {
        let not_and = inner
            .clone()
            .prop_filter("flat", |p| !matches!(p, Predicate::And(_)));
        let not_or = inner
            .clone()
            .prop_filter("flat", |p| !matches!(p, Predicate::Or(_)));
        let not_not = inner.prop_filter("flat", |p| !matches!(p, Predicate::Not(_)));
        prop_oneof![
            vec(not_and, 2..4).prop_map(Predicate::And),
            vec(not_or, 2..4).prop_map(Predicate::Or),
            not_not.prop_map(|p| Predicate::Not(Box::new(p))),
        ]
    });
    prop_oneof![1 => any::<bool>().prop_map(Predicate::Const), 9 => tree]
}

fn view() -> impl Strategy<Value = ReadView> {
    let shard = any::<(u32, u64, u64)>().prop_map(|(shard, version, lsn)| ShardView {
        shard,
        version: ManifestVersion(version),
        lsn: Lsn(lsn),
    });
    let partitions = option::of(vec(any::<i64>().prop_map(PartitionId), 0..3));
    (any::<i64>(), vec(shard, 0..4), partitions).prop_map(|(collection, shards, partitions)| {
        ReadView {
            collection: CollectionId(collection),
            shards: shards.into(),
            partitions: partitions.map(Into::into),
            allows_standby: false,
            namespace: None,
        }
    })
}

fn segment_filter() -> impl Strategy<Value = SegmentFilter> {
    let candidate =
        (any::<String>(), any::<String>(), 0.1..9.0).prop_map(|(node, zone, weight)| Candidate {
            node: node.into(),
            zone: zone.into(),
            weight,
        });
    let placement = (vec(candidate, 0..4), any::<u8>(), any::<i64>()).prop_map(
        |(candidates, copies, segment)| {
            Placement {
                // Only nodes in `candidates` are sent, and only segments with such a node.
                placed: Arc::new(
                    candidates
                        .first()
                        .map(|candidate: &Candidate| {
                            (SegmentId(segment), vec![Arc::clone(&candidate.node)])
                        })
                        .into_iter()
                        .collect(),
                ),
                candidates: candidates.into(),
                copies: copies.into(),
            }
        },
    );
    let choice =
        (placement, any::<u32>(), any::<String>()).prop_map(|(placement, turn, chosen)| Choice {
            placement,
            turn,
            chosen: chosen.into(),
        });
    (vec(choice, 0..3), vec(any::<i64>(), 0..3)).prop_map(|(choices, only)| SegmentFilter {
        choices,
        only: only.into_iter().map(SegmentId).collect(),
    })
}

fn query_vector() -> impl Strategy<Value = QueryVector> {
    let narrow = || vec(-9.0..9.0_f32, 0..9);
    prop_oneof![
        vec(finite32(), 0..9).prop_map(QueryVector::F32),
        narrow().prop_map(|v| QueryVector::F16(v.into_iter().map(f16::from_f32).collect())),
        narrow().prop_map(|v| QueryVector::Bf16(v.into_iter().map(bf16::from_f32).collect())),
        vec(any::<i8>(), 0..9).prop_map(QueryVector::I8),
        vec(any::<u8>(), 0..9).prop_map(QueryVector::Binary),
        prop::collection::btree_map(0..u32::MAX, 0.0..9.0_f32, 0..9)
            .prop_map(|v| QueryVector::Sparse(v.into_iter().collect())),
    ]
}

fn bound() -> impl Strategy<Value = Bound<f32>> {
    prop_oneof![
        Just(Bound::Unbounded),
        finite32().prop_map(Bound::Included),
        finite32().prop_map(Bound::Excluded),
    ]
}

fn scoring() -> impl Strategy<Value = SparseScoring> {
    // A zero has no sign on the wire.
    let bm25 = |(k1, b, average_length): (f32, f32, f32)| SparseScoring::Bm25 {
        k1: k1 + 0.0,
        b: b + 0.0,
        average_length: average_length + 0.0,
    };
    prop_oneof![
        Just(SparseScoring::InnerProduct),
        (finite32(), finite32(), finite32()).prop_map(bm25),
    ]
}

fn ttl_cutoff() -> impl Strategy<Value = Option<TtlCutoff>> {
    let field = any::<(i64, i64)>().prop_map(|(field, time)| (FieldId(field), time));
    (option::of(timestamp()), option::of(field))
        .prop_map(|(written, field)| TtlCutoff::new(written, field))
}

pub(crate) fn terms() -> impl Strategy<Value = NodeTerms> {
    let terms = btree_set(any::<u32>(), 0..9);
    let spec = (any::<i64>(), terms, timestamp(), ttl_cutoff()).prop_map(
        |(field, terms, at, ttl_before)| TermSpec {
            field: FieldId(field),
            terms: terms.into_iter().collect(),
            at,
            ttl_before,
        },
    );
    (view(), segment_filter(), spec).prop_map(|(view, segment_filter, spec)| NodeTerms {
        view,
        segment_filter,
        spec: Arc::new(spec),
    })
}

pub(crate) fn term_statistics() -> impl Strategy<Value = TermStatistics> {
    (any::<u64>(), 0.0..1e15, vec(any::<u64>(), 0..9)).prop_map(
        |(rows, total_length, rows_with)| TermStatistics {
            rows,
            total_length,
            rows_with,
        },
    )
}

pub(crate) fn search() -> impl Strategy<Value = NodeSearch> {
    use Metric::{Bm25, Cosine, Hamming, Ip, Jaccard, L2};
    let params = (
        option::of(any::<u32>()),
        0.0..1.0_f32,
        any::<bool>(),
        scoring(),
    )
        .prop_map(|(ef, drop_ratio_search, exact, scoring)| SearchParams {
            ef: ef.map(|ef| ef as usize),
            nprobe: ef.map(|ef| ef as usize / 4),
            recall: exact.then_some(drop_ratio_search),
            max_sim: holdfast_segment::MaxSimParams {
                ann_ratio: exact.then_some(drop_ratio_search),
                candidates: ef.map(|ef| ef as usize / 2),
            },
            drop_ratio_search,
            exact,
            visits_all: !exact,
            is_part: exact,
            scoring,
            minhash: exact.then_some(holdfast_types::MinHashParams {
                element_bits: 16,
                bands: 3,
            }),
        });
    let group_by = super::summaries::group_by();
    let what = (
        any::<i64>(),
        select(&[L2, Ip, Cosine, Hamming, Jaccard, Bm25]),
        vec(query_vector(), 0..4),
        0..=16_385_usize,
    );
    let how = (
        params,
        bound(),
        bound(),
        option::of(predicate()),
        option::of(group_by),
    );
    let spec = (what, how, timestamp(), ttl_cutoff()).prop_map(
        |(
            (field, metric, queries, top_k),
            (params, from, to, filter, group_by),
            at,
            ttl_before,
        )| SearchSpec {
            field: FieldId(field),
            metric,
            queries: queries.into(),
            top_k,
            params,
            within: DistanceRange { from, to },
            filter: filter.map(Arc::new),
            group_by,
            at,
            ttl_before,
            explain: None,
        },
    );
    (view(), segment_filter(), spec).prop_map(|(view, segment_filter, spec)| NodeSearch {
        view,
        segment_filter,
        spec: Arc::new(spec),
    })
}

fn pk() -> impl Strategy<Value = Pk> {
    prop_oneof![
        any::<i64>().prop_map(Pk::Int),
        any::<String>().prop_map(|s| Pk::Str(s.into())),
    ]
}

pub(crate) fn pk_list() -> impl Strategy<Value = PkList> {
    prop_oneof![
        vec(any::<i64>(), 0..9).prop_map(PkList::Int),
        vec(any::<String>(), 0..9)
            .prop_map(|v| PkList::Str(v.into_iter().map(Into::into).collect())),
    ]
}

pub(crate) fn query() -> impl Strategy<Value = NodeQuery> {
    let fields = vec(any::<i64>().prop_map(FieldId), 0..4);
    let spec = (
        option::of(predicate()),
        option::of(pk_list()),
        fields,
        option::of(any::<u32>()),
        option::of(pk()),
        timestamp(),
        ttl_cutoff(),
    );
    let spec = spec.prop_map(
        |(filter, keys, fields, limit, after, at, ttl_before)| QuerySpec {
            filter: filter.map(Arc::new),
            keys,
            fields,
            limit: limit.map(|limit| limit as usize),
            after,
            at,
            ttl_before,
            one_per_namespace: false,
        },
    );
    let query = (view(), segment_filter(), spec, option::of(any::<u64>()));
    query.prop_map(|(view, segment_filter, spec, bytes_max)| NodeQuery {
        view,
        segment_filter,
        spec: Arc::new(spec),
        bytes_max,
    })
}

/// Generates a reference to a fresh row if `in_memory`, and otherwise to a flushed row.
pub(crate) fn row_ref(in_memory: bool) -> impl Strategy<Value = RowRef> {
    any::<(i64, u32, u32)>().prop_map(move |(segment, row, shard)| RowRef {
        segment: SegmentId(segment),
        row: RowIdx(row),
        holder: if in_memory {
            Holder::StreamNode { shard }
        } else {
            Holder::QueryNode
        },
    })
}

pub(crate) fn fetch() -> impl Strategy<Value = NodeFetch> {
    let fields = vec(any::<i64>().prop_map(FieldId), 0..4);
    let rows = any::<bool>().prop_flat_map(|in_memory| vec(row_ref(in_memory), 0..9));
    (view(), rows, fields).prop_map(|(view, rows, fields)| NodeFetch {
        view,
        rows,
        fields,
        at: Timestamp::MAX,
    })
}

pub(crate) fn hits() -> impl Strategy<Value = HitLists> {
    any::<(bool, bool, bool)>().prop_flat_map(move |(int, grouped, in_memory)| {
        let row = row_ref(in_memory);
        let hit = (
            any::<f32>(),
            any::<i64>(),
            timestamp(),
            row,
            super::summaries::group(),
        );
        let hit = hit.prop_map(move |(distance, key, ts, row, group)| Hit {
            distance,
            rank: if key % 8 == 0 {
                distance.abs()
            } else {
                distance
            },
            exceeds_share: key % 3 == 0,
            pk: if int {
                Pk::Int(key)
            } else {
                Pk::Str(key.to_string().into())
            },
            ts,
            row,
            element: int.then_some(key as u32),
            group: grouped.then_some(group),
        });
        vec(vec(hit, 0..5), 0..4)
    })
}

fn batch() -> impl Strategy<Value = RecordBatch> {
    vec(
        (any::<i64>(), option::of(any::<String>()), any::<[f32; 3]>()),
        0..9,
    )
    .prop_map(|rows| {
        let keys: ArrayRef = Arc::new(Int64Array::from_iter_values(rows.iter().map(|r| r.0)));
        let texts: ArrayRef = Arc::new(rows.iter().map(|r| r.1.clone()).collect::<StringArray>());
        let elements = Float32Array::from_iter_values(rows.iter().flat_map(|r| r.2));
        let item = Arc::new(arrow_schema::Field::new(
            "item",
            elements.data_type().clone(),
            false,
        ));
        let vectors: ArrayRef =
            Arc::new(FixedSizeListArray::new(item, 3, Arc::new(elements), None));
        let columns = [
            ("id", keys, false),
            ("text", texts, true),
            ("vector", vectors, false),
        ];
        RecordBatch::try_from_iter_with_nullable(columns).unwrap()
    })
}

pub(crate) fn write() -> impl Strategy<Value = WriteRequest> {
    let part = (
        any::<u32>(),
        any::<i64>(),
        option::of(batch()),
        option::of(pk_list()),
    )
        .prop_map(|(shard, partition, rows, deletes)| WritePart {
            shard,
            partition: PartitionId(partition),
            updates: rows
                .clone()
                .filter(|_| shard % 2 == 0)
                .map(|rows| EncodedRows::encode(rows).unwrap()),
            rows: rows.map(|rows| EncodedRows::encode(rows).unwrap()),
            deletes,
        });
    (
        any::<i64>(),
        option::of(timestamp()),
        any::<Option<(u64, u64)>>(),
        vec(part, 0..4),
    )
        .prop_map(
            |(collection, unchanged_since, request, parts)| WriteRequest {
                name: None,
                collection: CollectionId(collection),
                unchanged_since,
                keeps_partition_keys: false,
                request,
                parts,
            },
        )
}

pub(crate) fn read_point() -> impl Strategy<Value = ReadPoint> {
    let shard = any::<(u32, u64, u64, u64)>().prop_map(|(shard, lsn, oldest, newest)| ShardPoint {
        shard,
        lsn: Lsn(lsn),
        oldest: ManifestVersion(oldest),
        newest: ManifestVersion(newest),
        flushed_in: newest.checked_sub(oldest).map(ManifestVersion),
    });
    (timestamp(), vec(shard, 0..4), any::<bool>()).prop_map(|(ts, shards, is_leased)| ReadPoint {
        ts,
        shards,
        is_leased,
    })
}

pub(crate) fn shard_choice() -> impl Strategy<Value = Shards> {
    any::<(i64, Option<Vec<u32>>)>().prop_map(|(collection, only)| Shards {
        collection: CollectionId(collection),
        only: only.map(Into::into),
    })
}

pub(crate) fn create_collection() -> impl Strategy<Value = CreateCollection> {
    any::<(String, String, u32, i32, Vec<(String, String)>, Option<u32>)>().prop_map(
        |(database, collection, shards, consistency, properties, key_partitions)| {
            CreateCollection {
                name: CollectionName {
                    database,
                    collection,
                },
                schema: schema(),
                shards,
                consistency,
                properties,
                key_partitions,
                must_be_new: shards.is_multiple_of(2),
            }
        },
    )
}

fn segments() -> impl Strategy<Value = Vec<SegmentId>> {
    vec(any::<i64>().prop_map(SegmentId), 0..4)
}

pub(crate) fn fresh_segments() -> impl Strategy<Value = Vec<FreshSegment>> {
    let segment = (
        any::<(i64, i64, u32, u64, u64, bool)>(),
        option::of(timestamp()),
    )
        .prop_map(
            |((id, partition, shard, rows, bytes, growing), oldest)| FreshSegment {
                id: SegmentId(id),
                partition: PartitionId(partition),
                shard,
                rows,
                bytes,
                growing,
                oldest,
            },
        );
    vec(segment, 0..4)
}

pub(crate) fn loaded_segments() -> impl Strategy<Value = Vec<LoadedSegment>> {
    let segment = any::<(i64, i64, u32, u64, u64, Vec<String>, Vec<String>)>().prop_map(
        |(id, partition, shard, rows, bytes, indexes, nodes)| LoadedSegment {
            id: SegmentId(id),
            partition: PartitionId(partition),
            shard,
            rows,
            bytes,
            indexes,
            nodes,
        },
    );
    vec(segment, 0..4)
}

fn shard_id() -> impl Strategy<Value = ShardId> {
    any::<(i64, u32)>().prop_map(|(collection, index)| ShardId {
        collection: CollectionId(collection),
        index,
    })
}

pub(crate) fn compaction_job() -> impl Strategy<Value = CompactionJob> {
    let times = (timestamp(), ttl_cutoff());
    (shard_id(), segments(), times, any::<u32>()).prop_map(
        |(shard, sources, (drop_deleted_before, expired_before), parts)| CompactionJob {
            parts,
            shard,
            sources,
            drop_deleted_before,
            expired_before,
            retires_sources: false,
            division: None,
            only_folds_updates: false,
        },
    )
}
