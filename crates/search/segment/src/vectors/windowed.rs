//! Vectors that can't be used in place: those of a file that is read by ranges, and packed terms.
//!
//! Each operation reads the vectors that it needs into a small temporary column, and then runs the
//! same code as for a fully loaded column.

use std::{borrow::Cow, ops::Range, sync::Arc};

use arrow_array::{
    Array, ArrayRef, UInt32Array, cast::AsArray, new_empty_array, types::UInt32Type,
};
use holdfast_index::{
    AllowedRows, BitSet, Cancel, ListQuery, MissingBlocks, Neighbor, QueryVector, RangedFile,
    SparseScoring, TermStatistics, exact_distances, sparse_distances,
};
use holdfast_types::{FieldSchema, Metric, columns};

use super::{Lists, StoredVectors, VectorColumn, array_bytes};
use crate::{
    SearchSpec, SegmentError,
    compression::terms,
    error::all,
    file::{
        blocks::damaged,
        ranged::{ArrayLayout, RangedArrow, runs_of},
    },
    sparse_column,
    write::ROW_COLUMN,
};

/// About this many bytes of vectors are in memory at a time.
const WINDOW_BYTES: usize = 1 << 20;

/// The file of a vector field.
#[derive(Debug)]
pub(super) struct WindowedVectors {
    file: Arc<VectorFile>,
    /// The positions in the file of the vectors that this column has.
    positions: Range<usize>,
    /// The field's schema. For an array of vectors, the schema of its elements.
    field: FieldSchema,
}

#[derive(Debug)]
enum VectorFile {
    Ranged {
        file: RangedArrow,
        /// The index of the vector column in the file's only record batch.
        column: usize,
        is_packed: bool,
    },
    /// A mapped file with packed terms.
    Packed { name: String, values: ArrayRef },
}

impl VectorFile {
    fn name(&self) -> &str {
        match self {
            Self::Ranged { file, .. } => file.name(),
            Self::Packed { name, .. } => name,
        }
    }

    /// The file and the place of its vectors, if it is read by ranges.
    fn ranged(&self) -> Option<(&RangedArrow, &ArrayLayout)> {
        let Self::Ranged { file, column, .. } = self else {
            return None;
        };
        Some((file, vector_layout(file, *column)))
    }

    /// The number of vectors, and their bytes in the file.
    fn size(&self) -> (usize, usize) {
        match self {
            Self::Packed { values, .. } => (values.len(), array_bytes(&**values)),
            Self::Ranged { file, column, .. } => {
                let layout = vector_layout(file, *column);
                (layout.len(), layout.bytes())
            }
        }
    }

    /// Reads the position ranges `runs`, concatenated into one array of plain vectors.
    fn read(&self, runs: &[Range<usize>]) -> Result<ArrayRef, SegmentError> {
        match self {
            Self::Packed { values, .. } => self.unpack(&**values, runs.iter().cloned().flatten()),
            Self::Ranged {
                file,
                column,
                is_packed,
            } => {
                let values = file.read(vector_layout(file, *column), runs)?;
                if *is_packed {
                    return self.unpack(&*values, 0..values.len());
                }
                Ok(values)
            }
        }
    }

    fn unpack(
        &self,
        values: &dyn Array,
        rows: impl Iterator<Item = usize>,
    ) -> Result<ArrayRef, SegmentError> {
        let packed_in = Some(self.name());
        let from = [StoredVectors { values, packed_in }];
        sparse_column::rewrite(None, &from, rows.map(|row| (0, row)), false, &Cancel::new())
    }
}

/// Where the vectors of a column are. For arrays of vectors, their elements.
fn vector_layout(file: &RangedArrow, column: usize) -> &ArrayLayout {
    let column = &file.batches[0].columns[column];
    column.elements().unwrap_or(column)
}

impl WindowedVectors {
    /// See [`VectorColumn::stored`].
    pub(super) fn stored(&self) -> StoredVectors<'_> {
        match &*self.file {
            VectorFile::Packed { name, values } if values.len() == self.len() => StoredVectors {
                values: &**values,
                packed_in: Some(name),
            },
            file => panic!("{} was not opened as a whole", file.name()),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.positions.len()
    }

