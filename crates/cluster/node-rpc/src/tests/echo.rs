//! Services that record their calls, and answer each one with a recognisable value.

use std::sync::Mutex;

use arrow_array::RecordBatch;
use async_trait::async_trait;
use holdfast_node_api::{
    Coordinator, QueryNode, StreamNode, Worker,
    coordinator::{
        AddFunction, AlterParams, CollectionName, CompactionProgress, CreateCollection,
        CreateIndex, FlushReport, FunctionChange, GroupChange, IndexProgress, Load, LoadState,
        Params, Relocation, Statistics, StoredSegment, Transfer,
    },
    query_node::{LoadProgress, LoadedSegment},
    read::{
        Guarantee, HitLists, NodeFetch, NodeQuery, NodeSearch, NodeTerms, ReadPoint, RowSet,
        TermStatistics,
    },
    stream_node::{ChannelPoint, ExportedShard, Flushed, FreshSegment, Shards},
    worker::{Compacted, CompactionJob, IndexJob, JobOutcome},
    write::{WriteAck, WriteRequest},
};
use holdfast_segment::Rows;
use holdfast_types::{
    ChannelId, Code, CollectionId, Failure, FieldSchema, IndexId, Lsn, ManifestVersion,
    PartitionId, SegmentId, Timestamp,
    backup::{BackupJob, BackupJobRequest, BackupTask},
};

use super::samples;

/// All four services in one.
#[derive(Default)]
pub(super) struct Echo {
    calls: Mutex<Vec<String>>,
}

impl Echo {
    pub(super) fn recorded(&self) -> Vec<String> {
        self.calls.lock().unwrap().clone()
    }

    fn record(&self, asked: std::fmt::Arguments<'_>) -> Result<(), Failure> {
        self.calls.lock().unwrap().push(asked.to_string());
        Ok(())
    }
}

const TS: Timestamp = Timestamp(77);

#[async_trait]
impl StreamNode for Echo {
    async fn channel_point(&self, id: ChannelId, ts: Timestamp) -> Result<ChannelPoint, Failure> {
        self.record(format_args!("channel_point {id:?} {ts:?}"))?;
        Ok(ChannelPoint {
            lsn: Lsn(4),
            ts: TS,
        })
    }

    async fn export(&self, shards: Shards, at: Timestamp) -> Result<Vec<ExportedShard>, Failure> {
        self.record(format_args!("export {shards:?} {at:?}"))?;
        Ok(vec![ExportedShard {
            shard: 1,
            manifest: Some("rows".into()),
        }])
    }

    async fn write(&self, request: WriteRequest) -> Result<WriteAck, Failure> {
        self.record(format_args!("write {request:?}"))?;
        Ok(WriteAck { ts: TS })
    }

    async fn read_point(&self, shards: Shards, guarantee: Guarantee) -> Result<ReadPoint, Failure> {
        self.record(format_args!("read_point {shards:?} {guarantee:?}"))?;
        Ok(samples::read_point())
    }

    async fn search(&self, search: NodeSearch) -> Result<HitLists, Failure> {
        self.record(format_args!("search {search:?}"))?;
        Ok(samples::hits())
    }

    async fn query(&self, query: NodeQuery) -> Result<RowSet, Failure> {
        self.record(format_args!("query {query:?}"))?;
        let batch = samples::batch();
        Ok(Rows {
            batch,
            is_cut: false,
        })
    }

    async fn count(&self, query: NodeQuery) -> Result<u64, Failure> {
        self.record(format_args!("count {query:?}"))?;
        Ok(12)
    }

    async fn term_statistics(&self, terms: NodeTerms) -> Result<TermStatistics, Failure> {
        self.record(format_args!("term_statistics {terms:?}"))?;
        Ok(TermStatistics {
            rows: 7,
            total_length: 70.5,
            rows_with: vec![3, 0],
        })
    }

    async fn fetch(&self, fetch: NodeFetch) -> Result<RecordBatch, Failure> {
        self.record(format_args!("fetch {fetch:?}"))?;
        Ok(samples::batch())
    }

