//! A partial upsert: read, merge, write, and retry on a conflict. An upsert of whole rows with generated
//! keys takes this way too, because it must read which of its keys have a row.
//!
//! The write is stored only if none of its keys was written since they were read. So no change of
//! another client gets lost in between. The rows of each channel are written, and retried,
//! separately. Where it can, the write has only the changed values of the rows that exist.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
    time::Duration,
};

use arrow_array::RecordBatch;
use futures::future::{join_all, try_join_all};
use holdfast_history::takes_updates;
use holdfast_index::Cancel;
use holdfast_meta::{CollectionMeta, FormatLevel};
use holdfast_node_api::write::WritePart;
use holdfast_proto::milvus::milvus;
use holdfast_runtime::{
    Backoff, MemoryKind, Reservation,
    key_turns::{KeyHashes, KeyTurn},
};
use holdfast_segment::CancelOnDrop;
use holdfast_types::{
    ChannelId, Code, Coded, Failure, FieldId, FieldSchema, Namespace, Pk, PkList, Timestamp,
    columns,
};

use super::condition::Condition;
use crate::{
    Proxy,
    read::{output::Output, view::Scope},
    write::{
        embedding::{self, Extent},
        idempotency::{Writer, Written},
        insert::{Effort, mutation_result},
        merge::{self, Changes, FieldOps, MergedRows, merge},
        request::check_all_loaded,
        row_router::{RowRouter, channels, delete_parts, update_parts},
        rows::RequestColumns,
        send::outcome,
        stored_rows::{self, Selection, StoredRows},
    },
};

/// The pauses after conflicts.
pub(super) const BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(1), Duration::from_millis(64));

/// What happens to a key without a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnMissing {
    Insert,
    Refuse,
    Skip,
}

/// How the changes of stored rows are logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// As the keys and the changed values.
    Updates,
    /// As whole rows.
    Rows,
}

/// A partial upsert that was checked, or a piece of an update.
#[derive(Clone)]
pub(crate) struct PartialUpsert {
    pub(crate) given: RequestColumns,
    /// The keys of `given`, each once.
    pub(crate) keys: PkList,
    /// If the server generates keys, the one that each row gets if its given key has no row.
    pub(crate) new_keys: Option<PkList>,
    pub(crate) ops: Arc<FieldOps>,
    pub(crate) router: RowRouter,
    pub(crate) namespace: Option<Namespace>,
    /// Whether the request names a partition. If so, rows from other partitions move there;
    /// otherwise each row stays where it is.
    pub(crate) names_partition: bool,
    pub(crate) selection: Selection,
    pub(crate) on_missing: OnMissing,
    /// Whether the given rows replace the stored ones, instead of being merged into them.
    pub(crate) has_whole_rows: bool,
    pub(crate) condition: Option<Condition>,
    /// The position of each row in the request.
    pub(crate) request_rows: Vec<u32>,
}

impl PartialUpsert {
    /// The given keys in the form that chooses their shards.
    pub(super) fn stored_keys(&self) -> PkList {
        self.given.stored_keys(self.keys.clone())
    }

    /// Where the rows are looked for. Those of an upsert are changed in whatever partition they are.
    pub(super) fn scope(&self) -> Scope {
        match &self.namespace {
            Some(namespace) => Scope::Namespace(namespace.clone()),
            None => Scope::from(self.selection.partitions.clone()),
        }
    }

    pub(super) fn form(&self, proxy: &Proxy, meta: &CollectionMeta) -> Form {
        let changed = self.ops.changed_fields(&meta.schema, &self.given);
        let may_move = self.names_partition && meta.partitions.len() > 1;
        let is_update = !self.has_whole_rows
            && !may_move
            && !changed.is_empty()
            && changed.iter().all(|field| takes_updates(meta, field))
            && proxy.snapshot().format_level() >= FormatLevel::V7;
        if is_update { Form::Updates } else { Form::Rows }
    }

