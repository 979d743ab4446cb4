//! Every call and every answer arrives unchanged.

use std::fmt::Debug;

use holdfast_node_api::{
    Coordinator, Worker,
    calls::{Call, Idempotency, coordinator},
    coordinator::{
        AddFunction, AlterParams, ChangeGroupsRequest, CreateCollection, CreateIndexRequest,
        FunctionChange, GroupChange, LoadRequest, Pair, RelocateRequest, ResourceGroup,
        ResourceGroups, TransferRequest,
    },
    read::Guarantee,
    stream_node::Shards,
    worker::{CompactionJob, IndexJob},
};
use holdfast_proto::backup::{BackupTask, UndoRestore};
use holdfast_runtime::{ManualClock, SteadyClock};
use holdfast_types::{
    ChannelId, CollectionId, FieldId, FunctionId, FunctionKind, FunctionSchema, IndexId,
    ManifestVersion, PartitionId, PkList, SegmentId, ShardId,
};

use super::*;

fn debug(answer: &impl Debug) -> String {
    format!("{answer:?}")
}

async fn ask_stream_node(node: &dyn StreamNode) -> Vec<String> {
    let all = || Shards::from(CollectionId(5));
    let some = || Shards {
        collection: CollectionId(5),
        only: Some([1, 2].into()),
    };
    // Too large for the connection of small requests.
    let mut large = samples::write();
    large.parts[0].deletes = Some(PkList::Int((0..200_000).collect()));
    vec![
        debug(&node.write(samples::write()).await),
        debug(&node.write(large).await),
        debug(&node.read_point(all(), Guarantee::Strong).await),
        debug(
            &node
                .read_point(some(), Guarantee::Exactly(Timestamp(3)))
                .await,
        ),
        debug(&node.search(samples::search()).await),
        debug(&node.query(samples::query()).await),
        debug(&node.count(samples::query()).await),
        debug(&node.term_statistics(samples::terms()).await),
        debug(&node.fetch(samples::fetch()).await),
        debug(&node.flush(all()).await),
        debug(&node.truncate(some()).await),
        debug(&node.drop_partition(all(), PartitionId(4)).await),
        debug(&node.drop_collection(CollectionId(5)).await),
        debug(&node.fresh_segments(all()).await),
        debug(&node.point_of_channel(ChannelId(2), Timestamp(3)).await),
        debug(&node.export(some(), Timestamp(3)).await),
    ]
}

async fn ask_query_node(node: &dyn QueryNode) -> Vec<String> {
    let collection = CollectionId(5);
    vec![
        debug(&node.load(collection).await),
        debug(&node.release(collection).await),
        debug(&node.progress(collection).await),
        debug(&node.versions(collection, &[ManifestVersion(3)]).await),
        debug(&node.search(samples::search()).await),
        debug(&node.query(samples::query()).await),
        debug(&node.count(samples::query()).await),
        debug(&node.term_statistics(samples::terms()).await),
        debug(&node.fetch(samples::fetch()).await),
        debug(&node.segments(collection).await),
    ]
}

async fn ask_worker(worker: &dyn Worker) -> Vec<String> {
    let shard = ShardId {
        collection: CollectionId(1),
        index: 2,
    };
    let build = IndexJob {
        shard,
        segment: SegmentId(3),
        index: IndexId(4),
        kind: None,
    };
    let merge = CompactionJob {
        shard,
        sources: vec![SegmentId(3)],
        drop_deleted_before: Timestamp(9),
        expired_before: Some(Timestamp(8).into()),
        parts: 0,
        retires_sources: false,
        division: None,
        only_folds_updates: false,
    };
    vec![
        debug(&worker.build_index(build).await),
        debug(&worker.compact(merge).await),
    ]
}

