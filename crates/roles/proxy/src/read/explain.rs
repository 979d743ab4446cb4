//! The explanation of a search, as an output field: every client can show that.

use holdfast_proto::milvus::schema::{self, field_data::Field, scalar_field::Data};
use holdfast_segment::{Explanation, Method, SearchWork};
use holdfast_types::DataType;
use serde_json::{Value, json};

/// The name of the output field with the explanation. No field of a collection can have it.
const FIELD: &str = "$explain";

/// Builds the JSON column for `hits` hits. The first hit has the work of all segments, and the
/// others are null.
pub(super) fn column(
    explanation: &Explanation,
    effort: Option<f32>,
    hits: usize,
) -> schema::FieldData {
    let segments: Value = explanation
        .segments()
        .iter()
        .map(|work| to_json(work, explanation, effort))
        .collect();
    let values = std::iter::once(segments).chain(std::iter::repeat(Value::Null));
    let data = values.take(hits).map(|v| v.to_string().into()).collect();
    schema::FieldData {
        r#type: DataType::Json.wire_number(),
        field_name: FIELD.to_owned(),
        field: Some(Field::Scalars(schema::ScalarField {
            data: Some(Data::JsonData(schema::JsonArray { data })),
            valid_data: Vec::new(),
        })),
        ..Default::default()
    }
}

fn to_json(work: &SearchWork, explanation: &Explanation, effort: Option<f32>) -> Value {
    let steps = explanation.filter_steps(work).into_iter();
    let steps =
        steps.map(|step| json!({"condition": step.condition, "method": step.method.name()}));
    json!({
        "segment": work.segment.0,
        "state": if work.is_growing { "growing" } else { "sealed" },
        "method": work.method.name(),
        "variant": work.method.variant(),
        "filter": Value::from_iter(steps),
        "rows": work.rows,
        "rows_passed": work.passed,
        "effort": effort.map(|it| (f64::from(it) * 1e4).round() / 1e4),
        "distances": (work.method != Method::InvertedLists).then_some(work.distances),
        "microseconds": u64::try_from(work.time.as_micros()).unwrap_or(u64::MAX),
    })
}
