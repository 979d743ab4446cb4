//! Makes the log of a cluster's channel from its archive: as one segment that is uploaded already.

use anyhow::Context;
use futures::TryStreamExt;
use holdfast_log_store::{Attempt, LogStore};
use holdfast_stream_node::Replay;
use holdfast_types::{ChannelId, Epoch};
use holdfast_wal_protocol::{
    Entry, StorageId,
    bootstrap::{Continuation, Remains, UploadedSegment},
    meta::{LogView, SegmentDescriptor, SegmentState, segment_number},
};

/// No disk makes the upload. The number of its segment is new, so one attempt will do.
const ATTEMPT: Attempt = Attempt {
    storage: StorageId([0; 16]),
    generation: 0,
    number: 0,
};

/// Uploads the records, and returns the metadata of a log that has only them. `next` is moved on
/// behind them.
pub(super) async fn make_log(
    objects: Option<&LogStore>,
    log: ChannelId,
    replay: &Replay,
    next: &mut Continuation,
) -> anyhow::Result<LogView> {
    let mut remains = Remains::default();
    if replay.before < replay.end {
        let objects = objects.context(
            "the archive has writes that were not flushed, and there is no place for the log that is made of them: set \
             log_objects.dir to a folder that all nodes share, here and on all nodes, and run this again. To give \
             those writes up instead, move archive/ out of the object store",
        )?;
        let (epoch, first, last) = (next.epoch, replay.before.next(), replay.end);
        let segment = segment_number(epoch, 0);
        let descriptor = SegmentDescriptor {
            epoch,
            first,
            legacy_timestamp: 0,
            state: SegmentState::Sealed { end: last },
            copies: next.copies.clone(),
        };
        let mut upload = objects.upload(log, segment, &descriptor, last, ATTEMPT);
        let mut batches = replay.records();
        while let Some(batch) = batches.try_next().await? {
            let entries = batch.into_iter();
            let entries = entries.map(|record| Entry::new(log, record.lsn, record.payload));
            upload.push(entries.collect()).await?;
        }
        let uploaded = UploadedSegment {
            epoch,
            first,
            last,
            manifest: upload.finish().await?,
        };
        remains.uploaded.insert(segment, uploaded);
        next.epoch = Epoch(epoch.0 + 1);
    }
    next.covered = replay.end;
    Ok(remains.view(next))
}
