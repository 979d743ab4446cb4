//! Deletes rows by key or filter.
//!
//! A filter that lists keys deletes them, whether they exist or not. For any other filter, matching
//! rows are read at one point in time, and deleted only if they were not written since. A row that
//! was changed in between is checked again. Keys that are restricted to one partition are handled
//! like a filter; if the partition is not loaded, the channel owners say which keys it has.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

use holdfast_expr::Predicate;
use holdfast_meta::{CollectionMeta, limits::Limit};
use holdfast_node_api::{read::Guarantee, write::WritePart};
use holdfast_proto::{ids, kv::DELETE_IDS, milvus::milvus, status};
use holdfast_runtime::MemoryKind;
use holdfast_segment::QuerySpec;
use holdfast_types::{
    Code, Coded, Failure, Namespace, PartitionId, Pk, PkList, Timestamp, backup::DeleteId,
};

use crate::{
    Proxy,
    read::{
        filter,
        memory::ReadMemory,
        output::Output,
        stored_keys,
        view::{self, Scope, View, with_view},
    },
    resolve,
    session::Caller,
    write::{
        idempotency::{Writer, Written},
        request::{check_all_loaded, check_no_principal},
        row_router::{delete_parts, split_by_channel},
        rows::keys_in,
        send::{is_refusal, send},
    },
};

/// Maximum number of rows that are found, and deleted as one event, at a time.
const BATCH_ROWS_MAX: usize = 100_000;

/// Deletes rows by key or filter.
pub(crate) async fn delete(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::DeleteRequest,
    meta: Arc<CollectionMeta>,
) -> Result<milvus::MutationResult, Failure> {
    check_no_principal(&request.rls_principal)?;
    let namespace = resolve::namespace(&meta, &request.namespace, [&request.partition_name])?;
    let (writer, request) = Writer::of(proxy, &meta, caller, request).await?;
    let mut writer = writer.by_name(&request.collection_name);
    let base = request.base.as_ref();
    if base.is_some_and(|it| it.properties.contains_key(DELETE_IDS)) {
        writer.keep_records();
    }
    let verdict = proxy.admission.limiter.admit_write(
        &meta,
        Limit::Delete,
        &request.partition_name,
        &request,
    );
    writer.admit(verdict.await)?;
    let names = Some(request.partition_name).filter(|name| !name.is_empty());
    let partitions = resolve::partitions(&meta, names.as_slice())?;
    // If the collection has only the named partition, its name excludes nothing, and keys can be
    // deleted without a read.
    let partitions = partitions.filter(|named| named.len() < meta.partitions.len());
    if request.expr.trim().is_empty() {
        return Err(Failure::invalid(
            "expr: a delete needs a filter expression, it must not be empty",
        ));
    }
    let mut memory = ReadMemory::new(&proxy.budget);
    let filter = filter::parse(
        &request.expr,
        request.expr_template_values,
        &meta,
        &meta.zone(),
        &mut memory,
    );
    let filter = filter.map_err(|failure| Failure {
        message: failure
            .message
            .replacen(filter::NO_PLAN, "failed to create delete plan", 1),
        ..failure
    })?;
    let filter = filter.ok_or_else(|| Failure::invalid("expr: delete plan can't be empty or always true; a delete of all rows is refused, drop or truncate instead"))?;

    if filter.is_approximate() {
        return Err(Failure::invalid(
            "expr: bloom_match is approximate and cannot be used in delete expressions; list the values with `in`",
        ));
    }
    stored_keys::reserve(&meta, namespace.as_ref(), Some(&*filter), &mut memory)?;
    let (ts, count) = match filter.pk_equals(meta.schema.client_primary().id) {
        Some(keys) if partitions.is_none() => {
            delete_keys(proxy, &meta, &writer, to_stored(namespace.as_ref(), keys)).await?
        }
        Some(keys) if view::loaded(&meta, partitions.clone()).is_err() => {
            let delete = DeleteByFilter {
                proxy,
                meta: &meta,
                partitions,
                namespace,
                filter,
                batch_rows: BATCH_ROWS_MAX,
            };
            // Which of the rows were deleted before is not known.
            (delete.run_once(&writer).await?.0, keys.len() as u64)
        }
        _ if filter.is_always_false() => (current_timestamp(proxy, &meta).await?, 0),
        _ => {
            let partitions = match partitions {
                Some(_) => view::loaded(&meta, partitions)?,
                None => {
                    check_all_loaded(&meta)?;
                    None
                }
            };
            let delete = DeleteByFilter {
                proxy,
                meta: &meta,
                partitions,
                namespace,
                filter,
                batch_rows: BATCH_ROWS_MAX,
            };
            delete.run_once(&writer).await?
        }
    };
    let mut status = status::ok();
    if let Some(records) = writer.into_records() {
        status
            .extra_info
            .insert(DELETE_IDS.to_owned(), ids_of(records, false));
    }
    Ok(milvus::MutationResult {
        status: Some(status),
        i_ds: Some(ids::none(meta.schema.client_primary())),
        delete_cnt: i64::try_from(count).unwrap_or(i64::MAX),
        timestamp: ts.0,
        ..Default::default()
    })
}