    async fn flush(&self, shards: Shards) -> Result<Flushed, Failure> {
        self.record(format_args!("flush {shards:?}"))?;
        Ok(Flushed {
            segments: vec![SegmentId(4)],
            ts: TS,
        })
    }

    async fn truncate(&self, shards: Shards) -> Result<Timestamp, Failure> {
        self.record(format_args!("truncate {shards:?}"))?;
        Ok(TS)
    }

    async fn drop_partition(&self, shards: Shards, partition: PartitionId) -> Result<(), Failure> {
        self.record(format_args!("drop_partition {shards:?} {partition:?}"))
    }

    async fn drop_collection(&self, collection: CollectionId) -> Result<(), Failure> {
        self.record(format_args!("drop_collection {collection:?}"))?;
        Err(Failure::new(
            Code::NotOwner,
            "ask \"another\" node: 100 % näher",
        ))
    }

    async fn fresh_segments(&self, shards: Shards) -> Result<Vec<FreshSegment>, Failure> {
        self.record(format_args!("fresh_segments {shards:?}"))?;
        Ok(vec![FreshSegment {
            id: SegmentId(1),
            partition: PartitionId(2),
            shard: 3,
            rows: 4,
            bytes: 5,
            growing: true,
            oldest: Some(TS),
        }])
    }
}

#[async_trait]
impl QueryNode for Echo {
    async fn load(&self, collection: CollectionId) -> Result<(), Failure> {
        self.record(format_args!("load {collection:?}"))
    }

    async fn release(&self, collection: CollectionId) -> Result<(), Failure> {
        self.record(format_args!("release {collection:?}"))
    }

    async fn progress(&self, collection: CollectionId) -> Result<LoadProgress, Failure> {
        self.record(format_args!("progress {collection:?}"))?;
        Ok(LoadProgress {
            loaded: 3,
            total: 4,
        })
    }

    async fn versions(
        &self,
        collection: CollectionId,
        at_least: &[ManifestVersion],
    ) -> Result<Vec<ManifestVersion>, Failure> {
        self.record(format_args!("versions {collection:?} {at_least:?}"))?;
        Ok(vec![ManifestVersion(8), ManifestVersion(9)])
    }

    async fn search(&self, search: NodeSearch) -> Result<HitLists, Failure> {
        StreamNode::search(self, search).await
    }

    async fn query(&self, query: NodeQuery) -> Result<RowSet, Failure> {
        StreamNode::query(self, query).await
    }

    async fn count(&self, query: NodeQuery) -> Result<u64, Failure> {
        StreamNode::count(self, query).await
    }

    async fn term_statistics(&self, terms: NodeTerms) -> Result<TermStatistics, Failure> {
        StreamNode::term_statistics(self, terms).await
    }

    async fn fetch(&self, fetch: NodeFetch) -> Result<RecordBatch, Failure> {
        StreamNode::fetch(self, fetch).await
    }

    async fn segments(&self, collection: CollectionId) -> Result<Vec<LoadedSegment>, Failure> {
        self.record(format_args!("segments {collection:?}"))?;
        Ok(vec![LoadedSegment {
            id: SegmentId(1),
            partition: PartitionId(2),
            shard: 3,
            rows: 4,
            bytes: 5,
            indexes: vec!["hnsw".to_owned()],
            nodes: vec!["a".to_owned()],
        }])
    }
}

#[async_trait]
impl Worker for Echo {
    async fn build_index(&self, job: IndexJob) -> Result<JobOutcome, Failure> {
        self.record(format_args!("build_index {job:?}"))?;
        Ok(JobOutcome::Obsolete)
    }

    async fn compact(&self, job: CompactionJob) -> Result<Compacted, Failure> {
        self.record(format_args!("compact {job:?}"))?;
        Ok(Compacted {
            outcome: JobOutcome::Done,
            target: Some(SegmentId(6)),
        })
    }
}