    /// The fields of the stored rows that are read. Local functions recompute their outputs.
    pub(super) fn stored_fields(&self, meta: &CollectionMeta, form: Form) -> Vec<FieldId> {
        let schema = &meta.schema;
        let changed = self.ops.changed_fields(schema, &self.given);
        let is_needed = |field: &&FieldSchema| match form {
            _ if field.id == schema.client_primary().id => true,
            _ if self.has_whole_rows => false,
            Form::Rows => !field.is_stored_key() && !schema.is_computed(field.id),
            Form::Updates => {
                self.condition.is_some_and(|it| it.field == field.id)
                    || (self.ops.reads(field) && changed.iter().any(|it| it.id == field.id))
            }
        };
        schema
            .fields
            .iter()
            .filter(is_needed)
            .map(|field| field.id)
            .collect()
    }

    /// Waits for the earlier writes of this proxy that read rows with these keys. They would make
    /// each other start over.
    pub(super) async fn turn(
        &self,
        proxy: &Proxy,
        meta: &CollectionMeta,
        keys: PkList,
    ) -> Result<KeyTurn, Failure> {
        let keys = self.given.stored_keys(keys);
        let hashing = proxy.pool.run_sized(keys.bytes(), move || {
            KeyHashes::of(&Vec::from_iter(keys.iter()), true)
        });
        proxy
            .key_turns
            .turn(&proxy.pool, meta.id, hashing.await?)
            .await
    }

    /// Adds the vectors of functions that the collection has got since. Without this, a new text would
    /// keep the vector that such a function has given the old text.
    pub(super) async fn add_new_vectors(
        &mut self,
        proxy: &Proxy,
        meta: &CollectionMeta,
    ) -> Result<Reservation, Failure> {
        let extent = if self.has_whole_rows {
            Extent::Rows
        } else {
            Extent::Fields
        };
        let given = self.given.clone();
        let embedded = embedding::add_vectors(proxy, &meta.schema, given, extent, Effort::Whole);
        let (given, memory, _) = Box::pin(embedded).await?;
        self.given = given;
        Ok(memory)
    }

    fn changes<'a>(&'a self, new_keys: Option<&'a PkList>) -> Changes<'a> {
        Changes {
            given: &self.given,
            keys: &self.keys,
            new_keys,
            ops: &self.ops,
        }
    }

    /// One upsert for the rows of each channel. Rows must keep their keys, or they would change
    /// their channel.
    fn by_channel(&self, meta: &CollectionMeta) -> Result<Vec<Arc<Self>>, Failure> {
        let mut rows_of: BTreeMap<ChannelId, Vec<u32>> = BTreeMap::new();
        for (row, key) in (0..).zip(self.stored_keys().iter()) {
            let channel = meta.shards[meta.shard_of(&key) as usize];
            rows_of.entry(channel).or_default().push(row);
        }
        rows_of
            .into_values()
            .map(|rows| self.take(meta, rows).map(Arc::new))
            .collect()
    }

    /// The upsert of only the rows at these positions.
    fn take(&self, meta: &CollectionMeta, rows: Vec<u32>) -> Result<Self, Failure> {
        let new_keys = self.new_keys.as_ref().map(|keys| keys_at(keys, &rows));
        let request_rows = rows
            .iter()
            .map(|row| self.request_rows[*row as usize])
            .collect();
        let given = self.given.take(&rows.into())?;
        Ok(Self {
            keys: given.keys(&meta.schema)?,
            given,
            new_keys,
            request_rows,
            ops: Arc::clone(&self.ops),
            selection: self.selection.clone(),
            router: self.router.clone(),
            namespace: self.namespace.clone(),
            ..*self
        })
    }
}

/// The keys at these positions. The list keeps its type even if it is empty.
fn keys_at(keys: &PkList, rows: &[u32]) -> PkList {
    match keys {
        PkList::Int(all) => PkList::Int(rows.iter().map(|row| all[*row as usize]).collect()),
        PkList::Str(all) => {
            PkList::Str(rows.iter().map(|row| all[*row as usize].clone()).collect())
        }
    }
}

/// The `given` keys, with those of `generated` at the positions in `inserted`.
fn final_keys(given: &PkList, generated: &PkList, inserted: &[u32]) -> PkList {
    let inserted: HashSet<u32> = inserted.iter().copied().collect();
    let both = given.iter().zip(generated.iter()).zip(0..);
    let key = |((given, generated), row)| {
        if inserted.contains(&row) {
            generated
        } else {
            given
        }
    };
    both.map(key).collect()
}

