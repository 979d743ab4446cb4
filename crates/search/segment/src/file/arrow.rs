//! Arrow IPC files that any Arrow reader can open, with additional checksums in the footer.
//!
//! ```text
//! 0         "ARROW1", schema message, record batches        the body: one CRC32C per 64 KiB block
//! body      end-of-stream marker (8 bytes)                  \
//!           footer, custom metadata "holdfast.integrity"     | one CRC32C, its own 8 digits as '0'
//!           footer length (i32), "ARROW1"                   /
//! ```
//!
//! The value of `holdfast.integrity` is
//! `holdfast-segment/1;body=<bytes>;blocks=<8 hex digits each>;tail-crc32c=<8 hex digits>;`.
//! It is found by searching for its text, not through the footer's tables, so nothing is parsed
//! before it is verified.

use std::{
    io::{self, Write},
    ops::Range,
    panic::{AssertUnwindSafe, catch_unwind},
};

use arrow_array::RecordBatch;
use arrow_buffer::Buffer;
use arrow_ipc::{
    convert::try_fb_to_schema,
    reader::{FileDecoder, read_footer_length},
    root_as_footer, root_as_message,
    writer::{FileWriter, IpcWriteOptions},
};
use arrow_schema::{ArrowError, Schema, SchemaRef};
use bytes::Bytes;

use super::blocks::{self, damaged};
use crate::{DamagedSegment, SegmentError};

const INTEGRITY_KEY: &str = "holdfast.integrity";
const VERSION: &str = "holdfast-segment/1;";
const TAIL_MARK: &[u8] = b";tail-crc32c=";
/// Number of hex digits in a checksum.
pub(super) const HEX: usize = 8;
/// Footer length and magic.
const TRAILER_BYTES: usize = 10;
/// The marker between the body and the footer.
const END_OF_STREAM_BYTES: usize = 8;
const ALIGNMENT: usize = 64;

/// Writes `batches` as one file. Buffers start at multiples of 64 bytes.
pub(crate) fn write(schema: &Schema, batches: &[RecordBatch]) -> Result<Bytes, SegmentError> {
    let size: usize = batches.iter().map(RecordBatch::get_array_memory_size).sum();
    // With room for the footer, and for the validity bit that is written for each value.
    let mut out = Vec::with_capacity(size + size / 7 + (16 << 10));
    write_to(&mut out, schema, batches.iter().cloned().map(Ok))?;
    Ok(Bytes::from(out))
}

/// Like [`write`], with one batch in memory at a time.
pub(crate) fn write_to(
    out: &mut dyn Write,
    schema: &Schema,
    batches: impl Iterator<Item = Result<RecordBatch, SegmentError>>,
) -> Result<(), SegmentError> {
    let options = IpcWriteOptions::try_new(ALIGNMENT, false, arrow_ipc::MetadataVersion::V5)?;
    let output = Output {
        out,
        body: 0,
        crcs: Vec::new(),
        tail: None,
    };
    let mut writer = FileWriter::try_new_with_options(output, schema, options)?;
    for batch in batches {
        writer.write(&batch?)?;
    }
    let output = writer.get_mut();
    output.tail = Some(Vec::new());
    let mut integrity = format!("{VERSION}body={};blocks=", output.body);
    for crc in &output.crcs {
        integrity.push_str(&format!("{crc:08x}"));
    }
    integrity.push_str(";tail-crc32c=00000000;");
    writer.write_metadata(INTEGRITY_KEY, integrity);
    writer.finish()?;
    let Output { out, tail, .. } = writer.into_inner()?;
    let mut tail = tail.unwrap_or_default();
    let mark = find_mark(&tail).ok_or_else(|| {
        SegmentError::Internal("a field has the name of the integrity record".to_owned())
    })?;
    let crc = crc32c::crc32c(&tail);
    let digits = mark + TAIL_MARK.len();
    tail[digits..digits + HEX].copy_from_slice(format!("{crc:08x}").as_bytes());
    Ok(out.write_all(&tail)?)
}

