//! The vectors of one field: a column without nulls, and the numbers of its rows.

mod codes;
pub(crate) mod lists;
mod signs;
mod windowed;

use std::{borrow::Cow, ops::Range, sync::Arc};

use arrow_array::{
    Array, ArrayRef, BooleanArray, FixedSizeBinaryArray, FixedSizeListArray, Float16Array,
    Float32Array, Int8Array, UInt32Array, new_null_array,
};
use arrow_buffer::{BooleanBuffer, Buffer, NullBuffer, ScalarBuffer};
use arrow_schema::DataType as Arrow;
use arrow_select::{interleave::interleave, take::take};
use half::{bf16, slice::HalfBitsSliceExt};
use holdfast_index::{
    AllowedRows, BitSet, Cancel, IvfIndex, Neighbor, QueryVector, SignCodes, SparseIndex,
    TermStatistics, VectorData, flat_search, flat_search_batch, flat_sparse_search,
    flat_term_statistics, has_sign_codes,
};
use holdfast_types::{FieldSchema, VectorType, columns};
use roaring::RoaringBitmap;

use self::windowed::WindowedVectors;
pub(crate) use self::{
    codes::LazyCodes,
    lists::Lists,
    signs::{ColumnScan, UNDERIVED_COST},
};
use crate::{SearchSpec, SegmentError, fields::downcast, minhash::Signatures, sparse_column};

/// The vectors of consecutive rows of a segment. A *position* is the number of a vector, not
/// counting nulls. A *row* is the number of a row, counting nulls.
///
/// For an array of vectors, positions and rows are both the numbers of the elements of all arrays,
/// and [`Self::lists`] has the rows of the segment.
#[derive(Clone, Debug)]
pub(crate) struct VectorColumn {
    data_type: VectorType,
    dim: usize,
    /// The row of each position, ascending. `None` if every row has a vector.
    rows: Option<UInt32Array>,
    /// One vector per position, without nulls. Empty if the vectors are read in windows.
    values: ArrayRef,
    /// The stored vectors, if they can't be used in place: they are read by ranges, or are packed terms.
    windowed: Option<Arc<WindowedVectors>>,
    /// For bfloat16, the values as 16-bit numbers, because Arrow has no such type and stores bytes.
    bits: Option<ScalarBuffer<u16>>,
    /// Number of rows, null ones included.
    len: usize,
    /// Each row's range of elements, if the field is an array of vectors.
    lists: Option<Lists>,
    /// The 1-bit codes by which scans rule out rows, with or without an index. `None` for vectors
    /// that have none, and in a slice, which lasts only for one read. Vectors that are read by ranges keep
    /// only their encoder here.
    signs: Option<SignCodes>,
}

/// The vectors of a column that is in memory or mapped, without nulls.
#[derive(Clone, Copy)]
pub(crate) struct StoredVectors<'a> {
    pub(crate) values: &'a dyn Array,
    /// The name of the file, if the values are packed terms.
    pub(crate) packed_in: Option<&'a str>,
}

impl VectorColumn {
    /// Converts an Arrow column that has a vector or null for each row. Copies only if there are
    /// nulls.
    pub(crate) fn from_rows(field: &FieldSchema, column: &ArrayRef) -> Result<Self, SegmentError> {
        if field.data_type.is_vector_array() {
            return lists::from_rows(field, column);
        }
        let len = column.len();
        if column.null_count() == 0 {
            return Self::new(field, column.clone(), None, len);
        }
        let rows: UInt32Array = (0..len)
            .filter(|row| column.is_valid(*row))
            .map(|row| row as u32)
            .collect::<Vec<u32>>()
            .into();
        let values = take(column, &rows, None)?;
        Self::new(field, values, Some(rows), len)
    }

    /// A column of `len` rows that are all null.
    pub(crate) fn all_null(field: &FieldSchema, len: usize) -> Result<Self, SegmentError> {
        if field.data_type.is_vector_array() {
            return lists::from_rows(field, &new_null_array(&columns::arrow_type(field), len));
        }
        let values = new_null_array(&columns::arrow_type(field), 0);
        Self::new(
            field,
            values,
            Some(UInt32Array::from(Vec::<u32>::new())),
            len,
        )
    }

