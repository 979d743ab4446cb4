//! Rows together with their bytes.

use std::ops::Deref;

use arrow_array::{Array, RecordBatch};
use arrow_schema::ArrowError;
use bytes::Bytes;
use holdfast_proto::batch::{self, BatchError};

/// Rows together with their encoding, an Arrow IPC stream of one batch.
///
/// The producer of the rows encodes them. From then on they are sent and logged as these bytes.
#[derive(Clone, Debug, PartialEq)]
pub struct EncodedRows {
    batch: RecordBatch,
    bytes: Bytes,
}

impl EncodedRows {
    /// Encodes rows. This copies them.
    ///
    /// # Errors
    /// The rows have a type that Arrow IPC does not support.
    pub fn encode(batch: RecordBatch) -> Result<Self, ArrowError> {
        let bytes = batch::to_bytes(&batch)?;
        Ok(Self { batch, bytes })
    }

    /// Decodes rows that [`Self::encode`] has encoded. They share memory with `bytes` where they
    /// are aligned in it.
    ///
    /// # Errors
    /// [`BatchError`]. Hostile bytes never cause a panic.
    pub fn decode(bytes: Bytes) -> Result<Self, BatchError> {
        let batch = batch::from_bytes(bytes.clone())?;
        Ok(Self { batch, bytes })
    }

    /// Returns the encoded rows.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Returns the encoded rows, and drops the decoded batch.
    #[must_use]
    pub fn into_bytes(self) -> Bytes {
        self.bytes
    }

    /// Returns the batch of rows, and drops its encoding.
    #[must_use]
    pub fn into_batch(self) -> RecordBatch {
        self.batch
    }
}

impl std::borrow::Borrow<RecordBatch> for EncodedRows {
    fn borrow(&self) -> &RecordBatch {
        self
    }
}

impl Deref for EncodedRows {
    type Target = RecordBatch;

    fn deref(&self) -> &RecordBatch {
        &self.batch
    }
}

/// Bytes that the values of these rows take.
///
/// Arrow's `get_array_memory_size` counts a buffer's whole allocation. The columns of decoded rows
/// share one allocation, which it would count once per column.
#[must_use]
pub fn rows_bytes(rows: &RecordBatch) -> u64 {
    let columns = rows.columns().iter();
    let bytes = columns.map(|column| {
        let values = column.to_data().get_slice_memory_size();
        values.unwrap_or_else(|_| column.get_array_memory_size())
    });
    bytes.sum::<usize>() as u64
}