#[async_trait]
impl Coordinator for Echo {
    async fn start_backup_task(&self, task: BackupTask) -> Result<BackupJob, Failure> {
        self.record(format_args!("start_backup_task {task:?}"))?;
        Ok(samples::backup_job())
    }

    async fn backup_job(&self, request: BackupJobRequest) -> Result<BackupJob, Failure> {
        self.record(format_args!("backup_job {request:?}"))?;
        Ok(samples::backup_job())
    }

    async fn create_database(&self, name: &str, properties: Params) -> Result<(), Failure> {
        self.record(format_args!("create_database {name:?} {properties:?}"))
    }

    async fn alter_database(&self, name: &str, change: AlterParams) -> Result<(), Failure> {
        self.record(format_args!("alter_database {name:?} {change:?}"))
    }

    async fn drop_database(&self, name: &str) -> Result<(), Failure> {
        self.record(format_args!("drop_database {name:?}"))
    }

    async fn create_collection(&self, create: CreateCollection) -> Result<(), Failure> {
        self.record(format_args!("create_collection {create:?}"))
    }

    async fn drop_collection(&self, name: &CollectionName) -> Result<(), Failure> {
        self.record(format_args!("drop_collection {name:?}"))
    }

    async fn rename_collection(
        &self,
        name: &CollectionName,
        to: &CollectionName,
    ) -> Result<(), Failure> {
        self.record(format_args!("rename_collection {name:?} {to:?}"))
    }

    async fn alter_collection(
        &self,
        name: &CollectionName,
        change: AlterParams,
    ) -> Result<(), Failure> {
        self.record(format_args!("alter_collection {name:?} {change:?}"))
    }

    async fn alter_field(
        &self,
        name: &CollectionName,
        field: &str,
        change: AlterParams,
    ) -> Result<(), Failure> {
        self.record(format_args!("alter_field {name:?} {field:?} {change:?}"))
    }

    async fn add_field(&self, name: &CollectionName, field: FieldSchema) -> Result<(), Failure> {
        self.record(format_args!("add_field {name:?} {field:?}"))
    }

    async fn add_function(&self, add: AddFunction) -> Result<(), Failure> {
        self.record(format_args!("add_function {add:?}"))
    }

    async fn drop_function(&self, name: &CollectionName, function: &str) -> Result<(), Failure> {
        self.record(format_args!("drop_function {name:?} {function:?}"))
    }

    async fn drop_field(&self, name: &CollectionName, field: &str) -> Result<(), Failure> {
        self.record(format_args!("drop_field {name:?} {field:?}"))
    }

    async fn change_functions(
        &self,
        name: &CollectionName,
        change: FunctionChange,
    ) -> Result<(), Failure> {
        self.record(format_args!("change_functions {name:?} {change:?}"))
    }

    async fn truncate_collection(&self, name: &CollectionName) -> Result<(), Failure> {
        self.record(format_args!("truncate_collection {name:?}"))
    }

    async fn create_partition(
        &self,
        name: &CollectionName,
        partition: &str,
    ) -> Result<(), Failure> {
        self.record(format_args!("create_partition {name:?} {partition:?}"))
    }

    async fn drop_partition(&self, name: &CollectionName, partition: &str) -> Result<(), Failure> {
        self.record(format_args!("drop_partition {name:?} {partition:?}"))
    }

    async fn create_alias(&self, name: &CollectionName, alias: &str) -> Result<(), Failure> {
        self.record(format_args!("create_alias {name:?} {alias:?}"))
    }

    async fn alter_alias(&self, name: &CollectionName, alias: &str) -> Result<(), Failure> {
        self.record(format_args!("alter_alias {name:?} {alias:?}"))
    }

    async fn drop_alias(&self, database: &str, alias: &str) -> Result<(), Failure> {
        self.record(format_args!("drop_alias {database:?} {alias:?}"))
    }

    async fn create_index(&self, create: CreateIndex) -> Result<(), Failure> {
        self.record(format_args!("create_index {create:?}"))
    }

