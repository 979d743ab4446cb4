//! The data types a field may have, and their numbers in the public API.
//!
//! Code that treats types differently matches on [`DataType`], [`Category`] or [`VectorType`] without a
//! catch-all arm, so that the compiler names it when a type is added.

use std::fmt;

use crate::limits::{MAX_BINARY_DIM, MAX_DIM};

/// Type of a field or of a value. Dimensions and limits belong to the field: see [`crate::FieldSchema`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum DataType {
    /// True or false.
    Bool,
    /// Signed 8-bit integer.
    Int8,
    /// Signed 16-bit integer.
    Int16,
    /// Signed 32-bit integer.
    Int32,
    /// Signed 64-bit integer.
    Int64,
    /// IEEE 754 binary32.
    Float,
    /// IEEE 754 binary64.
    Double,
    /// UTF-8 text with a maximum length in bytes.
    VarChar,
    /// UTF-8 text of up to [`crate::limits::MAX_TEXT_BYTES`]. It is searched by its terms only.
    Text,
    /// An instant, as microseconds since the Unix epoch: see [`crate::timestamptz`].
    Timestamptz,
    /// A shape in the plane. Clients write it as WKT, and it is stored as WKB.
    Geometry,
    /// A JSON document as UTF-8 text.
    Json,
    /// A list of elements of this type. Only in a struct may they be dense vectors.
    Array(Box<DataType>),
    /// A vector, dense or sparse.
    Vector(VectorType),
}

/// Type of a vector.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum VectorType {
    /// `dim` x f32.
    Float,
    /// `dim` x IEEE 754 binary16.
    Float16,
    /// `dim` x bfloat16.
    BFloat16,
    /// `dim` x i8.
    Int8,
    /// `dim` bits.
    Binary,
    /// Ascending (u32 index, f32 value) pairs.
    Sparse,
}

/// Types that differ only in their width, or in the type of their elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Category {
    /// `Bool`.
    Bool,
    /// `Int8` to `Int64`.
    Integer,
    /// `Float` and `Double`.
    Floating,
    /// `VarChar` and `Text`.
    Text,
    /// `Timestamptz`.
    Timestamp,
    /// `Geometry`.
    Geometry,
    /// `Json`.
    Json,
    /// All arrays.
    Array,
    /// All vectors.
    Vector,
}

#[expect(missing_docs, reason = "each is short for its value")]
impl DataType {
    pub const FLOAT_VECTOR: Self = Self::Vector(VectorType::Float);
    pub const FLOAT16_VECTOR: Self = Self::Vector(VectorType::Float16);
    pub const BFLOAT16_VECTOR: Self = Self::Vector(VectorType::BFloat16);
    pub const INT8_VECTOR: Self = Self::Vector(VectorType::Int8);
    pub const BINARY_VECTOR: Self = Self::Vector(VectorType::Binary);
    pub const SPARSE_VECTOR: Self = Self::Vector(VectorType::Sparse);
}

impl DataType {
    /// An array with elements of this type.
    #[must_use]
    pub fn array(element: Self) -> Self {
        Self::Array(Box::new(element))
    }

    /// One type for each [`Self::wire_number`], in their order. The array holds `Int64`. Arrays of
    /// vectors are left out, because only structs have them.
    #[must_use]
    pub fn all() -> [Self; 19] {
        [
            Self::Bool,
            Self::Int8,
            Self::Int16,
            Self::Int32,
            Self::Int64,
            Self::Float,
            Self::Double,
            Self::VarChar,
            Self::array(Self::Int64),
            Self::Json,
            Self::Geometry,
            Self::Text,
            Self::Timestamptz,
            Self::BINARY_VECTOR,
            Self::FLOAT_VECTOR,
            Self::FLOAT16_VECTOR,
            Self::BFLOAT16_VECTOR,
            Self::SPARSE_VECTOR,
            Self::INT8_VECTOR,
        ]
    }

    /// The type's number in the protobuf messages of the public API. All arrays of scalars share
    /// one number, and all arrays of vectors another.
    #[must_use]
    pub fn wire_number(&self) -> i32 {
        self.identity().0
    }

    /// The type with this number. `element` is the number of an array's elements, and is ignored for
    /// other types. `None` if Holdfast does not support it.
    #[must_use]
    pub fn from_wire(number: i32, element: i32) -> Option<Self> {
        let found = Self::find(number)?;
        let fits = |element: &Self| {
            if found.is_vector_array() {
                element.is_dense_vector()
            } else {
                element.is_primitive()
            }
        };
        if found.is_array() {
            Self::find(element).filter(fits).map(Self::array)
        } else {
            Some(found)
        }
    }

