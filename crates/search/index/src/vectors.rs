//! Borrowed vector columns.

use half::{bf16, f16};
pub use holdfast_types::QueryVector;
use holdfast_types::{Metric, VectorType};

/// The vectors of one field, row-major and without nulls. Callers remove the null rows of a
/// nullable column.
#[derive(Clone, Copy, Debug)]
pub enum VectorData<'a> {
    /// `dim` f32 per row.
    F32 {
        /// Elements of a row.
        dim: usize,
        /// `dim * rows` elements.
        data: &'a [f32],
    },
    /// `dim` binary16 per row.
    F16 {
        /// Elements of a row.
        dim: usize,
        /// `dim * rows` elements.
        data: &'a [f16],
    },
    /// `dim` bfloat16 per row.
    Bf16 {
        /// Elements of a row.
        dim: usize,
        /// `dim * rows` elements.
        data: &'a [bf16],
    },
    /// `dim` i8 per row.
    I8 {
        /// Elements of a row.
        dim: usize,
        /// `dim * rows` elements.
        data: &'a [i8],
    },
    /// `dim` bits per row.
    Binary {
        /// Bits of a row, a multiple of 8.
        dim: usize,
        /// `dim / 8 * rows` bytes.
        data: &'a [u8],
    },
    /// Ascending (index, value) pairs.
    Sparse(SparseRows<'a>),
}

impl VectorData<'_> {
    /// Number of rows.
    #[must_use]
    pub fn len(&self) -> usize {
        let rows = |elements: usize, dim: usize| elements.checked_div(dim).unwrap_or(0);
        match self {
            Self::F32 { dim, data } => rows(data.len(), *dim),
            Self::F16 { dim, data } => rows(data.len(), *dim),
            Self::Bf16 { dim, data } => rows(data.len(), *dim),
            Self::I8 { dim, data } => rows(data.len(), *dim),
            Self::Binary { dim, data } => rows(data.len(), dim / 8),
            Self::Sparse(s) => s.len(),
        }
    }

    /// Whether there is no row.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Dimensions of a row; bits for binary vectors, 0 for sparse ones.
    #[must_use]
    pub fn dim(&self) -> usize {
        match self {
            Self::F32 { dim, .. }
            | Self::F16 { dim, .. }
            | Self::Bf16 { dim, .. }
            | Self::I8 { dim, .. }
            | Self::Binary { dim, .. } => *dim,
            Self::Sparse(_) => 0,
        }
    }

    /// The type of the field that these vectors belong to.
    #[must_use]
    pub fn data_type(&self) -> VectorType {
        match self {
            Self::F32 { .. } => VectorType::Float,
            Self::F16 { .. } => VectorType::Float16,
            Self::Bf16 { .. } => VectorType::BFloat16,
            Self::I8 { .. } => VectorType::Int8,
            Self::Binary { .. } => VectorType::Binary,
            Self::Sparse(_) => VectorType::Sparse,
        }
    }

    /// The memory of a dense row. Empty for a sparse one.
    ///
    /// # Panics
    /// If there is no such row.
    #[inline(always)]
    #[must_use]
    pub fn row_bytes(&self, row: usize) -> &[u8] {
        fn bytes<T>(data: &[T], len: usize, row: usize) -> &[u8] {
            let row = &data[row * len..(row + 1) * len];
            // SAFETY: every caller passes numbers, which have no padding.
            unsafe { std::slice::from_raw_parts(row.as_ptr().cast(), size_of_val(row)) }
        }
        match *self {
            Self::F32 { dim, data } => bytes(data, dim, row),
            Self::F16 { dim, data } => bytes(data, dim, row),
            Self::Bf16 { dim, data } => bytes(data, dim, row),
            Self::I8 { dim, data } => bytes(data, dim, row),
            Self::Binary { dim, data } => bytes(data, dim / 8, row),
            Self::Sparse(_) => &[],
        }
    }

    /// Checks that `query` can be compared with these rows by `metric`. Searches panic if it
    /// cannot.
    ///
    /// # Errors
    /// [`QueryMismatch`] if the type, dimension or metric does not fit.
    pub fn check_query(&self, query: &QueryVector, metric: Metric) -> Result<(), QueryMismatch> {
        if !metric.applies_to(self.data_type()) {
            return Err(QueryMismatch::Metric(metric, self.data_type()));
        }
        if query.data_type() != self.data_type() {
            return Err(QueryMismatch::Type {
                rows: self.data_type(),
                query: query.data_type(),
            });
        }
        if query.dim() != self.dim() {
            return Err(QueryMismatch::Dim {
                rows: self.dim(),
                query: query.dim(),
            });
        }
        Ok(())
    }
}

