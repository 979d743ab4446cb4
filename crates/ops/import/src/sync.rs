//! Makes the stored rows equal to those of the files, with the fewest calls to a model.
//!
//! Nothing is remembered between runs: each compares the files with the rows as they are. So an
//! interrupted run is continued by the next one, and writes of other clients are noticed.
//!
//! | module     | responsibility                                            |
//! |------------|-----------------------------------------------------------|
//! | `values`   | the values of rows as the server stores them, and hashes  |
//! | `matching` | which stored row belongs to which row of the files        |
//! | `apply`    | inserts, updates and deletes                              |
//! | `rewrite`  | whole rows that keep what the files lack                  |
//! | `origins`  | the stored passage whose values a new one gets            |
//! | `merging`  | a plain import of files that lack some fields             |
//! | `repeated` | the comparison of a plain import, piece by piece          |
//! | `stored`   | reads stored rows by their keys                           |

mod apply;
mod matching;
mod merging;
mod origins;
mod repeated;
mod rewrite;
mod stored;
mod values;

use std::{cell::Cell, collections::BTreeMap};

use anyhow::{Context, bail};
use holdfast_client::{request, server::Collection};
use holdfast_copy::{Key, Pages, Part, Rows, keys_of};
use holdfast_types::counted;
use tokio::runtime::Handle;

use crate::{
    Changes, Options, Stage,
    documents::{Findings, PATH, POSITION, Passages, Survey, TEXT},
    files::Files,
    layout::field_for,
    plan::Planned,
    report::Observer,
};
use matching::{Action, Matcher};
use origins::Origins;
pub(crate) use repeated::{Repeated, select_rows};
pub(crate) use stored::Place;
pub(crate) use values::objects_of;
use values::{Compared, Digest, texts_in};

/// The rows of the files, and the stored rows that they stand for.
pub(crate) struct Comparison<'a> {
    pub(crate) at: Collection<'a>,
    /// The id that the collection must keep. A dry run may have none.
    pub(crate) id: Option<i64>,
    pub(crate) files: &'a Files,
    pub(crate) planned: &'a Planned,
    /// The documents that the rows come from, if any.
    pub(crate) passages: Option<&'a Passages>,
    /// Whether tables stand for all rows, and folders for all their passages. Otherwise each document
    /// stands only for its own.
    pub(crate) is_sync: bool,
    /// The number of rows that are still to be written.
    pub(crate) rows_left: Cell<u64>,
    pub(crate) options: &'a Options,
    pub(crate) observer: Observer<'a>,
}

/// What has to be done to make the stored rows equal to the files.
pub(crate) struct Difference {
    /// What to do with each row of the files.
    actions: Vec<Action>,
    /// The keys of the stored rows that the files lack.
    gone: Vec<Key>,
    /// The number of stored rows, without the passages of other folders.
    stored: u64,
    /// What the stored rows say about the folders of documents.
    pub(crate) findings: Findings,
    /// For each field and dynamic key that is cleared, the number of stored rows with a value there.
    cleared: BTreeMap<String, u64>,
    pub(crate) changes: Changes,
}

impl Difference {
    /// The number of new rows that get no values from a stored one.
    pub(crate) fn without_origin(&self) -> u64 {
        let is_without = |action: &&Action| matches!(action, Action::Add { origin: None, .. });
        self.actions.iter().filter(is_without).count() as u64
    }

    /// Names the stored values that are cleared because the files lack their columns.
    pub(crate) fn cleared_values(&self) -> Option<String> {
        let found = self.cleared.iter().filter(|(_, rows)| **rows > 0);
        let found = found.map(|(name, rows)| format!("{name} in {}", counted(rows, "row")));
        let found = Vec::from_iter(found).join(", ");
        (!found.is_empty()).then(|| format!("This clears values that the files lack: {found}."))
    }

    /// The effect that a user has to confirm, if more than half of the stored rows would be deleted.
    pub(crate) fn large_deletion(&self, collection: &str) -> Option<String> {
        let Changes { added, deleted, .. } = self.changes;
        (2 * deleted > self.stored).then(|| {
            format!(
                "This deletes {deleted} of {} in {collection}, and adds {added}.",
                counted(self.stored, "row")
            )
        })
    }
}