/// Changes the given fields of stored rows, and inserts rows that do not exist.
pub(super) async fn upsert(
    proxy: &Proxy,
    meta: &Arc<CollectionMeta>,
    writer: &Writer<'_>,
    partial: PartialUpsert,
) -> Result<milvus::MutationResult, Failure> {
    if !partial.has_whole_rows {
        check_all_loaded(meta)
            .map_err(|f| f.within("a partial upsert reads its rows, but failed to query"))?;
    }
    let every = Output {
        fields: partial.stored_fields(meta, partial.form(proxy, meta)),
        ..Output::default()
    };
    let bytes = every
        .row_bytes(&meta.schema)
        .saturating_mul(partial.given.rows as u64);
    let _memory = proxy
        .budget
        .try_reserve(MemoryKind::Incoming, bytes)
        .map_err(|e| {
            e.to_failure()
                .within("partial upsert: send fewer rows at a time, or raise memory_budget")
        })?;

    let _turn = partial.turn(proxy, meta, partial.keys.clone()).await?;
    let (given_keys, new_keys) = (partial.keys.clone(), partial.new_keys.clone());
    let has_whole_rows = partial.has_whole_rows;

    let owned_meta = Arc::clone(meta);
    let by_channel = match channels(meta) {
        1 => vec![Arc::new(partial)],
        _ => {
            proxy
                .pool
                .run(move || partial.by_channel(&owned_meta))
                .await??
        }
    };
    // All rows are checked before any is written.
    let attempts = by_channel
        .iter()
        .map(|partial| next_step(proxy, meta, writer, partial));
    let attempts = try_join_all(attempts).await?;
    let writes = by_channel
        .iter()
        .zip(attempts)
        .map(|(partial, first)| write(proxy, meta, writer, partial, first));
    let written = join_all(writes).await;
    let outcomes = || written.iter().flatten();
    let found: u64 = outcomes().map(|it| it.found).sum();
    let mut succ_index: Vec<u32> = outcomes().flat_map(|it| &it.rows).copied().collect();
    succ_index.sort_unstable();
    let inserted: Option<Vec<_>> = outcomes().map(|it| it.inserted.clone()).collect();
    let ts = outcome(written.into_iter().map(|result| result.map(|it| it.ts)))?;
    if succ_index.is_empty() {
        writer.check_name_after_read()?;
    }
    let rows = u32::try_from(succ_index.len())
        .map_err(|_| Failure::internal("more rows than a request has"))?;
    let keys = match (new_keys, inserted) {
        (None, _) => given_keys,
        (Some(new), Some(inserted)) => {
            final_keys(&given_keys, &writer.written_keys(new), &inserted.concat())
        }
        (Some(_), None) => {
            return Err(Failure::invalid(
                "this upsert has taken effect before, and some of its rows were deleted since, so its keys \
                 can't be reported again: query the rows",
            ));
        }
    };
    let keys = keys_at(&keys, &succ_index);
    let replaced = if has_whole_rows { rows.into() } else { found };
    Ok(milvus::MutationResult {
        insert_cnt: i64::from(rows),
        upsert_cnt: i64::from(rows),
        delete_cnt: i64::try_from(replaced).unwrap_or(i64::MAX),
        succ_index,
        ..mutation_result(keys, rows, ts)
    })
}

/// A write that is valid if none of its keys was written since they were read.
pub(super) struct Attempt {
    pub(super) parts: Vec<WritePart>,
    pub(super) read_at: Timestamp,
    /// The size of the stored rows that were read.
    pub(super) read_bytes: u64,
    /// The positions in the request of the rows that do not exist.
    inserted: Vec<u32>,
    /// The positions of the rows in the request. Empty if none has passed the condition.
    pub(super) request_rows: Vec<u32>,
}

/// What was written on a channel.
struct Outcome {
    ts: Timestamp,
    /// How many of the rows existed.
    found: u64,
    /// The positions in the request of the rows that were written.
    rows: Vec<u32>,
    /// Those of `rows` that did not exist. `None` if that can't be told any more.
    inserted: Option<Vec<u32>>,
}

