//! What the tests of several routers need.

use std::time::Duration;

use holdfast_types::{CollectionSchema, DataType, FieldId, FieldSchema};
use tokio::time::timeout;

/// Lets the paused clock advance, and whatever waits for it run.
pub(crate) async fn advance_clock(time: Duration) {
    drop(timeout(time, std::future::pending::<()>()).await);
}

/// A key and a vector of two dimensions.
pub(crate) fn schema() -> CollectionSchema {
    let field = |id, name: &str, data_type| FieldSchema {
        dim: (data_type == DataType::FLOAT_VECTOR).then_some(2),
        is_primary: id == 100,
        ..FieldSchema::plain(FieldId(id), name, data_type)
    };
    CollectionSchema {
        description: String::new(),
        fields: vec![
            field(100, "id", DataType::Int64),
            field(101, "vector", DataType::FLOAT_VECTOR),
        ],
        functions: Vec::new(),
        structs: Vec::new(),
        enable_dynamic_field: false,
        version: 1,
    }
}