    /// The vectors at these positions.
    pub(super) fn slice(&self, positions: Range<usize>) -> Self {
        Self {
            file: Arc::clone(&self.file),
            positions: self.in_file(positions),
            field: self.field.clone(),
        }
    }

    fn in_file(&self, positions: Range<usize>) -> Range<usize> {
        self.positions.start + positions.start..self.positions.start + positions.end
    }

    /// The blocks that are read first for the vectors at these positions.
    fn blocks_of(&self, positions: Range<usize>) -> MissingBlocks {
        match self.file.ranged() {
            Some((file, layout)) if positions.len() == layout.len() => file.blocks_of(layout),
            Some((file, layout)) => file.blocks_of_rows(layout, self.in_file(positions)),
            None => MissingBlocks::default(),
        }
    }

    /// As [`VectorColumn::term_statistics`], but with positions in place of rows.
    pub(super) fn term_statistics(
        &self,
        terms: &[u32],
        visible: Option<&BitSet>,
        cancel: &Cancel,
    ) -> Result<TermStatistics, SegmentError> {
        let positions: Vec<u32> = (0..self.len() as u32)
            .filter(|at| visible.is_none_or(|bits| bits.get(*at as usize)))
            .collect();
        let mut sum = TermStatistics::of_no_rows(terms.len());
        for part in self.in_windows(&positions, |_, vectors| {
            vectors.term_statistics(terms, None, cancel)
        })? {
            sum.add(&part);
        }
        Ok(sum)
    }

    /// Reads the position ranges `runs`, concatenated into one array.
    pub(super) fn read_runs(&self, runs: &[Range<usize>]) -> Result<ArrayRef, SegmentError> {
        let runs: Vec<_> = runs.iter().map(|run| self.in_file(run.clone())).collect();
        self.file.read(&runs)
    }

    /// The number of vectors that take about this many bytes.
    fn vectors_in(&self, bytes: usize) -> usize {
        let (vectors, all_bytes) = self.file.size();
        let each = all_bytes / vectors.max(1);
        (bytes / each.max(1)).max(1)
    }

    /// A column with the vectors at these positions. `rows` and `len` are as in [`VectorColumn`].
    pub(super) fn read(
        &self,
        positions: &[u32],
        rows: Option<UInt32Array>,
        len: usize,
    ) -> Result<VectorColumn, SegmentError> {
        let runs = runs_of(positions.iter().map(|at| *at as usize));
        let values = self.read_runs(&runs)?;
        let column = VectorColumn::new(&self.field, values, rows, len);
        column.map_err(|e| damaged(self.file.name(), 0, e.to_string()).into())
    }

    /// Splits `positions` into windows, and calls `work` with each window and its vectors.
    pub(super) fn in_windows<T>(
        &self,
        positions: &[u32],
        work: impl Fn(&[u32], &VectorColumn) -> Result<T, SegmentError>,
    ) -> Result<Vec<T>, SegmentError> {
        let windows = positions.chunks(self.vectors_in(WINDOW_BYTES));
        all(windows.map(|window| work(window, &self.read(window, None, window.len())?)))
    }

    /// The allowed positions, ascending.
    pub(super) fn positions_in(&self, allow: AllowedRows<'_>) -> Vec<u32> {
        match allow {
            AllowedRows::All => (0..self.len() as u32).collect(),
            AllowedRows::Bits(bits) => bits.ones().map(|at| at as u32).collect(),
        }
    }

    /// As [`VectorColumn::nearest`], but with positions in place of rows.
    pub(super) fn nearest(
        &self,
        query: &QueryVector,
        spec: &SearchSpec,
        allow: AllowedRows<'_>,
        k: usize,
        cancel: &Cancel,
    ) -> Result<Vec<Neighbor>, SegmentError> {
        let found = self.in_windows(&self.positions_in(allow), |window, vectors| {
            let mut found = vectors.nearest(query, spec, AllowedRows::All, k, cancel)?;
            for neighbor in &mut found {
                neighbor.row = window[neighbor.row as usize];
            }
            Ok(found)
        });
        let mut found = found?.concat();
        found.sort_unstable();
        found.truncate(k);
        Ok(found)
    }

