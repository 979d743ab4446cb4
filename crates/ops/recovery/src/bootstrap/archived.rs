//! Rebuilds the log of a cluster's channel from its archive, as a single, already uploaded segment.

use std::collections::BTreeMap;

use anyhow::Context;
use futures::TryStreamExt;
use holdfast_history::Replay;
use holdfast_log_store::{Attempt, LogStore};
use holdfast_types::{ChannelId, Epoch, LogSegment};
use holdfast_wal_protocol::{
    Entry,
    bootstrap::{Continuation, Remains, UploadedSegment},
    meta::{LogView, SegmentDescriptor, SegmentState, segment_number},
};

/// Uploads the records, and returns the metadata of a log that has only them. `next` is advanced
/// past them.
pub(super) async fn make_log(
    objects: Option<&LogStore>,
    log: ChannelId,
    replay: &Replay,
    next: &mut Continuation,
) -> anyhow::Result<LogView> {
    let mut remains = Remains::default();
    if replay.before < replay.end {
        let objects = objects.context(
            "the archive has writes that were not flushed, and the log-nodes have lost them: run this again \
             with --assume-dead, which makes a log of them in the object store",
        )?;
        let epoch = next.epoch;
        let first = replay.before.next();
        let last = replay.end;
        let segment = segment_number(epoch, 0);
        let descriptor = SegmentDescriptor {
            epoch,
            first,
            legacy_timestamp: 0,
            state: SegmentState::Sealed { end: last },
            copies: next.copies.clone(),
        };
        let mut upload = objects.upload(log, segment, &descriptor, last, Attempt::REBUILT);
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
            is_rebuilt: true,
        };
        remains.uploaded.insert(segment, uploaded);
        next.epoch = Epoch(epoch.0 + 1);
    }
    next.covered = replay.end;
    Ok(remains.view(next))
}

/// Removes trailing segments that [`make_log`] wrote during an interrupted bootstrap. Their empty
/// records would be mistaken for proof that no write was lost there.
pub(super) fn forget_earlier_attempts(uploaded: &mut BTreeMap<LogSegment, UploadedSegment>) {
    while let Some(last) = uploaded.last_entry()
        && last.get().is_rebuilt
    {
        last.remove();
    }
}

#[cfg(test)]
mod tests {
    use holdfast_types::Lsn;
    use holdfast_wal_protocol::meta::ManifestRef;

    use super::*;

    #[test]
    fn only_segments_of_a_bootstrap_that_end_the_log_are_forgotten() {
        let rebuilt = (1..).zip([true, false, true, true]);
        let segments = rebuilt.map(|(number, is_rebuilt)| {
            let uploaded = UploadedSegment {
                epoch: Epoch(1),
                first: Lsn(number),
                last: Lsn(number),
                manifest: ManifestRef {
                    key: "m".into(),
                    bytes: 1,
                    checksum: 2,
                },
                is_rebuilt,
            };
            (LogSegment(number), uploaded)
        });
        let mut uploaded = segments.collect();
        forget_earlier_attempts(&mut uploaded);
        assert!(uploaded.into_keys().eq([1, 2].map(LogSegment)));
    }
}
