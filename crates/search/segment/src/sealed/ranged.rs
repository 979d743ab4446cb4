//! Segments that are read by ranges: what is read to open them, and how reads are divided.
//!
//! Only keys, deletes and non-IVF indexes must be loaded whole. Any read of such a segment may fail
//! with [`SegmentError::Missing`], and succeeds after a few rounds of fetching. Results are the
//! same as for a fully loaded segment.

use std::{ops::Range, sync::Arc};

use holdfast_index::{IvfIndex, MissingBlocks, RangedFile};
use holdfast_types::{CollectionSchema, FieldId, IndexId, Metric, RowIdx, schema::TIMESTAMP_FIELD};

use super::{Candidates, SealedSegment, indexes::OpenIndex, scalars::Scalars};
use crate::{
    SearchSpec, SegmentError,
    compression::CompressedColumns,
    error::{all, both},
    file::{blocks::damaged, ranged::RangedArrow},
    vectors::VectorColumn,
};

/// The files of a segment that are read by ranges.
#[derive(Clone, Debug)]
pub struct RangedFiles {
    /// The Columns file.
    pub columns: Arc<dyn RangedFile>,
    /// The Vector files, except for fields that have a graph or inverted lists.
    pub vectors: Vec<(FieldId, Arc<dyn RangedFile>)>,
    /// IVF indexes.
    pub indexes: Vec<RangedIndex>,
}

/// An IVF index that is read by ranges.
#[derive(Clone, Debug)]
pub struct RangedIndex {
    /// The id of the index definition in the catalog.
    pub index: IndexId,
    /// The indexed field.
    pub field: FieldId,
    /// The metric that the index was built for.
    pub metric: Metric,
    /// The file.
    pub file: Arc<dyn RangedFile>,
}

/// The verified headers and footers of [`RangedFiles`], for [`SealedSegment::open_by_ranges`].
#[derive(Debug)]
pub struct Heads {
    pub(super) columns: RangedArrow,
    pub(super) compressed: CompressedColumns,
    pub(super) rows: usize,
    pub(super) vectors: Vec<(FieldId, VectorColumn)>,
    pub(super) indexes: Vec<(RangedIndex, IvfIndex)>,
}

impl RangedFiles {
    /// Reads the headers and footers of a segment with this number of rows. That takes two rounds, or
    /// three with nullable vectors.
    ///
    /// # Errors
    /// [`SegmentError::Missing`]; [`SegmentError::Damaged`].
    pub fn heads(&self, schema: &CollectionSchema, rows: usize) -> Result<Heads, SegmentError> {
        let vectors = all(self.vectors.iter().map(|(id, file)| {
            let field = schema.field_by_id(*id);
            let field = field.ok_or(SegmentError::UnknownField(*id))?;
            Ok((*id, VectorColumn::open_by_ranges(field, file, rows)?))
        }));
        let indexes = self.indexes.iter();
        let indexes = all(indexes.map(|i| Ok((i.clone(), IvfIndex::open_by_ranges(&i.file)?))));
        let columns = RangedArrow::open(&self.columns);
        let (columns, (vectors, indexes)) = both(columns, both(vectors, indexes))?;
        let bad = |problem| damaged(self.columns.name(), 0, problem);
        let compressed = CompressedColumns::open(columns.name(), &columns.schema, schema)?;
        let found = super::scalars::check_ranged(schema, &columns, &compressed).map_err(bad)?;
        if found != rows {
            return Err(bad(format!("the file has {found} rows, not {rows}")).into());
        }
        Ok(Heads {
            columns,
            compressed,
            rows,
            vectors,
            indexes,
        })
    }
}

impl SealedSegment {
    /// Whether reads may fail with [`SegmentError::Missing`].
    #[must_use]
    pub fn is_read_by_ranges(&self) -> bool {
        self.core.scalars.is_ranged()
    }

    /// Splits a scan of vectors that are read by ranges into row ranges of about `bytes`
    /// each, for [`Self::search_part`]. Empty for any other search.
    #[must_use]
    pub fn parts_of_search(&self, spec: &SearchSpec, bytes: usize) -> Vec<Range<usize>> {
        let metric = spec.metric.of_vectors();
        let is_usable = |index: &Arc<OpenIndex>| index.vectors(spec.field, metric).is_some();
        let is_scan = spec.params.exact || !self.indexes.iter().any(is_usable);
        match self.core.vectors(spec.field) {
            Ok(column) if is_scan && spec.group_by.is_none() => column.parts(bytes),
            _ => Vec::new(),
        }
    }

