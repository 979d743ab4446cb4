//! Parquet files.
//!
//! | module   | what it knows                                                 |
//! |----------|---------------------------------------------------------------|
//! | `footer` | the end of a file, which describes the rest                   |
//! | `schema` | which columns a file has, and that they are not nested deeply |
//! | `logical` | times of Spark, undeclared text, UUIDs and geometries        |
//! | `pandas` | the index of a data frame                                     |
//! | `pages`  | reads and verifies pages, and reserves their memory           |
//! | `header` | the header of a page                                          |
//! | `codec`  | decompresses pages within the size that their headers name    |

mod codec;
mod footer;
mod header;
mod logical;
mod pages;
mod pandas;
mod schema;

use std::{ops::Range, sync::Arc};

use ::parquet::{
    arrow::arrow_reader::{
        ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReaderBuilder,
    },
    basic::{ConvertedType, Type},
    file::metadata::{FileMetaData, ParquetMetaData},
    schema::types::SchemaDescriptor,
};
use arrow_array::ArrayRef;
use arrow_schema::DataType as Arrow;
use holdfast_proto::{milvus::schema as wire, schema::decode};
use holdfast_types::{CollectionSchema, DataType, Failure};

use crate::{
    Form, Selection,
    memory::Memory,
    names::{self, Target, shown},
    place,
    source::Source,
    table::{Column, Sink, Table},
    write::SCHEMA_KEY,
};
use pages::Pages;
use pandas::RangeIndex;

/// Rows that are decoded at a time.
const BATCH_ROWS: usize = 1_024;

/// Reads the rows of a file: see [`crate::read`].
pub(crate) fn read(
    source: &Source,
    schema: &CollectionSchema,
    selection: Selection,
    memory: &mut Memory,
    sink: &mut Sink<'_>,
) -> Result<u64, Failure> {
    let damaged = |problem: &dyn std::fmt::Display| {
        Failure::invalid(format!("file {}: {problem}", source.name()))
    };
    let metadata = footer::read(source, memory)?;
    let rows = metadata.file_metadata().num_rows().unsigned_abs();
    if rows == 0 {
        return Ok(0);
    }
    let (pages, metadata) =
        Pages::new(source, metadata, memory).map_err(|problem| damaged(&problem))?;
    let metadata = Arc::new(metadata);
    let described = metadata.file_metadata().schema_descr();
    let index = RangeIndex::of(metadata.file_metadata());
    let (columns, index) = columns_of(source, metadata.file_metadata(), index, schema)
        .map_err(|problem| damaged(&problem))?;
    let is_survey = matches!(sink, Sink::Values(_));
    let is_read: Vec<bool> = columns
        .iter()
        .map(|it| it.target != Target::Nothing)
        .collect();
    let is_bytes = |at: usize| {
        is_survey || !is_read[at] || columns[at].is_wkb || is_dense_vector(&columns[at])
    };
    let fixed = fixed_bytes(described, &columns, is_bytes).map_err(|problem| damaged(&problem))?;
    let mut cover = |more| pages.cover_beside(fixed * BATCH_ROWS as u64 + more);
    cover(0).map_err(|error| place::failure(source.name(), &error))?;
    // Type hints that other programs recorded are ignored, so that there are few to convert.
    let plain = ArrowReaderOptions::new().with_skip_arrow_metadata(true);
    let found = ArrowReaderMetadata::try_new(Arc::clone(&metadata), plain.clone());
    let found = found.map_err(|error| damaged(&error))?;
    // Text stays in its pages. A short text that is repeated a million times takes no memory.
    let options = plain.with_schema(Arc::new(logical::types(found.schema(), described)));
    let known = ArrowReaderMetadata::try_new(Arc::clone(&metadata), options);
    let known = known.map_err(|error| damaged(&error))?;
    if known.schema().fields().len() != described.root_schema().get_fields().len() {
        return Err(damaged(
            &"it has a group without columns: write it without that",
        ));
    }
    let fields = found.schema().fields().iter().enumerate();
    let stays_bytes: Vec<bool> = fields
        .map(|(at, field)| !is_read[at] || (*field.data_type() == Arrow::Binary && is_bytes(at)))
        .collect();
    let table = Table::new(source.name(), columns, schema);
    let selection = selection.for_file(Some(rows));
    let unreadable =
        |error: &dyn std::fmt::Display| pages.failure().unwrap_or_else(|| damaged(error));
    for (groups, span) in spans(&metadata) {
        let builder =
            ParquetRecordBatchReaderBuilder::new_with_metadata(pages.clone(), known.clone());
        let reader = builder
            .with_batch_size(BATCH_ROWS)
            .with_row_groups(groups.collect())
            .build();
        let mut reader = reader.map_err(|error| unreadable(&error))?;
        // Rows before the selected ones are decoded too: the decoder would skip many pages within
        // one batch, and the memory of all would be reserved.
        let mut next = span.start;
        // The reader that has the last row reads past it, to verify that no more rows follow.
        while selection.next_rows(next.min(span.end - 1)).start < span.end {
            pages.begin_batch();
            let Some(batch) = reader.next() else {
                if next < span.end {
                    let found = rows - (span.end - next);
                    return Err(damaged(&format_args!(
                        "it is damaged: it has {found} rows, and its end says {rows}"
                    )));
                }
                break;
            };
            let batch = batch.map_err(|error| unreadable(&error))?;
            let mut decoded = batch.columns().to_vec();
            for (at, column) in decoded
                .iter_mut()
                .enumerate()
                .filter(|(at, _)| !stays_bytes[*at])
            {
                *column = logical::with_bytes_as_text(column).map_err(|error| {
                    let name = batch.schema_ref().field(at).name();
                    damaged(&format!("rows from {next} on: field {name}: {error}"))
                })?;
            }
            let end = next + batch.num_rows() as u64;
            if end > span.end {
                return Err(damaged(&format_args!(
                    "it is damaged: it has more rows than the {rows} that its end says"
                )));
            }
            let mut selected = selection.next_rows(next);
            while selected.start < end {
                let first = selected.start;
                let end = selected.end.min(end);
                let slice =
                    |it: &ArrayRef| it.slice((first - next) as usize, (end - first) as usize);
                let sliced: Vec<ArrayRef> = decoded.iter().map(slice).collect();
                let values = logical::with_uuids_as_text(&sliced, described);
                let mut values = values.map_err(|error| damaged(&error))?;
                values.extend(index.as_ref().map(|index| index.column(first..end)));
                table.divide(&values, first, &mut cover, sink)?;
                selected = selection.next_rows(end);
            }
            next = end;
        }
    }
    Ok(rows)
}

