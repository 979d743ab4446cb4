//! NumPy arrays that are further columns of a table, as `vectors.npy` beside `captions.parquet`.

use anyhow::{Context, ensure};
use holdfast_proto::milvus::schema::FieldData;
use holdfast_row_files::{ColumnMap, Form, Selection, read};
use holdfast_types::{CollectionSchema, Failure, counted};

use crate::{
    files::{Files, Group},
    profile::Profile,
};

/// Arrays whose rows are those of the other files, in the same order.
pub(crate) struct Arrays {
    group: Group,
    /// Number of array rows that fit into one piece.
    pub(crate) piece_rows: u64,
}

/// Joins NumPy arrays to a table by row order, if the input is one table and one set of arrays with
/// no common column. Returns a note if they were joined.
pub(crate) fn join(files: &mut Files, profile: &mut Profile) -> anyhow::Result<Option<String>> {
    /// Array bytes per piece: a quarter of what the readers put into a piece.
    const PIECE_BYTES: u64 = 256 << 10;
    let is_array = |group: &Group| Form::of(&group.name) == Ok(Form::NumPy);
    let ([first, second], Some(at)) = (&files.groups[..], files.groups.iter().position(is_array))
    else {
        return Ok(None);
    };
    if is_array(first) == is_array(second) || !first.columns.is_disjoint(&second.columns) {
        return Ok(None);
    }
    ensure!(
        first.rows == second.rows,
        "{} has {} and {} has {}, so they can't be joined. Correct them, or import each by itself",
        first.name,
        counted(first.rows, "row"),
        second.name,
        second.rows
    );
    let note = format!(
        "The rows of {} and {} are joined in their order.",
        first.name, second.name
    );
    let group = files.groups.remove(at);
    let bytes: u64 = files
        .open(&group)?
        .iter()
        .map(holdfast_row_files::Source::bytes)
        .sum();
    files.groups[0]
        .columns
        .extend(group.columns.iter().cloned());
    // The same table with different vectors counts as a different import.
    files.groups[0].fingerprint ^= group.fingerprint;
    profile.rows -= group.rows;
    files.arrays = Some(Arrays {
        piece_rows: (PIECE_BYTES * group.rows / bytes.max(1)).clamp(1, 256),
        group,
    });
    Ok(Some(note))
}

impl Arrays {
    /// Moves the fields that the arrays fill into a schema of their own.
    pub(crate) fn take_fields(
        &self,
        schema: &mut CollectionSchema,
        renamed: &ColumnMap,
    ) -> CollectionSchema {
        let filled: Vec<&String> = self
            .group
            .columns
            .iter()
            .filter_map(|column| renamed.get(column).map_or(Some(column), Option::as_ref))
            .collect();
        let fields = schema
            .fields
            .extract_if(.., |field| filled.contains(&&field.name))
            .collect();
        CollectionSchema {
            fields,
            enable_dynamic_field: false,
            ..schema.clone()
        }
    }

    /// Reads `rows` rows of the arrays as columns, starting at row `first`.
    pub(crate) fn read(
        &self,
        files: &Files,
        schema: &CollectionSchema,
        first: u64,
        rows: u32,
    ) -> anyhow::Result<Vec<FieldData>> {
        let selection = Selection {
            stripe_rows: first + u64::from(rows),
            ..Selection::starting_at(first)
        };
        let mut found = None;
        let outcome = read(
            &files.open(&self.group)?,
            &files.csv,
            schema,
            selection,
            &mut files.memory(),
            &mut |piece| {
                found = Some(piece);
                Err(Failure::internal("one piece is enough"))
            },
        );
        if found.is_none() {
            outcome?;
        }
        let piece = found.filter(|it| (it.first, it.rows) == (first, rows));
        Ok(piece
            .with_context(|| {
                format!(
                    "file {}: rows from {first} on can't be joined",
                    self.group.name
                )
            })?
            .columns)
    }
}
