//! Inserts the rows, and skips those of an earlier run.
//!
//! Every row has the same key in each run, so writing it again is harmless. Skipping only saves time and
//! calls to a model. Pieces are written in order, so that the last row of a key wins.

use std::collections::{BTreeSet, HashMap};

use anyhow::{Context, ensure};
use holdfast_client::{
    described,
    server::{Collection, Refused, request},
};
use holdfast_proto::{
    field_data::restored_rows,
    kv,
    milvus::schema::{
        LongArray, StringArray, TemplateArrayValue, TemplateValue, field_data::Field,
        scalar_field::Data, template_array_value, template_value::Val,
    },
};
use holdfast_row_files::Piece;
use holdfast_types::{
    CollectionSchema, FunctionKind, ModelCause, counted, namespace::NAMESPACE_COLUMN,
};
use tokio::runtime::Handle;
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    Options, Report, Stage,
    collection::{Existing, alter},
    files::{Files, Group},
    keys::{self, GIVEN_KEYS},
    report::Observer,
};

/// Collection property: which import is unfinished, and how many of its rows are stored.
const CHECKPOINT: &str = "import.checkpoint";
/// Maximum number of checkpoints per import. Each one changes the catalog.
const CHECKPOINTS_MAX: u64 = 20;
/// Collection property: an import has set [`GIVEN_KEYS`], and removes it at its end.
pub(crate) const TEMPORARY: &str = "import.allows_keys";
/// Maximum rows per insert when a model embeds them. A model on a CPU handles this many well within
/// a call's timeout.
const EMBEDDED_ROWS_MAX: u64 = 256;

/// Whether a model server has refused the texts of a call, and not the call itself.
pub(crate) fn is_refused_by_model(error: &anyhow::Error) -> bool {
    let refused = error.downcast_ref::<Refused>();
    refused.is_some_and(|it| it.model_cause == Some(ModelCause::TextRefused))
}

/// Maximum rows per write to a collection with this schema.
pub(crate) fn rows_max(schema: &CollectionSchema) -> u64 {
    let mut functions = schema.functions_of(FunctionKind::TextEmbedding);
    functions.next().map_or(u64::MAX, |_| EMBEDDED_ROWS_MAX)
}

/// Where primary keys come from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Keys {
    File,
    /// The keys are derived from the file's content and the row number. See [`keys`].
    Derived,
    /// The server generates the keys, because this user may not set the property that allows
    /// explicit ones.
    Server,
}

/// Writes the rows of files to a collection.
pub(crate) struct Writer<'a> {
    pub(crate) at: Collection<'a>,
    pub(crate) target: &'a Existing,
    pub(crate) files: &'a Files,
    pub(crate) options: &'a Options,
    pub(crate) observer: Observer<'a>,
}