/// The schema of the collection that a file was exported from, if it says so.
///
/// # Errors
/// As [`crate::read`].
pub fn exported_schema(
    source: &Source,
    memory: &mut Memory,
) -> Result<Option<wire::CollectionSchema>, Failure> {
    if Form::of(source.name())? != Form::Parquet {
        return Ok(None);
    }
    let metadata = footer::read(source, memory)?;
    let Some(hex) = logical::note(metadata.file_metadata(), SCHEMA_KEY) else {
        return Ok(None);
    };
    let bytes = (0..hex.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok());
    let schema = bytes
        .collect::<Option<Vec<u8>>>()
        .and_then(|it| decode(&it).ok());
    let damaged = || {
        Failure::invalid(format!(
            "file {}: its {SCHEMA_KEY} is damaged",
            source.name()
        ))
    };
    schema.map(Some).ok_or_else(damaged)
}

/// The row groups that are read together, with their rows. Small ones are joined to fill a batch.
fn spans(metadata: &ParquetMetaData) -> Vec<(Range<usize>, Range<u64>)> {
    let mut spans = Vec::<(Range<usize>, Range<u64>)>::new();
    let mut start = 0;
    for (at, group) in metadata.row_groups().iter().enumerate() {
        let end = start + group.num_rows().unsigned_abs();
        match spans.last_mut() {
            Some((groups, rows)) if rows.end - rows.start < BATCH_ROWS as u64 => {
                groups.end = at + 1;
                rows.end = end;
            }
            _ => spans.push((at..at + 1, start..end)),
        }
        start = end;
    }
    spans
}

/// Maps the columns of a file to their targets. The pandas index is returned only if it supplies
/// values, and is then the last column.
fn columns_of<'s>(
    source: &Source,
    file: &FileMetaData,
    index: Option<RangeIndex>,
    schema: &'s CollectionSchema,
) -> Result<(Vec<Column<'s>>, Option<RangeIndex>), String> {
    let found = file.schema().get_fields();
    let mut names: Vec<&str> = found.iter().map(|column| column.name()).collect();
    let index = index.filter(|index| {
        let is_field = schema.field(&index.name).is_some_and(|f| !f.auto_id);
        (is_field || source.columns().is_some()) && !names.contains(&&*index.name)
    });
    names.extend(index.as_ref().map(|index| &*index.name));
    let targets = names::targets(source, &mut names, schema, pandas::is_unnamed_index)?;
    let geometries = logical::geometries(file);
    let is_export = logical::note(file, SCHEMA_KEY).is_some();
    let mut columns = Vec::with_capacity(names.len());
    for (at, (name, target)) in names.iter().zip(targets).enumerate() {
        let fills =
            |wanted: DataType| matches!(target, Target::Field(field) if field.data_type == wanted);
        let column = found.get(at).filter(|_| target != Target::Nothing);
        let geometry = column.and_then(|column| geometries.get(column.name()));
        if let Some(Err(problem)) = geometry
            && fills(DataType::Geometry)
        {
            return Err(format!("column {}: {problem}", shown(name)));
        }
        if column.is_some_and(|column| logical::has_variant(column)) {
            return Err(format!(
                "column {}: it has the type VARIANT: cast it to JSON",
                shown(name)
            ));
        }
        let declared = column.map(|column| column.get_basic_info().converted_type());
        columns.push(Column {
            name: (*name).to_owned(),
            target,
            is_json: declared == Some(ConvertedType::JSON) || (is_export && fills(DataType::Json)),
            is_wkb: geometry.is_some() || fills(DataType::Geometry),
        });
    }
    Ok((columns, index))
}

/// The bytes per row of vectors that are stored as fixed-length byte arrays. The decoder allocates
/// that much even for a null, so other fixed-length values must be as short as numbers.
fn fixed_bytes(
    described: &SchemaDescriptor,
    columns: &[Column],
    is_bytes: impl Fn(usize) -> bool,
) -> Result<u64, String> {
    const NUMBER_BYTES_MAX: u64 = 32;
    let mut bytes = 0;
    for (at, leaf) in described.columns().iter().enumerate() {
        let length = u64::from(leaf.type_length().unsigned_abs());
        if leaf.physical_type() != Type::FIXED_LEN_BYTE_ARRAY || length <= NUMBER_BYTES_MAX {
            continue;
        }
        let root = described.get_column_root_idx(at);
        let column = &columns[root];
        if leaf.max_rep_level() > 0 || !is_bytes(root) {
            return Err(format!(
                "column {}: it has bytes of a fixed length, which only vectors can be: write it as text",
                shown(&column.name)
            ));
        }
        bytes += length;
    }
    Ok(bytes)
}

fn is_dense_vector(column: &Column) -> bool {
    matches!(column.target, Target::Field(field) if field.data_type.is_dense_vector())
}

#[cfg(test)]
mod tests;