    /// The name of the types with this number; `None` if Holdfast supports none.
    #[must_use]
    pub fn name_of(number: i32) -> Option<&'static str> {
        Some(Self::find(number)?.identity().1)
    }

    /// Returns the group of types that behave like this one.
    #[must_use]
    pub fn category(&self) -> Category {
        match self {
            Self::Bool => Category::Bool,
            Self::Int8 | Self::Int16 | Self::Int32 | Self::Int64 => Category::Integer,
            Self::Float | Self::Double => Category::Floating,
            Self::VarChar | Self::Text => Category::Text,
            Self::Timestamptz => Category::Timestamp,
            Self::Geometry => Category::Geometry,
            Self::Json => Category::Json,
            Self::Array(_) => Category::Array,
            Self::Vector(_) => Category::Vector,
        }
    }

    /// The type of the elements, if this is an array.
    #[must_use]
    pub fn element(&self) -> Option<&Self> {
        let Self::Array(element) = self else {
            return None;
        };
        Some(element)
    }

    /// Returns the element type of an array, or the type itself otherwise.
    #[must_use]
    pub fn element_or_self(&self) -> &Self {
        self.element().unwrap_or(self)
    }

    /// Returns the vector type, or `None` if this is not a vector.
    #[must_use]
    pub fn vector(&self) -> Option<VectorType> {
        let Self::Vector(vector) = self else {
            return None;
        };
        Some(*vector)
    }

    /// Whether the type is an array.
    #[must_use]
    pub fn is_array(&self) -> bool {
        self.category() == Category::Array
    }

    /// Whether the type is a vector, dense or sparse.
    #[must_use]
    pub fn is_vector(&self) -> bool {
        self.category() == Category::Vector
    }

    /// Whether the type is an array of vectors.
    #[must_use]
    pub fn is_vector_array(&self) -> bool {
        self.element().is_some_and(Self::is_vector)
    }

    /// Whether the type is a vector or an array of vectors. Such a field has a file of its own.
    #[must_use]
    pub fn has_vectors(&self) -> bool {
        self.element_or_self().is_vector()
    }

    /// Whether the type is a vector with a fixed `dim`.
    #[must_use]
    pub fn is_dense_vector(&self) -> bool {
        self.vector().and_then(VectorType::dim_max).is_some()
    }

    /// Whether the type is text.
    #[must_use]
    pub fn is_text(&self) -> bool {
        self.category() == Category::Text
    }

    /// Whether the type is an integer of any width.
    #[must_use]
    pub fn is_integer(&self) -> bool {
        self.category() == Category::Integer
    }

    /// Whether the type is `Float` or `Double`.
    #[must_use]
    pub fn is_floating(&self) -> bool {
        self.category() == Category::Floating
    }

    /// Whether arithmetic applies.
    #[must_use]
    pub fn is_numeric(&self) -> bool {
        self.is_integer() || self.is_floating()
    }

    /// Whether a value is a truth value, a number or a `VarChar`. Arrays may have elements of such a
    /// type.
    #[must_use]
    pub fn is_primitive(&self) -> bool {
        match self.category() {
            Category::Bool | Category::Integer | Category::Floating => true,
            Category::Text => *self == Self::VarChar,
            Category::Timestamp
            | Category::Geometry
            | Category::Json
            | Category::Array
            | Category::Vector => false,
        }
    }

    fn find(number: i32) -> Option<Self> {
        let vector_array = std::iter::once_with(|| Self::array(Self::FLOAT_VECTOR));
        let mut known = Self::all().into_iter().chain(vector_array);
        known.find(|t| t.wire_number() == number)
    }

    /// The number and the name in the public API.
    fn identity(&self) -> (i32, &'static str) {
        match self {
            Self::Bool => (1, "Bool"),
            Self::Int8 => (2, "Int8"),
            Self::Int16 => (3, "Int16"),
            Self::Int32 => (4, "Int32"),
            Self::Int64 => (5, "Int64"),
            Self::Float => (10, "Float"),
            Self::Double => (11, "Double"),
            Self::VarChar => (21, "VarChar"),
            Self::Array(element) if element.is_vector() => (106, "ArrayOfVector"),
            Self::Array(_) => (22, "Array"),
            Self::Json => (23, "JSON"),
            Self::Geometry => (24, "Geometry"),
            Self::Text => (25, "Text"),
            Self::Timestamptz => (26, "Timestamptz"),
            Self::Vector(VectorType::Binary) => (100, "BinaryVector"),
            Self::Vector(VectorType::Float) => (101, "FloatVector"),
            Self::Vector(VectorType::Float16) => (102, "Float16Vector"),
            Self::Vector(VectorType::BFloat16) => (103, "BFloat16Vector"),
            Self::Vector(VectorType::Sparse) => (104, "SparseFloatVector"),
            Self::Vector(VectorType::Int8) => (105, "Int8Vector"),
        }
    }
}

impl VectorType {
    /// The vector type with this number in the public API.
    #[must_use]
    pub fn from_wire(number: i32) -> Option<Self> {
        DataType::find(number)?.vector()
    }

    /// Maximum number of dimensions; `None` for a type without a fixed number.
    #[must_use]
    pub fn dim_max(self) -> Option<u32> {
        match self {
            Self::Float | Self::Float16 | Self::BFloat16 | Self::Int8 => Some(MAX_DIM),
            Self::Binary => Some(MAX_BINARY_DIM),
            Self::Sparse => None,
        }
    }

    /// Bytes of one vector of `dim` dimensions; `None` for a type without a fixed width.
    #[must_use]
    pub fn bytes(self, dim: u32) -> Option<usize> {
        let dim = dim as usize;
        match self {
            Self::Float => Some(dim * 4),
            Self::Float16 | Self::BFloat16 => Some(dim * 2),
            Self::Int8 => Some(dim),
            Self::Binary => Some(dim / 8),
            Self::Sparse => None,
        }
    }

    /// Whether the elements are 16-bit floats, which clients may also send as 32-bit floats.
    #[must_use]
    pub fn is_half(self) -> bool {
        match self {
            Self::Float16 | Self::BFloat16 => true,
            Self::Float | Self::Int8 | Self::Binary | Self::Sparse => false,
        }
    }
}

impl fmt::Display for DataType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.identity().1)
    }
}

impl fmt::Display for VectorType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        DataType::Vector(*self).fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wire_numbers_round_trip_and_unknown_ones_are_refused() {
        for t in DataType::all() {
            assert_eq!(DataType::from_wire(t.wire_number(), 5), Some(t));
        }
        for unknown in [0, 6, 20, 27, 106, 201, -1] {
            assert_eq!(DataType::from_wire(unknown, 5), None);
        }
        for element in [0, 22, 23, 24, 25, 26, 101] {
            assert_eq!(DataType::from_wire(22, element), None);
        }
    }
}