    /// Creates a column from non-null vectors and their row numbers, which must be ascending and
    /// below `len`.
    pub(crate) fn new(
        field: &FieldSchema,
        values: ArrayRef,
        rows: Option<UInt32Array>,
        len: usize,
    ) -> Result<Self, SegmentError> {
        let wrong = |problem: String| Err(SegmentError::Internal(problem));
        let Some(data_type) = field.data_type.vector() else {
            return wrong(format!("{} is not a vector type", field.data_type));
        };
        let is_type = match values.data_type() {
            Arrow::LargeBinary => data_type == VectorType::Sparse,
            other => *other == columns::arrow_type(field),
        };
        if !is_type || values.null_count() > 0 {
            return wrong(format!(
                "vectors of field {} are {} with {} nulls",
                field.id,
                values.data_type(),
                values.null_count()
            ));
        }
        check_rows(rows.as_ref(), values.len(), len)?;
        let dim = field.dim.unwrap_or(0) as usize;
        let column = Self {
            data_type,
            dim,
            bits: half_bits(data_type, &*values)?,
            rows,
            values,
            windowed: None,
            len,
            lists: None,
            signs: has_sign_codes(data_type, dim).then(SignCodes::default),
        };
        // Validate the column once here, instead of failing in each search.
        if let VectorData::Sparse(rows) = column.data()? {
            rows.check()
                .map_err(|e| SegmentError::Internal(e.to_string()))?;
        }
        Ok(column)
    }

    /// Number of rows, null ones included.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// For an array of vectors, the elements of each row of the segment.
    pub(crate) fn lists(&self) -> Option<&Lists> {
        self.lists.as_ref()
    }

    /// The vectors of adjacent rows of the segment, numbered from the first of them. They are not copied.
    pub(crate) fn slice(&self, rows: Range<usize>) -> Result<Self, SegmentError> {
        let (lists, rows) = match self.lists() {
            Some(lists) => {
                let (lists, elements) = lists.slice(rows)?;
                (Some(lists), elements)
            }
            None => (None, rows),
        };
        let position = |row| {
            self.rows()
                .map_or(row, |all| all.partition_point(|it| (*it as usize) < row))
        };
        let positions = position(rows.start)..position(rows.end);
        let in_memory = if self.is_windowed() {
            0..0
        } else {
            positions.clone()
        };
        let own_rows = |all: &[u32]| {
            UInt32Array::from_iter_values(
                all[positions.clone()]
                    .iter()
                    .map(|row| row - rows.start as u32),
            )
        };
        Ok(Self {
            data_type: self.data_type,
            dim: self.dim,
            rows: self.rows().map(own_rows),
            values: self.values.slice(in_memory.start, in_memory.len()),
            bits: self
                .bits
                .as_ref()
                .map(|bits| bits.slice(in_memory.start * self.dim, in_memory.len() * self.dim)),
            windowed: self
                .windowed
                .as_ref()
                .map(|windowed| Arc::new(windowed.slice(positions))),
            len: rows.len(),
            lists,
            signs: None,
        })
    }

    /// Number of vectors.
    pub(crate) fn positions(&self) -> usize {
        let windowed = self.windowed.as_ref();
        windowed.map_or(self.values.len(), |windowed| windowed.len())
    }

    /// Whether an IVF index can be searched with these vectors.
    pub(crate) fn fits(&self, index: &IvfIndex) -> bool {
        index.fits_vectors(self.positions(), self.dim, self.data_type)
    }

    /// Whether inverted lists can be searched with these vectors.
    pub(crate) fn fits_sparse(&self, index: &SparseIndex) -> bool {
        self.data_type == VectorType::Sparse && self.positions() == index.len()
    }

    /// The row of each position. `None` if the two are the same.
    pub(crate) fn rows(&self) -> Option<&[u32]> {
        self.rows.as_ref().map(|rows| &rows.values()[..])
    }