/// A writer that forwards a file's body and computes its block checksums. It buffers the tail,
/// which must contain its own checksum.
struct Output<'a> {
    out: &'a mut dyn Write,
    /// Bytes of the body so far.
    body: usize,
    crcs: Vec<u32>,
    /// The buffered tail of the file. `None` until the body has ended.
    tail: Option<Vec<u8>>,
}

impl Write for Output<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(tail) = &mut self.tail {
            return tail.write(bytes);
        }
        let filled = self.body % blocks::BLOCK_BYTES;
        let part = &bytes[..bytes.len().min(blocks::BLOCK_BYTES - filled)];
        self.out.write_all(part)?;
        match self.crcs.last_mut() {
            Some(crc) if filled > 0 => *crc = crc32c::crc32c_append(*crc, part),
            _ if part.is_empty() => {}
            _ => self.crcs.push(crc32c::crc32c(part)),
        }
        self.body += part.len();
        Ok(part.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Finds the marker of the integrity metadata in `tail`. `None` unless it occurs exactly once.
fn find_mark(tail: &[u8]) -> Option<usize> {
    let mut found = tail
        .windows(TAIL_MARK.len())
        .enumerate()
        .filter(|(_, window)| *window == TAIL_MARK)
        .map(|(at, _)| at);
    let first = found.next()?;
    found.next().is_none().then_some(first)
}

/// An Arrow file whose checksums have been verified.
#[derive(Debug)]
pub(crate) struct ArrowFile {
    pub(crate) schema: SchemaRef,
    pub(crate) batches: Vec<RecordBatch>,
}

/// Verifies every byte of `bytes`, then decodes it. Columns share the memory of `bytes` if its
/// address is a multiple of 64; otherwise it is copied once.
pub(crate) fn read(file: &str, bytes: &Bytes) -> Result<ArrowFile, DamagedSegment> {
    read_with(file, bytes, Checksums::Verify)
}

/// Whether the checksums of a file's blocks are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Checksums {
    Verify,
    /// The caller has compared the hash of the whole file.
    Skip,
}

/// Like [`read`]. Without checksums, the values of dense vectors are not touched.
pub(crate) fn read_with(
    file: &str,
    bytes: &Bytes,
    checksums: Checksums,
) -> Result<ArrowFile, DamagedSegment> {
    let footer = verify_tail(file, bytes, 0)?;
    if checksums == Checksums::Verify {
        blocks::verify(file, 0, &bytes[..footer.body], &footer.crcs)?;
    }
    // Correct checksums do not prove that Holdfast wrote the file. arrow-ipc trusts the lengths
    // that it reads, and panics if they are wrong. After a panic, nothing from within the closure
    // is used.
    catch_unwind(AssertUnwindSafe(|| decode(file, bytes, &footer)))
        .unwrap_or_else(|_| Err(footer.not_arrow(file)))
}

fn decode(file: &str, bytes: &Bytes, footer: &Footer) -> Result<ArrowFile, DamagedSegment> {
    let mut buffer = Buffer::from(bytes.clone());
    if !(buffer.as_ptr() as usize).is_multiple_of(ALIGNMENT) {
        buffer = Buffer::from_slice_ref(bytes);
    }
    let contents = footer.contents(file, bytes)?;
    let schema = contents.schema;
    let decoder = FileDecoder::new(schema.clone(), contents.version).with_require_alignment(false);
    let mut batches = Vec::new();
    for (block, range) in contents.batches {
        let at = range.start;
        let len = range.len();
        // A compressed buffer names its own size, which the decoder would allocate. The metadata follow a marker and
        // their length.
        let message = root_as_message(&buffer[at + 8..at + len]).ok();
        let metadata = message.and_then(|it| it.header_as_record_batch());
        if metadata.is_none_or(|it| it.compression().is_some()) {
            return Err(damaged(
                file,
                at,
                "a record batch is malformed or compressed",
            ));
        }
        let batch = decoder
            .read_record_batch(&block, &buffer.slice_with_length(at, len))
            .map_err(|e| damaged(file, at, e.to_string()))?
            .ok_or_else(|| damaged(file, at, "a record batch has no content"))?;
        batches.push(batch);
    }
    Ok(ArrowFile { schema, batches })
}

