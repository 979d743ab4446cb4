//! Fields for tests.

use holdfast_types::{DataType, FieldId, FieldSchema};

/// A field named `f` of this type: 4 dimensions (16 bits for binary vectors), arrays of at most 3
/// elements, text of at most 8 bytes.
pub(crate) fn field(data_type: DataType) -> FieldSchema {
    let dim = if *data_type.element_or_self() == DataType::BINARY_VECTOR {
        16
    } else {
        4
    };
    FieldSchema {
        dim: data_type.element_or_self().is_dense_vector().then_some(dim),
        max_length: (*data_type.element_or_self() == DataType::VarChar).then_some(8),
        max_capacity: data_type.is_array().then_some(3),
        ..FieldSchema::plain(FieldId(100), "f", data_type)
    }
}

/// Like [`field`], but an array with elements of this type.
pub(crate) fn array_of(element: DataType) -> FieldSchema {
    field(DataType::array(element))
}

/// The same field, but nullable.
pub(crate) fn nullable(field: FieldSchema) -> FieldSchema {
    FieldSchema {
        nullable: true,
        ..field
    }
}
