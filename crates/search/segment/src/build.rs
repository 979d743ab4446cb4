//! Builds the index files of a sealed segment.

use std::sync::Arc;

use arrow_array::{Array, ArrayRef, BooleanArray, Float64Array, ListArray, StringArray};
use arrow_buffer::{NullBuffer, OffsetBuffer};
use arrow_schema::Field;
use bytes::Bytes;
use holdfast_expr::PathStep;
use holdfast_index::{
    BuildError, BuildProgress, Cancel, GraphBuilder, HnswBuild, HnswLayout, MergedIndex,
    ScalarIndexKind, SparseValues, VectorData, build_ivf, build_scalar, build_sparse,
    calibrate_hnsw, calibrate_ivf, lay_out_derived_and_calibrate, lay_out_fast,
};
use holdfast_text::inverted::TextIndexBuilder;
use holdfast_types::{Category, CollectionSchema, DataType, FieldId, IndexId};
use serde_json::Value as Json;

use crate::{
    IndexBuild, JsonCast, Prefilter, SealedSegment, SegmentError,
    fields::{column, downcast},
    filter::{json::path_reader, text},
    minhash::Signatures,
    vectors::{Lists, VectorColumn},
};

/// Documents read between two checks of the cancel flag.
const DOCUMENTS_PER_POLL: usize = 1_024;

/// How a graph is built. An IVF index only reports its progress, and other kinds ignore this.
#[derive(Clone, Debug, Default)]
pub struct GraphOptions {
    /// The implementation that builds the graph.
    pub builder: GraphBuilder,
    /// Counts the rows that are in the graph.
    pub progress: BuildProgress,
}

/// Builds an index over a field of a segment, deleted rows included. This uses a lot of CPU time. Graphs
/// and IVF indexes use the current rayon pool.
///
/// # Errors
/// [`BuildError::Unsupported`] if the index does not support the field's type;
/// [`BuildError::Cancelled`].
pub fn build_index(
    segment: &SealedSegment,
    field: FieldId,
    build: &IndexBuild,
    options: &GraphOptions,
    cancel: &Cancel,
) -> Result<Bytes, BuildError> {
    build_from(segment, field, build, (options, &[]), cancel)
}

/// A segment that was merged into another one.
#[derive(Clone, Copy, Debug)]
pub struct MergeSource<'a> {
    /// The segment, with its indexes.
    pub segment: &'a SealedSegment,
    /// For each row of the source, its row in the merged segment. See [`crate::Merge::new_rows`].
    pub new_rows: &'a [Option<u32>],
}

