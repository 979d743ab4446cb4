//! Requests to segments, and their results.

use std::{
    collections::BTreeSet,
    ops::{Bound, Range},
    sync::Arc,
};

use arrow_array::RecordBatch;
use bytes::Bytes;
use holdfast_expr::{FieldAccess, PathStep, Predicate};
use holdfast_index::{
    DistanceRange, HnswLayout, HnswParams, IvfParams, QueryVector, RecallTarget, ScalarIndexKind,
    SparseScoring,
};
use holdfast_types::{
    CollectionSchema, FieldId, FileRole, IndexId, Metric, MinHashParams, Pk, PkList, RowIdx,
    SegmentId, TimeDeciles, Timestamp, TtlCutoff, columns, schema::TIMESTAMP_FIELD,
};

use crate::{Explanation, GroupCast, table::key_at};

/// A nearest-neighbour search over one vector field.
#[derive(Clone, Debug)]
pub struct SearchSpec {
    /// The vector field.
    pub field: FieldId,
    /// How vectors are compared. Must apply to the field's type.
    pub metric: Metric,
    /// The query vectors, all of the field's type and dimension. With a `MAX_SIM` metric each is a
    /// list: its vectors one after the other.
    pub queries: Arc<[QueryVector]>,
    /// Number of hits per query, offset included. With `group_by`, the number of groups.
    pub top_k: usize,
    /// Search-time settings.
    pub params: SearchParams,
    /// The range of distances that hits may have (smaller is closer).
    pub within: DistanceRange,
    /// The filter that hits must pass. `None` means all rows.
    pub filter: Option<Arc<Predicate>>,
    /// Groups hits by the value of a field.
    pub group_by: Option<GroupBy>,
    /// Only rows that are visible at this timestamp.
    pub at: Timestamp,
    /// The cutoff for the time to live. Expired rows are not returned.
    pub ttl_before: Option<TtlCutoff>,
    /// Collects each segment's work statistics, if the client asked for an explanation.
    pub explain: Option<Explanation>,
}

impl SearchSpec {
    /// Whether the segments of this search can use [`crate::Bounds`].
    #[must_use]
    pub fn shares_bounds(&self) -> bool {
        let is_dense = !matches!(
            self.queries.first(),
            Some(QueryVector::Sparse(_) | QueryVector::Binary(_))
        );
        is_dense && self.group_by.is_none() && !self.metric.is_max_sim()
    }

    /// This search for only some of its query vectors.
    #[must_use]
    pub fn with_queries(&self, queries: Range<usize>) -> Self {
        Self {
            queries: self.queries[queries].into(),
            ..self.clone()
        }
    }

    /// The cost of comparing this many rows with each query vector, in vector elements. `None` for
    /// searches whose cost does not follow from that.
    pub(crate) fn cost_of(&self, schema: &CollectionSchema, rows: usize) -> Option<u64> {
        /// The overhead per compared row, in vector elements.
        const PER_ROW: u64 = 32;
        /// The cost per hit, in vector elements.
        const PER_HIT: u64 = 1_024;
        let field = schema.field_by_id(self.field)?;
        let dim = field.dim.filter(|_| field.data_type.is_dense_vector())?;
        let per_query = rows as u64 * (u64::from(dim) + PER_ROW) + self.top_k as u64 * PER_HIT;
        let is_plain = self.group_by.is_none()
            && self.params.minhash.is_none()
            && self.within.from == Bound::Unbounded;
        is_plain.then(|| per_query.saturating_mul(self.queries.len() as u64))
    }
}

/// Search-time settings. An index ignores those that do not apply to it.
#[derive(Clone, Copy, Debug, PartialEq, Default)]
pub struct SearchParams {
    /// HNSW: beam width. `None` derives it from `top_k`. Without `nprobe`, an IVF index widens its
    /// search by the factor by which `ef` exceeds [`Self::EF_DEFAULT`].
    pub ef: Option<usize>,
    /// IVF index: minimum number of lists to scan. `None` derives it from the segment's number of
    /// lists.
    pub nprobe: Option<usize>,
    /// The recall target, for a graph without `ef` or an IVF index without `nprobe`. `None` means a
    /// fixed effort.
    pub recall: Option<f32>,
    /// Sparse: share of the query's entries to leave out, those with the smallest values. In
    /// `0.0..1.0`.
    pub drop_ratio_search: f32,
    /// Whether to compare all rows, even if there is an index.
    pub exact: bool,
    /// Whether even the distant segments of a divided shard are searched.
    pub visits_all: bool,
    /// Whether the caller merges the hits with those of other query-nodes, and then itself searches the
    /// segments again whose hits [exceed their share](Hit::exceeds_share).
    pub is_part: bool,
    /// Sparse: how rows are scored. For the metric BM25, with the average length of the texts; the
    /// values of a query are then the weights of its terms.
    pub scoring: SparseScoring,
    /// For the metric MHJACCARD: how signatures are divided into bands.
    pub minhash: Option<MinHashParams>,
    /// For the `MAX_SIM` metrics: how many candidates an index finds.
    pub max_sim: MaxSimParams,
}