    /// The vectors without nulls.
    ///
    /// # Panics
    /// If the vectors are read in windows.
    pub(crate) fn values(&self) -> &ArrayRef {
        assert!(!self.is_windowed(), "the vectors are read in windows");
        &self.values
    }

    /// The vectors without nulls, as they are stored.
    ///
    /// # Panics
    /// If the vectors are read by ranges, or are a slice of packed terms.
    pub(crate) fn stored(&self) -> StoredVectors<'_> {
        match &self.windowed {
            Some(windowed) => windowed.stored(),
            None => StoredVectors {
                values: &*self.values,
                packed_in: None,
            },
        }
    }

    /// The position of a row's vector, if it has one.
    pub(crate) fn position(&self, row: u32) -> Option<u32> {
        match self.rows() {
            None => Some(row),
            Some(rows) => rows.binary_search(&row).ok().map(|i| i as u32),
        }
    }

    /// The rows of the segment that are null.
    pub(crate) fn null_rows(&self) -> RoaringBitmap {
        if let Some(lists) = self.lists() {
            return lists.null_rows();
        }
        let mut null = RoaringBitmap::new();
        if let Some(rows) = self.rows() {
            null.insert_range(0..self.len as u32);
            null -= rows.iter().copied().collect::<RoaringBitmap>();
        }
        null
    }

    /// A column that is null where these rows of the segment are. For an array of vectors it has
    /// lists of the same lengths. Its values have no meaning.
    pub(crate) fn presence(&self, rows: Range<usize>) -> ArrayRef {
        if let Some(lists) = self.lists() {
            return lists.presence(rows);
        }
        let len = rows.len();
        let nulls = self.rows().map(|own| {
            let first = own.partition_point(|row| (*row as usize) < rows.start);
            let mut there = vec![false; len];
            for row in own[first..]
                .iter()
                .take_while(|row| (**row as usize) < rows.end)
            {
                there[*row as usize - rows.start] = true;
            }
            NullBuffer::from(there)
        });
        Arc::new(BooleanArray::new(BooleanBuffer::new_unset(len), nulls))
    }

    /// Calls `prefetch` with the dense vectors at these positions, unless they are read in windows.
    pub(crate) fn prefetch(
        &self,
        positions: impl Iterator<Item = u32>,
        prefetch: crate::Prefetch<'_>,
    ) {
        if !self.is_windowed()
            && let Ok(data) = self.data()
        {
            let positions = positions.filter(|at| (*at as usize) < self.positions());
            prefetch(&mut positions.map(|at| data.row_bytes(at as usize)));
        }
    }

    /// The vectors in the form that the `index` crate reads.
    pub(crate) fn data(&self) -> Result<VectorData<'_>, SegmentError> {
        if self.is_windowed() {
            let problem = "all vectors of a field are needed, but they are read in windows";
            return Err(SegmentError::Internal(problem.to_owned()));
        }
        let dim = self.dim;
        let values = &*self.values;
        Ok(match self.data_type {
            VectorType::Float => VectorData::F32 {
                dim,
                data: downcast::<Float32Array>(list_values(values)?)?.values(),
            },
            VectorType::Float16 => VectorData::F16 {
                dim,
                data: downcast::<Float16Array>(list_values(values)?)?.values(),
            },
            VectorType::Int8 => VectorData::I8 {
                dim,
                data: downcast::<Int8Array>(list_values(values)?)?.values(),
            },
            VectorType::BFloat16 => VectorData::Bf16 {
                dim,
                data: self
                    .bits
                    .as_deref()
                    .unwrap_or_default()
                    .reinterpret_cast::<bf16>(),
            },
            VectorType::Binary => VectorData::Binary {
                dim,
                data: downcast::<FixedSizeBinaryArray>(values)?.value_data(),
            },
            // The offsets were checked when the column was created, which saves each search a pass
            // over all rows.
            VectorType::Sparse => VectorData::Sparse(sparse_column::rows(values)?),
        })
    }

    /// The `k` nearest rows, by comparing each of those whose positions are allowed, see
    /// [`Self::allowed_positions`].
    pub(crate) fn nearest(
        &self,
        query: &QueryVector,
        spec: &SearchSpec,
        allow: AllowedRows<'_>,
        k: usize,
        cancel: &Cancel,
    ) -> Result<Vec<Neighbor>, SegmentError> {
        if let Some(windowed) = &self.windowed {
            return Ok(self.to_rows(windowed.nearest(query, spec, allow, k, cancel)?));
        }
        let within = &spec.within;
        if let (Some(params), QueryVector::Binary(query)) = (spec.params.minhash, query) {
            let positions = (0..self.positions() as u32).filter(|at| allow.allows(*at as usize));
            return Signatures::of(self, params)?.nearest(query, positions, k, within, cancel);
        }
        let found = match (self.data()?, query) {
            (VectorData::Sparse(rows), QueryVector::Sparse(query)) => {
                flat_sparse_search(&rows, query, spec.params.scoring, allow, k, within, cancel)?
            }
            (data, query) => flat_search(&data, query, spec.metric, allow, k, within, cancel)?,
        };
        Ok(self.to_rows(found))
    }

    /// [`Self::nearest`] for each query vector of a search.
    pub(crate) fn nearest_of_all(
        &self,
        spec: &SearchSpec,
        allow: AllowedRows<'_>,
        cancel: &Cancel,
    ) -> Result<Vec<Vec<Neighbor>>, SegmentError> {
        let queries = &*spec.queries;
        let k = spec.top_k;
        let within = &spec.within;
        if self.is_windowed()
            || spec.params.minhash.is_some()
            || self.data_type == VectorType::Sparse
        {
            // All query vectors need the same blocks, so the first error names them all.
            let nearest = |query| self.nearest(query, spec, allow, k, cancel);
            return queries.iter().map(nearest).collect();
        }
        let found = flat_search_batch(
            &self.data()?,
            queries,
            spec.metric,
            allow,
            k,
            within,
            cancel,
        )?;
        Ok(found.into_iter().map(|it| self.to_rows(it)).collect())
    }

    /// The statistics of these terms, which ascend, over the visible rows (`None`: all).
    pub(crate) fn term_statistics(
        &self,
        terms: &[u32],
        visible: Option<&BitSet>,
        cancel: &Cancel,
    ) -> Result<TermStatistics, SegmentError> {
        if let Some(windowed) = &self.windowed {
            let positions = visible.map(|rows| self.allowed_positions(rows));
            return windowed.term_statistics(terms, positions.as_deref(), cancel);
        }
        let VectorData::Sparse(rows) = self.data()? else {
            return Err(SegmentError::Invalid(format!(
                "a {} has no terms",
                self.data_type
            )));
        };
        let positions = visible.map(|rows| self.allowed_positions(rows));
        let allow = positions
            .as_deref()
            .map_or(AllowedRows::All, AllowedRows::Bits);
        Ok(flat_term_statistics(&rows, terms, allow, cancel)?)
    }

    /// Converts a set of rows to the set of their positions.
    pub(crate) fn allowed_positions<'a>(&self, rows: &'a BitSet) -> Cow<'a, BitSet> {
        let Some(own) = self.rows() else {
            return Cow::Borrowed(rows);
        };
        let mut positions = BitSet::new(own.len());
        for (position, row) in own.iter().enumerate() {
            if rows.get(*row as usize) {
                positions.set(position);
            }
        }
        Cow::Owned(positions)
    }

    /// Converts the positions in search results to rows. The order by distance, then row, is
    /// preserved.
    pub(crate) fn to_rows(&self, mut found: Vec<Neighbor>) -> Vec<Neighbor> {
        if let Some(rows) = self.rows() {
            for neighbor in &mut found {
                neighbor.row = rows[neighbor.row as usize];
            }
        }
        found
    }

    /// Memory that the vectors take, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let rows = self.rows.as_ref().map_or(0, |rows| rows.len() * 4);
        rows + self.lists().map_or(0, Lists::bytes) + array_bytes(&*self.values)
    }
}