    /// As [`super::gather`], for the column of these vectors.
    pub(super) fn gather(
        &self,
        column: &VectorColumn,
        rows: &[u32],
    ) -> Result<ArrayRef, SegmentError> {
        let places: Vec<u32> = (0..rows.len() as u32).collect();
        let with_vector = places.iter().zip(rows);
        let with_vector = with_vector.filter_map(|(at, row)| Some((*at, column.position(*row)?)));
        let (present, positions): (Vec<u32>, Vec<u32>) = with_vector.unzip();
        let read = self.read(&positions, Some(present.into()), rows.len())?;
        super::gather(&self.field, &[(0, &read)], &places)
    }
}

impl VectorColumn {
    /// Opens the file of a field, for a segment with `len` rows. Only the row numbers of a nullable
    /// field, or the offsets of arrays, are kept in memory.
    pub(crate) fn open_by_ranges(
        field: &FieldSchema,
        file: &Arc<dyn RangedFile>,
        len: usize,
    ) -> Result<Self, SegmentError> {
        let file = RangedArrow::open(file)?;
        let bad = |problem: String| SegmentError::from(damaged(file.name(), 0, problem));
        let [batch] = &file.batches[..] else {
            let count = file.batches.len();
            return Err(bad(format!("{count} record batches instead of one")));
        };
        let column = columns::position(&file.schema, field.id)
            .ok_or_else(|| bad(format!("field {} has no column", field.name)))?;
        let rows = match file.schema.column_with_name(ROW_COLUMN) {
            None => None,
            Some((at, _)) => {
                let rows = file.read(&batch.columns[at], std::slice::from_ref(&(0..batch.rows)))?;
                let rows = rows.as_primitive_opt::<UInt32Type>().cloned();
                Some(rows.ok_or_else(|| bad(format!("{ROW_COLUMN} is not UInt32")))?)
            }
        };
        let layout = &batch.columns[column];
        let is_packed = terms::is_packed(file.name(), file.schema.field(column), field)?;
        // Start with an empty column, so that its type is checked.
        let none = new_empty_array(layout.data_type());
        let empty = super::check_rows(rows.as_ref(), batch.rows, len)
            .and_then(|()| Self::from_rows(field, &none))
            .map_err(|e| bad(e.to_string()))?;
        let lists = match (file.lists(layout)?, layout.elements()) {
            (Some((offsets, nulls)), Some(elements)) => {
                let lists = Lists::new(&offsets, nulls.as_ref()).map_err(|e| bad(e.to_string()))?;
                if rows.is_some() || lists.element_count() != elements.len() {
                    return Err(bad("the rows do not have exactly the vectors".to_owned()));
                }
                Some(lists)
            }
            _ => None,
        };
        let (field, len) = match &lists {
            Some(lists) => (field.element(), lists.element_count()),
            None => (field.clone(), len),
        };
        let windowed = WindowedVectors {
            positions: 0..layout.elements().unwrap_or(layout).len(),
            file: Arc::new(VectorFile::Ranged {
                file,
                column,
                is_packed,
            }),
            field,
        };
        Ok(Self {
            rows,
            len,
            windowed: Some(Arc::new(windowed)),
            lists,
            ..empty
        })
    }

    /// Creates a column from the packed terms in a mapped file. `rows` and `len` are as in
    /// [`Self::new`].
    pub(crate) fn packed(
        field: &FieldSchema,
        (name, values): (&str, ArrayRef),
        rows: Option<UInt32Array>,
        len: usize,
    ) -> Result<Self, SegmentError> {
        super::check_rows(rows.as_ref(), values.len(), len)?;
        // Start with an empty column, so that its type is checked.
        let empty = Self::from_rows(field, &new_empty_array(values.data_type()))?;
        let name = name.to_owned();
        let windowed = WindowedVectors {
            positions: 0..values.len(),
            file: Arc::new(VectorFile::Packed { name, values }),
            field: field.clone(),
        };
        Ok(Self {
            rows,
            len,
            windowed: Some(Arc::new(windowed)),
            ..empty
        })
    }