/// Why a query cannot be compared with the rows.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QueryMismatch {
    /// The metric does not apply to vectors of this type.
    #[error("metric_type: {0} does not apply to {1}")]
    Metric(Metric, VectorType),
    /// The query and the field have different types.
    #[error("query vector is a {query}, the field is a {rows}")]
    Type {
        /// Type of the field.
        rows: VectorType,
        /// Type of the query.
        query: VectorType,
    },
    /// The query and the field have different dimensions.
    #[error("query vector has {query} dimensions, the field has {rows}")]
    Dim {
        /// Dimensions of the field.
        rows: usize,
        /// Dimensions of the query.
        query: usize,
    },
}

/// Where sparse rows begin and end in their bytes.
#[derive(Clone, Copy, Debug)]
pub enum SparseOffsets<'a> {
    /// The 32-bit offsets of an Arrow `BinaryArray`.
    Small(&'a [i32]),
    /// The 64-bit offsets of an Arrow `LargeBinaryArray`.
    Large(&'a [i64]),
}

impl SparseOffsets<'_> {
    fn len(self) -> usize {
        match self {
            Self::Small(offsets) => offsets.len(),
            Self::Large(offsets) => offsets.len(),
        }
    }

    /// An offset that was checked, so that it is not negative.
    fn get(self, at: usize) -> usize {
        match self {
            Self::Small(offsets) => offsets[at] as usize,
            Self::Large(offsets) => offsets[at] as usize,
        }
    }
}

/// Sparse vectors, laid out as in an Arrow `BinaryArray` or `LargeBinaryArray`. Row `i` is
/// `bytes[offsets[i]..offsets[i + 1]]`: little-endian (u32 index, f32 value) pairs, ascending by
/// index.
#[derive(Clone, Copy, Debug)]
pub struct SparseRows<'a> {
    offsets: SparseOffsets<'a>,
    bytes: &'a [u8],
}

/// The offsets of sparse rows do not delimit whole (index, value) pairs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("sparse row {row}: its bytes are not whole (index, value) pairs inside the column")]
pub struct BadSparseRows {
    /// The first invalid row.
    pub row: usize,
}

impl<'a> SparseRows<'a> {
    /// Bytes of one (index, value) pair.
    pub const PAIR_BYTES: usize = 8;

    /// Rows over the two buffers of a `BinaryArray` without nulls. Without any offset there are no
    /// rows.
    ///
    /// # Errors
    /// [`BadSparseRows`] if offsets are not ascending, are past the end of `bytes`, or split a
    /// pair.
    pub fn new(offsets: &'a [i32], bytes: &'a [u8]) -> Result<Self, BadSparseRows> {
        let rows = Self::checked(SparseOffsets::Small(offsets), bytes);
        rows.check().map(|()| rows)
    }

    /// Wraps buffers without validating them. Reading a row may panic unless [`Self::check`]
    /// accepts them.
    #[must_use]
    pub fn checked(offsets: SparseOffsets<'a>, bytes: &'a [u8]) -> Self {
        Self { offsets, bytes }
    }

    /// Checks all offsets.
    ///
    /// # Errors
    /// As for [`Self::new`].
    pub fn check(&self) -> Result<(), BadSparseRows> {
        let row_of = |row: usize| {
            let (from, to) = match self.offsets {
                SparseOffsets::Small(offsets) => (offsets[row].into(), offsets[row + 1].into()),
                SparseOffsets::Large(offsets) => (offsets[row], offsets[row + 1]),
            };
            let from = usize::try_from(from).ok()?;
            let to = usize::try_from(to).ok()?;
            let is_whole = from <= to && (to - from).is_multiple_of(Self::PAIR_BYTES);
            (is_whole && to <= self.bytes.len()).then_some(())
        };
        let bad = (0..self.len()).find(|row| row_of(*row).is_none());
        bad.map_or(Ok(()), |row| Err(BadSparseRows { row }))
    }

    /// Number of rows.
    #[must_use]
    pub fn len(&self) -> usize {
        self.offsets.len().saturating_sub(1)
    }

    /// Whether there is no row.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The (index, value) pairs of a row.
    ///
    /// # Panics
    /// If `row` is not below [`Self::len`].
    pub fn row(&self, row: usize) -> impl ExactSizeIterator<Item = (u32, f32)> + 'a {
        let from = self.offsets.get(row);
        let to = self.offsets.get(row + 1);
        let (pairs, _) = self.bytes[from..to].as_chunks::<{ SparseRows::PAIR_BYTES }>();
        pairs.iter().map(|pair| {
            let index = u32::from_le_bytes([pair[0], pair[1], pair[2], pair[3]]);
            let value = f32::from_le_bytes([pair[4], pair[5], pair[6], pair[7]]);
            (index, value)
        })
    }
}