impl Outcome {
    /// `missing` are the rows that the last read did not find. An earlier attempt may have taken effect,
    /// and its receipt says only how many rows it found.
    fn new((ts, found): Written, rows: Vec<u32>, missing: Vec<u32>) -> Self {
        let inserted = match rows.len().saturating_sub(found as usize) {
            0 => Some(Vec::new()),
            count if count == rows.len() => Some(rows.clone()),
            count => (count == missing.len()).then_some(missing),
        };
        Self {
            ts,
            found,
            rows,
            inserted,
        }
    }
}

/// What remains to do on a channel.
enum Step {
    Send(Attempt),
    Done(Written),
}

/// Prepares the next attempt on a channel. If that fails, checks whether an earlier attempt has
/// succeeded: its changes can make a repetition invalid, as when an array is full.
async fn next_step(
    proxy: &Proxy,
    meta: &Arc<CollectionMeta>,
    writer: &Writer<'_>,
    partial: &Arc<PartialUpsert>,
) -> Result<Step, Failure> {
    match prepare(proxy, meta, partial).await {
        Ok(attempt) => Ok(Step::Send(attempt)),
        Err(failure) => {
            let shard = meta.shard_of(&partial.stored_keys().get(0));
            writer.written(shard).await?.map(Step::Done).ok_or(failure)
        }
    }
}

/// Reads the rows, and builds the write that changes them.
pub(super) async fn prepare(
    proxy: &Proxy,
    meta: &Arc<CollectionMeta>,
    partial: &Arc<PartialUpsert>,
) -> Result<Attempt, Failure> {
    let form = partial.form(proxy, meta);
    let before = stored_rows::latest(proxy, meta, partial, form).await?;

    let bytes = match form {
        Form::Updates => partial.given.value_bytes() + before.bytes(),
        Form::Rows => u64::MAX,
    };
    let meta = Arc::clone(meta);
    let partial = Arc::clone(partial);
    let waiting = CancelOnDrop::new();
    let cancel = waiting.flag();
    proxy
        .pool
        .run_sized(bytes, move || {
            changes(&meta, &partial, before, form, &cancel)
        })
        .await?
}

/// Writes the rows of one channel.
async fn write(
    proxy: &Proxy,
    meta: &Arc<CollectionMeta>,
    writer: &Writer<'_>,
    partial: &Arc<PartialUpsert>,
    mut step: Step,
) -> Result<Outcome, Failure> {
    let mut partial = Arc::clone(partial);
    let mut tries = 0;
    loop {
        let attempt = match step {
            Step::Send(attempt) if attempt.request_rows.is_empty() => {
                return Ok(Outcome::new((attempt.read_at, 0), Vec::new(), Vec::new()));
            }
            Step::Send(attempt) => attempt,
            Step::Done(written) => {
                return Ok(Outcome::new(
                    written,
                    partial.request_rows.clone(),
                    Vec::new(),
                ));
            }
        };
        let found = attempt.request_rows.len() - attempt.inserted.len();
        let sent = writer.send(attempt.parts, Some(attempt.read_at), found as u64);
        let failure = match sent.await {
            Err(failure) if failure.code == Code::Conflict => failure,
            sent => return Ok(Outcome::new(sent?, attempt.request_rows, attempt.inserted)),
        };
        if tries == proxy.options.write_retries_max {
            return Err(failure.within(format_args!("nothing was written after {tries} retries")));
        }
        tries += 1;
        tracing::debug!(tries, %failure, "another write changed the rows of a partial upsert; trying again");
        tokio::time::sleep(BACKOFF.pause_after(tries)).await;
        // A field that was added meanwhile is a conflict too.
        let current = proxy.snapshot().collection(meta.id).cloned();
        let current = current.as_ref().unwrap_or(meta);
        let _vectors = Arc::make_mut(&mut partial)
            .add_new_vectors(proxy, current)
            .await?;
        step = next_step(proxy, current, writer, &partial).await?;
    }
}