/// As [`build_index`], for the index `index` of a merged segment. Graphs of the sources make the build
/// several times as fast with [`GraphBuilder::Holdfast`].
///
/// # Errors
/// As [`build_index`].
pub fn build_merged_index(
    segment: &SealedSegment,
    index: IndexId,
    field: FieldId,
    build: &IndexBuild,
    options: &GraphOptions,
    sources: &[MergeSource<'_>],
    cancel: &Cancel,
) -> Result<Bytes, BuildError> {
    let new_lists = segment.vectors(field).ok().and_then(VectorColumn::lists);
    let graphs = sources.iter().filter_map(|source| {
        let index = source.segment.graph(index)?;
        let rows = match source.segment.vectors(field).ok()?.lists().zip(new_lists) {
            None => source.new_rows.to_vec(),
            Some((old, new)) => new_elements(old, new, source.new_rows),
        };
        Some(MergedIndex { index, rows })
    });
    let graphs: Vec<_> = graphs.collect();
    build_from(segment, field, build, (options, &graphs), cancel)
}

/// The number that each element of a source has in the merged segment.
fn new_elements(old: &Lists, new: &Lists, new_rows: &[Option<u32>]) -> Vec<Option<u32>> {
    let of_row = |(row, new_row): (usize, &Option<u32>)| {
        let first = new_row.map(|row| new.elements(row as usize).start);
        (0..old.elements(row).len()).map(move |at| Some((first? + at) as u32))
    };
    new_rows.iter().enumerate().flat_map(of_row).collect()
}

fn build_from(
    segment: &SealedSegment,
    field: FieldId,
    build: &IndexBuild,
    (options, merged): (&GraphOptions, &[MergedIndex<'_>]),
    cancel: &Cancel,
) -> Result<Bytes, BuildError> {
    let schema = segment.schema();
    let definition = schema
        .field_by_id(field)
        .ok_or_else(|| column_error(&SegmentError::UnknownField(field)))?;
    let bytes = match build {
        IndexBuild::Hnsw {
            metric,
            params,
            layout,
        } => {
            let column = segment.vectors(field).map_err(|e| column_error(&e))?;
            let data = column.data().map_err(|e| column_error(&e))?;
            let graph = HnswBuild {
                builder: options.builder,
                progress: options.progress.clone(),
                merged,
                ..HnswBuild::new(*metric, *params)
            };
            let graph = graph.run(&data, column.rows(), cancel)?;
            match layout {
                HnswLayout::Compact => calibrate_hnsw(graph, &data, cancel)?,
                HnswLayout::Derived => lay_out_derived_and_calibrate(graph, &data, cancel)?,
                HnswLayout::Fast => {
                    calibrate_hnsw(lay_out_fast(graph, &data, cancel)?, &data, cancel)?
                }
            }
        }
        IndexBuild::Ivf { metric, params } => {
            let column = segment.vectors(field).map_err(|e| column_error(&e))?;
            let data = column.data().map_err(|e| column_error(&e))?;
            let lists = build_ivf(&data, *metric, *params, &options.progress, cancel)?;
            calibrate_ivf(lists, &data, cancel)?
        }
        IndexBuild::Sparse | IndexBuild::SparseBm25 => {
            let column = segment.vectors(field).and_then(VectorColumn::loaded);
            let column = column.map_err(|e| column_error(&e))?;
            match column.data().map_err(|e| column_error(&e))? {
                VectorData::Sparse(rows) => {
                    let values = match build {
                        IndexBuild::SparseBm25 => SparseValues::Frequencies,
                        _ => SparseValues::Products,
                    };
                    build_sparse(&rows, values, column.rows(), cancel)?
                }
                other => {
                    return Err(BuildError::Unsupported {
                        what: format!("a sparse index over {}", other.data_type()),
                    });
                }
            }
        }
        IndexBuild::MinHash(params) => {
            let column = segment.vectors(field).map_err(|e| column_error(&e))?;
            let signatures = Signatures::of(column, *params).map_err(|e| column_error(&e))?;
            build_scalar(ScalarIndexKind::Sorted, &signatures.band_hashes())?
        }
        IndexBuild::RTree => {
            let bounds = segment.geometry_bounds(field, cancel);
            cancel.check()?;
            holdfast_index::build_rtree(segment.len(), bounds.map_err(|e| column_error(&e))?)?
        }
        IndexBuild::Scalar(kind) => {
            let is_indexed = match definition.data_type.element_or_self().category() {
                Category::Bool
                | Category::Integer
                | Category::Floating
                | Category::Text
                | Category::Timestamp => true,
                Category::Geometry | Category::Json | Category::Array | Category::Vector => false,
            };
            if !is_indexed {
                return Err(BuildError::Unsupported {
                    what: format!("a scalar index over {}", definition.data_type),
                });
            }
            let column = segment.scalar_column(field).map_err(|e| column_error(&e))?;
            build_scalar(*kind, &*column)?
        }
        IndexBuild::Text => build_text(segment, &schema, field, cancel)?,
        IndexBuild::Prefilter(prefilter) => {
            build_prefilter(segment, &schema, field, prefilter, cancel)?
        }
        IndexBuild::JsonPath { path, cast, kind } => {
            if definition.data_type != DataType::Json {
                return Err(BuildError::Unsupported {
                    what: format!("a JSON path index over {}", definition.data_type),
                });
            }
            let column = segment.scalar_column(field).map_err(|e| column_error(&e))?;
            let column = cast_path(&column, path, *cast, cancel)?;
            build_scalar(*kind, &*column)?
        }
    };
    Ok(bytes.into())
}

/// An index over the terms of a field's texts.
fn build_text(
    segment: &SealedSegment,
    schema: &CollectionSchema,
    field: FieldId,
    cancel: &Cancel,
) -> Result<Vec<u8>, BuildError> {
    let analyzer = text::analyzer(schema, field, cancel).map_err(|e| column_error(&e))?;
    build_terms(segment, schema, field, cancel, |builder, row, text| {
        builder.add(row, &analyzer, text);
    })
}

fn build_prefilter(
    segment: &SealedSegment,
    schema: &CollectionSchema,
    field: FieldId,
    prefilter: &Prefilter,
    cancel: &Cancel,
) -> Result<Vec<u8>, BuildError> {
    let definition = schema.field_by_id(field);
    let is_json = definition.is_some_and(|field| field.data_type == DataType::Json);
    let read_terms = prefilter.term_reader(is_json);
    build_terms(segment, schema, field, cancel, |builder, row, text| {
        builder.add_terms(row, |each| {
            read_terms(text, &mut |term| each(term, 0));
        });
    })
}

/// A text index, to which `add` adds each row of the field that is not null.
fn build_terms(
    segment: &SealedSegment,
    schema: &CollectionSchema,
    field: FieldId,
    cancel: &Cancel,
    add: impl Fn(&mut TextIndexBuilder, u32, &str),
) -> Result<Vec<u8>, BuildError> {
    let mut builder = TextIndexBuilder::new();
    let mut row = 0;
    for (_, batch) in segment.batches() {
        let stored = column(&batch, schema, field).map_err(|e| column_error(&e))?;
        for part in segment.compressed().decompress_in_parts(field, stored) {
            let part = part.map_err(|e| column_error(&e))?;
            let texts: &StringArray = downcast(&*part).map_err(|e| column_error(&e))?;
            for text in texts {
                if let Some(text) = text {
                    add(&mut builder, row, text);
                }
                row += 1;
                cancel.check()?;
            }
        }
    }
    Ok(builder.finish(segment.len()))
}

fn column_error(error: &SegmentError) -> BuildError {
    BuildError::Column {
        problem: error.to_string(),
    }
}

/// The values at a path as a column. Null where there is no value, or one of another type.
fn cast_path(
    column: &ArrayRef,
    path: &[PathStep],
    cast: JsonCast,
    cancel: &Cancel,
) -> Result<ArrayRef, BuildError> {
    let text: &StringArray = downcast(&**column).map_err(|e| column_error(&e))?;
    let read = path_reader(path);
    let mut values = Vec::with_capacity(text.len());
    for row in 0..text.len() {
        if row % DOCUMENTS_PER_POLL == 0 {
            cancel.check()?;
        }
        let value = text.is_valid(row).then(|| read(text.value(row)));
        values.push(value.flatten());
    }
    if cast.element().is_none() {
        return Ok(cast_values(values.iter().map(Option::as_ref), cast));
    }
    let arrays = || values.iter().map(|value| value.as_ref()?.as_array());
    let elements = cast_values(arrays().flatten().flatten().map(Some), cast);
    Ok(Arc::new(ListArray::new(
        Arc::new(Field::new_list_field(elements.data_type().clone(), true)),
        OffsetBuffer::from_lengths(arrays().map(|array| array.map_or(0, Vec::len))),
        elements,
        Some(NullBuffer::from_iter(arrays().map(|array| array.is_some()))),
    )))
}

/// The values, or the elements of arrays, as a column. Null for those of another type.
fn cast_values<'v>(values: impl Iterator<Item = Option<&'v Json>>, cast: JsonCast) -> ArrayRef {
    match cast {
        JsonCast::Bool | JsonCast::BoolArray => Arc::new(BooleanArray::from(Vec::from_iter(
            values.map(|v| v?.as_bool()),
        ))),
        JsonCast::Double | JsonCast::DoubleArray => {
            Arc::new(values.map(|v| v?.as_f64()).collect::<Float64Array>())
        }
        JsonCast::VarChar | JsonCast::VarCharArray => {
            Arc::new(values.map(|v| v?.as_str()).collect::<StringArray>())
        }
    }
}
