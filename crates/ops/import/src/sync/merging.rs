//! A plain import in which stored rows keep what the files lack.
//!
//! Each piece is compared with the stored rows that have its keys, and written as in a sync. No other row
//! is read or deleted.

use std::{cell::Cell, collections::BTreeMap};

use anyhow::Context;
use holdfast_row_files::Piece;
use holdfast_types::{counted, namespace::NAMESPACE_COLUMN};
use tokio::runtime::Handle;

use super::{
    Comparison,
    matching::{Action, Matcher},
    stored::Place,
    values::{Arrays, Compared, take_rows, texts_in},
};
use crate::{Options, Report, Stage, files::Group, write};

const UNREADABLE: &str = "cannot read the stored rows, which keep the values that the files lack; --clear-missing replaces them without reading";

/// The rows of a piece that belong to one namespace, and what is to be done with them.
struct Rows<'r> {
    /// The import of these rows alone.
    comparison: &'r Comparison<'r>,
    compared: &'r Compared<'r>,
    group: &'r Group,
    piece: &'r Piece,
    /// The positions of the rows in the piece.
    positions: Vec<u32>,
    arrays: Arrays,
    actions: Vec<Action>,
}

impl Comparison<'_> {
    /// Refuses files with new keys if they lack a required field. For a dry run that only updates, reports
    /// how many rows would be left out.
    pub(crate) fn check_new_rows(&self, report: &mut Report) -> anyhow::Result<()> {
        let is_needed = if self.options.update_only {
            self.options.dry_run
        } else {
            self.planned.kept.required(&self.planned.schema).is_some()
        };
        if !is_needed {
            return Ok(());
        }
        let mut new = 0;
        // A row that is in another partition than the named one is not new.
        let anywhere = Options {
            partition: None,
            ..self.options.clone()
        };
        self.with(&anywhere)
            .compare_pieces(Stage::Comparing, false, &mut |rows| {
                new += rows.actions.iter().filter(|it| is_new(it)).count() as u64;
                Ok(())
            })?;
        if self.options.update_only {
            report.plan.rows -= new;
            note_left_out(new, report);
            return Ok(());
        }
        self.check_can_add(new, "give --update-only to leave those rows out")
    }

    /// Writes all rows that differ from the stored ones, and counts them in the report. With `renews`, equal
    /// ones are written too, which renews their time to live.
    pub(crate) fn merge_all(&self, renews: bool, report: &mut Report) -> anyhow::Result<()> {
        let total = self.files.rows();
        let mut unknown = 0;
        self.compare_pieces(Stage::Writing, renews, &mut |mut rows| {
            for action in rows
                .actions
                .iter_mut()
                .filter(|it| self.options.update_only && is_new(it))
            {
                *action = Action::Skip;
                unknown += 1;
            }
            let writes = rows.actions.iter().filter(|it| it.writes()).count() as u64;
            // The remaining rows are taken to differ as often as those so far.
            let seen = report.written + report.skipped + rows.actions.len() as u64;
            let later =
                total.saturating_sub(seen) as f64 * (report.written + writes) as f64 / seen as f64;
            rows.comparison.rows_left.set(writes + later as u64);
            let refused =
                rows.comparison
                    .write_piece(rows.compared, &rows.arrays, &rows.actions)?;
            report.written += writes - refused.len() as u64;
            report.skipped += rows.actions.len() as u64 - writes;
            for (row, answer) in refused {
                let place = rows
                    .piece
                    .place(rows.positions[row as usize], &rows.group.name);
                report.refused.add(place, answer);
            }
            Ok(())
        })?;
        report.skipped -= unknown;
        note_left_out(unknown, report);
        Ok(())
    }

    /// Reads the files, and passes their rows to `take`. With `renews`, no row counts as equal.
    fn compare_pieces(
        &self,
        stage: Stage,
        renews: bool,
        take: &mut dyn FnMut(Rows<'_>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let read_as = &self.planned.kept.optional_in(&self.planned.schema);
        let mut planned = self.planned.clone();
        planned
            .schema
            .fields
            .retain(|it| it.name != NAMESPACE_COLUMN);
        let compared = &Compared::new(&planned.schema, &planned.zone, &planned.kept);
        let total = Some(self.files.rows());
        let mut done = 0;
        (self.observer)(stage.at(0, total))?;
        self.files.read(
            read_as,
            write::rows_max(read_as),
            &mut |group, mut piece| {
                let mut columns = std::mem::take(&mut piece.columns);
                let names =
                    Vec::from_iter(columns.extract_if(.., |it| it.field_name == NAMESPACE_COLUMN));
                let names = texts_in(&names, NAMESPACE_COLUMN);
                let mut namespaces: BTreeMap<Option<&String>, Vec<u32>> = BTreeMap::new();
                for row in 0..piece.rows {
                    let named = names.get(row as usize).or(self.options.namespace.as_ref());
                    namespaces.entry(named).or_default().push(row);
                }

                let all = compared.arrays(columns, piece.rows as usize)?;
                for (namespace, positions) in namespaces {
                    let options = Options {
                        namespace: namespace.cloned(),
                        ..self.options.clone()
                    };
                    let comparison = &Comparison {
                        planned: &planned,
                        ..self.with(&options)
                    };
                    let arrays = take_rows(&all, &positions)?;
                    let actions =
                        comparison.actions_for(compared, &arrays, positions.len(), renews)?;
                    take(Rows {
                        comparison,
                        compared,
                        group,
                        piece: &piece,
                        positions,
                        arrays,
                        actions,
                    })?;
                }
                done += u64::from(piece.rows);
                Ok((self.observer)(stage.at(done, total))?)
            },
        )
    }

    fn actions_for(
        &self,
        compared: &Compared<'_>,
        arrays: &Arrays,
        rows: usize,
        renews: bool,
    ) -> anyhow::Result<Vec<Action>> {
        let columns = compared.columns(arrays, |_| true)?;
        let keys = compared.keys(&columns)?;
        let place = Place {
            at: self.at,
            namespace: self.options.namespace.as_deref(),
            partition: self.options.partition.as_deref(),
        };
        let mut stored = Handle::current()
            .block_on(place.digests(compared, &keys))
            .context(UNREADABLE)?;
        for (_, digest) in stored.iter_mut().filter(|_| renews) {
            digest.values = !digest.values;
        }
        let mut matcher = Matcher::new(stored, true);
        matcher.prefer_updates();
        for (key, digest) in keys.into_iter().zip(compared.digests(&columns, rows)?) {
            matcher.add(Some(key), digest);
        }
        Ok(matcher.finish().0)
    }

    /// Returns a comparison of the same files and collection, with other options.
    fn with<'o>(&'o self, options: &'o Options) -> Comparison<'o> {
        Comparison {
            options,
            rows_left: Cell::new(0),
            ..*self
        }
    }
}

fn note_left_out(rows: u64, report: &mut Report) {
    if rows > 0 {
        let rows = counted(rows, "row");
        let note = format!("Left out because the collection lacks their keys: {rows}.");
        report.plan.notes.push(note);
    }
}

fn is_new(action: &Action) -> bool {
    matches!(action, Action::Add { .. })
}
