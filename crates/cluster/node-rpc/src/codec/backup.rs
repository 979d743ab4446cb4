//! Wire conversions for backups and their shards. Tasks and jobs use the encoding of the admin API.

use holdfast_node_api::stream_node::{ChannelPoint, ExportedShard, Shards};
use holdfast_proto::{
    admin,
    backup::{self, BackupJob, BackupTask},
    internal::node as pb,
};
use holdfast_types::{ChannelId, Failure, Lsn, Timestamp};
use prost::Message;

use super::{Malformed, WireMessage, required};

impl WireMessage for (ChannelId, Timestamp) {
    type Wire = pb::ChannelPointRequest;

    fn into_wire(self) -> Result<pb::ChannelPointRequest, Failure> {
        let (channel, ts) = self;
        Ok(pb::ChannelPointRequest {
            channel: channel.0,
            ts: ts.0,
        })
    }

    fn from_wire(wire: pb::ChannelPointRequest) -> Result<Self, Malformed> {
        let pb::ChannelPointRequest { channel, ts } = wire;
        Ok((ChannelId(channel), Timestamp(ts)))
    }
}

impl WireMessage for ChannelPoint {
    type Wire = pb::ChannelPoint;

    fn into_wire(self) -> Result<pb::ChannelPoint, Failure> {
        let Self { lsn, ts } = self;
        Ok(pb::ChannelPoint {
            lsn: lsn.0,
            ts: ts.0,
        })
    }

    fn from_wire(wire: pb::ChannelPoint) -> Result<Self, Malformed> {
        let pb::ChannelPoint { lsn, ts } = wire;
        Ok(Self {
            lsn: Lsn(lsn),
            ts: Timestamp(ts),
        })
    }
}

impl WireMessage for (Shards, Timestamp) {
    type Wire = pb::ExportRequest;

    fn into_wire(self) -> Result<pb::ExportRequest, Failure> {
        let (shards, at) = self;
        Ok(pb::ExportRequest {
            shards: Some(shards.into_wire()?),
            at: at.0,
        })
    }

    fn from_wire(wire: pb::ExportRequest) -> Result<Self, Malformed> {
        let pb::ExportRequest { shards, at } = wire;
        Ok((required("shards", shards)?, Timestamp(at)))
    }
}

impl WireMessage for Vec<ExportedShard> {
    type Wire = pb::ExportReply;

    fn into_wire(self) -> Result<pb::ExportReply, Failure> {
        let shard = |ExportedShard { shard, manifest }| pb::ExportedShard { shard, manifest };
        Ok(pb::ExportReply {
            shards: self.into_iter().map(shard).collect(),
        })
    }

    fn from_wire(wire: pb::ExportReply) -> Result<Self, Malformed> {
        let pb::ExportReply { shards } = wire;
        let shard = |pb::ExportedShard { shard, manifest }| ExportedShard { shard, manifest };
        Ok(shards.into_iter().map(shard).collect())
    }
}

impl WireMessage for BackupTask {
    type Wire = pb::BackupTask;

    fn into_wire(self) -> Result<pb::BackupTask, Failure> {
        Ok(pb::BackupTask {
            task: backup::task_to_wire(self).encode_to_vec().into(),
        })
    }

    fn from_wire(wire: pb::BackupTask) -> Result<Self, Malformed> {
        let task = admin::Task::decode(wire.task);
        let task = task.map_err(|e| Malformed::new("task", e.to_string()))?;
        backup::task_from_wire(task).map_err(|e| Malformed::new("task", e.message))
    }
}

impl WireMessage for BackupJob {
    type Wire = pb::BackupJob;

    fn into_wire(self) -> Result<pb::BackupJob, Failure> {
        Ok(pb::BackupJob {
            job: self.encode_to_vec().into(),
        })
    }

    fn from_wire(wire: pb::BackupJob) -> Result<Self, Malformed> {
        Self::decode(wire.job).map_err(|e| Malformed::new("job", e.to_string()))
    }
}