/// The range of a record batch's message, if it is within the body.
fn block_range(block: &arrow_ipc::Block, body: usize) -> Option<Range<usize>> {
    let start = usize::try_from(block.offset()).ok()?;
    let metadata = usize::try_from(block.metaDataLength()).ok()?;
    let data = usize::try_from(block.bodyLength()).ok()?;
    let end = start.checked_add(metadata)?.checked_add(data)?;
    (end <= body && metadata >= 8).then_some(start..end)
}

/// A footer whose checksum has been verified.
pub(super) struct Footer {
    /// Length of the body in bytes.
    pub(super) body: usize,
    /// The checksum of each block of the body.
    pub(super) crcs: Vec<u32>,
    /// The footer's offset in the file.
    offset: usize,
    /// The footer's range within the buffer in which it was found.
    place: Range<usize>,
}

/// The parsed contents of an Arrow footer.
pub(super) struct Contents {
    pub(super) schema: SchemaRef,
    version: arrow_ipc::MetadataVersion,
    /// The message of each record batch, and its range, which is within the body.
    pub(super) batches: Vec<(arrow_ipc::Block, Range<usize>)>,
}

impl Footer {
    /// Parses the footer in the bytes that it was found in. Panics for some invalid schemas.
    pub(super) fn contents(&self, file: &str, bytes: &[u8]) -> Result<Contents, DamagedSegment> {
        let bad = |problem: &str| damaged(file, self.offset, problem);
        let tables = root_as_footer(&bytes[self.place.clone()])
            .map_err(|e| bad(&format!("the footer is invalid: {e}")))?;
        let schema = tables.schema();
        let schema = schema.ok_or_else(|| bad("the footer has no schema"))?;
        let schema = try_fb_to_schema(schema).map_err(|e: ArrowError| bad(&e.to_string()))?;
        if tables.dictionaries().is_some_and(|d| !d.is_empty()) {
            return Err(bad(
                "the file has dictionaries, which Holdfast never writes",
            ));
        }
        let blocks = tables.recordBatches().into_iter().flatten();
        let batches = blocks.map(|block| Some((*block, block_range(block, self.body)?)));
        let batches: Option<_> = batches.collect();
        Ok(Contents {
            schema: schema.into(),
            version: tables.version(),
            batches: batches.ok_or_else(|| bad("a record batch is not within the body"))?,
        })
    }

    pub(super) fn not_arrow(&self, file: &str) -> DamagedSegment {
        let problem = "the checksums are correct, but it is not a valid Arrow file";
        damaged(file, self.offset, problem)
    }
}

/// The size of the tail according to the last bytes of a file, which are not verified.
pub(super) fn tail_bytes(last: &[u8]) -> Option<usize> {
    let footer = read_footer_length(*last.last_chunk()?).ok()?;
    Some(END_OF_STREAM_BYTES + footer + TRAILER_BYTES)
}