    /// The column with all its vectors in memory, so that it has [`Self::data`].
    pub(crate) fn loaded(&self) -> Result<Cow<'_, Self>, SegmentError> {
        let Some(windowed) = &self.windowed else {
            return Ok(Cow::Borrowed(self));
        };
        let values = windowed.read_runs(std::slice::from_ref(&(0..windowed.len())))?;
        Self::new(&windowed.field, values, self.rows.clone(), self.len).map(Cow::Owned)
    }

    /// Whether the vectors are read in windows. Then there is no [`Self::data`].
    pub(crate) fn is_windowed(&self) -> bool {
        self.windowed.is_some()
    }

    /// Memory that a column which is read by ranges takes, in bytes. Otherwise 0.
    pub(crate) fn ranged_memory_bytes(&self) -> usize {
        let ranged = self.windowed.as_ref().and_then(|it| it.file.ranged());
        ranged.map_or(0, |(file, _)| file.memory_bytes() + self.bytes())
    }

    /// The exact distances of the dense vectors at these positions.
    pub(crate) fn distances(
        &self,
        query: &QueryVector,
        metric: Metric,
        positions: &[u32],
    ) -> Result<Vec<f32>, SegmentError> {
        let Some(windowed) = &self.windowed else {
            return Ok(exact_distances(&self.data()?, query, metric, positions));
        };
        let distances = windowed.in_windows(positions, |window, vectors| {
            let each: Vec<u32> = (0..window.len() as u32).collect();
            vectors.distances(query, metric, &each)
        });
        Ok(distances?.concat())
    }

    /// The exact distances of the sparse vectors at these positions.
    pub(crate) fn sparse_distances(
        &self,
        query: &[(u32, f32)],
        scoring: SparseScoring,
        positions: &[u32],
    ) -> Result<Vec<f32>, SegmentError> {
        let Some(windowed) = &self.windowed else {
            let rows = sparse_column::rows(&*self.values)?;
            return Ok(sparse_distances(&rows, query, scoring, positions));
        };
        let distances = windowed.in_windows(positions, |window, vectors| {
            let each: Vec<u32> = (0..window.len() as u32).collect();
            vectors.sparse_distances(query, scoring, &each)
        });
        Ok(distances?.concat())
    }

    /// The exact distances of lists, each of which is a range of positions.
    pub(crate) fn list_distances(
        &self,
        query: &ListQuery,
        lists: &[Range<usize>],
        cancel: &Cancel,
    ) -> Result<Vec<f32>, SegmentError> {
        let Some(windowed) = &self.windowed else {
            return Ok(query.distances(&self.data()?, lists, cancel)?);
        };
        let distances = all(lists.iter().map(|list| {
            let positions: Vec<u32> = list.clone().map(|at| at as u32).collect();
            let vectors = windowed.read(&positions, None, list.len())?;
            vectors.list_distances(query, std::slice::from_ref(&(0..list.len())), cancel)
        }));
        Ok(distances?.concat())
    }

    /// The blocks of all vectors. Empty unless the column is read by ranges.
    pub(crate) fn blocks(&self) -> MissingBlocks {
        let windowed = self.windowed.as_ref();
        windowed.map_or_else(MissingBlocks::default, |it| it.blocks_of(0..it.len()))
    }

    /// The blocks with the dense vector of a row. Empty unless the column is read by ranges.
    pub(crate) fn blocks_of_row(&self, row: u32) -> MissingBlocks {
        match (&self.windowed, self.position(row).map(|at| at as usize)) {
            (Some(windowed), Some(at)) => windowed.blocks_of(at..at + 1),
            _ => MissingBlocks::default(),
        }
    }

    /// The blocks with a segment row's vector, or array of vectors. Empty unless the column is read
    /// by ranges.
    pub(crate) fn blocks_of_value(&self, row: u32) -> MissingBlocks {
        match (&self.windowed, self.lists()) {
            (Some(windowed), Some(lists)) => {
                let elements = lists.get(row as usize).unwrap_or_default();
                windowed.blocks_of(elements)
            }
            _ => self.blocks_of_row(row),
        }
    }

    /// Divides the rows into ranges whose vectors take about `bytes` each. Empty unless the column
    /// is read by ranges.
    pub(crate) fn parts(&self, bytes: usize) -> Vec<Range<usize>> {
        let Some(windowed) = (self.windowed.as_ref()).filter(|it| it.file.ranged().is_some())
        else {
            return Vec::new();
        };
        let rows = windowed.vectors_in(bytes);
        let starts = (0..self.len).step_by(rows);
        starts.map(|at| at..self.len.min(at + rows)).collect()
    }
}