async fn ask_coordinator(node: &dyn Coordinator) -> Vec<String> {
    let name = &samples::name();
    let pairs = || vec![("key".to_owned(), "value".to_owned())];
    let change = &AlterParams {
        set: Pair::list(pairs()),
        remove: vec!["old".to_owned()],
    };
    let create = CreateCollection {
        name: name.clone(),
        schema: samples::schema(),
        shards: 2,
        consistency: 1,
        properties: pairs(),
        key_partitions: Some(16),
        must_be_new: false,
    };
    let index = &CreateIndexRequest {
        name: name.clone(),
        field: "vector".to_owned(),
        index: "fast".to_owned(),
        params: Pair::list(pairs()),
    };
    let load = &LoadRequest {
        name: name.clone(),
        partitions: vec!["a".to_owned()],
        fields: vec!["id".to_owned()],
        replicas: 2,
        resource_groups: vec!["rg".to_owned()],
        keeps_partitions: false,
        keeps_fields: false,
    };
    let group = || ResourceGroup {
        name: "rg".to_owned(),
        requests: 1,
        limits: 2,
        transfer_from: vec!["from".to_owned()],
        transfer_to: vec!["to".to_owned()],
    };
    let transfer = |collection| TransferRequest {
        from: "a".to_owned(),
        to: "b".to_owned(),
        count: 3,
        collection,
    };
    let relocation = &RelocateRequest {
        name: name.clone(),
        from: "a".to_owned(),
        to: vec!["b".to_owned()],
        segments: vec![3],
    };
    let [create_group, resize_group, drop_group] = [
        GroupChange::Create(group()),
        GroupChange::Resize(ResourceGroups {
            groups: vec![group()],
        }),
        GroupChange::Drop("rg".to_owned()),
    ]
    .map(|change| ChangeGroupsRequest {
        change: Some(change),
    });
    let mut new_field = samples::key_field();
    new_field.id = FieldId(0);
    let function = AddFunction {
        name: name.clone(),
        output: new_field.clone(),
        function: FunctionSchema {
            id: FunctionId(0),
            name: "bm25".to_owned(),
            description: "words".to_owned(),
            kind: FunctionKind::Bm25,
            input: FieldId(101),
            output: FieldId(0),
            params: Vec::new(),
        },
        index: "words".to_owned(),
        index_params: pairs(),
    };
    let attached = FunctionSchema {
        id: FunctionId(101),
        name: "dense".to_owned(),
        kind: FunctionKind::TextEmbedding,
        params: pairs(),
        ..function.function.clone()
    };
    let task = BackupTask::Undo(UndoRestore {
        database: "db".to_owned(),
        collection: "books".to_owned(),
    });

    let partitions = ["a".to_owned(), "b".to_owned()];
    vec![
        debug(&node.create_database("db", &change.set).await),
        debug(&node.alter_database("db", change).await),
        debug(&node.drop_database("db").await),
        debug(&node.create_collection(create).await),
        debug(&node.drop_collection(name).await),
        debug(&node.rename_collection(name, name).await),
        debug(&node.replace_collection(name, name).await),
        debug(&node.replace_and_keep_collection(name, name).await),
        debug(&node.alter_collection(name, change).await),
        debug(&node.alter_field(name, "id", change).await),
        debug(&node.add_field(name, new_field).await),
        debug(&node.drop_field(name, "id").await),
        debug(&node.add_function(function).await),
        debug(&node.drop_function(name, "bm25").await),
        debug(
            &node
                .change_functions(name, FunctionChange::Attach(attached.clone()))
                .await,
        ),
        debug(
            &node
                .change_functions(name, FunctionChange::Replace(attached))
                .await,
        ),
        debug(
            &node
                .change_functions(name, FunctionChange::Detach("dense".to_owned()))
                .await,
        ),
        debug(&node.truncate_collection(name).await),
        debug(&node.create_partition(name, "a").await),
        debug(&node.drop_partition(name, "a").await),
        debug(&node.create_alias(name, "alias").await),
        debug(&node.alter_alias(name, "alias").await),
        debug(&node.drop_alias("db", "alias").await),
        debug(&node.create_index(index).await),
        debug(&node.alter_index(name, "fast", change).await),
        debug(&node.drop_index(name, "vector", "fast").await),
        debug(&node.index_progress(name, Some(3)).await),
        debug(&node.load(load).await),
        debug(&node.release(name).await),
        debug(&node.release_partitions(name, &partitions).await),
        debug(&node.load_state(name, &partitions).await),
        debug(&node.change_groups(&create_group).await),
        debug(&node.change_groups(&resize_group).await),
        debug(&node.change_groups(&drop_group).await),
        debug(&node.transfer(&transfer(None)).await),
        debug(&node.transfer(&transfer(Some(name.clone()))).await),
        debug(&node.relocate(relocation).await),
        debug(&node.flush(name).await),
        debug(&node.compact(name, true).await),
        debug(&node.compaction_progress(-3).await),
        debug(&node.compactions(name).await),
        debug(&node.stored_segments(name).await),
        debug(&node.statistics(name, Some("a")).await),
        debug(&node.timestamp().await),
        debug(&node.start_backup_task(task).await),
        debug(&node.backup_job_state(7, true).await),
    ]
}