/// The ids that stand for exactly these records. One id for their whole period would include the
/// changes of other clients.
pub(super) fn ids_of(records: Vec<Timestamp>, is_update: bool) -> String {
    let ids = BTreeSet::from_iter(records).into_iter().map(|ts| DeleteId {
        first: ts,
        last: ts,
        is_large: None,
        is_update,
    });
    Vec::from_iter(ids.map(|id| id.to_string())).join(",")
}

/// The stored keys for a client's keys.
pub(super) fn to_stored(namespace: Option<&Namespace>, keys: PkList) -> PkList {
    match namespace {
        Some(namespace) => namespace.stored_keys(&keys),
        None => keys,
    }
}

/// Deletes the rows with these stored keys, whether they exist or not.
async fn delete_keys(
    proxy: &Proxy,
    meta: &Arc<CollectionMeta>,
    writer: &Writer<'_>,
    keys: PkList,
) -> Result<Written, Failure> {
    let count = keys.len() as u64;
    if count == 0 {
        return Ok((current_timestamp(proxy, meta).await?, 0));
    }
    writer
        .send(parts_of(proxy, meta, keys).await?, None, count)
        .await
}

/// The write that deletes these keys.
async fn parts_of(
    proxy: &Proxy,
    meta: &Arc<CollectionMeta>,
    keys: PkList,
) -> Result<Vec<WritePart>, Failure> {
    let meta = Arc::clone(meta);
    proxy.pool.run(move || delete_parts(&meta, &keys)).await?
}

/// The timestamp of a delete that changes nothing.
async fn current_timestamp(proxy: &Proxy, meta: &CollectionMeta) -> Result<Timestamp, Failure> {
    Ok(proxy
        .streams
        .read_point(meta.id.into(), Guarantee::Strong)
        .await?
        .ts)
}

/// How many times all rows found on a channel are tried as one record, which survives a crash as a
/// whole or not at all. After that they are split, so that a key under constant writes delays only
/// itself.
const WHOLE_TRIES: u32 = 8;

/// A delete of the rows that a filter matches.
pub(crate) struct DeleteByFilter<'a> {
    pub(crate) proxy: &'a Proxy,
    pub(crate) meta: &'a Arc<CollectionMeta>,
    /// Only rows in these partitions.
    pub(crate) partitions: Option<Arc<[PartitionId]>>,
    /// Only rows in this namespace.
    pub(crate) namespace: Option<Namespace>,
    pub(crate) filter: Arc<Predicate>,
    /// Maximum number of rows that are found at a time, at least 1.
    pub(crate) batch_rows: usize,
}

/// Keys of the rows that the filter matched at a point in time.
struct FoundKeys {
    at: Timestamp,
    keys: PkList,
}

/// Progress of a delete.
#[derive(Clone, Copy, Default)]
struct DeleteProgress {
    rows: u64,
    ts: Timestamp,
}