/// The write that changes the rows.
fn changes(
    meta: &CollectionMeta,
    partial: &PartialUpsert,
    before: StoredRows,
    form: Form,
    cancel: &Cancel,
) -> Result<Attempt, Failure> {
    let read_bytes = before.bytes();
    let old_keys = before.keys;
    // Each key is given once, so all have rows if the numbers agree.
    let stored: Option<HashSet<Pk>> =
        (old_keys.len() < partial.keys.len()).then(|| old_keys.iter().collect());
    let split = |keys: &PkList| -> (Vec<u32>, Vec<u32>) {
        let has_row = |row: &u32| {
            stored
                .as_ref()
                .is_none_or(|it| it.contains(&keys.get(*row as usize)))
        };
        (0..keys.len() as u32).partition(has_row)
    };
    let (found, missing) = split(&partial.keys);
    if let (OnMissing::Refuse, Some(row)) = (partial.on_missing, missing.first()) {
        let key = partial.keys.get(*row as usize);
        return Err(Failure::invalid(format!(
            "no row has the key {key}, so it can't be updated"
        )));
    }
    let passing = match partial.condition.zip(before.rows.as_ref()) {
        Some((condition, rows)) => {
            Some(condition.passing(&partial.given, &partial.keys, rows, &old_keys)?)
        }
        None => (partial.on_missing == OnMissing::Skip && !missing.is_empty()).then_some(found),
    };
    let passed = passing.map(|rows| partial.take(meta, rows)).transpose()?;
    let partial = passed.as_ref().unwrap_or(partial);
    let (found, missing) = split(&partial.keys);
    let mut attempt = Attempt {
        parts: Vec::new(),
        read_at: before.at,
        read_bytes,
        inserted: missing
            .iter()
            .map(|row| partial.request_rows[*row as usize])
            .collect(),
        request_rows: partial.request_rows.clone(),
    };
    if attempt.request_rows.is_empty() {
        return Ok(attempt);
    }
    let generated = partial.new_keys.as_ref().filter(|_| !missing.is_empty());
    let new_keys = generated.map(|new| final_keys(&partial.keys, new, &missing));
    attempt.parts = if let (Form::Updates, Some(old_rows)) = (form, &before.rows) {
        let mut parts = Vec::new();
        if !found.is_empty() {
            let existing = (!missing.is_empty())
                .then(|| partial.take(meta, found))
                .transpose()?;
            let what = existing.as_ref().unwrap_or(partial).changes(None);
            parts = update_parts(
                meta,
                merge::updates(&meta.schema, &what, old_rows, &old_keys)?,
            )?;
        }
        if !missing.is_empty() {
            let new = partial.take(meta, missing.clone())?;
            let what = new.changes(new.new_keys.as_ref());
            let none = RecordBatch::new_empty(columns::row_schema(&meta.schema));
            let merged = merge(&meta.schema, &what, &none, &PkList::Int(Vec::new()), cancel)?;
            parts.extend(new.router.parts(meta, merged.rows)?);
        }
        parts
    } else if let Some(old_rows) = &before.rows {
        let what = partial.changes(new_keys.as_ref());
        let MergedRows { rows, old } = merge(&meta.schema, &what, old_rows, &old_keys, cancel)?;
        match (&partial.router, before.partitions) {
            (RowRouter::One(default), Some(stored)) => {
                let row_partitions = old
                    .iter()
                    .map(|old| old.map_or(*default, |old| stored[old]))
                    .collect();
                RowRouter::Rows(row_partitions).parts(meta, rows)?
            }
            (router, _) => router.parts(meta, rows)?,
        }
    } else {
        let keys = new_keys.as_ref().unwrap_or(&partial.keys);
        let rows = partial.given.clone().with_keys(&meta.schema, keys);
        partial
            .router
            .parts(meta, rows.into_batch(&meta.schema, cancel)?)?
    };
    if new_keys.is_some() {
        // Deleting the keys without a row makes it a conflict if another client stores one in between.
        let unused = keys_at(&partial.stored_keys(), &missing);
        attempt.parts.extend(delete_parts(meta, &unused)?);
    }
    Ok(attempt)
}
