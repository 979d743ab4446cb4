//! Values that other programs encode in their own way: geometries as WKB, and the vectors of Spark ML.

use std::sync::Arc;

use arrow_array::{Array, ArrayRef, BinaryViewArray, StringViewArray, StructArray, cast::AsArray};
use holdfast_geometry::wkb_to_wkt;
use holdfast_types::VectorType;

use super::{
    as_json::{self, Nulls},
    column::{WrongValue, wrong},
};

/// Geometries as text. WKB begins with its byte order, 0 or 1; old writers also store text as bytes.
pub(super) fn geometries(column: &BinaryViewArray) -> Result<ArrayRef, WrongValue> {
    let text = |bytes: &[u8]| match (bytes, str::from_utf8(bytes)) {
        ([2..=u8::MAX, ..], Ok(text)) => Ok(text.to_owned()),
        _ => wkb_to_wkt(bytes),
    };
    let texts = column.iter().enumerate().map(|(row, bytes)| {
        let text = bytes.map(text).transpose();
        text.map_err(|error| wrong(row, error.to_string()))
    });
    Ok(Arc::new(texts.collect::<Result<StringViewArray, _>>()?))
}

/// The column, if it has vectors of Spark ML.
pub(super) fn spark_vectors(column: &dyn Array) -> Option<&StructArray> {
    let structs = column.as_struct_opt();
    structs.filter(|structs| structs.column_names() == ["type", "size", "indices", "values"])
}

/// Writes one of the [`spark_vectors`] as JSON. A dense one has no indices.
pub(super) fn write_spark_vector(
    out: &mut Vec<u8>,
    vectors: &StructArray,
    row: usize,
    kind: VectorType,
) -> Result<(), String> {
    let indices = vectors.column(2);
    let values = vectors.column(3);
    match (as_json::is_null(indices, row), kind == VectorType::Sparse) {
        (true, false) => as_json::write(out, values, row, Nulls::Kept),
        (false, true) => {
            let members = [("indices", indices), ("values", values)];
            as_json::separated(out, *b"{}", members, |out, (name, list)| {
                as_json::key(out, name);
                as_json::write(out, list, row, Nulls::Kept)
            })
        }
        (false, false) => Err(
            "the vector is sparse, and the field is dense: in Spark, use vector_to_array"
                .to_owned(),
        ),
        (true, true) => Err("the vector is dense, and the field is sparse".to_owned()),
    }
}
