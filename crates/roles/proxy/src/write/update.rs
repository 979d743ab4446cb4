//! Updates the rows that have some keys, or pass a filter. No row is ever created.
//!
//! | module    | what it knows                                                      |
//! |-----------|--------------------------------------------------------------------|
//! | `changes` | what a request does to each field                                  |
//! | `pieces`  | reads and writes the rows, as many at a time as conflicts allow    |

mod changes;
mod pieces;

use std::{collections::BTreeSet, sync::Arc};

use holdfast_meta::{CollectionMeta, limits::Limit};
use holdfast_proto::{ids, kv::DELETE_IDS, milvus::milvus, status};
use holdfast_types::{Failure, Pk, PkList};

use self::pieces::Update;
use crate::{
    Proxy,
    read::{filter, memory::ReadMemory, stored_keys, view},
    resolve,
    session::Caller,
    write::{
        delete::ids_of,
        idempotency::Writer,
        partial::{OnMissing, PartialUpsert},
        request::{check_all_loaded, check_no_principal},
        row_router::RowRouter,
        stored_rows::Selection,
    },
};

/// The most keys of one request. Their rows are changed at once on each channel.
const KEYS_MAX: usize = 10_000;

/// Changes some fields of stored rows.
pub(crate) async fn update(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::UpdateRequest,
    meta: Arc<CollectionMeta>,
) -> Result<milvus::MutationResult, Failure> {
    check_no_principal(&request.rls_principal)?;
    let namespace = resolve::namespace(&meta, &request.namespace, [&request.partition_name])?;
    let (writer, request) = Writer::of(proxy, &meta, caller, request).await?;
    let writer = writer.by_name(&request.collection_name);
    let limiter = &proxy.admission.limiter;
    let verdict = limiter.admit_write(&meta, Limit::Upsert, &request.partition_name, &request);
    writer.admit(verdict.await)?;

    let names = Some(request.partition_name).filter(|name| !name.is_empty());
    let partitions = resolve::partitions(&meta, names.as_slice())?;
    let is_loaded = match &partitions {
        Some(_) => view::loaded(&meta, partitions.clone()).map(drop),
        None => check_all_loaded(&meta),
    };
    is_loaded.map_err(|failure| failure.within("an update reads its rows"))?;
    let primary = meta.schema.client_primary();
    let keys = request.primary_keys.map(|it| ids::to_domain(it, primary));
    let keys = keys.transpose()?.map(|keys| distinct(&keys));
    check_choice(keys.as_deref(), &request.filter)?;
    let mut memory = ReadMemory::new(&proxy.budget);
    let mut filter = None;
    if !request.filter.trim().is_empty() {
        filter = filter::parse(
            &request.filter,
            request.filter_values,
            &meta,
            &meta.zone(),
            &mut memory,
        )?;
    }
    if filter.as_ref().is_some_and(|it| it.is_approximate()) {
        return Err(Failure::invalid(
            "filter: bloom_match is approximate and can't choose rows to change; list the values with `in`",
        ));
    }
    stored_keys::reserve(&meta, namespace.as_ref(), filter.as_deref(), &mut memory)?;

    let named_keys = keys.as_ref().map_or(0, Vec::len);
    let keys = keys.or_else(|| {
        let required = filter.as_ref()?.required_keys(primary.id)?;
        (required.len() <= KEYS_MAX).then(|| distinct(&required))
    });
    let (of, space) = (Arc::clone(&meta), namespace.clone());
    let (assignments, changes) = (request.assignments, request.changes);
    let bytes = changes::bytes(&assignments, &changes);
    let reading = proxy.pool.run_sized(bytes, move || {
        changes::read(&of, space, assignments, changes)
    });
    let (given, ops) = reading.await??;
    let mut template = PartialUpsert {
        given,
        keys: PkList::Int(Vec::new()),
        new_keys: None,
        ops: Arc::new(ops),
        router: RowRouter::of(&meta, "")?,
        namespace,
        names_partition: false,
        selection: Selection { partitions, filter },
        on_missing: OnMissing::Skip,
        has_whole_rows: false,
        condition: None,
        request_rows: Vec::new(),
    };
    let _vectors = template.add_new_vectors(proxy, &meta).await?;
    let update = Update {
        proxy,
        meta: &meta,
        writer: &writer,
        template: &template,
        is_dry_run: request.dry_run,
    };
    let done = match keys {
        Some(keys) => Box::pin(update.by_keys(keys)).await?,
        None => Box::pin(update.by_filter()).await?,
    };

    let mut status = status::ok();
    if request
        .base
        .is_some_and(|it| it.properties.contains_key(DELETE_IDS))
    {
        status
            .extra_info
            .insert(DELETE_IDS.to_owned(), ids_of(done.records, true));
    }
    Ok(milvus::MutationResult {
        status: Some(status),
        i_ds: Some(ids::none(primary)),
        update_cnt: named_keys as i64,
        changed_cnt: i64::try_from(done.changed).unwrap_or(i64::MAX),
        timestamp: done.ts.0,
        ..Default::default()
    })
}

/// The keys in ascending order, each once.
fn distinct(keys: &PkList) -> Vec<Pk> {
    Vec::from_iter(BTreeSet::from_iter(keys.iter()))
}

/// Refuses a request that does not say which rows it changes.
fn check_choice(keys: Option<&[Pk]>, filter: &str) -> Result<(), Failure> {
    let problem = match keys.map(<[Pk]>::len) {
        None if filter.trim().is_empty() => "an update needs primary keys or a filter".to_owned(),
        Some(0) => "primary_keys: the list must not be empty".to_owned(),
        Some(count) if count > KEYS_MAX => format!(
            "primary_keys: {count} keys are more than {KEYS_MAX}: send fewer at a time, or use a filter"
        ),
        None | Some(_) => return Ok(()),
    };
    Err(Failure::invalid(problem))
}
