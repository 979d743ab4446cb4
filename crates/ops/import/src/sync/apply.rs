//! Writes a difference. The deletes come last, so that a search meanwhile finds the old or the new
//! version of a passage, or both.

use std::{collections::BTreeMap, sync::Arc};

use anyhow::Context;
use arrow_array::{ArrayRef, Int64Array, StringArray};
use holdfast_client::request;
use holdfast_copy::Key;
use holdfast_proto::{
    kv::{MOVES_ROWS, UPDATE_ONLY},
    milvus::{common::MsgBase, schema::FieldData},
};
use holdfast_row_files::Piece;
use tokio::runtime::Handle;

use super::{
    Comparison, Difference,
    matching::Action,
    values::{Arrays, Compared, Inputs, take_rows, texts_in},
};
use crate::{
    Changes, Refusals, Stage, collection,
    files::Group,
    refusals::{LeftOut, insert_base, left_out, write_all_taken},
    space,
    write::{self, calls_models},
};

/// Maximum number of keys in one delete.
const DELETED_ROWS_MAX: usize = 1_000;
/// Maximum number of rows in a write that reads the stored ones, which may be much larger than those
/// of the files.
const MERGED_ROWS_MAX: usize = 256;
/// Like [`MERGED_ROWS_MAX`], for a partial upsert that calls no model.
const UPDATED_ROWS_MAX: usize = 2_048;
const STOPPED: &str = "the import has stopped, and continues when you run it again";

/// The call that writes a row.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Call {
    Insert,
    /// An insert of rows that are merged with the stored ones.
    Rewrite,
    /// An insert of new rows that are merged with their origins.
    Inherit,
    /// A partial upsert that has only these texts, so that the others keep their vectors. It has the
    /// partition key only if that changes.
    Update {
        texts: Inputs,
        moves: bool,
    },
}

