//! The footer of a Parquet file, which describes the rest.

use std::io;

use ::parquet::file::metadata::{ParquetMetaData, ParquetMetaDataOptions, ParquetMetaDataReader};
use bytes::{Buf, Bytes};
use holdfast_types::Failure;

use super::schema;
use crate::{memory::Memory, place, source::Source};

/// Maximum size of the footer.
const DESCRIPTION_BYTES_MAX: u32 = 32 << 20;
/// The memory reserved per byte of the footer, which is larger once decoded.
const MEMORY_FACTOR: u64 = 8;
/// The length of the footer and the magic number are the last bytes of a file.
const TAIL_BYTES: u32 = 8;

/// Reads the footer of a file, and reserves memory for it.
pub(super) fn read(source: &Source, memory: &mut Memory) -> Result<ParquetMetaData, Failure> {
    let description = description(source, memory);
    let description = description.map_err(|error| place::failure(source.name(), &error))?;
    let damaged = |problem| Failure::invalid(format!("file {}: {problem}", source.name()));
    let schema = schema::read(&description).map_err(damaged)?;
    // With this schema, the decoder does not read the one in the file again.
    let options = ParquetMetaDataOptions::new().with_schema(schema);
    let read = ParquetMetaDataReader::decode_metadata_with_options(&description, Some(&options));
    let metadata = read.map_err(|error| damaged(error.to_string()))?;
    check_rows(&metadata).map_err(damaged)?;
    Ok(metadata)
}

/// Refuses a footer whose row counts disagree. The decoder would use the smallest.
fn check_rows(metadata: &ParquetMetaData) -> Result<(), String> {
    let mut in_groups = 0;
    for (number, group) in metadata.row_groups().iter().enumerate() {
        let rows = group.num_rows();
        let mut single = group.columns().iter();
        let differs = single.any(|column| {
            column.column_descr().max_rep_level() == 0 && column.num_values() != rows
        });
        if differs || rows < 0 {
            return Err(format!(
                "it is damaged: row group {number} has {rows} rows, and one of its columns has not"
            ));
        }
        in_groups += i128::from(rows);
    }
    let rows = metadata.file_metadata().num_rows();
    if in_groups == i128::from(rows) {
        Ok(())
    } else {
        Err(format!(
            "it is damaged: its row groups have {in_groups} rows, and its end says {rows}"
        ))
    }
}

fn description(source: &Source, memory: &mut Memory) -> io::Result<Bytes> {
    let refused = |problem: String| Err(io::Error::other(problem));
    let Some(end) = source.bytes().checked_sub(TAIL_BYTES.into()) else {
        return refused("it is too short for a Parquet file".to_owned());
    };
    let mut tail = source.read_at(end, TAIL_BYTES as usize)?;
    let length = tail.get_u32_le();
    match &*tail {
        b"PAR1" => {}
        b"PARE" => return refused("it is encrypted: write it without encryption".to_owned()),
        _ => return refused("it is no Parquet file, or its end is missing. If it is compressed as a whole, unpack it".to_owned()),
    }
    if length > DESCRIPTION_BYTES_MAX {
        return refused(format!(
            "its description has {length} bytes, more than {DESCRIPTION_BYTES_MAX}: write several files"
        ));
    }
    let Some(start) = end.checked_sub(length.into()) else {
        return refused(format!(
            "its description has {length} bytes, more than the file"
        ));
    };
    memory.cover(MEMORY_FACTOR * u64::from(length))?;
    source.read_at(start, length as usize)
}
