//! The task that copies definitions: it watches the metadata, and writes their mirror and history
//! to the second bucket.

use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use holdfast_meta::Range;
use holdfast_types::{Code, Failure, Timestamp};
use tokio::time::Instant;

use super::{
    BACKOFF, Session, Task,
    progress::count_gap,
    state::{Observed, Puts, needs_label},
};
use crate::{
    history::{self, Kind},
    mirror::Position,
    timeline::Timeline,
};

/// Maximum transactions that share one object.
const BATCH_MAX: usize = 256;
/// This many objects with changes are replaced by a complete copy.
const CHANGES_MAX: usize = 256;
/// Objects that are put concurrently.
const PUTS: usize = 32;
/// A change without a timestamp gets the time at which it is seen, if it is at most this old.
const DATING_MAX: Duration = Duration::from_secs(2);

impl Session<'_> {
    /// Brings the second bucket's definitions up to `present`. `earlier` is the bucket's timeline,
    /// if the metadata were bootstrapped since. The objects in `outdated` would hide `present`.
    pub(super) async fn catch_up(
        &self,
        present: Range,
        earlier: Option<Timeline>,
        outdated: Vec<String>,
    ) -> Result<(), Failure> {
        if let Some(earlier) = earlier {
            history::carry_over(&self.second, earlier, self.timeline.number, |_| true).await?;
        }
        let newest = self.history.list().await?.newest();
        let timeline = self.mirror_timeline;
        let revision = present.revision;
        let state = &mut *self.state.lock().await;
        let puts = state.jump(present, newest, self.parts.now());
        self.put_history(&puts).await?;
        let at = Position { timeline, revision };
        self.mirror.write_complete(at, state.complete()).await?;
        for name in outdated {
            self.second.delete_named(&name).await?;
        }
        self.parts.progress.done(Task::Definitions);
        Ok(self.mirror.delete_old(timeline).await?)
    }

    /// Copies every change after `revision`, until the watch fails because its history was
    /// compacted.
    pub(super) async fn follow_definitions(&self, revision: u64) -> Result<!, Failure> {
        let progress = &self.parts.progress;
        let watch = self.parts.meta.watch("", revision).await?;
        let mut batches = watch.ready_chunks(BATCH_MAX);
        // Every change before this moment was received.
        let mut received = Instant::now();
        let mut objects = 0;
        loop {
            let batch = match batches.next().now_or_never() {
                Some(waiting) => waiting,
                None => {
                    progress.done(Task::Definitions);
                    let next = batches.next().await;
                    received = Instant::now();
                    next
                }
            };
            let closed = || Failure::new(Code::Unavailable, "the metadata store is closed");
            let batch = batch.ok_or_else(closed)?;
            let since = received;
            let observed = self.observed(received);
            if batch.len() < BATCH_MAX {
                received = Instant::now();
            }
            let state = &mut *self.state.lock().await;
            let mut puts = Puts::default();
            let mut revision = 0;
            let version = state.version;
            for changes in batch {
                let changes = changes?;
                state.apply(&changes, observed, &mut puts);
                revision = changes.revision;
            }
            // The files of a flush wait from now on, although the file copier looks only at intervals.
            if state.version != version {
                progress.behind(Task::Files);
            }
            if puts.definitions.is_empty() {
                continue;
            }
            progress.waiting(Task::Definitions, Some(since));
            objects = (objects + 1) % CHANGES_MAX;
            let timeline = self.mirror_timeline;
            let mut pause = BACKOFF;
            loop {
                let putting = async {
                    if puts.definitions.iter().any(|it| needs_label(&it.key)) {
                        self.label().await?;
                    }
                    self.put_history(&puts).await?;
                    let changes = puts.definitions.clone();
                    self.mirror
                        .write_changes(timeline, self.timeline.server, changes)
                        .await?;
                    if objects == 0 {
                        let at = Position { timeline, revision };
                        self.mirror.write_complete(at, state.complete()).await?;
                    }
                    Ok::<_, Failure>(())
                };
                let Err(failure) = putting.await else { break };
                progress.failed(Task::Definitions, &failure);
                pause.wait().await;
            }
            progress.works(Task::Definitions);
        }
    }

    /// Returns the time bounds of changes that were made between `since` and now.
    fn observed(&self, since: Instant) -> Observed {
        let age = since.elapsed();
        let after = || Timestamp::from_unix_ms(self.parts.clock.unix_ms_ago(age));
        Observed {
            after: (age > DATING_MAX).then(after),
            now: self.parts.now(),
        }
    }

    /// Writes the notes and history objects, which must be stored before the definitions.
    async fn put_history(&self, puts: &Puts) -> Result<(), Failure> {
        let mut all = Vec::new();
        for note in &puts.notes {
            let put = self.second.put_named(note.as_str(), Bytes::new());
            all.push(async { Ok::<_, Failure>(put.await?) }.boxed());
        }
        for (entry, keys) in &puts.history {
            let put = self.history.write(*entry, keys);
            all.push(async { Ok::<_, Failure>(put.await?) }.boxed());
        }
        let all = stream::iter(all).buffer_unordered(PUTS);
        all.try_collect::<()>().await?;
        for (entry, _) in &puts.history {
            if let Kind::Gap(after) = entry.kind {
                count_gap();
                tracing::warn!(
                    after = after.to_utc(),
                    until = entry.ts.to_utc(),
                    "schemas changed while the second bucket did not follow them; it has them now, but the moments of that time can't be restored from it"
                );
            }
        }
        Ok(())
    }
}