impl Writer<'_> {
    /// Writes all rows, and counts them in the report. `has_keys` says whether the files have the key.
    pub(crate) fn run(&self, has_keys: bool, report: &mut Report) -> anyhow::Result<()> {
        let runtime = Handle::current();
        let Existing {
            schema, properties, ..
        } = self.target;
        let mut leftovers = BTreeSet::new();
        let keys = runtime.block_on(self.choose_keys(has_keys, &mut leftovers))?;
        if keys == Keys::Server {
            report.plan.notes.push(format!(
                "This user may not set {GIVEN_KEYS}, so the server has generated the keys. The same import stores these rows again if it is repeated after ten minutes."
            ));
        }
        let total = self.files.rows();
        let identity = self.identity();
        let checkpoint =
            kv::get(properties, CHECKPOINT).inspect(|_| leftovers.extend([CHECKPOINT]));
        let checkpoint = checkpoint.and_then(|it| it.strip_prefix(&identity)?.parse().ok());
        let mut stored_until = match keys {
            Keys::File => checkpoint.unwrap_or(0),
            Keys::Derived if report.plan.exists => total,
            Keys::Derived | Keys::Server => 0,
        };
        let mut next_checkpoint = total / CHECKPOINTS_MAX;
        let rows_max = rows_max(schema);
        (self.observer)(Stage::Writing.at(0, Some(total)))?;
        let written = self.files.read(schema, rows_max, &mut |group, mut piece| {
            let rows = u64::from(piece.rows);
            let done = report.written + report.skipped + rows;
            if keys == Keys::Derived {
                piece
                    .columns
                    .push(keys::column(schema.primary(), properties, group, &piece));
            }
            if done <= stored_until && runtime.block_on(self.is_stored(&piece)) {
                report.skipped += rows;
            } else {
                runtime.block_on(self.insert(group, piece, keys))?;
                report.written += rows;
                if keys == Keys::File {
                    // This piece may have replaced rows of later ones, so none of those is skipped.
                    let went_back = std::mem::take(&mut stored_until) > done;
                    if went_back || (next_checkpoint..total).contains(&done) {
                        next_checkpoint = done + total / CHECKPOINTS_MAX;
                        let value = format!("{identity}{done}");
                        if runtime.block_on(alter(self.at, &[(CHECKPOINT, &value)], &[]))? {
                            leftovers.extend([CHECKPOINT]);
                        } else {
                            next_checkpoint = total;
                        }
                    }
                }
            }
            Ok((self.observer)(Stage::Writing.at(done, Some(total)))?)
        });
        if written.as_ref().is_err_and(is_refused_by_model) && keys != Keys::Server {
            self.find_refused_row(report.written + report.skipped, keys)?;
        }
        written?;
        if keys == Keys::Derived && report.skipped > 0 {
            let note = "Rows of an earlier run stay as they are, even if it had other flags. To read them differently, name a new --collection.";
            report.plan.notes.push(note.to_owned());
        }
        self.remove(leftovers, report)
    }

    /// Lets `write` store rows in its own way, with keys from the files if it `sends_keys`. Afterwards no
    /// import is unfinished.
    pub(crate) fn run_with(
        &self,
        sends_keys: bool,
        report: &mut Report,
        write: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let has = |key| kv::get(&self.target.properties, key).is_some();
        let mut leftovers = BTreeSet::from_iter(has(CHECKPOINT).then_some(CHECKPOINT));
        if has(TEMPORARY) {
            leftovers.extend([GIVEN_KEYS, TEMPORARY]);
        }
        if sends_keys {
            Handle::current().block_on(self.choose_keys(true, &mut leftovers))?;
        }
        write()?;
        self.remove(leftovers, report)
    }

    /// Removes the properties that only a running import needs.
    fn remove(&self, leftovers: BTreeSet<&str>, report: &mut Report) -> anyhow::Result<()> {
        let leftovers = Vec::from_iter(leftovers);
        if !leftovers.is_empty() && !Handle::current().block_on(alter(self.at, &[], &leftovers))? {
            report.plan.notes.push(format!(
                "The server has refused to remove the properties {leftovers:?}."
            ));
        }
        Ok(())
    }

    /// Finds the text that a model server refused, which the server does not say. Inserts the rows
    /// of the failed piece one by one, from row `start` of all files, and fails with the line of
    /// the first refused row.
    fn find_refused_row(&self, start: u64, keys: Keys) -> anyhow::Result<()> {
        let Existing {
            schema, properties, ..
        } = self.target;
        let mut position = 0;
        self.files.read(schema, 1, &mut |group, mut piece| {
position += u64::from(piece.rows);
if position <= start || position > start + EMBEDDED_ROWS_MAX { return Ok(()); }
if keys == Keys::Derived { piece.columns.push(keys::column(schema.primary(), properties, group, &piece)); }
let place = piece.lines.first().map_or_else(|| format!("row {}", piece.first), |line| format!("line {line}"));
match Handle::current().block_on(self.insert(group, piece, keys)) {
Err(error) if is_refused_by_model(&error) => anyhow::bail!(
"file {}, {place}: {}. The rows before it are stored. Change that text and import again with --replace; a TEI server shortens long texts itself with --model-param truncate=true", group.name, error.root_cause()),
other => other,
}
})
    }

    /// Returns an id that distinguishes this import from those with other files, options or
    /// collections.
    fn identity(&self) -> String {
        let files = Vec::from_iter(self.files.groups.iter().map(|it| it.fingerprint));
        let all = format!("{} {files:?} {:?}", self.target.id, self.options);
        format!("{:x}=", xxh3_64(all.as_bytes()))
    }

    async fn choose_keys(
        &self,
        has_keys: bool,
        leftovers: &mut BTreeSet<&'static str>,
    ) -> anyhow::Result<Keys> {
        let is_on = |key| {
            kv::get(&self.target.properties, key).is_some_and(|it| it.eq_ignore_ascii_case("true"))
        };
        if is_on(TEMPORARY) {
            leftovers.extend([GIVEN_KEYS, TEMPORARY]);
        }
        if has_keys && !self.target.schema.primary().auto_id {
            return Ok(Keys::File);
        }
        if !is_on(GIVEN_KEYS) {
            if !alter(self.at, &[(GIVEN_KEYS, "true"), (TEMPORARY, "true")], &[]).await? {
                ensure!(
                    !has_keys,
                    "the collection generates its keys, and this user may not set {GIVEN_KEYS}: give the key's column to --exclude"
                );
                return Ok(Keys::Server);
            }
            leftovers.extend([GIVEN_KEYS, TEMPORARY]);
        }
        Ok(if has_keys { Keys::File } else { Keys::Derived })
    }

    /// Whether the collection is known to have all keys of a piece. Rows may have been deleted since an
    /// earlier run, and the user may not be allowed to ask.
    async fn is_stored(&self, piece: &Piece) -> bool {
        // Asking each namespace of a piece would cost more than writing it again.
        if self.target.schema.field(NAMESPACE_COLUMN).is_some() {
            return false;
        }
        let key = &self.target.schema.primary().name;
        let column = piece.columns.iter().find(|it| it.field_name == *key);
        let Some(Field::Scalars(scalars)) = column.and_then(|it| it.field.as_ref()) else {
            return false;
        };
        let (distinct, keys) = match &scalars.data {
            Some(Data::LongData(keys @ LongArray { data })) => (
                BTreeSet::from_iter(data).len(),
                template_array_value::Data::LongData(keys.clone()),
            ),
            Some(Data::StringData(keys @ StringArray { data })) => (
                BTreeSet::from_iter(data).len(),
                template_array_value::Data::StringData(keys.clone()),
            ),
            _ => return false,
        };
        let val = Some(Val::ArrayVal(TemplateArrayValue { data: Some(keys) }));
        let query = request!(QueryRequest, self.at,
            expr: format!("{key} in {{keys}}"),
            namespace: self.options.namespace.clone(),
            expr_template_values: HashMap::from([("keys".to_owned(), TemplateValue { val })]),
        );
        let found = described::count(self.at.server, query).await;
        found.is_ok_and(|found| found == distinct as u64)
    }

    async fn insert(&self, group: &Group, piece: Piece, keys: Keys) -> anyhow::Result<()> {
        let first = piece.first;
        let rows = piece.rows;
        let server = self.at.server.with_idempotency_key(match keys {
            Keys::Server => format!("import-{:x}-{first}", group.fingerprint),
            Keys::File | Keys::Derived => String::new(),
        });
        let insert = request!(InsertRequest, self.at,
            base: Some(restored_rows()),
            partition_name: self.options.partition.clone().unwrap_or_default(),
            namespace: self.options.namespace.clone(),
            fields_data: piece.columns,
            num_rows: rows,
        );
        let stored = server.call(insert).await.with_context(|| {
            format!(
                "the import has stopped after {} of {}, and continues when you run it again",
                counted(first, "row"),
                group.name
            )
        })?;
        ensure!(
            stored.insert_cnt == i64::from(rows),
            "the server has stored {} of {}",
            stored.insert_cnt,
            counted(rows, "row")
        );
        Ok(())
    }
}
