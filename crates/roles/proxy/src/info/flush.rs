//! Flush, and whether a flush is done.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use holdfast_meta::{CollectionMeta, NameOf, check_name};
use holdfast_node_api::{
    coordinator::{CollectionName, FlushReport},
    stream_node::FreshSegment,
};
use holdfast_proto::{
    milvus::{
        milvus::{
            self, FlushAllResult, FlushAllState, FlushAllTarget, FlushCollectionResult,
            flush_collection_result, flush_response,
        },
        msg::MsgPosition,
        schema::LongArray,
    },
    status,
};
use holdfast_types::{Code, CollectionId, Failure, SegmentId, Timestamp};

use crate::{
    Proxy,
    ddl::{channel, collection::known_collections},
    resolve,
    session::Caller,
    timestamps,
};

/// A timestamp at most this far ahead of the proxy's clock counts as issued, without asking other
/// roles.
const CLOCK_LEAD_MS: u64 = 1_000;

/// Flushes collections, and waits until that is done.
pub(crate) async fn flush(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::FlushRequest,
) -> Result<milvus::FlushResponse, Failure> {
    if request.collection_names.is_empty() {
        return Err(Failure::invalid("collection_names: it must not be empty"));
    }
    let names: BTreeSet<&String> = request.collection_names.iter().collect();
    // If one of the collections does not exist, none is flushed.
    for name in &names {
        resolve::collection(proxy, caller, &request.db_name, name)?;
    }
    let mut answer = milvus::FlushResponse {
        status: Some(status::ok()),
        db_name: caller.database(&request.db_name).to_owned(),
        ..Default::default()
    };
    for name in names {
        let target = resolve::target(caller, &request.db_name, name)?;
        let done = flush_one(proxy, &target).await?;
        // Report under the names that the client sent, including aliases, because it looks the
        // results up by them.
        answer.coll_seg_i_ds.push(flush_response::CollSegIDsEntry {
            key: name.clone(),
            value: done.segment_ids,
        });
        answer
            .flush_coll_seg_i_ds
            .push(flush_response::FlushCollSegIDsEntry {
                key: name.clone(),
                value: done.flush_segment_ids,
            });
        answer.coll_seal_times.insert(name.clone(), done.seal_time);
        answer.coll_flush_ts.insert(name.clone(), done.flush_ts);
        let positions = done.channel_cps.into_iter();
        answer
            .channel_cps
            .extend(positions.map(|p| flush_response::ChannelCpsEntry {
                key: p.key,
                value: p.value,
            }));
    }
    Ok(answer)
}

async fn flush_one(
    proxy: &Proxy,
    target: &CollectionName,
) -> Result<FlushCollectionResult, Failure> {
    let report = proxy.coordinator.flush(target).await?;
    let channels = proxy
        .snapshot()
        .collection(CollectionId(report.collection))
        .map_or_else(Vec::new, |meta| channel::virtual_names(meta));
    let seal_time = i64::try_from(proxy.clock.unix_ms() / 1_000).unwrap_or(i64::MAX);
    Ok(flushed(&target.collection, report, seal_time, channels))
}

fn flushed(
    name: &str,
    report: FlushReport,
    seal_time: i64,
    channels: Vec<String>,
) -> FlushCollectionResult {
    let FlushReport {
        collection: _,
        segments,
        all_segments,
        ts,
    } = report;
    let now: HashSet<i64> = segments.iter().copied().collect();
    let before = all_segments.into_iter().filter(|s| !now.contains(s));
    let position = |name: String| flush_collection_result::ChannelCpsEntry {
        key: name.clone(),
        value: Some(MsgPosition {
            channel_name: name,
            timestamp: ts,
            ..Default::default()
        }),
    };
    FlushCollectionResult {
        collection_name: name.to_owned(),
        flush_segment_ids: Some(LongArray {
            data: before.collect(),
        }),
        segment_ids: Some(LongArray { data: segments }),
        seal_time,
        flush_ts: ts,
        channel_cps: channels.into_iter().map(position).collect(),
    }
}

/// Flushes all collections of a database, or those that the request names, and waits until that is
/// done.
pub(crate) async fn flush_all(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::FlushAllRequest,
) -> Result<milvus::FlushAllResponse, Failure> {
    let targets = targets(proxy, caller, &request.db_name, &request.flush_targets)?;
    // Take the timestamp first: later writes need not be flushed.
    let mut flush_ts = proxy.coordinator.timestamp().await?;
    let mut flush_results = Vec::with_capacity(targets.len());
    for (db_name, collections) in targets {
        let mut collection_results = Vec::with_capacity(collections.len());
        for collection in collections {
            let target = CollectionName {
                database: db_name.clone(),
                collection,
            };
            match flush_one(proxy, &target).await {
                Ok(done) => {
                    flush_ts = flush_ts.min(Timestamp(done.flush_ts));
                    collection_results.push(done);
                }
                // The collection was dropped after it was listed.
                Err(failure) if failure.code == Code::CollectionNotFound => {}
                Err(failure) => {
                    return Err(failure.within(format_args!("collection {}", target.collection)));
                }
            }
        }
        flush_results.push(FlushAllResult {
            db_name,
            collection_results,
        });
    }
    Ok(milvus::FlushAllResponse {
        status: Some(status::ok()),
        flush_all_ts: flush_ts.0,
        flush_results,
        flush_all_msgs: Vec::new(),
        cluster_info: None,
    })
}