/// The effort of a search by lists of vectors in an index. `None` means the default.
#[derive(Clone, Copy, Debug, PartialEq, Default)]
pub struct MaxSimParams {
    /// Each query vector retrieves `ann_ratio * top_k` neighbours, and at least `ef`.
    pub ann_ratio: Option<f32>,
    /// How many candidate rows get an exact score. By default, scoring continues until the hits are
    /// stable.
    pub candidates: Option<usize>,
}

impl SearchParams {
    /// The beam width without `ef` and `recall`, unless `top_k` is larger.
    pub const EF_DEFAULT: usize = 64;

    /// The neighbours that each query vector of a `MAX_SIM` search for `limit` hits retrieves first.
    #[must_use]
    pub fn max_sim_neighbours(&self, limit: usize) -> usize {
        const NEIGHBOURS_DEFAULT: usize = 128;
        const ANN_RATIO_DEFAULT: f32 = 3.0;
        let by_ratio = self.max_sim.ann_ratio.unwrap_or(ANN_RATIO_DEFAULT) * limit as f32;
        (by_ratio as usize).max(self.ef.unwrap_or(NEIGHBOURS_DEFAULT))
    }

    /// The recall target of an index for `limit` hits, if the search has one.
    pub(crate) fn target(&self, limit: usize) -> Option<RecallTarget> {
        self.recall.map(|recall| RecallTarget::new(recall, limit))
    }
}

/// Grouping of hits.
#[derive(Clone, Debug, PartialEq)]
pub struct GroupBy {
    /// The field, or the path in a JSON field, whose values are the groups.
    pub access: FieldAccess,
    /// Further fields to group by. If there are any, each group is a [`GroupValue::Tuple`].
    pub others: Vec<FieldAccess>,
    /// The type that the values of a JSON field must have.
    pub cast: Option<GroupCast>,
    /// Only rows of these groups are hits. Never empty.
    pub only: Option<Arc<BTreeSet<GroupValue>>>,
    /// Maximum number of hits per group, at least 1.
    pub group_size: usize,
    /// Whether to continue the search until every returned group is full, as far as there are
    /// enough rows.
    pub strict: bool,
}

impl GroupBy {
    /// Groups by the values of one field, without a cast.
    #[must_use]
    pub fn new(access: FieldAccess, group_size: usize, strict: bool) -> Self {
        Self {
            access,
            others: Vec::new(),
            cast: None,
            only: None,
            group_size,
            strict,
        }
    }

    /// All fields, in the order of the values of a group.
    pub fn accesses(&self) -> impl Iterator<Item = &FieldAccess> {
        std::iter::once(&self.access).chain(&self.others)
    }
}

/// The value that all rows of a group have. Rows without a value form one group.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum GroupValue {
    /// No value.
    Null,
    /// The value of a `Bool` field, or a JSON boolean.
    Bool(bool),
    /// The value of an integer field, or a JSON integer.
    Int(i64),
    /// The value of a `VarChar` field, or a JSON string.
    Str(Box<str>),
    /// JSON text of any other JSON value (fractions, lists, objects), or of the value of a float
    /// field.
    Json(Box<str>),
    /// The values of several fields.
    Tuple(Box<[GroupValue]>),
}

impl GroupValue {
    /// One value per field.
    #[must_use]
    pub fn values(&self) -> &[Self] {
        match self {
            Self::Tuple(values) => values,
            single => std::slice::from_ref(single),
        }
    }

    /// The memory that the value takes, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let held = match self {
            Self::Null | Self::Bool(_) | Self::Int(_) => 0,
            Self::Str(text) | Self::Json(text) => text.len() as u64,
            Self::Tuple(values) => values.iter().map(Self::bytes).sum(),
        };
        size_of::<Self>() as u64 + held
    }
}