/// Verifies the checksum of the tail. `bytes` are those of the file from offset `base` on.
pub(super) fn verify_tail(file: &str, bytes: &[u8], base: usize) -> Result<Footer, DamagedSegment> {
    let damaged = |file, at: usize, problem: String| damaged(file, base + at, problem);
    let end = bytes.len().checked_sub(TRAILER_BYTES).ok_or_else(|| {
        let problem = format!("{} bytes are too few for an Arrow file", bytes.len());
        damaged(file, 0, problem)
    })?;
    let trailer: [u8; TRAILER_BYTES] = bytes[end..]
        .try_into()
        .expect("the slice has the trailer's length");
    let length = read_footer_length(trailer).map_err(|e| damaged(file, end, e.to_string()))?;
    let start = end.checked_sub(length).ok_or_else(|| {
        damaged(
            file,
            end,
            format!("a footer of {length} bytes does not fit"),
        )
    })?;
    let footer = &bytes[start..end];
    let bad = |problem: &str| damaged(file, start, problem.to_owned());
    let mark = find_mark(footer).ok_or_else(|| bad("the footer has no integrity record"))?;
    let digits = mark + TAIL_MARK.len();
    let tail_crc = footer
        .get(digits..digits + HEX)
        .and_then(hex)
        .ok_or_else(|| bad("the footer's checksum is not a number"))?;
    let head = footer[..mark]
        .windows(VERSION.len())
        .rposition(|w| w == VERSION.as_bytes())
        .ok_or_else(|| bad("the integrity record has an unknown version"))?;
    let record = std::str::from_utf8(&footer[head + VERSION.len()..mark])
        .map_err(|_| bad("the integrity record is not text"))?;
    let (body, crcs) = record
        .strip_prefix("body=")
        .and_then(|r| r.split_once(";blocks="))
        .and_then(|(body, crcs)| Some((body.parse::<usize>().ok()?, crcs.as_bytes())))
        .ok_or_else(|| bad("the integrity record cannot be read"))?;
    let tail = body.checked_sub(base).filter(|tail| *tail <= start);
    let tail = tail.ok_or_else(|| bad("the body does not end before the footer"))?;
    // The tail's checksum was computed with zeros in place of its own digits.
    let at = start + digits;
    let crc = crc32c::crc32c(&bytes[tail..at]);
    let crc = crc32c::crc32c_append(crc, b"00000000");
    let crc = crc32c::crc32c_append(crc, &bytes[at + HEX..]);
    if crc != tail_crc {
        return Err(damaged(
            file,
            tail,
            format!("the footer's CRC32C is {crc:08x}, expected {tail_crc:08x}"),
        ));
    }
    if crcs.len() != body.div_ceil(blocks::BLOCK_BYTES) * HEX {
        return Err(bad(
            "the integrity record has not one checksum for each block",
        ));
    }
    let (crcs, _) = crcs.as_chunks::<HEX>();
    let crcs: Option<Vec<u32>> = crcs.iter().map(|digits| hex(digits)).collect();
    let crcs = crcs.ok_or_else(|| bad("a block's checksum is not a number"))?;
    Ok(Footer {
        body,
        crcs,
        offset: base + start,
        place: start..end,
    })
}