impl Comparison<'_> {
    /// Makes the stored rows equal to the files, except for the rows that it adds to `refused`. Returns the
    /// changes that it has made.
    pub(crate) fn apply(
        &self,
        difference: &Difference,
        refused: &mut Refusals,
    ) -> anyhow::Result<Changes> {
        let mut changes = difference.changes;
        let schema = &self.planned.schema;
        let compared = Compared::new(schema, &self.planned.zone, &self.planned.kept);
        let total = difference.changes.added + difference.changes.changed;
        let mut done = 0;
        let mut rest = &difference.actions[..];
        if total > 0 {
            (self.observer)(Stage::Writing.at(0, Some(total)))?;
            let rows_max = write::rows_max(schema);
            let read_as = &self.planned.kept.optional_in(schema);
            self.files
                .read(read_as, rows_max, &mut |group, mut piece| {
                    let actions = rest.split_off(..piece.rows as usize);
                    let actions = actions.context("the files have more rows than before")?;
                    if actions.iter().any(Action::writes) {
                        self.rows_left.set(total - done);
                        let arrays =
                            compared.arrays(std::mem::take(&mut piece.columns), actions.len())?;
                        for (row, answer) in self.write_piece(&compared, &arrays, actions)? {
                            refused
                                .add(self.place(&compared, group, &piece, &arrays, row)?, answer);
                            let action = &actions[row as usize];
                            changes.embedded -= u64::from(action.calls_model());
                            if matches!(action, Action::Add { .. }) {
                                changes.added -= 1;
                            } else {
                                changes.changed -= 1;
                            }
                        }
                        done += actions.iter().filter(|it| it.writes()).count() as u64;
                    }
                    Ok((self.observer)(Stage::Writing.at(done, Some(total)))?)
                })?;
        }
        let key = [schema.primary().name.clone()];
        let total = Some(difference.changes.deleted);
        for (number, keys) in difference.gone.chunks(DELETED_ROWS_MAX).enumerate() {
            (self.observer)(Stage::Deleting.at((number * DELETED_ROWS_MAX) as u64, total))?;
            Handle::current().block_on(self.check_same())?;
            let deleted = Handle::current().block_on(self.rows(&key).delete(keys));
            deleted.context(STOPPED)?;
        }
        Ok(changes)
    }

    /// Whether a row follows the files to another partition key. It does if they say what the whole
    /// collection has.
    fn moves_rows(&self) -> bool {
        self.is_sync || self.passages.is_some()
    }

    fn announce(&self, base: MsgBase) -> MsgBase {
        space::announce(base, self.rows_left.get(), self.planned, self.options)
    }

    async fn check_same(&self) -> anyhow::Result<()> {
        match self.id {
            Some(id) => collection::check_same(self.at, id).await,
            None => Ok(()),
        }
    }

    /// Writes the rows of a piece, and returns those whose texts a model refuses.
    pub(super) fn write_piece(
        &self,
        compared: &Compared<'_>,
        arrays: &Arrays,
        actions: &[Action],
    ) -> anyhow::Result<LeftOut> {
        let mut calls: BTreeMap<Call, Vec<u32>> = BTreeMap::new();
        let keeps_values = !self.planned.kept.is_empty();
        // A row that is new to a partition may be stored in another one.
        let may_move = self.planned.has_keys && self.options.partition.is_some();
        for (row, action) in (0..).zip(actions) {
            let call = match action {
                Action::Keep | Action::Skip => continue,
                Action::Add {
                    origin: Some(_), ..
                } => Call::Inherit,
                Action::Add { .. } if keeps_values && may_move => Call::Rewrite,
                Action::Overwrite { .. } if self.keeps_something() => Call::Rewrite,
                Action::Add { .. } | Action::Overwrite { .. } => Call::Insert,
                // The server refuses such an insert, and names both partition keys.
                Action::Update { moves: true, .. } if !self.moves_rows() => Call::Rewrite,
                &Action::Update { changed, moves, .. } => Call::Update {
                    texts: changed,
                    moves,
                },
            };
            calls.entry(call).or_default().push(row);
        }
        let send = |call, rows: &[u32]| {
            Handle::current().block_on(self.send(compared, call, arrays, actions, rows))
        };
        let batches = calls.iter().flat_map(|(&call, rows)| {
            let rows_max = match call {
                Call::Insert => rows.len(),
                Call::Update { texts: 0, .. } => UPDATED_ROWS_MAX,
                Call::Rewrite | Call::Inherit | Call::Update { .. } => MERGED_ROWS_MAX,
            };
            rows.chunks(rows_max).map(move |rows| (call, rows))
        });
        let mut refused = LeftOut::new();
        for (call, rows) in batches {
            refused.extend(write_all_taken(rows, |rows| send(call, rows)).context(STOPPED)?);
        }
        refused.sort();
        Ok(refused)
    }

    /// Writes these rows of a piece.
    async fn send(
        &self,
        compared: &Compared<'_>,
        call: Call,
        arrays: &Arrays,
        actions: &[Action],
        rows: &[u32],
    ) -> anyhow::Result<LeftOut> {
        self.check_same().await?;
        let mut taken = take_rows(arrays, rows)?;
        let partition = self.options.partition.as_ref();
        let (changed, moves) = match call {
            Call::Insert => {
                let columns = compared.columns(&taken, |_| true)?;
                return self
                    .insert_with(insert_base(true), columns, rows.len(), partition)
                    .await;
            }
            Call::Rewrite => {
                let keys = compared.keys(&compared.columns(&taken, |it| it.is_primary)?)?;
                self.rewrite(compared, &taken, &keys).await?;
                return Ok(LeftOut::new());
            }
            Call::Inherit => {
                let origins = rows.iter().filter_map(|row| match &actions[*row as usize] {
                    Action::Add { origin, .. } => origin.clone(),
                    _ => None,
                });
                self.rewrite(compared, &taken, &Vec::from_iter(origins))
                    .await?;
                return Ok(LeftOut::new());
            }
            Call::Update { texts, moves } => (texts, moves),
        };
        let keys = stored_keys(rows.iter().map(|row| &actions[*row as usize]));
        taken.insert(self.planned.schema.primary().id, keys);
        let columns = compared.columns(&taken, |field| {
            let input = compared.inputs.iter().position(|it| it.id == field.id);
            let is_changed = input.is_none_or(|bit| changed & (1 << bit) != 0);
            field.is_primary
                || (is_changed && (moves || input.is_some() || !field.is_partition_key))
        })?;
        let update = request!(UpsertRequest, self.at,
            base: Some(self.announce(MsgBase {
                properties: [(UPDATE_ONLY.to_owned(), "true".to_owned())].into(),
                ..MsgBase::default()
            })),
            partial_update: true,
            partition_name: partition.cloned().unwrap_or_default(),
            namespace: self.options.namespace.clone(),
            fields_data: columns,
            num_rows: u32::try_from(rows.len())?,
        );
        let server = self
            .at
            .server
            .waiting_for_models(calls_models(&self.planned.schema));
        server.call(update).await.map(|_| LeftOut::new())
    }

    pub(super) async fn insert(
        &self,
        columns: Vec<FieldData>,
        rows: usize,
        partition: Option<&String>,
    ) -> anyhow::Result<()> {
        let inserted = self.insert_with(insert_base(false), columns, rows, partition);
        inserted.await.map(drop)
    }

    async fn insert_with(
        &self,
        mut base: MsgBase,
        columns: Vec<FieldData>,
        rows: usize,
        partition: Option<&String>,
    ) -> anyhow::Result<LeftOut> {
        if self.moves_rows() {
            base.properties
                .insert(MOVES_ROWS.to_owned(), "true".to_owned());
        }
        // A call may be repeated after a lost answer, and must not generate keys twice.
        let idempotency_key = if self.planned.has_keys {
            String::new()
        } else {
            format!("sync-{:032x}", rand::random::<u128>())
        };
        let server = self.at.server.with_idempotency_key(idempotency_key);
        let server = server.waiting_for_models(calls_models(&self.planned.schema));
        let insert = request!(InsertRequest, self.at,
            base: Some(self.announce(base)),
            partition_name: partition.cloned().unwrap_or_default(),
            namespace: self.options.namespace.clone(),
            fields_data: columns,
            num_rows: u32::try_from(rows)?,
        );
        server.call(insert).await.map(left_out)
    }

    /// Says where a row of a piece is: in which document, or in which line of a table.
    fn place(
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
            let path = &texts_in(&columns, field)[row as usize];
            return Ok(format!("a passage of {path}"));
        }
        Ok(piece.place(row, &group.name))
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
