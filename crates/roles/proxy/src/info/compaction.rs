//! Compaction on request, and its progress.

use holdfast_meta::CollectionMeta;
use holdfast_node_api::coordinator::{CompactionProgress, MergePlan, MergeState, NOTHING_TO_MERGE};
use holdfast_proto::{
    milvus::{
        common::{CompactionState, CompactionTaskState, CompactionType},
        milvus::{self, CompactionMergeInfo},
    },
    status,
};
use holdfast_types::{Code, CollectionId, Failure};

use crate::{Proxy, ddl::channel, resolve, session::Caller};

/// Merges segments in the background: those that are small or have many dead rows, or all of them
/// if the client sets a size or asks for clustering. Both divide the rows by the clustering key, if
/// there is one.
pub(crate) async fn compact(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::ManualCompactionRequest,
) -> Result<milvus::ManualCompactionResponse, Failure> {
    let force = is_forced(&request)?;
    let name = resolve::target_or_id(
        proxy,
        caller,
        &request.db_name,
        &request.collection_name,
        request.collection_id,
    )?;
    if request.major_compaction {
        let meta = resolve::collection(proxy, caller, &name.database, &name.collection)?;
        if !meta.schema.fields.iter().any(|f| f.is_clustering_key) {
            return Err(Failure::invalid(format!(
                "is_clustering: collection {} has no clustering key; compact it without this option",
                meta.name
            )));
        }
    }
    let id = proxy.coordinator.compact(&name, force).await?;
    let plans = match id {
        NOTHING_TO_MERGE => 0,
        id => proxy.coordinator.compaction_progress(id).await?.plans.len(),
    };
    Ok(milvus::ManualCompactionResponse {
        status: Some(status::ok()),
        compaction_id: id,
        compaction_plan_count: i32::try_from(plans).unwrap_or(i32::MAX),
    })
}

/// Whether all segments are to be merged. Refuses requests with an option that is not built.
fn is_forced(request: &milvus::ManualCompactionRequest) -> Result<bool, Failure> {
    // Two options need no action. Clients may send any `timetravel`, which once selected old states
    // to read. And there are no segments of deletes (L0): every merge applies deletes, so any
    // compaction does what `l0_compaction` asks for.
    let options = [
        (
            request.partition_id != 0,
            "partition_id: compaction of one partition",
        ),
        (
            !request.channel.is_empty(),
            "channel: compaction of one channel",
        ),
        (
            !request.segment_ids.is_empty(),
            "segment_ids: compaction of chosen segments",
        ),
    ];
    if let Some((_, what)) = options.iter().find(|(is_set, _)| *is_set) {
        return Err(Failure::new(
            Code::Unsupported,
            format!("{what} is not built in this version of Holdfast"),
        ));
    }
    if request.target_size < 0 {
        return Err(Failure::invalid(format!(
            "target_size: {} is less than 0",
            request.target_size
        )));
    }
    Ok(request.target_size > 0 || request.major_compaction)
}

/// Progress of a compaction.
pub(crate) async fn state(
    proxy: &Proxy,
    _caller: &Caller,
    request: milvus::GetCompactionStateRequest,
) -> Result<milvus::GetCompactionStateResponse, Failure> {
    let progress = proxy
        .coordinator
        .compaction_progress(request.compaction_id)
        .await?;
    let count = |plans: u64| i64::try_from(plans).unwrap_or(i64::MAX);
    Ok(milvus::GetCompactionStateResponse {
        status: Some(status::ok()),
        state: state_of(&progress).into(),
        executing_plan_no: count(progress.executing),
        timeout_plan_no: 0,
        completed_plan_no: count(progress.completed),
        failed_plan_no: count(progress.failed),
    })
}

fn state_of(progress: &CompactionProgress) -> CompactionState {
    if progress.executing > 0 {
        CompactionState::Executing
    } else {
        CompactionState::Completed
    }
}

/// Progress of a compaction with each of its merges, or of all merges of a collection that are
/// still remembered.
pub(crate) async fn state_with_plans(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::GetCompactionPlansRequest,
) -> Result<milvus::GetCompactionPlansResponse, Failure> {
    let milvus::GetCompactionPlansRequest {
        compaction_id,
        db_name,
        collection_name,
        collection_id,
    } = request;
    let of_collection = !collection_name.is_empty() || collection_id != 0;
    let progress = if compaction_id == 0 && of_collection {
        let name = resolve::target_or_id(proxy, caller, &db_name, &collection_name, collection_id)?;
        resolve::collection(proxy, caller, &name.database, &name.collection)?;
        proxy.coordinator.compactions(&name).await?
    } else {
        proxy.coordinator.compaction_progress(compaction_id).await?
    };
    let catalog = proxy.snapshot();
    // A compaction's id does not identify its collection, so other collections are left out.
    let is_known = |plan: &&MergePlan| {
        let meta = catalog.collection(CollectionId(plan.collection));
        let database = meta.and_then(|meta| catalog.database_by_id(meta.database));
        let found = meta.zip(database);
        match found {
            Some((meta, database)) => caller.sees(&database.name, meta),
            None => caller.is_admin(),
        }
    };
    let merge_infos = progress.plans.iter().filter(is_known).map(|plan| {
        let meta = catalog.collection(CollectionId(plan.collection));
        merge_info(plan, meta.map(|meta| &**meta))
    });
    Ok(milvus::GetCompactionPlansResponse {
        status: Some(status::ok()),
        state: state_of(&progress).into(),
        merge_infos: merge_infos.collect(),
    })
}