    /// Returns the blocks that [`Self::fetch`] reads first for `rows`, which must exist.
    #[must_use]
    pub fn blocks_of_rows(&self, rows: &[RowIdx], fields: &[FieldId]) -> MissingBlocks {
        let core = &*self.core;
        let primary = self.schema().primary().id;
        let mut blocks = MissingBlocks::default();
        for &field in fields.iter().filter(|field| **field != primary) {
            let vectors = core.vectors(field).ok();
            for row in rows {
                blocks.add(match vectors {
                    Some(column) => column.blocks_of_value(row.0),
                    None => core.scalars.blocks_of_row(field, row.0),
                });
            }
        }
        blocks
            .0
            .dedup_by(|a, b| a.1 == b.1 && Arc::ptr_eq(&a.0, &b.0));
        blocks
    }

    /// Returns all blocks of the fields `columns`, and of the IVF lists over the fields `indexes`.
    /// Mapped files contribute no blocks.
    #[must_use]
    pub fn blocks_of_fields(&self, columns: &[FieldId], indexes: &[FieldId]) -> MissingBlocks {
        let mut blocks = MissingBlocks::default();
        for &field in columns {
            blocks.add(match self.core.vectors(field) {
                Ok(vectors) => vectors.blocks(),
                Err(_) => self.core.scalars.blocks_of(field),
            });
        }
        // Every hit and every row of a query has a timestamp.
        if !columns.is_empty() {
            blocks.add(self.core.scalars.blocks_of(TIMESTAMP_FIELD));
        }
        let ivf = self.indexes.iter().filter_map(|index| index.ivf());
        for (_, lists) in ivf.filter(|(field, _)| indexes.contains(field)) {
            blocks.add(lists.blocks_of_lists());
        }
        blocks
    }

    /// Memory of the headers and footers, in bytes.
    pub(super) fn head_bytes(&self) -> usize {
        let Scalars::Ranged(columns) = &self.core.scalars else {
            return 0;
        };
        let vectors = self.core.vectors.iter();
        let vectors = vectors.map(|(_, column)| column.ranged_memory_bytes());
        let indexes = self.indexes.iter().filter_map(|index| index.ivf());
        let indexes = indexes.map(|(_, lists)| lists.memory_bytes());
        columns.memory_bytes() + vectors.chain(indexes).sum::<usize>()
    }
}

impl Candidates {
    /// Returns the candidates of one query vector, with the work counters reset.
    #[must_use]
    pub fn of_query(&self, query: usize) -> Self {
        let mut work = self.work;
        (work.distances, work.time) = Default::default();
        Self {
            lists: vec![self.lists[query].clone()],
            work,
        }
    }
}

/// The blocks with the timestamps of the likeliest hits of a query vector. If they are fetched along
/// with the vectors, the hits mostly need no further round.
#[must_use]
pub fn blocks_of_likely_hits<'a>(
    segments: impl Iterator<Item = (&'a SealedSegment, &'a Candidates)>,
    query: usize,
    spec: &SearchSpec,
) -> MissingBlocks {
    let mut rows: Vec<(f32, &SealedSegment, u32)> = Vec::new();
    for (segment, candidates) in segments {
        let list = &candidates.lists[query];
        rows.extend(
            list.compared
                .iter()
                .map(|x| (x.rank, segment, x.neighbor.row)),
        );
        rows.extend(list.estimated.iter().map(|x| (x.distance, segment, x.row)));
    }
    rows.sort_unstable_by(|a, b| a.0.total_cmp(&b.0));
    let mut blocks = MissingBlocks::default();
    for (_, segment, number) in rows.into_iter().take(spec.top_k.saturating_mul(3)) {
        let (row, _) = segment.numbering(spec).place(number);
        blocks.add(segment.core.scalars.blocks_of_row(TIMESTAMP_FIELD, row));
    }
    blocks
}