/// A result of a search.
#[derive(Clone, Debug, PartialEq)]
pub struct Hit {
    /// Internal distance: smaller is closer.
    pub distance: f32,
    /// What decides whether the row is among the best: its distance, or more if its estimate was too far.
    /// See [`holdfast_index::RankedNeighbor`].
    pub rank: f32,
    /// Whether the row's segment was searched only for a share of the hits, and this hit exceeds that
    /// share. If the hit is still there once all are merged, the segment must be searched again alone.
    pub exceeds_share: bool,
    /// Primary key.
    pub pk: Pk,
    /// When the row was written.
    pub ts: Timestamp,
    /// Where the row is: enough to fetch its fields.
    pub row: RowRef,
    /// The position of the vector in the row's array: present iff the search is by element.
    pub element: Option<u32>,
    /// The row's group: present iff the search has `group_by`.
    pub group: Option<GroupValue>,
}

impl Hit {
    /// The primary key and element position, which identify the hit within a query and break ties
    /// between equal scores.
    #[must_use]
    pub fn identity(&self) -> (&Pk, Option<u32>) {
        (&self.pk, self.element)
    }
}

/// The address of a row. Valid as long as the segment exists, because row numbers never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RowRef {
    /// The segment.
    pub segment: SegmentId,
    /// The row's number in the segment.
    pub row: RowIdx,
    /// The kind of node that has the segment.
    pub holder: Holder,
}

/// Which node has a segment, and can fetch the fields of its rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Holder {
    /// A query-node: the segment is sealed.
    QueryNode,
    /// The stream-node that owns the channel of this shard: the segment is in its memory.
    StreamNode {
        /// The shard, from 0.
        shard: u32,
    },
}

/// A query for rows by filter or by key.
#[derive(Clone, Debug)]
pub struct QuerySpec {
    /// The filter that rows must pass. `None` means all rows.
    pub filter: Option<Arc<Predicate>>,
    /// Only rows with these keys. They are found without a scan.
    pub keys: Option<PkList>,
    /// Fields to return, in addition to the primary key and the timestamp.
    pub fields: Vec<FieldId>,
    /// Maximum number of rows. The rows with the smallest keys are returned.
    pub limit: Option<usize>,
    /// Only rows with a greater key than this.
    pub after: Option<Pk>,
    /// Whether each segment returns only the first matching row of a namespace. That is enough to
    /// list the namespaces.
    pub one_per_namespace: bool,
    /// Only rows that are visible at this timestamp.
    pub at: Timestamp,
    /// The cutoff for the time to live. Expired rows are not returned.
    pub ttl_before: Option<TtlCutoff>,
}

impl QuerySpec {
    /// The columns of the result: the primary key, the timestamp, then the requested fields.
    #[must_use]
    pub fn columns(&self, schema: &CollectionSchema) -> Vec<FieldId> {
        let mut columns = vec![schema.primary().id, TIMESTAMP_FIELD];
        for field in &self.fields {
            if !columns.contains(field) {
                columns.push(*field);
            }
        }
        columns
    }
}

/// A row that a query found. Its fields are read later, and only if it is returned.
#[derive(Clone, Debug, PartialEq)]
pub struct FoundRow {
    /// Primary key.
    pub key: Pk,
    /// When the row was written.
    pub ts: Timestamp,
    /// The row in its segment.
    pub row: RowIdx,
}

/// The result of a query: rows ordered by primary key, with the newest visible row of each key.
///
/// The columns are the primary key, `$ts`, then the requested fields in the requested order. The
/// primary key is not repeated. Columns are found by field id.
#[derive(Clone, Debug, PartialEq)]
pub struct Rows {
    /// The columns.
    pub batch: RecordBatch,
    /// Whether rows after the last one were left out because the result would be too large. A query
    /// for the keys after the last one returns them.
    pub is_cut: bool,
}

impl Rows {
    /// An empty result with the columns of `spec`.
    ///
    /// # Errors
    /// [`SegmentError::UnknownField`](crate::SegmentError::UnknownField) for a field that is not in
    /// the schema.
    pub fn none(spec: &QuerySpec, schema: &CollectionSchema) -> Result<Self, crate::SegmentError> {
        let primary = schema.primary();
        let mut fields = vec![columns::arrow_field(primary), columns::timestamp_field()];
        for id in spec.fields.iter().filter(|id| **id != primary.id) {
            let field = schema
                .field_by_id(*id)
                .ok_or(crate::SegmentError::UnknownField(*id))?;
            fields.push(columns::arrow_field(field));
        }
        Ok(Self {
            batch: RecordBatch::new_empty(arrow_schema::Schema::new(fields).into()),
            is_cut: false,
        })
    }

    /// Number of rows.
    #[must_use]
    pub fn len(&self) -> usize {
        self.batch.num_rows()
    }

    /// Whether there is no row.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The greatest key.
    ///
    /// # Errors
    /// `Internal` if the first column has no keys.
    pub fn last_key(&self) -> Result<Option<Pk>, crate::SegmentError> {
        let last = self.len().checked_sub(1);
        last.map(|last| key_at(&**self.batch.column(0), last))
            .transpose()
    }
}