    async fn alter_index(
        &self,
        name: &CollectionName,
        index: &str,
        change: AlterParams,
    ) -> Result<(), Failure> {
        self.record(format_args!("alter_index {name:?} {index:?} {change:?}"))
    }

    async fn drop_index(
        &self,
        name: &CollectionName,
        field: &str,
        index: &str,
    ) -> Result<(), Failure> {
        self.record(format_args!("drop_index {name:?} {field:?} {index:?}"))
    }

    async fn load(&self, name: &CollectionName, load: Load) -> Result<(), Failure> {
        self.record(format_args!("load {name:?} {load:?}"))
    }

    async fn change_groups(&self, change: GroupChange) -> Result<(), Failure> {
        self.record(format_args!("change_groups {change:?}"))
    }

    async fn transfer(&self, transfer: Transfer) -> Result<(), Failure> {
        self.record(format_args!("transfer {transfer:?}"))
    }

    async fn relocate(&self, name: &CollectionName, what: Relocation) -> Result<(), Failure> {
        self.record(format_args!("relocate {name:?} {what:?}"))
    }

    async fn release(&self, name: &CollectionName) -> Result<(), Failure> {
        self.record(format_args!("release {name:?}"))
    }

    async fn release_partitions(
        &self,
        name: &CollectionName,
        partitions: &[String],
    ) -> Result<(), Failure> {
        self.record(format_args!("release_partitions {name:?} {partitions:?}"))
    }

    async fn index_progress(
        &self,
        name: &CollectionName,
        until: Option<Timestamp>,
    ) -> Result<Vec<IndexProgress>, Failure> {
        self.record(format_args!("index_progress {name:?} {until:?}"))?;
        Ok(vec![IndexProgress {
            index: IndexId(1),
            indexed_rows: 2,
            total_rows: 3,
            pending_rows: 1,
            failure: Some("no memory".to_owned()),
        }])
    }

    async fn load_state(
        &self,
        name: &CollectionName,
        partitions: &[String],
    ) -> Result<LoadState, Failure> {
        self.record(format_args!("load_state {name:?} {partitions:?}"))?;
        Ok(LoadState::Loading(40))
    }

    async fn flush(&self, name: &CollectionName) -> Result<FlushReport, Failure> {
        self.record(format_args!("flush {name:?}"))?;
        Ok(FlushReport {
            collection: CollectionId(1),
            segments: vec![SegmentId(2)],
            all_segments: vec![SegmentId(2), SegmentId(3)],
            ts: TS,
        })
    }

    async fn compact(&self, name: &CollectionName, force: bool) -> Result<i64, Failure> {
        self.record(format_args!("compact {name:?} {force:?}"))?;
        Ok(holdfast_node_api::coordinator::NOTHING_TO_MERGE)
    }

    async fn compaction_progress(&self, id: i64) -> Result<CompactionProgress, Failure> {
        self.record(format_args!("compaction_progress {id:?}"))?;
        Ok(samples::compaction())
    }

    async fn compactions(&self, name: &CollectionName) -> Result<CompactionProgress, Failure> {
        self.record(format_args!("compactions {name:?}"))?;
        Ok(samples::compaction())
    }

    async fn stored_segments(&self, name: &CollectionName) -> Result<Vec<StoredSegment>, Failure> {
        self.record(format_args!("stored_segments {name:?}"))?;
        Ok(vec![StoredSegment {
            id: SegmentId(1),
            partition: PartitionId(2),
            shard: 3,
            rows: 4,
            deleted_rows: 5,
            bytes: 6,
            level: 7,
            indexes: vec![IndexId(8)],
            merged_from: vec![SegmentId(9)],
        }])
    }

    async fn statistics(
        &self,
        name: &CollectionName,
        partition: Option<&str>,
    ) -> Result<Statistics, Failure> {
        self.record(format_args!("statistics {name:?} {partition:?}"))?;
        Ok(Statistics { rows: 5 })
    }

    async fn timestamp(&self) -> Result<Timestamp, Failure> {
        self.record(format_args!("timestamp"))?;
        Ok(TS)
    }
}
