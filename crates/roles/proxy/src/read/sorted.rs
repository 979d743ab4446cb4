//! Queries with `order_by_fields`. Each node returns its first rows with the values that they are sorted
//! by. Output fields are fetched only for the rows of the answer.

use std::sync::Arc;

use holdfast_proto::{kv::Params, milvus::milvus};
use holdfast_ranking::order_by::{self, ORDER_BY, type_name};
use holdfast_segment::{
    Direction, Input, RowRef, SortKey, SortedRow, Summary, TopRows, is_sortable,
};
use holdfast_types::{CollectionSchema, Failure};

use crate::{
    Proxy,
    read::{
        cells::FieldReader,
        columns::AnswerColumns,
        elements::ElementPage,
        memory::ReadMemory,
        output::Output,
        query::{FIELDS_DATA, QueryPlan, REMEDY, results},
        view::View,
    },
    reply::Reply,
};

/// What the rows of a query are sorted by. The primary key breaks ties. `None` if they stay in key
/// order.
pub(super) fn keys(
    schema: &CollectionSchema,
    params: &Params,
) -> Result<Option<Arc<[SortKey]>>, Failure> {
    let mut keys = Vec::new();
    for (name, direction) in order_by::items_of_query(params)? {
        let input = input(schema, name).map_err(|problem| params.invalid(ORDER_BY, problem))?;
        keys.push(SortKey { input, direction });
    }
    if keys.is_empty() {
        return Ok(None);
    }
    keys.push(SortKey {
        input: Input::Field(schema.client_primary().id),
        direction: Direction::ASCENDING,
    });
    Ok(Some(keys.into()))
}

fn input(schema: &CollectionSchema, name: &str) -> Result<Input, String> {
    order_by::check_path_length(name)?;
    order_by::check_not_struct(schema, name, "sorted by")?;
    match schema.field(name) {
        Some(field) if is_sortable(&field.data_type) => Ok(Input::Field(field.id)),
        Some(field) => Err(format!(
            "order_by field '{name}' has type {} which is not sortable",
            type_name(&field.data_type)
        )),
        None => order_by::access(schema, name).map(Input::JsonPath),
    }
}

/// The answer: the rows that the query asks for, with their output fields.
pub(super) async fn rows(
    proxy: &Proxy,
    view: &View,
    plan: &QueryPlan,
    keys: &Arc<[SortKey]>,
    output: &Output,
) -> Result<Reply<milvus::QueryResults>, Failure> {
    let mut rows = first_rows(proxy, view, plan, keys).await?;
    let mut fields = output.fields.clone();
    // In an element-level query, the page applies the offset: each row has at least one element.
    let elements = plan.elements.as_ref();
    let mut page = elements.map(|elements| elements.page(proxy, plan.offset, plan.limit));
    match &page {
        Some(page) => page.add_fields(&mut fields),
        None => rows = rows.split_off(plan.offset.min(rows.len())),
    }
    let schema = &view.meta.schema;
    let mut columns = AnswerColumns::new(proxy, output, schema, rows.len() as u64, REMEDY)?;
    if rows.is_empty() {
        // An answer without rows still has its columns.
        columns.push(view.fetch(proxy, &[], &fields).await?).await?;
    }
    let mut reader = FieldReader::new(proxy, view, &rows, &fields);
    while let Some((mut batch, step)) = reader.next().await? {
        drop(step);
        if let Some(page) = &mut page {
            batch = page.take(proxy, schema, batch).await?;
        }
        columns.push(batch).await?;
        if page.as_ref().is_some_and(ElementPage::is_full) {
            break;
        }
    }
    Ok(Reply {
        message: milvus::QueryResults {
            element_indices: page.map_or_else(Vec::new, ElementPage::into_indices),
            ..results(view, plan, Vec::new(), output.names.clone())
        },
        rows: columns.rows,
        encoded: Some(columns.finish(FIELDS_DATA)),
    })
}

/// The first rows of all nodes, including those before the offset.
async fn first_rows(
    proxy: &Proxy,
    view: &View,
    plan: &QueryPlan,
    keys: &Arc<[SortKey]>,
) -> Result<Vec<RowRef>, Failure> {
    let wanted = plan.limit.unwrap_or(0) + plan.offset;
    let mut spec = plan.spec(proxy, view, Vec::new(), Some(wanted));
    if plan.elements.is_some() {
        spec.filter = spec.filter.map(|filter| Arc::new(filter.by_rows()));
    }
    let found = view.sort(proxy, spec, keys, plan.ignore_growing).await?;
    let bytes: u64 = found.iter().map(SortedRow::bytes).sum();
    let mut memory = ReadMemory::new(&proxy.budget);
    memory.reserve(bytes, TopRows::REMEDY)?;
    let mut first = TopRows::new(Arc::clone(keys), wanted);
    let merge = move || {
        first.add_rows(found)?;
        let rows = first.into_rows().into_iter();
        Ok::<Vec<RowRef>, Failure>(rows.map(|sorted| sorted.row).collect())
    };
    proxy.pool.run_sized(bytes, merge).await?
}
