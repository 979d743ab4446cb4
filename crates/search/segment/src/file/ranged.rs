//! Reads rows of an Arrow file by ranges.
//!
//! Opening reads the footer, which has the checksum of each block, and the metadata of each record
//! batch, which have the place of each buffer. A read copies what it needs into new arrays. Their
//! offsets and texts are validated each time.

use std::{
    ops::Range,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use arrow_array::{ArrayRef, make_array};
use arrow_buffer::{
    BooleanBuffer, BooleanBufferBuilder, Buffer, MutableBuffer, NullBuffer, ScalarBuffer,
};
use arrow_data::{ArrayData, ArrayDataBuilder};
use arrow_ipc::root_as_message;
use arrow_schema::{DataType as Arrow, SchemaRef};
use holdfast_index::{FileBlock, MissingBlocks, RangedFile, read_unverified};

use super::{
    arrow,
    blocks::{BLOCK_BYTES, damaged},
};
use crate::{
    DamagedSegment, SegmentError,
    error::{all, both},
};

/// The first attempt to read a file's tail allows this many bytes besides the checksums.
const SCHEMA_BYTES: usize = 16 << 10;
/// The continuation marker and the length before the metadata of a message.
const MESSAGE_PREFIX: usize = 8;

/// The offsets of lists, and which of them are not null.
pub(crate) type ListRows = (ScalarBuffer<i32>, Option<NullBuffer>);

/// An Arrow file that is read by ranges.
#[derive(Debug)]
pub(crate) struct RangedArrow {
    file: Arc<dyn RangedFile>,
    /// Length of the body in bytes.
    body: usize,
    crcs: Vec<u32>,
    pub(crate) schema: SchemaRef,
    pub(crate) batches: Vec<BatchLayout>,
}

/// Where the columns of a record batch are.
#[derive(Debug)]
pub(crate) struct BatchLayout {
    pub(crate) rows: usize,
    /// The layout of each column, in schema order.
    pub(crate) columns: Vec<ArrayLayout>,
}

/// Where the buffers of an array are in the file. They lie within the body.
#[derive(Debug)]
pub(crate) struct ArrayLayout {
    data_type: Arrow,
    len: usize,
    /// The file range of the validity bitmap; `None` if there are no nulls.
    validity: Option<Range<usize>>,
    values: Values,
}

#[derive(Debug)]
enum Values {
    Bits(Range<usize>),
    /// Fixed-width values: their file range, and the bytes per value.
    Fixed(Range<usize>, usize),
    /// Texts or bytes, with offsets of 32 bits, or 64 if they are large.
    Variable {
        offsets: Range<usize>,
        is_large: bool,
        bytes: Range<usize>,
    },
    /// Lists of varying length: the file range of their offsets, and the layout of their elements.
    List(Range<usize>, Box<ArrayLayout>),
    /// Lists of fixed length: the number of elements per list, and the layout of the elements.
    FixedList(usize, Box<ArrayLayout>),
}

impl RangedArrow {
    pub(crate) fn open(file: &Arc<dyn RangedFile>) -> Result<Self, SegmentError> {
        let name = file.name();
        let size = file.size();
        let last = |len: usize| read_unverified(file, size.saturating_sub(len)..size);
        let mut tail = last(size.div_ceil(BLOCK_BYTES) * arrow::HEX + SCHEMA_BYTES)?;
        if let Some(len) = arrow::tail_bytes(&tail).filter(|len| *len > tail.len() && *len <= size)
        {
            tail = last(len)?;
        }
        let footer = arrow::verify_tail(name, &tail, size - tail.len())?;
        // As in `arrow::read`: correct checksums do not keep arrow-ipc from panicking.
        let contents = catch_unwind(AssertUnwindSafe(|| footer.contents(name, &tail)));
        let contents = contents.unwrap_or_else(|_| Err(footer.not_arrow(name)))?;
        let mut opened = Self {
            file: Arc::clone(file),
            body: footer.body,
            crcs: footer.crcs,
            schema: contents.schema,
            batches: Vec::new(),
        };
        let batches = contents.batches.iter();
        opened.batches = all(batches.map(|(block, range)| opened.batch(block, range.clone())))?;
        Ok(opened)
    }

    pub(crate) fn name(&self) -> &str {
        self.file.name()
    }

    /// Memory of the checksums and layouts, in bytes. An estimate.
    pub(crate) fn memory_bytes(&self) -> usize {
        let columns = self.batches.len() * self.schema.fields().len();
        size_of_val(&self.crcs[..]) + 2 * columns * size_of::<ArrayLayout>()
    }

    /// Reads the row ranges `runs` of an array, concatenated into one array.
    pub(crate) fn read(
        &self,
        array: &ArrayLayout,
        runs: &[Range<usize>],
    ) -> Result<ArrayRef, SegmentError> {
        self.read_data(array, runs).map(make_array)
    }

    /// Reads a list array's offsets, rebased to start at 0, and its validity. `None` for other
    /// arrays.
    pub(crate) fn lists(&self, array: &ArrayLayout) -> Result<Option<ListRows>, SegmentError> {
        let Values::List(offsets, _) = &array.values else {
            return Ok(None);
        };
        let all = 0..array.len;
        let all = std::slice::from_ref(&all);
        let nulls = array.validity.as_ref().map(|bits| self.bits(bits, all));
        let (nulls, (offsets, _)) = both(nulls.transpose(), self.offsets(offsets, false, all))?;
        Ok(Some((offsets.into(), nulls.map(NullBuffer::new))))
    }

    /// All blocks of an array.
    pub(crate) fn blocks_of(&self, array: &ArrayLayout) -> MissingBlocks {
        self.blocks(array.buffers().into_iter())
    }

    /// Returns the blocks that [`Self::read`] needs first for `rows`. Fixed-width values need no
    /// others.
    pub(crate) fn blocks_of_rows(&self, array: &ArrayLayout, rows: Range<usize>) -> MissingBlocks {
        let part = |buffer: &Range<usize>, width: usize| {
            let at = |row: usize| buffer.start.saturating_add(row.saturating_mul(width));
            self.blocks(std::iter::once(
                at(rows.start)..at(rows.end).min(buffer.end),
            ))
        };
        match &array.values {
            Values::Fixed(values, width) => part(values, *width),
            Values::FixedList(size, child) => {
                self.blocks_of_rows(child, rows.start * size..rows.end * size)
            }
            Values::Variable {
                offsets, is_large, ..
            } => part(offsets, if *is_large { 8 } else { 4 }),
            Values::List(offsets, _) => part(offsets, 4),
            Values::Bits(bits) => self.blocks(std::iter::once(bits.clone())),
        }
    }

    /// The layout of the record batch whose message is in `range`.
    fn batch(
        &self,
        block: &arrow_ipc::Block,
        range: Range<usize>,
    ) -> Result<BatchLayout, SegmentError> {
        let data = range.start + block.metaDataLength() as usize..range.end;
        let metadata = self.copy(
            &range,
            std::iter::once(MESSAGE_PREFIX..data.start - range.start),
        )?;
        let bad = || {
            let problem = "the metadata of a record batch do not fit its schema or its size";
            damaged(self.name(), range.start, problem)
        };
        let message = root_as_message(&metadata).map_err(|_| bad())?;
        let batch = message.header_as_record_batch();
        let batch = batch
            .filter(|b| b.compression().is_none())
            .ok_or_else(bad)?;
        let size = |number: i64| usize::try_from(number).ok();
        let nodes = batch.nodes().into_iter().flatten();
        let mut nodes = nodes.map_while(|node| Some((size(node.length())?, node.null_count() > 0)));
        let mut buffers = batch.buffers().into_iter().flatten().map_while(|buffer| {
            let start = data.start.checked_add(size(buffer.offset())?)?;
            let end = start.checked_add(size(buffer.length())?)?;
            (end <= data.end).then_some(start..end)
        });
        let rows = size(batch.length()).ok_or_else(bad)?;
        let columns = self.schema.fields().iter().map(|field| {
            ArrayLayout::of(field.data_type(), &mut nodes, &mut buffers).filter(|c| c.len == rows)
        });
        let columns = columns.collect::<Option<_>>().ok_or_else(bad)?;
        Ok(BatchLayout { rows, columns })
    }

    fn read_data(
        &self,
        array: &ArrayLayout,
        runs: &[Range<usize>],
    ) -> Result<ArrayData, SegmentError> {
        if runs.iter().any(|run| run.end > array.len) {
            return Err(self.invalid("a row is beyond the end of its array").into());
        }
        let runs: Vec<_> = runs.iter().filter(|r| !r.is_empty()).cloned().collect();
        if runs.is_empty() {
            return Ok(ArrayData::new_empty(&array.data_type));
        }
        let nulls = array.validity.as_ref().map(|bits| self.bits(bits, &runs));
        let (nulls, values) = both(nulls.transpose(), self.values(array, &runs))?;
        let data = values.nulls(nulls.map(NullBuffer::new)).build();
        data.map_err(|e| self.invalid(&e.to_string()).into())
    }

    fn values(
        &self,
        array: &ArrayLayout,
        runs: &[Range<usize>],
    ) -> Result<ArrayDataBuilder, SegmentError> {
        let len = runs.iter().map(Range::len).sum();
        let data = ArrayData::builder(array.data_type.clone()).len(len);
        let times = |n: usize| runs.iter().map(move |run| run.start * n..run.end * n);
        Ok(match &array.values {
            Values::Bits(bits) => data.add_buffer(self.bits(bits, runs)?.into_inner()),
            Values::Fixed(values, width) => data.add_buffer(self.copy(values, times(*width))?),
            Values::Variable {
                offsets,
                is_large,
                bytes,
            } => {
                let (offsets, parts) = self.offsets(offsets, *is_large, runs)?;
                let bytes = self.copy(bytes, parts.into_iter())?;
                data.add_buffer(offsets).add_buffer(bytes)
            }
            Values::List(offsets, child) => {
                let (offsets, parts) = self.offsets(offsets, false, runs)?;
                let elements = self.read_data(child, &parts)?;
                data.add_buffer(offsets).add_child_data(elements)
            }
            Values::FixedList(size, child) => {
                let parts: Vec<_> = times(*size).collect();
                data.add_child_data(self.read_data(child, &parts)?)
            }
        })
    }

    fn bits(
        &self,
        buffer: &Range<usize>,
        runs: &[Range<usize>],
    ) -> Result<BooleanBuffer, SegmentError> {
        let bytes_of = |run: &Range<usize>| run.start / 8..run.end.div_ceil(8);
        let bytes = self.copy(buffer, runs.iter().map(bytes_of))?;
        let mut bits = BooleanBufferBuilder::new(bytes.len() * 8);
        let mut at = 0;
        for run in runs {
            let first = at * 8 + run.start % 8;
            bits.append_packed_range(first..first + run.len(), &bytes);
            at += bytes_of(run).len();
        }
        Ok(bits.finish())
    }

    /// Reads the offsets of `runs`, rebased as if the runs were contiguous. Also returns each run's
    /// range of elements in the file.
    fn offsets(
        &self,
        buffer: &Range<usize>,
        is_large: bool,
        runs: &[Range<usize>],
    ) -> Result<(Buffer, Vec<Range<usize>>), SegmentError> {
        let width = if is_large { 8 } else { 4 };
        let parts = runs.iter().map(|r| r.start * width..(r.end + 1) * width);
        let stored = self.copy(buffer, parts)?;
        let stored: Vec<i64> = if is_large {
            stored.typed_data::<i64>().to_vec()
        } else {
            (stored.typed_data::<i32>().iter().copied().map(i64::from)).collect()
        };
        let mut offsets = vec![0_i64];
        let mut elements = Vec::with_capacity(runs.len());
        let mut rest = &stored[..];
        let mut end = 0_i64;
        for run in runs {
            let own;
            (own, rest) = rest.split_at(run.len() + 1);
            let first = own[0];
            let last = own[run.len()];
            if first < 0 || !own.is_sorted() || last as usize > self.body.saturating_mul(8) {
                return Err(self
                    .invalid("offsets descend, or lead out of the file")
                    .into());
            }
            offsets.extend(own[1..].iter().map(|offset| end + (offset - first)));
            elements.push(first as usize..last as usize);
            end += last - first;
        }
        if is_large {
            return Ok((Buffer::from_vec(offsets), elements));
        }
        if end > i64::from(i32::MAX) {
            let problem = "the values of a field take 2 GiB or more; ask for fewer rows";
            return Err(SegmentError::Unsupported(problem.to_owned()));
        }
        let offsets: Vec<i32> = offsets.into_iter().map(|offset| offset as i32).collect();
        Ok((Buffer::from_vec(offsets), elements))
    }

    /// Copies `parts` of a buffer in the file into one contiguous buffer.
    fn copy(
        &self,
        buffer: &Range<usize>,
        parts: impl Iterator<Item = Range<usize>> + Clone,
    ) -> Result<Buffer, SegmentError> {
        if parts.clone().any(|part| part.end > buffer.len()) {
            return Err(self
                .invalid("a value is beyond the end of its buffer")
                .into());
        }
        let parts = parts.map(|part| buffer.start + part.start..buffer.start + part.end);
        let mut out = MutableBuffer::new(parts.clone().map(|part| part.len()).sum());
        for part in parts.clone() {
            let mut at = part.start;
            while at < part.end {
                let block = self.block(at / BLOCK_BYTES);
                let filled = out.len();
                let len = part.end.min(block.offset + block.len) - at;
                out.extend_zeros(len);
                let place = &mut out.as_slice_mut()[filled..];
                if !self.file.read(block, at - block.offset, place) {
                    return Err(self.blocks(parts).into());
                }
                at += len;
            }
        }
        Ok(out.into())
    }

    /// The blocks of these ranges of the body.
    fn blocks(&self, ranges: impl Iterator<Item = Range<usize>>) -> MissingBlocks {
        let ranges = ranges.filter(|range| !range.is_empty());
        let numbers = ranges.flat_map(|r| r.start / BLOCK_BYTES..r.end.div_ceil(BLOCK_BYTES));
        let mut numbers: Vec<usize> = numbers.collect();
        numbers.sort_unstable();
        numbers.dedup();
        MissingBlocks::of(&self.file, numbers.into_iter().map(|n| self.block(n)))
    }

    fn block(&self, number: usize) -> FileBlock {
        let offset = number * BLOCK_BYTES;
        FileBlock {
            offset,
            len: BLOCK_BYTES.min(self.body - offset),
            crc32c: Some(self.crcs[number]),
        }
    }

    fn invalid(&self, problem: &str) -> DamagedSegment {
        let problem = format!("the checksums are correct, but {problem}");
        damaged(self.name(), 0, problem)
    }
}

impl ArrayLayout {
    /// Takes the nodes (length, and whether there are nulls) and buffers of one array. `None` if they
    /// do not fit the type, or Holdfast never writes that type.
    fn of(
        data_type: &Arrow,
        nodes: &mut dyn Iterator<Item = (usize, bool)>,
        buffers: &mut dyn Iterator<Item = Range<usize>>,
    ) -> Option<Self> {
        let (len, has_nulls) = nodes.next()?;
        let validity = buffers.next()?;
        let values = match data_type {
            Arrow::Boolean => Values::Bits(buffers.next()?),
            Arrow::FixedSizeBinary(width) => {
                Values::Fixed(buffers.next()?, usize::try_from(*width).ok()?)
            }
            Arrow::Utf8 | Arrow::Binary | Arrow::LargeBinary => Values::Variable {
                offsets: buffers.next()?,
                is_large: *data_type == Arrow::LargeBinary,
                bytes: buffers.next()?,
            },
            Arrow::List(item) => {
                let offsets = buffers.next()?;
                Values::List(offsets, Self::of(item.data_type(), nodes, buffers)?.into())
            }
            Arrow::FixedSizeList(item, size) => {
                let size = usize::try_from(*size).ok().filter(|size| *size > 0)?;
                Values::FixedList(size, Self::of(item.data_type(), nodes, buffers)?.into())
            }
            primitive => Values::Fixed(buffers.next()?, primitive.primitive_width()?),
        };
        // Bounding the length ensures that no product of a row number and a width overflows.
        let len_max = match &values {
            Values::Bits(bits) => bits.len() * 8,
            Values::Fixed(values, width) => values.len().checked_div(*width)?,
            Values::Variable { offsets, .. } | Values::List(offsets, _) => offsets.len() / 4,
            Values::FixedList(size, child) => child.len / size,
        };
        (len <= len_max).then(|| Self {
            data_type: data_type.clone(),
            len,
            validity: has_nulls.then_some(validity),
            values,
        })
    }

    pub(crate) fn data_type(&self) -> &Arrow {
        &self.data_type
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The elements, if this is an array of lists of varying length.
    pub(crate) fn elements(&self) -> Option<&Self> {
        let Values::List(_, elements) = &self.values else {
            return None;
        };
        Some(elements)
    }

    pub(crate) fn has_nulls(&self) -> bool {
        self.validity.is_some()
    }

    /// Size of the array in the file, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.buffers().iter().map(Range::len).sum()
    }

    /// The buffers that are read.
    fn buffers(&self) -> Vec<Range<usize>> {
        let mut buffers = match &self.values {
            Values::Bits(values) | Values::Fixed(values, _) => vec![values.clone()],
            Values::Variable { offsets, bytes, .. } => vec![offsets.clone(), bytes.clone()],
            Values::List(offsets, child) => [vec![offsets.clone()], child.buffers()].concat(),
            Values::FixedList(_, child) => child.buffers(),
        };
        buffers.extend(self.validity.clone());
        buffers
    }
}

/// Compresses row numbers into ranges of consecutive rows, keeping their order.
pub(crate) fn runs_of(rows: impl IntoIterator<Item = usize>) -> Vec<Range<usize>> {
    let mut runs: Vec<Range<usize>> = Vec::new();
    for row in rows {
        match runs.last_mut() {
            Some(run) if run.end == row => run.end += 1,
            _ => runs.push(row..row + 1),
        }
    }
    runs
}
