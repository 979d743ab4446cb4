//! Writes flush marks, and decides which part of the archive is still needed.

use std::{sync::Arc, time::Duration};

use holdfast_storage::{archive::FlushMark, history::History};
use holdfast_types::{Failure, Lsn, Timestamp};
use tokio::time::{Instant, sleep, sleep_until};

use super::Archiver;
use crate::channel::{Applied, Channel};

/// Time between two attempts to close a gap.
const GAP_PERIOD: Duration = Duration::from_millis(500);

impl Archiver {
    /// Cleans up at regular intervals, and closes gaps. Never returns.
    pub(super) async fn run_cleanup(&self) {
        let period = self.channel.node.options.archive_cleanup_interval;
        let mut checkpoint = Lsn(0);
        let mut due = Instant::now() + period;
        loop {
            tokio::select! {
                biased;
                () = sleep_until(due) => {
                    if let Err(error) = self.clean_up(&mut checkpoint).await {
                        tracing::warn!(
                            channel = %self.channel.id, %error, again_in = ?period,
                            "the archive could not be cleaned up"
                        );
                    }
                    due = Instant::now() + period;
                }
                () = self.backlog.has_gap() => {
                    if let Err(error) = self.mark().await {
                        tracing::debug!(
                            channel = %self.channel.id, %error,
                            "a flush mark could not be written; trying again"
                        );
                    }
                    sleep(GAP_PERIOD).await;
                }
            }
        }
    }

    /// Runs one clean-up pass, which deletes no records after `checkpoint`. Then it sets that to the
    /// stored checkpoint, for the next pass.
    ///
    /// The archive of an idle channel is listed too, because a put of an earlier owner may arrive late.
    pub(super) async fn clean_up(&self, checkpoint: &mut Lsn) -> Result<(), Failure> {
        let Some(archive) = self.archive.get() else {
            return Ok(());
        };
        // A replaced owner would combine the files of its successor, and so bring back deleted ones.
        self.check_is_owner().await?;
        let channel = &self.channel;
        // Dropping a collection frees records too, and so does the end of the retry window.
        let position = channel.checkpoint_position();
        channel.checkpoint.advance(position).await?;
        self.mark().await?;
        let unneeded = needed_after(channel, *checkpoint).await?;
        archive.clean_up(unneeded).await?;
        *checkpoint = channel.checkpoint.stored().await.lsn;
        Ok(())
    }

    /// Writes a flush mark, if more is flushed than the last one says.
    pub(crate) async fn mark(&self) -> Result<(), Failure> {
        let Some(archive) = self.archive.get() else {
            return Ok(());
        };
        let mut marked = self.marked.lock().await;
        let mark = flush_mark(&self.channel, self.backlog.archived());
        if let Some(mark) = mark.filter(|mark| mark.lsn > *marked) {
            archive.put_mark(&mark).await?;
            *marked = mark.lsn;
        }
        self.backlog.close_gap(*marked);
        Ok(())
    }
}

/// The position after which the archive must be kept. A restart needs the records after `checkpoint`,
/// and the recovery window those after its oldest base.
async fn needed_after(channel: &Channel, checkpoint: Lsn) -> Result<Lsn, Failure> {
    let history = History::new(Arc::clone(&channel.node.components.manifests));
    let for_window = history.archive_needed_after(channel.id).await?;
    Ok(for_window.map_or(checkpoint, |lsn| lsn.min(checkpoint)))
}

/// Builds a flush mark for what is both flushed and archived. `None` while a manifest can't be
/// read.
fn flush_mark(channel: &Channel, archived: Lsn) -> Option<FlushMark> {
    let components = &channel.node.components;
    if channel.state.damage.is_any() {
        return None;
    }
    let now = Timestamp::from_unix_ms(components.clock.unix_ms());
    // Read the position before the shards, so that every shard with a record up to it is known and
    // accounted for.
    let Applied { lsn: end, ts, .. } = channel.applied();
    let unflushed = channel.state.first_unflushed().unwrap_or(end.next());
    let lsn = Lsn(unflushed.0 - 1).min(end).min(archived);
    let catalog = components.catalog.snapshot();
    let shards = catalog.collections().flat_map(|meta| {
        let placed = meta.shard_ids().zip(&meta.shards);
        placed.filter_map(|(shard, on)| (*on == channel.id).then_some(shard))
    });
    let shards = shards.map(|id| {
        let covers = channel.state.shard(id).map(|shard| shard.stored_upto());
        (id, covers.unwrap_or_default().min(lsn))
    });
    Some(FlushMark {
        lsn,
        end,
        // After a take-over, timestamps are ahead of the clock.
        ts: ts.min(now),
        shards: shards.collect(),
    })
}
