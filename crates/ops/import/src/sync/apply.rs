//! Writes a difference. The deletes come last, so that a search meanwhile finds the old or the new
//! version of a passage, or both.

use std::{collections::BTreeMap, sync::Arc};

use anyhow::Context;
use arrow_array::{ArrayRef, Int64Array, StringArray, UInt32Array};
use arrow_select::take::take;
use holdfast_client::request;
use holdfast_copy::Key;
use holdfast_proto::{
    field_data::restored_rows,
    kv::UPDATE_ONLY,
    milvus::{common::MsgBase, schema::FieldData},
};
use holdfast_row_files::Piece;
use tokio::runtime::Handle;

use super::{
    Comparison, Difference,
    matching::Action,
    values::{Arrays, Compared, Inputs, texts_in},
};
use crate::{
    Stage,
    files::Group,
    write::{self, is_refused_by_model},
};

/// Maximum number of keys in one delete.
const DELETED_ROWS_MAX: usize = 1_000;
const STOPPED: &str = "the import has stopped, and continues when you run it again";

/// The call that writes a row.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Call {
    Insert,
    /// A partial upsert that has only these texts, so that the others keep their vectors.
    Update(Inputs),
}

impl Comparison<'_> {
    /// Makes the stored rows equal to the files.
    pub(crate) fn apply(&self, difference: &Difference) -> anyhow::Result<()> {
        let schema = &self.planned.schema;
        let compared = Compared::new(schema, &self.planned.zone);
        let total = difference.changes.added + difference.changes.changed;
        let mut done = 0;
        let mut rest = &difference.actions[..];
        if total > 0 {
            (self.observer)(Stage::Writing.at(0, Some(total)))?;
            let rows_max = write::rows_max(schema);
            self.files.read(schema, rows_max, &mut |group, piece| {
                let actions = rest.split_off(..piece.rows as usize);
                let actions = actions.context("the files have more rows than before")?;
                if actions.iter().any(Action::writes) {
                    self.write_piece(&compared, group, piece, actions)?;
                    done += actions.iter().filter(|it| it.writes()).count() as u64;
                }
                Ok((self.observer)(Stage::Writing.at(done, Some(total)))?)
            })?;
        }
        let key = [schema.primary().name.clone()];
        let total = Some(difference.changes.deleted);
        for (number, keys) in difference.gone.chunks(DELETED_ROWS_MAX).enumerate() {
            (self.observer)(Stage::Deleting.at((number * DELETED_ROWS_MAX) as u64, total))?;
            let deleted = Handle::current().block_on(self.rows(&key).delete(keys));
            deleted.context(STOPPED)?;
        }
        Ok(())
    }

    fn write_piece(
        &self,
        compared: &Compared<'_>,
        group: &Group,
        mut piece: Piece,
        actions: &[Action],
    ) -> anyhow::Result<()> {
        let arrays = compared.arrays(std::mem::take(&mut piece.columns), actions.len())?;
        let mut calls: BTreeMap<Call, Vec<u32>> = BTreeMap::new();
        for (row, action) in (0..).zip(actions) {
            let call = match action {
                Action::Keep | Action::Skip => continue,
                Action::Add { .. } | Action::Overwrite { .. } => Call::Insert,
                Action::Update { changed, .. } => Call::Update(*changed),
            };
            calls.entry(call).or_default().push(row);
        }
        let send = |call, rows: &[u32]| {
            let columns = self.columns_for(compared, call, &arrays, actions, rows)?;
            Handle::current().block_on(self.send(call, columns, u32::try_from(rows.len())?))
        };
        for (call, rows) in calls {
            match send(call, &rows) {
                Err(error) if is_refused_by_model(&error) => {}
                other => {
                    other.context(STOPPED)?;
                    continue;
                }
            }
            // The server does not say which text its model has refused.
            for row in rows {
                match send(call, &[row]) {
                    Err(error) if is_refused_by_model(&error) => {
                        let advice = self.about_refused(compared, group, &piece, &arrays, row)?;
                        return Err(error.context(advice));
                    }
                    other => other.context(STOPPED)?,
                }
            }
        }
        Ok(())
    }

    /// The columns with which a call writes these rows of a piece.
    fn columns_for(
        &self,
        compared: &Compared<'_>,
        call: Call,
        arrays: &Arrays,
        actions: &[Action],
        rows: &[u32],
    ) -> anyhow::Result<Vec<FieldData>> {
        let indices = UInt32Array::from(rows.to_vec());
        let mut taken = Arrays::new();
        for (field, array) in arrays {
            taken.insert(*field, take(array, &indices, None)?);
        }
        let Call::Update(changed) = call else {
            return compared.columns(&taken, |_| true);
        };
        let keys = stored_keys(rows.iter().map(|row| &actions[*row as usize]));
        taken.insert(self.planned.schema.primary().id, keys);
        compared.columns(&taken, |field| {
            let input = compared.inputs.iter().position(|it| it.id == field.id);
            field.is_primary || input.is_none_or(|bit| changed & (1 << bit) != 0)
        })
    }

    async fn send(&self, call: Call, columns: Vec<FieldData>, rows: u32) -> anyhow::Result<()> {
        let partition = self.options.partition.clone().unwrap_or_default();
        let namespace = self.options.namespace.clone();
        if call == Call::Insert {
            // A call may be repeated after a lost answer, and must not generate keys twice.
            let server = self
                .at
                .server
                .with_idempotency_key(if self.planned.has_keys {
                    String::new()
                } else {
                    format!("sync-{:032x}", rand::random::<u128>())
                });
            let insert = request!(InsertRequest, self.at,
                base: Some(restored_rows()),
                partition_name: partition,
                namespace: namespace,
                fields_data: columns,
                num_rows: rows,
            );
            return server.call(insert).await.map(drop);
        }
        let update = request!(UpsertRequest, self.at,
            base: Some(MsgBase {
                properties: [(UPDATE_ONLY.to_owned(), "true".to_owned())].into(),
                ..MsgBase::default()
            }),
            partial_update: true,
            partition_name: partition,
            namespace: namespace,
            fields_data: columns,
            num_rows: rows,
        );
        self.at.server.call(update).await.map(drop)
    }

    /// Says where a row is whose text a model has refused, and what helps.
    fn about_refused(
        &self,
        compared: &Compared<'_>,
        group: &Group,
        piece: &Piece,
        arrays: &Arrays,
        row: u32,
    ) -> anyhow::Result<String> {
        if self.passages.is_some() {
            let field = self.path_field()?;
            let columns = compared.columns(arrays, |it| it.name == field)?;
            return Ok(format!(
                "the model refuses a passage of {}; if it is too long, run the import again with fewer --passage-tokens",
                texts_in(&columns, field)[row as usize]
            ));
        }
        let place = match piece.lines.get(row as usize) {
            Some(line) => format!("line {line}"),
            None => format!("row {}", piece.first + u64::from(row)),
        };
        Ok(format!(
            "the model refuses the text in file {}, {place}; change it, and run the import again",
            group.name
        ))
    }
}

/// The keys of the stored rows that these actions update.
fn stored_keys<'a>(actions: impl Iterator<Item = &'a Action>) -> ArrayRef {
    let mut numbers = Vec::new();
    let mut texts = Vec::new();
    for action in actions {
        if let Action::Update { key, .. } = action {
            match key {
                Key::Number(number) => numbers.push(*number),
                Key::Text(text) => texts.push(text.as_str()),
            }
        }
    }
    if texts.is_empty() {
        Arc::new(Int64Array::from(numbers))
    } else {
        Arc::new(StringArray::from(texts))
    }
}
