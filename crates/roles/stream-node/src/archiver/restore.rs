//! Puts archived records back into a log that lacks them.

use std::{pin::pin, sync::Arc};

use futures::{Stream, TryStreamExt};
use holdfast_storage::{
    archive::{Archive, ArchiveError, ArchivedRecord},
    timeline::Timeline,
};
use holdfast_types::{ChannelId, Code, Coded, Failure, Lsn};
use holdfast_wal::{WalError, WalWriter};

use crate::{claim::Claim, node::Node};

/// Appends the archived records beyond the end of the log, which is then an older copy or has lost
/// a file. Otherwise new records would reuse archived positions. A sole stream-node calls this
/// before it opens the channel.
///
/// # Errors
/// The archive does not go back to the end of the log, or one of them can't be read.
pub(crate) async fn restore_log(id: ChannelId, node: &Node) -> Result<(), Failure> {
    let components = &node.components;
    let timeline = Timeline::of(&*components.meta).await?;
    let archive = Archive::new(Arc::clone(&components.store), timeline, id);
    let archived = archive.resume().await?.last();
    let logged = components.wal.committed(id).await;
    let last = logged.map_err(|e| Failure::from(e).within(format_args!("channel {id}")))?;
    if archived <= last {
        return Ok(());
    }
    let appending = async {
        if differ_at(node, id, &archive, last).await? {
            let problem = format!("they differ in record {last}");
            return Err(Failure::new(Code::Corrupt, problem));
        }
        let (claim, _) = Claim::take(&components.meta, id, &node.owner).await?;
        let (writer, last) = components.wal.open_writer(id, claim.epoch()).await?;
        append_records(&*writer, archive.read(last.next())).await
    };
    appending.await.map_err(|failure| {
        failure.within(format_args!(
            "the log of channel {id} ends at record {last}, and its archive at record {archived}: files of the log \
             are missing, or from another time. Restore the newest copy, or make a directory without it \
             (holdfast bootstrap --data-dir)"
        ))
    })?;
    tracing::warn!(
        channel = %id, first = %last.next(), last = %archived,
        "the log lacked acknowledged records; they were restored from the archive"
    );
    Ok(())
}

/// Whether the archive and the log have different records at this position.
pub(super) async fn differ_at(
    node: &Node,
    id: ChannelId,
    archive: &Archive,
    lsn: Lsn,
) -> Result<bool, Failure> {
    if lsn == Lsn(0) {
        return Ok(false);
    }
    let logged = async { node.components.wal.tail(id, lsn).await?.try_next().await };
    let logged = match logged.await {
        Ok(Some(entry)) if !entry.is_lost() => entry.payload,
        Ok(_) | Err(WalError::Trimmed { .. }) => return Ok(false),
        Err(error) => return Err(error.into()),
    };
    match archive.read(lsn).try_next().await {
        Ok(found) => Ok(found.is_some_and(|records| records[0].payload != logged)),
        // A gap or a damaged file, which is reported to any reader that needs it.
        Err(error) if error.code() == Code::Corrupt => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Appends records at the positions that they had, and waits until they are durable.
///
/// # Errors
/// The records can't be read, the log refuses one, or the log does not end directly before the
/// first.
pub async fn append_records(
    writer: &dyn WalWriter,
    batches: impl Stream<Item = Result<Vec<ArchivedRecord>, ArchiveError>>,
) -> Result<(), Failure> {
    let mut batches = pin!(batches);
    while let Some(batch) = batches.try_next().await? {
        let mut appends = Vec::with_capacity(batch.len());
        for record in batch {
            writer.ready().await;
            let (lsn, done) = writer.append(record.payload);
            appends.push((record.lsn, done));
            // A different position means that an earlier record was refused.
            if lsn != record.lsn {
                break;
            }
        }
        for (archived, done) in appends {
            let logged = done.await?;
            if logged != archived {
                let problem = format!("record {archived} of the archive became record {logged}");
                return Err(Failure::new(Code::Corrupt, problem));
            }
        }
    }
    Ok(())
}