/// Describes a merge for the response. `meta` is the merge's collection, or `None` if it was
/// dropped.
fn merge_info(plan: &MergePlan, meta: Option<&CollectionMeta>) -> CompactionMergeInfo {
    let (state, failure_reason) = match &plan.state {
        Some(MergeState::Waiting(_)) => (CompactionTaskState::Pipelining, ""),
        Some(MergeState::Running(_)) => (CompactionTaskState::Executing, ""),
        Some(MergeState::Done(_)) => (CompactionTaskState::Completed, ""),
        Some(MergeState::Failed(why)) => (CompactionTaskState::Failed, why.as_str()),
        // A state that only a later version knows.
        None => (CompactionTaskState::Unknown, ""),
    };
    CompactionMergeInfo {
        sources: plan.sources.clone(),
        target: plan.target.unwrap_or(0),
        plan_id: plan.id,
        trigger_id: plan.compaction,
        collection_id: plan.collection,
        partition_id: plan.partition,
        channel: meta.map_or_else(String::new, |m| channel::virtual_name(m, plan.shard)),
        r#type: CompactionType::Mix.into(),
        state: state.into(),
        failure_reason: failure_reason.to_owned(),
        targets: plan.target.into_iter().filter(|&id| id != 0).collect(),
    }
}

#[cfg(test)]
mod tests {
    use holdfast_node_api::coordinator::Done;

    use super::*;

    #[test]
    fn a_target_size_merges_all_segments() {
        let request = |target_size| milvus::ManualCompactionRequest {
            target_size,
            ..Default::default()
        };
        assert_eq!(is_forced(&request(0)), Ok(false));
        assert_eq!(is_forced(&request(i64::MAX)), Ok(true));
        assert_eq!(
            is_forced(&request(-1)).unwrap_err().message,
            "target_size: -1 is less than 0"
        );
        let of_deletes = milvus::ManualCompactionRequest {
            l0_compaction: true,
            ..Default::default()
        };
        assert_eq!(is_forced(&of_deletes), Ok(false));
    }

    #[test]
    fn options_that_are_not_built_are_refused() {
        for request in [
            milvus::ManualCompactionRequest {
                partition_id: 7,
                ..Default::default()
            },
            milvus::ManualCompactionRequest {
                channel: "c".to_owned(),
                ..Default::default()
            },
            milvus::ManualCompactionRequest {
                segment_ids: vec![1],
                ..Default::default()
            },
        ] {
            assert_eq!(
                is_forced(&request).unwrap_err().code,
                Code::Unsupported,
                "{request:?}"
            );
        }
    }

    #[test]
    fn a_compaction_is_complete_when_no_merge_is_left() {
        let progress = |executing| CompactionProgress {
            executing,
            completed: 1,
            ..Default::default()
        };
        assert_eq!(state_of(&progress(1)), CompactionState::Executing);
        assert_eq!(state_of(&progress(0)), CompactionState::Completed);
        assert_eq!(
            state_of(&CompactionProgress::default()),
            CompactionState::Completed
        );
    }

    #[test]
    fn a_merge_shows_its_sources_and_its_result_if_there_is_one() {
        let plan = |target, state| MergePlan {
            id: 10,
            compaction: 9,
            collection: 5,
            shard: 1,
            partition: 6,
            sources: vec![1, 2],
            target,
            state: Some(state),
        };
        let done = merge_info(&plan(Some(3), MergeState::Done(Done {})), None);
        assert_eq!(
            (done.sources, done.target, done.targets, done.state),
            (
                vec![1, 2],
                3,
                vec![3],
                CompactionTaskState::Completed.into()
            )
        );
        assert_eq!(
            (
                done.plan_id,
                done.trigger_id,
                done.collection_id,
                done.partition_id
            ),
            (10, 9, 5, 6)
        );
        for nothing in [None, Some(0)] {
            let shown = merge_info(&plan(nothing, MergeState::Done(Done {})), None);
            assert_eq!((shown.target, shown.targets), (0, vec![]));
        }
        let failed = merge_info(&plan(None, MergeState::Failed("full".to_owned())), None);
        assert_eq!(
            (failed.failure_reason.as_str(), failed.state),
            ("full", CompactionTaskState::Failed.into())
        );
    }
}
