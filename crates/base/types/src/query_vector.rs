//! The vector that a search looks for.

use half::{bf16, f16};

use crate::VectorType;

/// One query vector.
#[derive(Clone, Debug, PartialEq)]
pub enum QueryVector {
    /// f32 elements.
    F32(Vec<f32>),
    /// binary16 elements.
    F16(Vec<f16>),
    /// bfloat16 elements.
    Bf16(Vec<bf16>),
    /// i8 elements.
    I8(Vec<i8>),
    /// Bits, eight per byte.
    Binary(Vec<u8>),
    /// (index, value) pairs, ascending by index.
    Sparse(Vec<(u32, f32)>),
}

impl QueryVector {
    /// The type of the fields that this query can be compared with.
    #[must_use]
    pub fn data_type(&self) -> VectorType {
        match self {
            Self::F32(_) => VectorType::Float,
            Self::F16(_) => VectorType::Float16,
            Self::Bf16(_) => VectorType::BFloat16,
            Self::I8(_) => VectorType::Int8,
            Self::Binary(_) => VectorType::Binary,
            Self::Sparse(_) => VectorType::Sparse,
        }
    }

    /// Dimensions; bits for binary vectors, 0 for sparse ones.
    #[must_use]
    pub fn dim(&self) -> usize {
        match self {
            Self::F32(v) => v.len(),
            Self::F16(v) => v.len(),
            Self::Bf16(v) => v.len(),
            Self::I8(v) => v.len(),
            Self::Binary(v) => v.len() * 8,
            Self::Sparse(_) => 0,
        }
    }

    /// Splits concatenated vectors into vectors of `dim` dimensions. Returns an empty list for a
    /// sparse vector.
    ///
    /// # Panics
    /// If `dim` is less than one element or byte.
    #[must_use]
    pub fn split(&self, dim: usize) -> Vec<Self> {
        fn parts<T: Copy>(
            all: &[T],
            len: usize,
            of: fn(Vec<T>) -> QueryVector,
        ) -> Vec<QueryVector> {
            all.chunks_exact(len)
                .map(|part| of(part.to_vec()))
                .collect()
        }
        match self {
            Self::F32(v) => parts(v, dim, Self::F32),
            Self::F16(v) => parts(v, dim, Self::F16),
            Self::Bf16(v) => parts(v, dim, Self::Bf16),
            Self::I8(v) => parts(v, dim, Self::I8),
            Self::Binary(v) => parts(v, dim / 8, Self::Binary),
            Self::Sparse(_) => Vec::new(),
        }
    }
}