/// One file of a segment.
#[derive(Clone, Debug)]
pub struct SegmentFile {
    /// What the file holds.
    pub role: FileRole,
    /// The file's name in error messages. For a new file, the name of its role; for a stored one,
    /// the caller's choice.
    pub name: String,
    /// The content, memory-mapped or owned. Not copied if its address is a multiple of 64.
    pub bytes: Bytes,
}

impl SegmentFile {
    /// A new file, which is named after its role.
    #[must_use]
    pub fn new(role: FileRole, bytes: Bytes) -> Self {
        Self {
            role,
            name: role.to_string(),
            bytes,
        }
    }
}

/// Statistics of a segment, for the manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentStats {
    /// Number of rows, deleted ones included.
    pub rows: u64,
    /// Total size of the files in bytes.
    pub bytes: u64,
    /// The files that have compressed columns, each with the bytes that this saves.
    pub saved_bytes: Vec<(FileRole, u64)>,
    /// Timestamp of the oldest row.
    pub min_ts: Timestamp,
    /// Timestamp of the newest row.
    pub max_ts: Timestamp,
    /// Smallest key.
    pub pk_min: Pk,
    /// Largest key.
    pub pk_max: Pk,
    /// Number of deleted rows in the Deletes file.
    pub deleted_rows: u64,
    /// The deciles of each `Timestamptz` field. Only known when the segment is written.
    pub times: Vec<TimeDeciles>,
    /// What the Updates file has, if there is one. Only known when the segment is written.
    pub updates: Option<crate::UpdateStats>,
}

/// A segment as files, ready to be stored.
#[derive(Clone, Debug)]
pub struct SegmentFiles {
    /// The Columns file, Vector files in schema order, the Keys file and the Deletes file.
    pub files: Vec<SegmentFile>,
    /// Statistics for the manifest. `None` if the segment has no rows: then `files` is empty, and
    /// there is nothing to store.
    pub stats: Option<SegmentStats>,
}

/// The type of the values in a JSON path index. Values of other types are not indexed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum JsonCast {
    /// `true` and `false`.
    Bool,
    /// Any number.
    Double,
    /// Strings.
    VarChar,
    /// The booleans in arrays.
    BoolArray,
    /// The numbers in arrays.
    DoubleArray,
    /// The strings in arrays.
    VarCharArray,
}

impl JsonCast {
    /// Returns the element type of an array cast, or `None` for a scalar cast.
    #[must_use]
    pub fn element(self) -> Option<Self> {
        match self {
            Self::Bool | Self::Double | Self::VarChar => None,
            Self::BoolArray => Some(Self::Bool),
            Self::DoubleArray => Some(Self::Double),
            Self::VarCharArray => Some(Self::VarChar),
        }
    }
}

/// How an index is built, or was built.
#[derive(Clone, Debug, PartialEq)]
pub enum IndexBuild {
    /// A graph over a dense vector field.
    Hnsw {
        /// How vectors are compared.
        metric: Metric,
        /// Build-time settings.
        params: HnswParams,
        /// How the graph is laid out in its file.
        layout: HnswLayout,
    },
    /// Lists around centroids, over a dense vector field.
    Ivf {
        /// How vectors are compared.
        metric: Metric,
        /// Build-time settings.
        params: IvfParams,
    },
    /// Inverted lists over a sparse vector field, for inner products.
    Sparse,
    /// Inverted lists over the output of a BM25 function.
    SparseBm25,
    /// Inverted lists over the bands of MinHash signatures.
    MinHash(MinHashParams),
    /// An R-tree over the bounds of geometries.
    RTree,
    /// An index over a scalar field, or over the elements of an array field.
    Scalar(ScalarIndexKind),
    /// The terms of a field with `enable_match`, with the rows and positions where they occur.
    Text,
    /// An index that finds candidates, for which the filter is then evaluated.
    Prefilter(crate::Prefilter),
    /// An index over the values at a path of a JSON field.
    JsonPath {
        /// The path below the field.
        path: Vec<PathStep>,
        /// The type of the indexed values.
        cast: JsonCast,
        /// The kind of index.
        kind: ScalarIndexKind,
    },
}

/// One index file of a segment.
#[derive(Clone, Debug)]
pub struct IndexFile {
    /// The id of the index definition in the catalog.
    pub index: IndexId,
    /// The indexed field.
    pub field: FieldId,
    /// The kind and parameters with which the index was built.
    pub build: IndexBuild,
    /// The file's name in error messages.
    pub name: String,
    /// The content, memory-mapped or owned.
    pub bytes: Bytes,
}