/// The collections that a request selects, by database. All of them exist.
fn targets(
    proxy: &Proxy,
    caller: &Caller,
    database: &str,
    asked: &[FlushAllTarget],
) -> Result<BTreeMap<String, BTreeSet<String>>, Failure> {
    let whole = [FlushAllTarget {
        db_name: database.to_owned(),
        collection_names: Vec::new(),
    }];
    let asked = if asked.is_empty() { &whole } else { asked };
    let mut targets: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for FlushAllTarget {
        db_name,
        collection_names,
    } in asked
    {
        let database = caller.database(db_name);
        check_name(NameOf::Database, database)?;
        let named = targets.entry(database.to_owned()).or_default();
        if collection_names.is_empty() {
            named.extend(
                proxy
                    .snapshot()
                    .collections_of(database)?
                    .iter()
                    .map(|meta| meta.name.clone()),
            );
        }
        for name in collection_names {
            resolve::collection(proxy, caller, database, name)?;
            named.insert(name.clone());
        }
    }
    Ok(targets)
}

/// Whether the given segments, and everything written up to `flush_ts`, are flushed.
pub(crate) async fn state(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::GetFlushStateRequest,
) -> Result<milvus::GetFlushStateResponse, Failure> {
    let wanted: HashSet<SegmentId> = request
        .segment_i_ds
        .iter()
        .copied()
        .map(SegmentId)
        .collect();
    let flushed = if request.collection_name.is_empty() {
        // Older clients send only ids of segments, which may be in any collection of the database.
        let database = caller.database(&request.db_name);
        check_name(NameOf::Database, database)?;
        let mut flushed = true;
        for meta in known_collections(proxy, caller, database)? {
            flushed = flushed && is_flushed_in(proxy, &meta, &wanted, Timestamp::ZERO).await?;
        }
        flushed
    } else {
        let meta = resolve::collection(proxy, caller, &request.db_name, &request.collection_name)?;
        is_flushed_in(proxy, &meta, &wanted, Timestamp(request.flush_ts)).await?
    };
    Ok(milvus::GetFlushStateResponse {
        status: Some(status::ok()),
        flushed,
    })
}

async fn is_flushed_in(
    proxy: &Proxy,
    meta: &CollectionMeta,
    wanted: &HashSet<SegmentId>,
    flush_ts: Timestamp,
) -> Result<bool, Failure> {
    let mut now_ms = proxy.clock.unix_ms();
    if flush_ts.unix_ms() > now_ms + CLOCK_LEAD_MS && timestamps::is_issued(proxy, flush_ts).await {
        now_ms = flush_ts.unix_ms();
    }
    let fresh = proxy.streams.fresh_segments(meta.id.into()).await?;
    Ok(is_flushed(now_ms, &fresh, wanted, flush_ts))
}

/// Whether no wanted segment, and no row written at or before `flush_ts`, is only in memory. A
/// timestamp in the future is never flushed, because rows may still be written before it.
fn is_flushed(
    now_ms: u64,
    fresh: &[FreshSegment],
    wanted: &HashSet<SegmentId>,
    flush_ts: Timestamp,
) -> bool {
    let is_past = flush_ts.unix_ms() <= now_ms.saturating_add(CLOCK_LEAD_MS);
    let is_waited_for = |s: &FreshSegment| {
        wanted.contains(&s.id) || s.oldest.is_some_and(|oldest| oldest <= flush_ts)
    };
    is_past && !fresh.iter().any(is_waited_for)
}

/// Whether everything up to the timestamp of a `FlushAll` is flushed, for each collection.
pub(crate) async fn all_state(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::GetFlushAllStateRequest,
) -> Result<milvus::GetFlushAllStateResponse, Failure> {
    let timestamps = request.flush_all_tss.values().copied();
    let flush_ts = Timestamp(timestamps.fold(request.flush_all_ts, u64::max));
    let mut flush_states = Vec::new();
    for (db_name, collections) in targets(proxy, caller, &request.db_name, &request.flush_targets)?
    {
        let mut states = HashMap::with_capacity(collections.len());
        for name in collections {
            let flushed = match resolve::collection(proxy, caller, &db_name, &name) {
                Ok(meta) => is_flushed_in(proxy, &meta, &HashSet::new(), flush_ts).await?,
                // The collection was dropped after it was listed.
                Err(failure) if failure.code == Code::CollectionNotFound => true,
                Err(failure) => return Err(failure),
            };
            states.insert(name, flushed);
        }
        flush_states.push(FlushAllState {
            db_name,
            collection_flush_states: states,
        });
    }
    let flushed = flush_states
        .iter()
        .all(|state| state.collection_flush_states.values().all(|&done| done));
    Ok(milvus::GetFlushAllStateResponse {
        status: Some(status::ok()),
        flushed,
        flush_states,
    })
}

#[cfg(test)]
mod tests;
