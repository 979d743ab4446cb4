//! A service that records its calls, and answers each one with a recognisable value.

use std::{
    any::{Any, TypeId},
    sync::Mutex,
};

use async_trait::async_trait;
use holdfast_node_api::{
    Topology,
    calls::{AsIs, Call, Handle, stream_node},
    coordinator::{
        Compaction, FlushReport, IndexProgress, IndexProgressReply, LoadState, NOTHING_TO_MERGE,
        Statistics, StoredSegment, StoredSegmentsReply,
    },
    query_node::{LoadProgress, LoadedSegment},
    read::TermStatistics,
    stream_node::{ChannelPoint, ExportedShard, Flushed, FreshSegment},
    worker::{Compacted, JobOutcome},
    write::WriteAck,
};
use holdfast_segment::Rows;
use holdfast_types::{Code, Failure, Lsn, ManifestVersion, PartitionId, SegmentId, Timestamp};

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
}

impl Topology for Echo {}

#[async_trait]
impl<C: Call> Handle<C> for Echo {
    async fn handle(&self, request: C::Request) -> Result<C::Answer, Failure> {
        let call = format!("{} {request:?}", C::NAME);
        self.calls.lock().unwrap().push(call);
        if TypeId::of::<C>() == TypeId::of::<stream_node::DropCollection>() {
            let message = "ask \"another\" node: 100 % näher";
            return Err(Failure::new(Code::NotOwner, message));
        }
        let answer = answers()
            .into_iter()
            .find_map(|a| a.downcast::<C::Answer>().ok());
        Ok(*answer.expect("there is an answer of each type"))
    }
}

/// One answer of each type.
fn answers() -> Vec<Box<dyn Any>> {
    let ts = Timestamp(77);
    let fresh = FreshSegment {
        id: SegmentId(1),
        partition: PartitionId(2),
        shard: 3,
        rows: 4,
        bytes: 5,
        growing: true,
        oldest: Some(ts),
    };
    let loaded = LoadedSegment {
        id: SegmentId(1),
        partition: PartitionId(2),
        shard: 3,
        rows: 4,
        bytes: 5,
        indexes: vec!["hnsw".to_owned()],
        nodes: vec!["a".to_owned()],
    };
    let stored = StoredSegment {
        id: 1,
        partition: 2,
        shard: 3,
        rows: 4,
        deleted_rows: 5,
        bytes: 6,
        level: 7,
        indexes: vec![8],
        merged_from: vec![9],
        mixed: Vec::new(),
    };
    let index = IndexProgress {
        index: 1,
        indexed_rows: 2,
        total_rows: 3,
        pending_rows: 1,
        failure: Some("no memory".to_owned()),
        last_error: None,
        served_by: None,
    };
    vec![
        Box::new(()),
        Box::new(ts),
        Box::new(WriteAck { ts }),
        Box::new(samples::read_point()),
        Box::new(samples::hits()),
        Box::new(Rows {
            batch: samples::batch(),
            is_cut: false,
        }),
        Box::new(12_u64),
        Box::new(TermStatistics {
            rows: 7,
            total_length: 70.5,
            rows_with: vec![3, 0],
        }),
        Box::new(samples::batch()),
        Box::new(Flushed {
            segments: vec![SegmentId(4)],
            ts,
        }),
        Box::new(vec![fresh]),
        Box::new(ChannelPoint { lsn: Lsn(4), ts }),
        Box::new(vec![ExportedShard {
            shard: 1,
            manifest: Some("rows".into()),
        }]),
        Box::new(LoadProgress {
            loaded: 3,
            total: 4,
        }),
        Box::new(vec![ManifestVersion(8), ManifestVersion(9)]),
        Box::new(vec![loaded]),
        Box::new(JobOutcome::Obsolete),
        Box::new(Compacted {
            outcome: JobOutcome::Done,
            target: Some(SegmentId(6)),
        }),
        Box::new(AsIs(IndexProgressReply {
            indexes: vec![index],
        })),
        Box::new(LoadState::Loading(40)),
        Box::new(AsIs(FlushReport {
            collection: 1,
            segments: vec![2],
            all_segments: vec![2, 3],
            ts: ts.0,
        })),
        Box::new(AsIs(Compaction {
            id: NOTHING_TO_MERGE,
        })),
        Box::new(AsIs(samples::compaction())),
        Box::new(AsIs(StoredSegmentsReply {
            segments: vec![stored],
        })),
        Box::new(AsIs(Statistics {
            rows: 5,
            indexing: None,
        })),
        Box::new(samples::backup_job()),
    ]
}
