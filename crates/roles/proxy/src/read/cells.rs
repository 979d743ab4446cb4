//! Values of fields, read for the rows of hits: for ranking, sorting and aggregating them.

use arrow_array::RecordBatch;
pub(crate) use holdfast_ranking::cells::column;
use holdfast_runtime::{MemoryKind, Reservation};
pub(crate) use holdfast_segment::Cell;
use holdfast_segment::RowRef;
use holdfast_types::{Coded, Failure, FieldId, FieldSchema};

use crate::{Proxy, read::view::View};

/// Rows that are read in one step.
const STEP_ROWS: u64 = 4_096;

/// The values of fields in these rows: a list per row, in the order of `fields`. The reservation is for
/// their memory.
pub(crate) async fn cells(
    proxy: &Proxy,
    view: &View,
    rows: &[RowRef],
    fields: &[FieldId],
) -> Result<(Vec<Vec<Cell>>, Reservation), Failure> {
    let mut memory = proxy.budget.charge(MemoryKind::Query, 0);
    if fields.is_empty() {
        return Ok((vec![Vec::new(); rows.len()], memory));
    }
    let mut cells: Vec<Vec<Cell>> = Vec::with_capacity(rows.len());
    let mut reader = FieldReader::new(proxy, view, rows, fields);
    while let Some((batch, mut step)) = reader.next().await? {
        let fields = fields.to_vec();
        let (read, bytes) = proxy.pool.run(move || cells_of(&batch, &fields)).await??;
        cells.extend(read);
        // The batch is dropped, and the cells stay.
        step.resize(bytes);
        memory.merge(step);
    }
    Ok((cells, memory))
}

/// The cells of all rows, and their size in bytes.
fn cells_of(batch: &RecordBatch, fields: &[FieldId]) -> Result<(Vec<Vec<Cell>>, u64), Failure> {
    let mut columns = Vec::with_capacity(fields.len());
    for field in fields {
        columns.push(Cell::of_column(column(batch, *field)?)?.into_iter());
    }
    let row = |_| columns.iter_mut().filter_map(Iterator::next).collect();
    let cells: Vec<Vec<Cell>> = (0..batch.num_rows()).map(row).collect();
    let bytes = cells.iter().flatten().map(Cell::bytes).sum();
    Ok((cells, bytes))
}

/// Reads fields of rows in order, as many rows at a time as there is memory for.
pub(crate) struct FieldReader<'a> {
    proxy: &'a Proxy,
    view: &'a View,
    left: &'a [RowRef],
    fields: &'a [FieldId],
    /// Maximum size of the fields of one row.
    row_bytes: u64,
}

impl<'a> FieldReader<'a> {
    pub(crate) fn new(
        proxy: &'a Proxy,
        view: &'a View,
        rows: &'a [RowRef],
        fields: &'a [FieldId],
    ) -> Self {
        let schema = &view.meta.schema;
        let definitions = fields.iter().filter_map(|id| schema.field_by_id(*id));
        Self {
            proxy,
            view,
            left: rows,
            fields,
            row_bytes: definitions.map(FieldSchema::value_bytes_max).sum(),
        }
    }

    /// The next rows, and the memory that they take; `None` after the last.
    pub(crate) async fn next(&mut self) -> Result<Option<(RecordBatch, Reservation)>, Failure> {
        if self.left.is_empty() {
            return Ok(None);
        }
        let proxy = self.proxy;
        let count = (self.left.len() as u64).min(STEP_ROWS);
        let reserved = proxy
            .budget
            .try_reserve_items(MemoryKind::Query, count, self.row_bytes);
        let (count, memory) = reserved.map_err(|over| {
            over.to_failure()
                .within("reading the fields of hits or of sorted rows")
        })?;
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        let (step, rest) = self.left.split_at(count.min(self.left.len()));
        self.left = rest;
        let batch = self.view.fetch(proxy, step, self.fields).await?;
        Ok(Some((batch, memory)))
    }
}