impl DeleteByFilter<'_> {
    async fn run_once(&self, writer: &Writer<'_>) -> Result<Written, Failure> {
        let work = async { self.run(writer).await.map(|(rows, ts)| (ts, rows)) };
        writer.unless_completed(Box::pin(work)).await
    }

    /// Deletes all rows that the filter matches. Returns their number, and the timestamp as of
    /// which all of them are deleted.
    pub(super) async fn run(&self, writer: &Writer<'_>) -> Result<(u64, Timestamp), Failure> {
        let row_bytes = Output {
            fields: vec![self.meta.schema.primary().id],
            ..Output::default()
        }
        .row_bytes(&self.meta.schema);
        let _memory = self
            .proxy
            .budget
            .try_reserve(
                MemoryKind::Incoming,
                row_bytes.saturating_mul(self.batch_rows as u64),
            )
            .map_err(|e| {
                e.to_failure()
                    .within("delete by filter: raise memory_budget")
            })?;
        let mut done = DeleteProgress::default();
        let mut guarantee = Guarantee::Strong;
        let mut after = None;
        loop {
            let found = self
                .find(guarantee, None, after.take())
                .await
                .map_err(|f| with_progress(f, done))?;
            if guarantee == Guarantee::Strong {
                writer.check_name_after_read()?;
            }
            let is_last = found.keys.len() < self.batch_rows;
            // Rows that are written from here on are not part of this delete. Otherwise it might
            // never end.
            guarantee = Guarantee::Exactly(found.at);
            done.ts = done.ts.max(found.at);
            after = found
                .keys
                .len()
                .checked_sub(1)
                .map(|last| found.keys.get(last));
            self.delete_found(writer, found, &mut done)
                .await
                .map_err(|f| with_progress(f, done))?;
            if is_last {
                return Ok((done.rows, done.ts));
            }
        }
    }

    /// Deletes the rows that were found. Rows that were written since are deleted only if the
    /// filter still matches.
    async fn delete_found(
        &self,
        writer: &Writer<'_>,
        found: FoundKeys,
        done: &mut DeleteProgress,
    ) -> Result<(), Failure> {
        let namespace = self.namespace.as_ref();
        let mut pieces: VecDeque<(FoundKeys, u32)> = VecDeque::new();
        for stored in split_by_channel(self.meta, to_stored(namespace, found.keys)) {
            let keys = self.meta.schema.client_keys(stored)?;
            pieces.push_back((FoundKeys { at: found.at, keys }, 0));
        }
        while let Some((FoundKeys { at, keys }, tries)) = pieces.pop_front() {
            if keys.is_empty() {
                continue;
            }
            let count = keys.len() as u64;
            let parts = parts_of(self.proxy, self.meta, to_stored(namespace, keys.clone())).await?;
            match send(self.proxy, self.meta, parts, Some(at)).await {
                Ok(ts) => {
                    writer.note_record(ts);
                    *done = DeleteProgress {
                        rows: done.rows + count,
                        ts: done.ts.max(ts),
                    }
                }
                Err(failure) if failure.code == Code::Conflict => {
                    if count == 1 && tries >= self.proxy.options.write_retries_max {
                        return Err(failure);
                    }
                    // A key that is written all the time must not delay the others.
                    let halves = if tries < WHOLE_TRIES {
                        vec![keys]
                    } else {
                        halves(keys)
                    };
                    for half in halves {
                        pieces.push_back((
                            self.find(Guarantee::Strong, Some(half), None).await?,
                            tries + 1,
                        ));
                    }
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    }

    /// Keys of rows that the filter matches, in ascending order. Looks at `keys` if given;
    /// otherwise at the next batch of rows `after` a key.
    async fn find(
        &self,
        guarantee: Guarantee,
        keys: Option<PkList>,
        after: Option<Pk>,
    ) -> Result<FoundKeys, Failure> {
        let primary = self.meta.schema.client_primary();
        let limit = keys.is_none().then_some(self.batch_rows);
        let keys = keys.or_else(|| self.filter.required_keys(primary.id));
        if let (Some(&[partition]), Some(keys)) = (self.partitions.as_deref(), &keys)
            && view::loaded(self.meta, self.partitions.clone()).is_err()
        {
            return self.in_unloaded(partition, keys, limit, after).await;
        }
        let scope = match &self.namespace {
            Some(namespace) => Scope::Namespace(namespace.clone()),
            None => Scope::from(self.partitions.clone()),
        };
        with_view!(self.proxy, self.meta, scope, guarantee, |view| {
            self.found_in(view, keys.clone(), limit, after.clone())
        })
    }

    /// Like [`Self::find`], for a filter that only lists keys, in a partition that is not loaded.
    async fn in_unloaded(
        &self,
        partition: PartitionId,
        keys: &PkList,
        limit: Option<usize>,
        after: Option<Pk>,
    ) -> Result<FoundKeys, Failure> {
        // Take the timestamp first, so that a row that changes meanwhile is a conflict.
        let at = current_timestamp(self.proxy, self.meta).await?;
        let streams = &self.proxy.streams;
        let shards = self.meta.id.into();
        let found = streams.keys_in_partition(shards, partition, keys.clone());
        let found = found.await?;
        let batch = move || {
            let later = found
                .iter()
                .filter(|key| after.as_ref().is_none_or(|last| key > last));
            let sorted: BTreeSet<Pk> = later.collect();
            sorted
                .into_iter()
                .take(limit.unwrap_or(usize::MAX))
                .collect()
        };
        let keys = self.proxy.pool.run(batch).await?;
        Ok(FoundKeys { at, keys })
    }

    async fn found_in(
        &self,
        view: &View,
        keys: Option<PkList>,
        limit: Option<usize>,
        after: Option<Pk>,
    ) -> Result<FoundKeys, Failure> {
        let primary = self.meta.schema.client_primary();
        let spec = QuerySpec {
            filter: Some(Arc::clone(&self.filter)),
            keys,
            fields: vec![primary.id],
            limit,
            after,
            at: view.ts,
            ttl_before: resolve::expired_before(self.proxy, self.meta),
            one_per_namespace: false,
        };
        let rows = view.query(self.proxy, spec, false).await?.batch;
        Ok(FoundKeys {
            at: view.ts,
            keys: keys_in(&rows, &self.meta.schema)?,
        })
    }
}

/// Adds the number of rows already deleted to a failure. If there are any, the failure must not
/// suggest that nothing was done.
fn with_progress(mut failure: Failure, done: DeleteProgress) -> Failure {
    if done.rows == 0 {
        return failure;
    }
    if is_refusal(&failure) {
        failure.code = Code::OutcomeUnknown;
    }
    failure.within(format_args!(
        "{} rows are deleted already, send the delete again for the rest",
        done.rows
    ))
}

fn halves(keys: PkList) -> Vec<PkList> {
    fn split<T>(mut keys: Vec<T>) -> [Vec<T>; 2] {
        let rest = keys.split_off(keys.len() / 2);
        [keys, rest]
    }
    let halves = match keys {
        PkList::Int(keys) => split(keys).map(PkList::Int),
        PkList::Str(keys) => split(keys).map(PkList::Str),
    };
    halves.into_iter().filter(|half| !half.is_empty()).collect()
}