#[tokio::test]
async fn remote_calls_are_the_same_as_local_ones() {
    let (local, remote_echo): (Arc<Echo>, Arc<Echo>) = Default::default();
    let process = Process::start(all(&remote_echo), separate_catalog().await);
    let remote = RemoteNodes::new(CLUSTER, "proxy-0", separate_catalog().await);
    let at = &process.address();

    assert_eq!(
        in_time(ask_stream_node(&*remote.stream_node(at))).await,
        ask_stream_node(&*local).await
    );
    assert_eq!(
        in_time(ask_query_node(&*remote.query_node(at))).await,
        ask_query_node(&*local).await
    );
    assert_eq!(
        in_time(ask_worker(&*remote.worker(at))).await,
        ask_worker(&*local).await
    );
    assert_eq!(
        in_time(ask_coordinator(&*remote.coordinator(at))).await,
        ask_coordinator(&*local).await
    );
    assert_eq!(remote_echo.recorded(), local.recorded());
    assert_eq!(remote_echo.recorded().len(), 16 + 10 + 2 + 46);
}

/// Processes of different releases call each other during an upgrade, so the lines of the file never
/// change.
#[tokio::test]
async fn calls_and_answers_have_the_bytes_that_earlier_releases_send() {
    let process = Process::start(all(&Arc::default()), separate_catalog().await);
    let remote = RemoteNodes::new(CLUSTER, "proxy-0", separate_catalog().await);
    let at = &process.address();
    in_time(ask_stream_node(&*remote.stream_node(at))).await;
    in_time(ask_query_node(&*remote.query_node(at))).await;
    in_time(ask_worker(&*remote.worker(at))).await;
    in_time(ask_coordinator(&*remote.coordinator(at))).await;

    let sent = process.wire.lines();
    let golden: Vec<&str> = include_str!("../../testdata/calls.txt").lines().collect();
    assert_eq!(sent.len(), golden.len());
    for (sent, golden) in sent.iter().zip(golden) {
        assert_eq!(sent, golden);
    }
}

#[tokio::test]
async fn remote_searches_share_one_connection() {
    let process = Process::start(all(&Arc::default()), separate_catalog().await);
    let remote = RemoteNodes::new(CLUSTER, "proxy-0", separate_catalog().await);
    for _ in 0..20 {
        let node = remote.query_node(&process.address());
        let hits = in_time(node.search(samples::search_of(vec![0.25; 128]))).await;
        assert_eq!(debug(&hits.unwrap()), debug(&samples::hits()));
    }
    assert_eq!(process.wire.traffic().connections, 1);
}

#[tokio::test]
async fn the_clock_of_another_process_is_read() {
    let clock = SteadyClock::new(Arc::new(ManualClock::new(5_000)));
    let services = Services {
        clock: Some(Arc::new(clock)),
        ..Services::default()
    };
    let process = Process::start(services, separate_catalog().await);
    let remote = RemoteNodes::new(CLUSTER, "proxy-0", separate_catalog().await);
    let reading = in_time(remote.clock(&process.address())).await.unwrap();
    assert_eq!(reading.unix_ms, 5_000);
}

#[test]
fn a_call_has_the_idempotency_that_it_declares() {
    use Idempotency::{Idempotent, NoSideEffects, NotIdempotent};
    assert_eq!(coordinator::LoadState::IDEMPOTENCY, NoSideEffects);
    assert_eq!(coordinator::Flush::IDEMPOTENCY, Idempotent);
    assert_eq!(coordinator::Compact::IDEMPOTENCY, NotIdempotent);
    assert_eq!(
        coordinator::RenameCollection::IDEMPOTENCY,
        Idempotency::ByRequestId
    );
}