/// Checks the row numbers of `vectors` vectors in a column of `len` rows.
fn check_rows(rows: Option<&UInt32Array>, vectors: usize, len: usize) -> Result<(), SegmentError> {
    let wrong = |problem: String| Err(SegmentError::Internal(problem));
    match rows {
        None if vectors != len => wrong(format!("{vectors} vectors for {len} rows")),
        Some(rows)
            if rows.len() != vectors
                || rows.null_count() > 0
                || rows.values().windows(2).any(|pair| pair[0] >= pair[1])
                || rows.values().last().is_some_and(|row| *row as usize >= len) =>
        {
            wrong("the rows of a nullable vector do not ascend".to_owned())
        }
        _ => Ok(()),
    }
}

/// The values of a bfloat16 column as aligned 16-bit numbers. `None` for other types.
fn half_bits(
    data_type: VectorType,
    values: &dyn Array,
) -> Result<Option<ScalarBuffer<u16>>, SegmentError> {
    if data_type != VectorType::BFloat16 {
        return Ok(None);
    }
    let bytes: &FixedSizeBinaryArray = downcast(values)?;
    let width = bytes.value_length() as usize;
    let data = bytes.to_data();
    let mut buffer = data.buffers()[0].slice_with_length(data.offset() * width, data.len() * width);
    // Arrow does not align byte columns.
    if !(buffer.as_ptr() as usize).is_multiple_of(align_of::<u16>()) {
        buffer = Buffer::from_slice_ref(buffer.as_slice());
    }
    Ok(Some(ScalarBuffer::from(buffer)))
}

