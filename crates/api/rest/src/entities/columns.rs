//! The rows of a request as columns.

use holdfast_proto::{
    json::rows::{JsonRows, RowForm},
    milvus::schema::{CollectionSchema, FieldData},
};

use crate::{json, memory::Memory, refusal::Refusal};

/// The memory is checked whenever the columns have grown by this many bytes.
const CHECKED_BYTES: usize = 64 << 10;

/// Rows as columns.
pub(super) struct Rows {
    pub(super) columns: Vec<FieldData>,
    pub(super) count: u32,
}

/// Reads a list of rows. Fields that no row has are left out, so that the server fills them in or
/// says that they are required. Columns grow only as far as the memory of the request allows, beyond
/// the `text_bytes` that are in use already.
pub(super) fn read(
    schema: &CollectionSchema,
    form: RowForm,
    rows: &str,
    memory: &Memory,
    text_bytes: usize,
) -> Result<Rows, Refusal> {
    let mut all = JsonRows::new(schema, form);
    let mut count = 0;
    let mut checked = 0;
    json::each_item(rows, |row, value| {
        all.add(row, value).map_err(|problem| {
            // A problem of a single field begins with its name.
            let separator = if problem.starts_with('.') { "" } else { ": " };
            Refusal::row(format_args!("data[{row}]{separator}{problem}"))
        })?;
        count = row + 1;
        if all.bytes() >= checked + CHECKED_BYTES {
            checked = all.bytes();
            memory.cover(text_bytes + all.bytes())?;
        }
        Ok(())
    })?;
    if count == 0 {
        return Err(Refusal::missing("data: a list of at least one row"));
    }
    let columns = all.finish(count).map_err(Refusal::row)?;
    let count = u32::try_from(count).map_err(|_| Refusal::row("there are too many rows"))?;
    Ok(Rows { columns, count })
}

#[cfg(test)]
mod tests;
