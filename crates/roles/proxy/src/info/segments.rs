//! Segments as clients see them.

use std::collections::HashSet;

use holdfast_meta::CollectionMeta;
use holdfast_node_api::{
    coordinator::StoredSegment, query_node::LoadedSegment, stream_node::FreshSegment,
};
use holdfast_proto::{
    milvus::{
        common::{SegmentLevel, SegmentState},
        milvus::{self, PersistentSegmentInfo, QuerySegmentInfo},
    },
    status,
};
use holdfast_types::{Failure, SegmentId};

use crate::{
    Proxy,
    ddl::channel,
    resolve,
    session::{Caller, NODE, node_number, node_numbers},
};

/// The format of segment files.
const STORAGE_VERSION: i64 = 1;

/// Flushed segments, and those in memory if the request asks for their states.
pub(crate) async fn persistent(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::GetPersistentSegmentInfoRequest,
) -> Result<milvus::GetPersistentSegmentInfoResponse, Failure> {
    let states = states(&request.states)?;
    let meta = resolve::collection(proxy, caller, &request.db_name, &request.collection_name)?;
    let target = resolve::target(caller, &request.db_name, &request.collection_name)?;
    let mut infos = Vec::new();
    let mut seen = HashSet::new();
    // Fresh segments are read first, so that one that is flushed in between is seen at least once.
    if states.iter().any(|&state| state != SegmentState::Flushed) {
        for segment in proxy.streams.fresh_segments(meta.id.into()).await? {
            if states.contains(&state_of(&segment)) && seen.insert(segment.id) {
                infos.push(fresh_info(&meta, &segment));
            }
        }
    }
    if states.contains(&SegmentState::Flushed) {
        let stored = proxy.coordinator.stored_segments(&target).await?;
        infos.extend(
            stored
                .iter()
                .filter(|s| seen.insert(SegmentId(s.id)))
                .map(|s| stored_info(&meta, s)),
        );
    }
    infos.sort_by_key(|info| info.segment_id);
    Ok(milvus::GetPersistentSegmentInfoResponse {
        status: Some(status::ok()),
        infos,
    })
}

/// The requested states; `Flushed` if there is none.
fn states(asked: &[i32]) -> Result<HashSet<SegmentState>, Failure> {
    if asked.is_empty() {
        return Ok(HashSet::from([SegmentState::Flushed]));
    }
    let known = asked.iter().map(|&number| {
        let invalid = |_| Failure::invalid(format!("states: {number} is no state of a segment"));
        SegmentState::try_from(number).map_err(invalid)
    });
    known.collect()
}

fn state_of(segment: &FreshSegment) -> SegmentState {
    if segment.growing {
        SegmentState::Growing
    } else {
        SegmentState::Sealed
    }
}

fn count(rows: u64) -> i64 {
    i64::try_from(rows).unwrap_or(i64::MAX)
}

fn stored_info(meta: &CollectionMeta, segment: &StoredSegment) -> PersistentSegmentInfo {
    PersistentSegmentInfo {
        segment_id: segment.id,
        collection_id: meta.id.0,
        partition_id: segment.partition,
        num_rows: count(segment.rows),
        state: SegmentState::Flushed.into(),
        level: SegmentLevel::L1.into(),
        // The keys of every flushed segment are sorted.
        is_sorted: true,
        storage_version: STORAGE_VERSION,
        insert_channel: channel::virtual_name(meta, segment.shard),
        compaction_from: segment.merged_from.clone(),
    }
}

fn fresh_info(meta: &CollectionMeta, segment: &FreshSegment) -> PersistentSegmentInfo {
    PersistentSegmentInfo {
        segment_id: segment.id.0,
        collection_id: meta.id.0,
        partition_id: segment.partition.0,
        num_rows: count(segment.rows),
        state: state_of(segment).into(),
        level: SegmentLevel::L1.into(),
        is_sorted: false,
        storage_version: STORAGE_VERSION,
        insert_channel: channel::virtual_name(meta, segment.shard),
        compaction_from: Vec::new(),
    }
}

/// The segments that answer searches: those in memory, and those that query-nodes serve.
pub(crate) async fn loaded(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::GetQuerySegmentInfoRequest,
) -> Result<milvus::GetQuerySegmentInfoResponse, Failure> {
    let meta = resolve::collection(proxy, caller, &request.db_name, &request.collection_name)?;
    let fresh = proxy.streams.fresh_segments(meta.id.into()).await?;
    let served = proxy.queries.segments(meta.id).await;
    let served = served.map_err(|f| f.within(format_args!("collection {}", meta.name)))?;
    // A segment that was flushed in between is in both lists.
    let flushed: HashSet<SegmentId> = served.iter().map(|s| s.id).collect();
    let mut infos: Vec<_> = served.iter().map(|s| served_info(&meta, s)).collect();
    let in_memory = fresh.iter().filter(|s| !flushed.contains(&s.id));
    infos.extend(in_memory.map(|s| {
        let channel = meta.shards.get(s.shard as usize);
        let owner = channel.and_then(|channel| proxy.streams.owner(*channel));
        let node = owner.map_or(NODE, |name| node_number(&name));
        QuerySegmentInfo {
            segment_id: s.id.0,
            collection_id: meta.id.0,
            partition_id: s.partition.0,
            mem_size: count(s.bytes),
            num_rows: count(s.rows),
            node_id: node,
            state: state_of(s).into(),
            node_ids: vec![node],
            level: SegmentLevel::L1.into(),
            storage_version: STORAGE_VERSION,
            ..Default::default()
        }
    }));
    infos.sort_by_key(|info| info.segment_id);
    Ok(milvus::GetQuerySegmentInfoResponse {
        status: Some(status::ok()),
        infos,
    })
}

fn served_info(meta: &CollectionMeta, segment: &LoadedSegment) -> QuerySegmentInfo {
    // The answer can name only one index.
    let nodes = node_numbers(&segment.nodes);
    let index = segment.indexes.iter().find_map(|name| meta.index(name));
    QuerySegmentInfo {
        segment_id: segment.id.0,
        collection_id: meta.id.0,
        partition_id: segment.partition.0,
        mem_size: count(segment.bytes),
        num_rows: count(segment.rows),
        index_name: index.map_or_else(String::new, |i| i.name.clone()),
        index_id: index.map_or(0, |i| i.id.0),
        node_id: nodes[0],
        state: SegmentState::Sealed.into(),
        node_ids: nodes,
        level: SegmentLevel::L1.into(),
        is_sorted: true,
        storage_version: STORAGE_VERSION,
    }
}

#[cfg(test)]
mod tests;
