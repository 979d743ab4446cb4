//! The output fields of an answer, encoded piece by piece while they are read.

use std::{collections::HashMap, sync::Arc};

use arrow_array::RecordBatch;
use bytes::Bytes;
use holdfast_proto::field_data::{EncodedColumn, struct_field};
use holdfast_runtime::{MemoryKind, OverBudget, Reservation};
use holdfast_types::{Coded, CollectionSchema, Failure, FieldId};

use crate::{Proxy, read::output::Output, reply};

/// An answer above this size is large.
const LARGE_BYTES: u64 = 1 << 20;
/// Large answers take at most this percentage of the memory for reads. The rest is for small ones,
/// so that clients that read slowly do not stop all others.
const LARGE_PERCENT: u64 = 80;

/// Columns of an answer, and the memory for them.
pub(crate) struct AnswerColumns<'a> {
    proxy: &'a Proxy,
    output: &'a Output,
    schema: Arc<CollectionSchema>,
    columns: Vec<EncodedColumn>,
    /// Number of rows so far.
    pub(crate) rows: u64,
    memory: Reservation,
    /// What a client can do if there is no memory.
    remedy: &'static str,
}

impl<'a> AnswerColumns<'a> {
    /// Creates empty columns, and reserves memory for the expected number of `rows`, estimated from
    /// the schema.
    ///
    /// # Errors
    /// `QuotaExceeded`, with the `remedy`.
    pub(crate) fn new(
        proxy: &'a Proxy,
        output: &'a Output,
        schema: &Arc<CollectionSchema>,
        rows: u64,
        remedy: &'static str,
    ) -> Result<Self, Failure> {
        let bytes = output.row_bytes(schema).saturating_mul(rows);
        let memory = proxy.budget.try_reserve(MemoryKind::Query, bytes);
        Ok(Self {
            proxy,
            output,
            schema: Arc::clone(schema),
            columns: vec![EncodedColumn::default(); output.fields.len()],
            memory: memory.map_err(|over| over.to_failure().within(remedy))?,
            rows: 0,
            remedy,
        })
    }

    /// Adds the next rows.
    ///
    /// # Errors
    /// `QuotaExceeded` if there is no memory for them; `InvalidArgument` if the answer gets too
    /// large.
    pub(crate) async fn push(&mut self, rows: RecordBatch) -> Result<(), Failure> {
        self.rows += rows.num_rows() as u64;
        let bytes = rows.get_array_memory_size() as u64;
        let _until_encoded = self.proxy.budget.charge(MemoryKind::Query, bytes);
        self.reserve(self.bytes() as u64 + bytes)?;
        let output = self.output.clone();
        let schema = Arc::clone(&self.schema);
        let mut columns = std::mem::take(&mut self.columns);
        let encoded = self.proxy.pool.run_sized(bytes, move || {
            let pieces = output.to_wire(&schema, &rows)?;
            for (column, piece) in columns.iter_mut().zip(pieces) {
                column.push(piece, rows.num_rows())?;
            }
            Ok::<_, Failure>(columns)
        });
        self.columns = encoded.await??;
        let bytes = self.bytes();
        let bytes_max = self.proxy.options.answer_bytes_max;
        if bytes > bytes_max {
            Err(reply::too_large(bytes, bytes_max))
        } else {
            Ok(())
        }
    }

    /// Returns the columns, each encoded as protobuf field `number`, and their reservation. The
    /// columns of a struct form one field.
    pub(crate) fn finish(mut self, number: u32) -> (Vec<Bytes>, Reservation) {
        let mut encoded: Vec<Bytes> = Vec::new();
        let mut of_structs: HashMap<FieldId, Vec<EncodedColumn>> = HashMap::new();
        for (id, column) in self.output.fields.iter().zip(self.columns) {
            match self.schema.field_by_id(*id).and_then(|field| field.parent) {
                Some(parent) => of_structs.entry(parent).or_default().push(column),
                None => encoded.extend(column.into_field(number)),
            }
        }
        for parent in &self.schema.structs {
            if let Some(columns) = of_structs.remove(&parent.id) {
                encoded.extend(struct_field(number, parent, columns));
            }
        }
        self.memory
            .resize(encoded.iter().map(|piece| piece.len() as u64).sum());
        (encoded, self.memory)
    }

    /// Size of the rows so far.
    fn bytes(&self) -> usize {
        self.columns.iter().map(EncodedColumn::bytes).sum()
    }

    /// Makes sure that there is memory for this many bytes in all.
    fn reserve(&mut self, bytes: u64) -> Result<(), Failure> {
        let Some(more) = bytes.checked_sub(self.memory.bytes()) else {
            return Ok(());
        };
        let kind = MemoryKind::Query;
        let budget = &self.proxy.budget;
        let used = budget.used(kind);
        let limit = budget.limit(kind);
        let available = budget.available(kind) / 100 * LARGE_PERCENT;
        let is_refused = bytes > LARGE_BYTES && used.saturating_add(more) > available;
        let reserved = if is_refused {
            Err(OverBudget {
                kind,
                bytes: more,
                used,
                available,
                limit,
            })
        } else {
            budget.try_reserve(kind, more)
        };
        self.memory
            .merge(reserved.map_err(|over| over.to_failure().within(self.remedy))?);
        Ok(())
    }
}
