//! NumPy files: each has the values of the field that it is named after, for the same rows.

mod header;
#[cfg(test)]
mod tests;

use std::{io, ops::Range, sync::Arc};

use arrow_array::{
    ArrayRef, ArrowPrimitiveType, BooleanArray, ListArray, PrimitiveArray, StringViewArray,
    types::{
        Float16Type, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type,
        UInt8Type, UInt16Type, UInt32Type, UInt64Type,
    },
};
use arrow_buffer::{Buffer, OffsetBuffer};
use arrow_schema::Field;
use holdfast_types::{CollectionSchema, Failure, counted};

use crate::{
    Selection,
    memory::Memory,
    names,
    pieces::name_of,
    place,
    source::Source,
    table::{Column, Sink, Table},
};
use header::{Element, Header};

/// Approximate bytes that are read from all files at a time.
const BATCH_BYTES: u64 = 4 << 20;
/// Maximum rows that are read at a time. A short text takes more memory than it has bytes.
const BATCH_ROWS_MAX: u64 = 16_384;
/// A batch is in memory as it was read, in the order of its rows, and as a column.
const BATCH_COPIES: u64 = 3;
/// The overhead of a text beyond its characters.
const TEXT_BYTES: u64 = 16;

/// The name of the field that a file is for.
pub(crate) fn field_name(file: &str) -> &str {
    let name = file.rsplit('/').next().unwrap_or(file);
    name.rsplit_once('.').map_or(name, |(field, _)| field)
}

/// Reads the rows of files: see [`crate::read`].
pub(crate) fn read(
    sources: &[Source],
    schema: &CollectionSchema,
    selection: Selection,
    memory: &mut Memory,
    sink: &mut Sink<'_>,
) -> Result<u64, Failure> {
    let name = name_of(sources);
    let files = sources.iter().map(|source| match Header::read(source) {
        Ok(header) => Ok((source, header)),
        Err(error) => Err(place::failure(source.name(), &error)),
    });
    let files = files.collect::<Result<Vec<_>, _>>()?;
    let rows = files.first().map_or(0, |(_, header)| header.rows);
    if let Some((source, header)) = files.iter().find(|(_, header)| header.rows != rows) {
        return Err(Failure::invalid(format!(
            "file {}: it has {}, and {} has {rows}",
            source.name(),
            counted(header.rows, "row"),
            sources[0].name()
        )));
    }
    let mut names: Vec<&str> = sources.iter().map(|s| field_name(s.name())).collect();
    let targets = names::targets(&sources[0], &mut names, schema, |_| false).map_err(|problem| {
        Failure::invalid(format!(
            "file {name}: {problem}. Each NumPy file is a column; give those of the same rows one after the other, in a folder of their own"
        ))
    })?;
    let columns = names.iter().zip(targets).map(|(name, target)| Column {
        name: (*name).to_owned(),
        target,
        is_json: false,
        is_wkb: false,
    });
    let table = Table::new(&name, columns.collect(), schema);
    let row_bytes = files.iter().map(|(_, header)| match header.element {
        Element::Bytes | Element::Text => header.row_bytes() + TEXT_BYTES * header.width(),
        _ => header.row_bytes(),
    });
    let row_bytes = row_bytes.sum::<u64>().max(1);
    let batch_rows = (BATCH_BYTES / row_bytes).clamp(1, BATCH_ROWS_MAX);
    let mut cover = |more| memory.cover(BATCH_COPIES * batch_rows * row_bytes + more);
    let selection = selection.for_file(Some(rows));
    let mut next = selection.next_rows(0).start;
    while next < rows {
        cover(0).map_err(|error| place::failure(&name, &error))?;
        // Batches end at the same rows each time.
        let end = rows
            .min((next / batch_rows + 1) * batch_rows)
            .min(selection.next_rows(next).end);
        let values = files.iter().map(|(source, header)| {
            let values = column(source, header, next..end);
            values.map_err(|error| place::failure(source.name(), &error))
        });
        let values = values.collect::<Result<Vec<_>, _>>()?;
        table.divide(&values, next, &mut cover, sink)?;
        next = selection.next_rows(end).start;
    }
    Ok(rows)
}