fn list_values(values: &dyn Array) -> Result<&dyn Array, SegmentError> {
    let list: &FixedSizeListArray = downcast(values)?;
    Ok(&**list.values())
}

/// The vectors of these rows, in the given order. `parts` has columns, each with the number of its
/// first row.
pub(crate) fn gather(
    field: &FieldSchema,
    parts: &[(usize, &VectorColumn)],
    rows: &[u32],
) -> Result<ArrayRef, SegmentError> {
    let arrow_type = columns::arrow_type(field);
    if rows.is_empty() {
        return Ok(new_null_array(&arrow_type, 0));
    }
    if field.data_type.is_vector_array() {
        let from: Vec<&VectorColumn> = parts.iter().map(|(_, column)| *column).collect();
        let places = rows.iter().map(|row| {
            let next = parts.partition_point(|(base, _)| *base <= *row as usize);
            let part = next.checked_sub(1)?;
            Some((part, *row as usize - parts[part].0))
        });
        return lists::gather(None, field, &from, places, &Cancel::default());
    }
    if let [(0, column)] = parts
        && let Some(windowed) = &column.windowed
    {
        return windowed.gather(column, rows);
    }
    let null = new_null_array(&arrow_type, 1);
    let mut arrays: Vec<&dyn Array> = parts.iter().map(|(_, part)| &**part.values()).collect();
    arrays.push(&*null);
    let addresses: Vec<(usize, usize)> = rows
        .iter()
        .map(|row| {
            let at = *row as usize;
            let part = parts
                .partition_point(|(base, _)| *base <= at)
                .checked_sub(1);
            let found = part.and_then(|part| {
                let (base, vectors) = parts[part];
                let position = vectors.position(u32::try_from(at - base).ok()?)?;
                ((position as usize) < vectors.positions()).then_some((part, position as usize))
            });
            found.unwrap_or((parts.len(), 0))
        })
        .collect();
    if field.data_type.is_dense_vector() {
        Ok(interleave(&arrays, &addresses)?)
    } else {
        sparse_column::gather(&arrays, &addresses)
    }
}

/// Memory of an array, in bytes. Counts only the parts of buffers that the array uses.
pub(crate) fn array_bytes(array: &dyn Array) -> usize {
    array.to_data().get_slice_memory_size().unwrap_or_else(|_| {
        // Only for layouts that segments never have. The capacity is an upper limit.
        array.get_array_memory_size()
    })
}
