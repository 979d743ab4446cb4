//! Rows in a message: an Arrow IPC stream of exactly one batch.

use std::panic::{AssertUnwindSafe, catch_unwind};

use arrow_array::RecordBatch;
use arrow_buffer::Buffer;
use arrow_ipc::{
    MetadataVersion,
    reader::StreamDecoder,
    root_as_message,
    writer::{IpcWriteOptions, StreamWriter},
};
use arrow_schema::ArrowError;
use bytes::Bytes;

/// Buffers in a stream start at multiples of this. Eight is the minimum that Arrow allows. A
/// request has few rows, and padding each buffer to 64 bytes would double the size of a small one.
const ARROW_ALIGNMENT: usize = 8;
/// The bytes with which each message of a stream begins.
const CONTINUATION: [u8; 4] = [0xff; 4];

/// Why bytes could not be decoded as a record batch.
#[derive(Debug, thiserror::Error)]
pub enum BatchError {
    /// The bytes are not an Arrow IPC stream.
    #[error("not an Arrow stream")]
    Stream(#[from] ArrowError),
    /// The Arrow IPC stream does not contain exactly one batch.
    #[error("{0}")]
    NotOneBatch(&'static str),
}

/// Encodes rows.
///
/// # Errors
/// The rows have a type that Arrow IPC does not support.
pub fn to_bytes(rows: &RecordBatch) -> Result<Bytes, ArrowError> {
    let options = IpcWriteOptions::try_new(ARROW_ALIGNMENT, false, MetadataVersion::V5)?;
    // With room for the schema, and for the validity bit that is written for each value.
    let values = rows.get_array_memory_size();
    let out = Vec::with_capacity(values + values / 16 + 512 * rows.num_columns());
    let mut writer = StreamWriter::try_new_with_options(out, &rows.schema(), options)?;
    writer.write(rows)?;
    Ok(writer.into_inner()?.into())
}

/// Decodes rows that [`to_bytes`] has encoded. They share the memory of `bytes` where its alignment
/// allows.
///
/// # Errors
/// [`BatchError`]. Hostile bytes never cause a panic.
pub fn from_bytes(bytes: Bytes) -> Result<RecordBatch, BatchError> {
    // arrow-ipc uses lengths from the bytes as indexes, and may panic on untrusted ones. This turns
    // the panic into an error. Nothing from inside the closure is used after a panic.
    catch_unwind(AssertUnwindSafe(|| decode_stream(bytes)))
        .unwrap_or(Err(BatchError::NotOneBatch("malformed Arrow stream")))
}

/// `None` unless all messages are uncompressed. A compressed buffer names its own size, which the decoder would allocate.
fn check_uncompressed(mut stream: &[u8]) -> Option<()> {
    while let Some(rest) = stream.strip_prefix(&CONTINUATION) {
        let (length, rest) = rest.split_first_chunk()?;
        let (metadata, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        if metadata.is_empty() {
            return Some(());
        }
        let message = root_as_message(metadata).ok()?;
        let of_dictionary = message
            .header_as_dictionary_batch()
            .and_then(|it| it.data());
        let batch = message.header_as_record_batch().or(of_dictionary);
        if batch.is_some_and(|it| it.compression().is_some()) {
            return None;
        }
        stream = rest.get(usize::try_from(message.bodyLength()).ok()?..)?;
    }
    stream.is_empty().then_some(())
}

fn decode_stream(bytes: Bytes) -> Result<RecordBatch, BatchError> {
    check_uncompressed(&bytes).ok_or(BatchError::NotOneBatch(
        "malformed or compressed Arrow stream",
    ))?;
    let mut decoder = StreamDecoder::new();
    let mut rest = Buffer::from(bytes);
    let mut found = None;
    while let Some(batch) = decoder.decode(&mut rest)? {
        if found.replace(batch).is_some() {
            return Err(BatchError::NotOneBatch("more than one batch"));
        }
    }
    decoder.finish()?;
    if !rest.is_empty() {
        return Err(BatchError::NotOneBatch("bytes after the end of the stream"));
    }
    found.ok_or(BatchError::NotOneBatch("no batch"))
}