/// Reads a range of rows from a NumPy file.
fn column(source: &Source, header: &Header, rows: Range<u64>) -> io::Result<ArrayRef> {
    let count = usize::try_from(rows.end - rows.start).expect("a batch has few rows");
    let size = header.element_bytes;
    let width = header.width() as usize;
    let mut bytes = if header.is_by_column {
        let mut bytes = vec![0; count * width * size];
        for column in 0..width {
            let first = column as u64 * header.rows + rows.start;
            let read = source.read_at(header.start + first * size as u64, count * size)?;
            for (row, element) in read.chunks_exact(size).enumerate() {
                bytes[(row * width + column) * size..][..size].copy_from_slice(element);
            }
        }
        bytes
    } else {
        let start = header.start + rows.start * header.row_bytes();
        Vec::from(source.read_at(start, count * width * size)?)
    };
    if header.is_big_endian != cfg!(target_endian = "big") {
        let unit = match header.element {
            Element::Bytes => 1,
            Element::Text => size_of::<char>(),
            _ => size,
        };
        bytes.chunks_exact_mut(unit).for_each(<[u8]>::reverse);
    }
    let values = elements(header, &bytes).map_err(|at| {
        let row = rows.start + (at / width) as u64;
        io::Error::other(format!("row {row}: its text is not Unicode"))
    })?;
    Ok(match header.columns {
        None => values,
        Some(_) => {
            let item = Field::new_list_field(values.data_type().clone(), true);
            let offsets = OffsetBuffer::from_lengths(std::iter::repeat_n(width, count));
            Arc::new(ListArray::new(Arc::new(item), offsets, values, None))
        }
    })
}

/// The elements in these bytes, or the position of one that is not valid text.
fn elements(header: &Header, bytes: &[u8]) -> Result<ArrayRef, usize> {
    fn numbers<T: ArrowPrimitiveType>(bytes: &[u8]) -> ArrayRef {
        let aligned = Buffer::from_slice_ref(bytes);
        Arc::new(PrimitiveArray::<T>::new(aligned.into(), None))
    }
    let texts = |decode: fn(&[u8]) -> Option<String>| {
        let all = bytes.chunks_exact(header.element_bytes).enumerate();
        // Texts are padded with zeros to the length of the longest.
        let texts = all.map(|(at, bytes)| {
            let mut text = decode(bytes).ok_or(at)?;
            text.truncate(text.trim_end_matches('\0').len());
            Ok(Some(text))
        });
        let texts: Result<StringViewArray, usize> = texts.collect();
        texts.map(|texts| Arc::new(texts) as ArrayRef)
    };
    Ok(match (header.element, header.element_bytes) {
        (Element::Bool, _) => {
            let values: Vec<bool> = bytes.iter().map(|byte| *byte != 0).collect();
            Arc::new(BooleanArray::from(values))
        }
        (Element::Signed, 1) => numbers::<Int8Type>(bytes),
        (Element::Signed, 2) => numbers::<Int16Type>(bytes),
        (Element::Signed, 4) => numbers::<Int32Type>(bytes),
        (Element::Signed, _) => numbers::<Int64Type>(bytes),
        (Element::Unsigned, 1) => numbers::<UInt8Type>(bytes),
        (Element::Unsigned, 2) => numbers::<UInt16Type>(bytes),
        (Element::Unsigned, 4) => numbers::<UInt32Type>(bytes),
        (Element::Unsigned, _) => numbers::<UInt64Type>(bytes),
        (Element::Float, 2) => numbers::<Float16Type>(bytes),
        (Element::Float, 4) => numbers::<Float32Type>(bytes),
        (Element::Float, _) => numbers::<Float64Type>(bytes),
        (Element::Bytes, _) => texts(|bytes| String::from_utf8(bytes.to_vec()).ok())?,
        (Element::Text, _) => texts(|bytes| {
            let units = bytes.as_chunks::<4>().0.iter();
            let characters = units.map(|unit| char::from_u32(u32::from_ne_bytes(*unit)));
            characters.collect()
        })?,
    })
}
