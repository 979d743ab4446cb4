//! `FloatVector` fields that are stored in 16 bits.
//!
//! Such a *rounded* field has the [`FieldSchema::data_type`] `Float16Vector`, so logs, segments, indexes and
//! backups need not know about it. Its type parameter [`STORED_AS`] says that clients have declared a
//! `FloatVector`. Code that reads or shows what clients send and receive asks [`FieldSchema::declared_type`].

use crate::{DataType, FieldSchema, VectorType};

/// The type parameter with the type in which a `FloatVector` field is stored.
pub const STORED_AS: &str = "stored_as";
/// The only value of [`STORED_AS`].
pub const FLOAT16: &str = "float16";

impl FieldSchema {
    /// Whether the field stores the 32-bit floats of clients in 16 bits.
    #[must_use]
    pub fn is_rounded(&self) -> bool {
        self.data_type == DataType::FLOAT16_VECTOR && self.type_param(STORED_AS) == Some(FLOAT16)
    }

    /// The type that clients send and receive. It differs from `data_type` only if the field is rounded.
    #[must_use]
    pub fn declared_type(&self) -> &DataType {
        if self.is_rounded() {
            &DataType::Vector(VectorType::Float)
        } else {
            &self.data_type
        }
    }

    /// Bytes of a value of the declared type, if this is a dense vector.
    #[must_use]
    pub fn declared_vector_bytes(&self) -> Option<usize> {
        self.declared_type().vector()?.bytes(self.dim.unwrap_or(0))
    }
}
