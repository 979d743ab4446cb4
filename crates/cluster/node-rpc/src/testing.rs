//! All decoders in a list, for fuzzing.

use holdfast_expr::Predicate;
use holdfast_node_api::{
    coordinator::{AddFunction, CollectionName, CreateCollection, FunctionChange, LoadState},
    query_node::{LoadProgress, LoadedSegment},
    read::{
        Guarantee, HitLists, NodeAggregate, NodeFetch, NodeQuery, NodeSearch, NodeSort, NodeTerms,
        PartialGroups, ReadPoint, SortedRows, TermStatistics,
    },
    replica::{ReplicaHits, ReplicaSearch},
    stream_node::{ChannelPoint, ExportedShard, Flushed, FreshSegment, Shards},
    worker::{Compacted, CompactionJob, IndexJob, JobOutcome},
    write::WriteRequest,
};
use holdfast_proto::backup::{BackupJob, BackupTask};
use holdfast_runtime::steady_clock::Reading;
use holdfast_segment::Rows;
use holdfast_types::{
    ChannelId, CollectionId, FieldSchema, ManifestVersion, PartitionId, Timestamp,
};
use prost::Message;

use crate::codec::WireMessage;

/// Decodes bytes as one type of message. An accepted value must be accepted again after it was
/// encoded.
///
/// # Panics
/// If an accepted value is refused after it was encoded again.
fn read<T: WireMessage>(bytes: &[u8]) -> bool {
    let Some(found) = T::Wire::decode(bytes)
        .ok()
        .and_then(|wire| T::from_wire(wire).ok())
    else {
        return false;
    };
    let again = found.into_wire().expect("a decoded value can be encoded");
    assert!(
        T::from_wire(again).is_ok(),
        "an encoded value can be decoded again"
    );
    true
}

/// One decoder per message that is converted. Requests with rows or filters come first.
pub const DECODERS: &[fn(&[u8]) -> bool] = &[
    read::<NodeSearch>,
    read::<NodeQuery>,
    read::<WriteRequest>,
    read::<Predicate>,
    read::<NodeFetch>,
    read::<HitLists>,
    read::<NodeTerms>,
    read::<TermStatistics>,
    read::<Rows>,
    read::<CreateCollection>,
    read::<(CollectionName, FieldSchema)>,
    read::<AddFunction>,
    read::<(CollectionName, FunctionChange)>,
    read::<(Shards, Guarantee)>,
    read::<(Shards, PartitionId)>,
    read::<ReadPoint>,
    read::<Flushed>,
    read::<Vec<FreshSegment>>,
    read::<(CollectionId, Vec<ManifestVersion>)>,
    read::<Vec<ManifestVersion>>,
    read::<LoadProgress>,
    read::<Vec<LoadedSegment>>,
    read::<IndexJob>,
    read::<CompactionJob>,
    read::<JobOutcome>,
    read::<Compacted>,
    read::<LoadState>,
    read::<(ChannelId, Timestamp)>,
    read::<ChannelPoint>,
    read::<(Shards, Timestamp)>,
    read::<Vec<ExportedShard>>,
    read::<BackupTask>,
    read::<BackupJob>,
    read::<Reading>,
    read::<NodeSort>,
    read::<SortedRows>,
    read::<NodeAggregate>,
    read::<PartialGroups>,
    read::<ReplicaSearch>,
    read::<ReplicaHits>,
];