/// Accepts lower-case digits only, so that each value has exactly one form.
fn hex(digits: &[u8]) -> Option<u32> {
    if !digits
        .iter()
        .all(|d| matches!(d, b'0'..=b'9' | b'a'..=b'f'))
    {
        return None;
    }
    u32::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow_array::{ArrayRef, Int64Array, StringArray, cast::AsArray};

    use super::*;

    fn sample() -> RecordBatch {
        let ids: ArrayRef = Arc::new(Int64Array::from_iter_values(0..30_000));
        let names: ArrayRef = Arc::new(StringArray::from_iter_values(
            (0..30_000).map(|i| format!("row {i}")),
        ));
        RecordBatch::try_from_iter([("id", ids), ("name", names)]).unwrap()
    }

    fn write_sample() -> Bytes {
        let batch = sample();
        write(
            batch.schema_ref(),
            &[batch.slice(0, 20_000), batch.slice(20_000, 10_000)],
        )
        .unwrap()
    }

    #[test]
    fn a_file_round_trips_and_writing_is_deterministic() {
        let bytes = write_sample();
        assert_eq!(bytes, write_sample());
        let file = read("f", &bytes).unwrap();
        assert_eq!(file.batches.len(), 2);
        assert_eq!(file.batches[0], sample().slice(0, 20_000));
        assert_eq!(file.batches[1], sample().slice(20_000, 10_000));
    }

    #[test]
    fn columns_share_the_memory_of_an_aligned_file() {
        let bytes = write_sample();
        let aligned = Bytes::from_owner(Buffer::from_slice_ref(&bytes));
        assert_eq!(
            aligned.as_ptr() as usize % 64,
            0,
            "arrow aligns its buffers"
        );
        let file = read("f", &aligned).unwrap();
        let ids = file.batches[0]
            .column(0)
            .as_primitive::<arrow_array::types::Int64Type>();
        let at = ids.values().as_ptr() as usize - aligned.as_ptr() as usize;
        assert!(at < aligned.len() && at.is_multiple_of(64), "at {at}");
        let unaligned =
            Bytes::from_owner(Buffer::from_slice_ref([b"x", &bytes[..]].concat())).slice(1..);
        assert_eq!(read("f", &unaligned).unwrap().batches, file.batches);
    }

    #[test]
    fn any_flipped_byte_is_refused() {
        let good = write_sample().to_vec();
        let tail = good.len() - 2_000;
        for at in (0..good.len()).step_by(997).chain(tail..good.len()) {
            for flip in [0x01, 0x20, 0x80] {
                let mut bad = good.clone();
                bad[at] ^= flip;
                let error = read("c.arrow", &Bytes::from(bad)).unwrap_err();
                assert_eq!(error.file, "c.arrow");
                assert!(error.offset <= good.len() as u64);
            }
        }
    }

    #[test]
    fn any_truncation_is_refused() {
        let good = write_sample();
        let tail = good.len() - 500;
        for len in (0..good.len()).step_by(4_999).chain(tail..good.len()) {
            read("f", &good.slice(..len)).unwrap_err();
        }
        read("f", &Bytes::from([&good[..], b"\0"].concat())).unwrap_err();
    }

    /// Recomputes the checksums of a modified file, so that they match its bytes.
    fn resealed(mut bytes: Vec<u8>) -> Bytes {
        let rfind =
            |bytes: &[u8], text: &[u8]| bytes.windows(text.len()).rposition(|w| w == text).unwrap();
        let mark = rfind(&bytes, TAIL_MARK);
        let head = rfind(&bytes[..mark], b"body=");
        let text = String::from_utf8(bytes[head + 5..mark].to_vec()).unwrap();
        let (body, crcs) = text.split_once(";blocks=").unwrap();
        let body: usize = body.parse().unwrap();
        let blocks: String = blocks::checksums(&bytes[..body])
            .map(|crc| format!("{crc:08x}"))
            .collect();
        bytes[mark - crcs.len()..mark].copy_from_slice(blocks.as_bytes());
        let digits = mark + TAIL_MARK.len();
        bytes[digits..digits + HEX].copy_from_slice(b"00000000");
        let crc = format!("{:08x}", crc32c::crc32c(&bytes[body..]));
        bytes[digits..digits + HEX].copy_from_slice(crc.as_bytes());
        bytes.into()
    }

    #[test]
    fn invalid_numbers_with_correct_checksums_do_not_panic() {
        let small = sample().slice(0, 100);
        let good = write(small.schema_ref(), std::slice::from_ref(&small))
            .unwrap()
            .to_vec();
        assert_eq!(resealed(good.clone()), good);
        let mut refused = 0;
        let record = good
            .windows(VERSION.len())
            .rposition(|w| w == VERSION.as_bytes());
        for at in (0..record.unwrap()).chain(good.len() - TRAILER_BYTES..good.len()) {
            for value in [0xff, 0x80, good[at].wrapping_add(1)] {
                let mut bad = good.clone();
                bad[at] = value;
                refused += usize::from(read("f", &resealed(bad)).is_err());
            }
        }
        assert!(refused > 100, "{refused} of {}", 3 * good.len());
    }
}