impl Comparison<'_> {
    /// Compares the files with the stored rows. Changes nothing.
    pub(crate) fn difference(&self) -> anyhow::Result<Difference> {
        let Planned {
            schema,
            zone,
            has_keys,
            plan,
            ..
        } = self.planned;
        let compared = Compared::new(schema, zone, &self.planned.kept);
        let mut cleared = BTreeMap::new();
        let mut origins = self.origins()?;
        let (stored, findings) = if plan.exists {
            let reading = Handle::current().block_on(self.stored_rows(
                &compared,
                &mut cleared,
                origins.as_mut(),
            ));
            reading.context("cannot read the stored rows to compare them")?
        } else {
            (Vec::new(), Findings::default())
        };
        let stored_count = stored.len() as u64 + findings.kept;
        let mut matcher = Matcher::new(stored, *has_keys);
        if self.keeps_something() {
            matcher.prefer_updates();
        }
        let mut done = 0;
        let read_as = &self.planned.kept.optional_in(schema);
        self.files.read(read_as, u64::MAX, &mut |_, piece| {
            let rows = piece.rows as usize;
            let columns = compared.columns(&compared.arrays(piece.columns, rows)?, |_| true)?;
            origins.iter_mut().for_each(|it| it.add_new(&columns, rows));
            let mut keys = compared.keys(&columns)?.into_iter();
            for digest in compared.digests(&columns, rows)? {
                matcher.add(keys.next(), digest);
            }
            done += rows as u64;
            Ok((self.observer)(Stage::Comparing.at(done, Some(plan.rows)))?)
        })?;
        let (mut actions, gone) = matcher.finish();
        if let Some(origins) = origins {
            origins.assign(&mut actions);
        }
        let mut changes = Changes {
            deleted: gone.len() as u64,
            ..Changes::default()
        };
        for action in &actions {
            match action {
                Action::Keep => changes.unchanged += 1,
                Action::Skip => {}
                Action::Add { .. } => changes.added += 1,
                Action::Overwrite { .. } | Action::Update { .. } => changes.changed += 1,
            }
            changes.embedded += u64::from(action.calls_model());
        }
        let difference = Difference {
            cleared,
            actions,
            gone,
            stored: stored_count,
            findings,
            changes,
        };
        self.check_can_add(difference.without_origin(), "leave those rows out")?;
        Ok(difference)
    }

    /// Refuses to add rows that lack a required field. `remedy` says what else the user can do.
    fn check_can_add(&self, rows: u64, remedy: &str) -> anyhow::Result<()> {
        if let Some(field) = self
            .planned
            .kept
            .required(&self.planned.schema)
            .filter(|_| rows > 0)
        {
            bail!(
                "the files have no column for the required field {field}, so {} can't be added, and nothing was changed. Add the column, or {remedy}",
                counted(rows, "new row")
            );
        }
        Ok(())
    }

    /// Finds the origins of new passages, if stored ones may have values of their own.
    fn origins(&self) -> anyhow::Result<Option<Origins<'_>>> {
        if self.passages.is_none() || self.planned.kept.is_empty() {
            return Ok(None);
        }
        let field =
            |column| field_for(column, &self.planned.schema, self.options).unwrap_or_default();
        Ok(Some(Origins::new(
            self.path_field()?,
            field(POSITION),
            field(TEXT),
        )))
    }

    /// Whether the stored rows may be in several partitions, which nothing in the import names.
    fn keeps_partitions(&self) -> bool {
        self.options.partition.is_none()
            && self.options.namespace.is_none()
            && self.planned.schema.partition_key().is_none()
    }

    /// Whether a plain insert in the place of a stored row could lose its values or its partition.
    fn keeps_something(&self) -> bool {
        self.keeps_partitions() || !self.planned.kept.is_empty()
    }

    /// The part of the collection that the import writes to, with these fields.
    fn rows<'f>(&'f self, fields: &'f [String]) -> Rows<'f> {
        let part = match &self.options.namespace {
            Some(namespace) => Part::Namespace(namespace),
            None => Part::Partition(self.options.partition.as_deref().unwrap_or_default()),
        };
        Rows {
            of: self.at,
            part,
            fields,
        }
    }

    /// The stored rows that the files stand for.
    async fn stored_rows(
        &self,
        compared: &Compared<'_>,
        cleared: &mut BTreeMap<String, u64>,
        mut origins: Option<&mut Origins<'_>>,
    ) -> anyhow::Result<(Vec<(Key, Digest)>, Findings)> {
        let mut stored = Vec::new();
        // A dry run does not create the partition.
        if let Some(name) = self
            .options
            .partition
            .as_ref()
            .filter(|_| self.options.dry_run)
        {
            let listing = self
                .at
                .server
                .call(request!(ShowPartitionsRequest, self.at));
            if !listing.await?.partition_names.contains(name) {
                return Ok((stored, Findings::default()));
            }
        }
        let mut survey = self.passages.map(|it| Survey::new(it, self.is_sync));
        let mut fetched = 0;
        let is_added = |name: &str| self.planned.added.iter().any(|it| it.name == name);
        let mut fields = compared.names();
        fields.retain(|it| !is_added(it));
        let mut pages = Pages::new(self.rows(&fields));
        let mut after = None;
        loop {
            (self.observer)(Stage::Fetching.at(fetched, None))?;
            let mut page = pages.read(after.as_ref(), None).await?;
            after = page.last().cloned();
            if after.is_none() {
                break;
            }
            fetched += page.rows as u64;
            let nulls = compared.absent(page.rows, |it| is_added(&it.name))?;
            page.columns.extend(nulls);
            if !self.planned.cleared.is_empty() {
                compared.count_values(&self.planned.cleared, &page.columns, page.rows, cleared)?;
            }
            let keys = keys_of(&page.columns[0])?;
            if let Some(origins) = &mut origins {
                origins.add_stored(&page.columns, &keys);
            }
            let rows = keys
                .into_iter()
                .zip(compared.digests(&page.columns, page.rows)?);
            let Some(survey) = &mut survey else {
                stored.extend(rows);
                continue;
            };
            let paths = texts_in(&page.columns, self.path_field()?);
            let text_field = field_for(TEXT, &self.planned.schema, self.options);
            let texts = texts_in(&page.columns, text_field.unwrap_or_default());
            for (at, row) in rows.enumerate() {
                let path = paths.get(at).map_or("", String::as_str);
                survey.add(path, texts.get(at).map(String::as_str), row);
            }
        }
        Ok(survey.map_or((stored, Findings::default()), Survey::finish))
    }

    /// The field with the paths of documents.
    fn path_field(&self) -> anyhow::Result<&str> {
        let schema = &self.planned.schema;
        field_for(PATH, schema, self.options)
            .filter(|name| schema.field(name).is_some_and(|it| it.data_type.is_text()))
            .with_context(|| {
                format!("the collection has no text field for the column {PATH:?}: give it to --rename, or name a new --collection")
            })
    }
}
