//! Wire conversions for worker jobs and their outcomes.

use holdfast_node_api::worker::{Compacted, CompactionJob, IndexJob, JobOutcome};
use holdfast_proto::internal::node as pb;
use holdfast_types::{CollectionId, Failure, IndexId, SegmentId, ShardId, Timestamp};

use super::{Malformed, WireMessage, ttl, unknown};

impl WireMessage for IndexJob {
    type Wire = pb::IndexJob;

    fn into_wire(self) -> Result<pb::IndexJob, Failure> {
        let Self {
            shard,
            segment,
            index,
            kind,
        } = self;
        Ok(pb::IndexJob {
            collection: shard.collection.0,
            shard: shard.index,
            segment: segment.0,
            index: index.0,
            kind,
        })
    }

    fn from_wire(wire: pb::IndexJob) -> Result<Self, Malformed> {
        let pb::IndexJob {
            collection,
            shard,
            segment,
            index,
            kind,
        } = wire;
        Ok(Self {
            shard: ShardId {
                collection: CollectionId(collection),
                index: shard,
            },
            segment: SegmentId(segment),
            index: IndexId(index),
            kind,
        })
    }
}

impl WireMessage for CompactionJob {
    type Wire = pb::CompactionJob;

    fn into_wire(self) -> Result<pb::CompactionJob, Failure> {
        let Self {
            shard,
            sources,
            drop_deleted_before,
            expired_before,
            parts,
            retires_sources,
            division,
            only_folds_updates,
        } = self;
        Ok(pb::CompactionJob {
            collection: shard.collection.0,
            shard: shard.index,
            sources: sources.into_iter().map(|s| s.0).collect(),
            drop_deleted_before: drop_deleted_before.0,
            expired_before: ttl::written(expired_before),
            ttl_field: ttl::field(expired_before),
            parts,
            retires_sources,
            division,
            only_folds_updates,
        })
    }

    fn from_wire(wire: pb::CompactionJob) -> Result<Self, Malformed> {
        let pb::CompactionJob {
            collection,
            shard,
            sources,
            drop_deleted_before,
            expired_before,
            parts,
            retires_sources,
            division,
            only_folds_updates,
            ttl_field,
        } = wire;
        Ok(Self {
            shard: ShardId {
                collection: CollectionId(collection),
                index: shard,
            },
            sources: sources.into_iter().map(SegmentId).collect(),
            drop_deleted_before: Timestamp(drop_deleted_before),
            expired_before: ttl::from_wire(expired_before, ttl_field),
            parts,
            retires_sources,
            division,
            only_folds_updates,
        })
    }
}

impl WireMessage for JobOutcome {
    type Wire = pb::JobDone;

    fn into_wire(self) -> Result<pb::JobDone, Failure> {
        Ok(pb::JobDone {
            outcome: outcome_to_wire(&self).into(),
        })
    }

    fn from_wire(wire: pb::JobDone) -> Result<Self, Malformed> {
        let pb::JobDone { outcome } = wire;
        outcome_from_wire(outcome)
    }
}

impl WireMessage for Compacted {
    type Wire = pb::Compacted;

    fn into_wire(self) -> Result<pb::Compacted, Failure> {
        let Self { outcome, target } = self;
        Ok(pb::Compacted {
            outcome: outcome_to_wire(&outcome).into(),
            target: target.map(|s| s.0),
        })
    }

    fn from_wire(wire: pb::Compacted) -> Result<Self, Malformed> {
        let pb::Compacted { outcome, target } = wire;
        Ok(Self {
            outcome: outcome_from_wire(outcome)?,
            target: target.map(SegmentId),
        })
    }
}

fn outcome_to_wire(outcome: &JobOutcome) -> pb::JobOutcome {
    match outcome {
        JobOutcome::Done => pb::JobOutcome::Done,
        JobOutcome::Obsolete => pb::JobOutcome::Obsolete,
    }
}

fn outcome_from_wire(number: i32) -> Result<JobOutcome, Malformed> {
    Ok(match pb::JobOutcome::try_from(number) {
        Ok(pb::JobOutcome::Done) => JobOutcome::Done,
        Ok(pb::JobOutcome::Obsolete) => JobOutcome::Obsolete,
        Ok(pb::JobOutcome::Unset) | Err(_) => return Err(unknown("outcome", number)),
    })
}
