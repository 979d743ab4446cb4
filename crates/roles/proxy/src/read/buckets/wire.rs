//! The answer of an aggregation, with the output fields of its top hits.

use std::{collections::BTreeMap, sync::Arc};

use arrow_array::{Array, ArrayRef, RecordBatch};
use holdfast_proto::{
    ids,
    milvus::schema::{AggHitField, SearchResultData, agg_hit_field},
};
use holdfast_ranking::buckets::{
    Bucket, SearchAggregation,
    wire::{HitFields, Writer, add_rows},
};
use holdfast_segment::{Cell, RowRef};
use holdfast_types::{Category, DataType, Failure, FieldSchema, columns};
use prost::Message;
use serde_json::value::RawValue;

use super::REMEDY;
use crate::{
    Proxy,
    read::{
        cells::FieldReader, memory::ReadMemory, output::Output, plan::SearchPlan, results::Results,
        view::View,
    },
};

/// The answer with the buckets of each query.
pub(super) async fn answer(
    proxy: &Proxy,
    view: &View,
    aggregation: &Arc<SearchAggregation>,
    queries: Vec<Vec<Bucket>>,
    (plan, output): (&SearchPlan, &Output),
) -> Result<Results, Failure> {
    let mut memory = ReadMemory::new(&proxy.budget);
    let mut rows = Vec::new();
    for buckets in &queries {
        add_rows(buckets, &mut rows);
    }
    let plan = plan.clone();
    let writer = Writer {
        fields: hit_fields(proxy, view, rows, output, &mut memory).await?,
        aggregation: Arc::clone(aggregation),
        score: move |distance| plan.score(distance),
    };
    let primary = view.meta.schema.client_primary();
    let mut data = SearchResultData {
        num_queries: queries.len() as i64,
        topks: vec![0; queries.len()],
        agg_topks: queries.iter().map(|buckets| buckets.len() as i64).collect(),
        ids: Some(ids::none(primary)),
        primary_field_name: primary.name.clone(),
        ..Default::default()
    };
    data.agg_buckets = proxy.pool.run(move || writer.write(queries)).await?;
    Ok(Results::without_columns(data))
}

/// Reads the output fields. Memory is reserved for each time that a row is among `rows`.
async fn hit_fields(
    proxy: &Proxy,
    view: &View,
    rows: Vec<RowRef>,
    output: &Output,
    memory: &mut ReadMemory,
) -> Result<HitFields, Failure> {
    if output.fields.is_empty() {
        return Ok(HitFields::new());
    }
    let schema = &view.meta.schema;
    let mut reader = FieldReader::new(proxy, view, &rows, &output.fields);
    let mut read = Vec::with_capacity(rows.len());
    while let Some((batch, _step)) = reader.next().await? {
        let definitions = output
            .fields
            .iter()
            .filter_map(|id| schema.field_by_id(*id));
        let definitions: Vec<FieldSchema> = definitions.cloned().collect();
        let names = output.names.clone();
        let step = proxy
            .pool
            .run(move || fields_of(&batch, &definitions, &names));
        let step = step.await??;
        let bytes = |field: &AggHitField| size_of::<AggHitField>() + field.encoded_len();
        // Each value is in memory twice: as it was read, and in its bucket.
        let bytes = 2 * step.iter().flatten().map(bytes).sum::<usize>();
        memory.reserve(bytes as u64, REMEDY)?;
        read.extend(step);
    }
    Ok(rows.into_iter().zip(read).collect())
}

/// The fields of each row. `names` are those that the client asked for.
fn fields_of(
    batch: &RecordBatch,
    fields: &[FieldSchema],
    names: &[String],
) -> Result<Vec<Vec<AggHitField>>, Failure> {
    let mut rows = vec![Vec::new(); batch.num_rows()];
    for field in fields {
        let column = columns::column(batch, field.id);
        let column = column.ok_or_else(|| Failure::internal("an output field was not read"))?;
        let values = match field.data_type.category() {
            Category::Bool
            | Category::Integer
            | Category::Floating
            | Category::Timestamp
            | Category::Text
            | Category::Json => Cell::of_column(&**column)?,
            Category::Geometry | Category::Array | Category::Vector => texts(column, field)?,
        };
        for (row, value) in rows.iter_mut().zip(values) {
            row.push(AggHitField {
                field_id: field.id.0,
                field_name: field.name.clone(),
                value: hit_value(value, field, names),
            });
        }
    }
    Ok(rows)
}

fn hit_value(value: Cell, field: &FieldSchema, names: &[String]) -> Option<agg_hit_field::Value> {
    use agg_hit_field::Value;
    Some(match value {
        Cell::Null => return None,
        Cell::Int(int) if field.data_type == DataType::Bool => Value::BoolVal(int != 0),
        Cell::Int(int) => Value::IntVal(int),
        Cell::Float(float) if field.data_type == DataType::Float => Value::FloatVal(float as f32),
        Cell::Float(float) => Value::DoubleVal(float),
        Cell::Text(object) if field.is_dynamic && !names.contains(&field.name) => {
            let mut members: BTreeMap<String, &RawValue> = serde_json::from_str(&object).ok()?;
            members.retain(|key, _| names.contains(key));
            Value::BytesVal(serde_json::to_vec(&members).ok()?.into())
        }
        Cell::Text(document) if field.data_type == DataType::Json => {
            Value::BytesVal(document.into_string().into())
        }
        Cell::Text(text) | Cell::Json(text) => Value::StringVal(text.into_string()),
    })
}

/// Formats values as an export would, for types that the hit message can't represent.
fn texts(column: &ArrayRef, field: &FieldSchema) -> Result<Vec<Cell>, Failure> {
    let nameless = FieldSchema {
        dim: field.dim,
        ..FieldSchema::plain(field.id, "", field.data_type.clone())
    };
    let objects = holdfast_row_files::json_rows(&[nameless], std::slice::from_ref(column));
    let objects = objects.map_err(|e| Failure::internal(format!("field {}: {e}", field.name)))?;
    let text = |(row, object): (usize, &String)| {
        let value = object
            .strip_prefix("{\"\":")
            .and_then(|o| o.strip_suffix('}'));
        let value = value.ok_or_else(|| Failure::internal("a row is not one JSON member"))?;
        let text: String = serde_json::from_str(value).unwrap_or_else(|_| value.to_owned());
        Ok(if column.is_valid(row) {
            Cell::Text(text.into())
        } else {
            Cell::Null
        })
    };
    objects.iter().enumerate().map(text).collect()
}
