//! The task that copies a channel's archive to the second bucket.
//!
//! It asks the owner of the channel for the last record, so the lag counts from when a write was
//! acknowledged. Records are read from the log, but only once the first store has them: a server that
//! is bootstrapped from that store gives the later positions to other records.

use std::{collections::VecDeque, ops::RangeInclusive, sync::Arc, time::Duration};

use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use holdfast_meta::{Versioned, keys};
use holdfast_runtime::MemoryKind;
use holdfast_types::{ChannelId, Code, Epoch, Failure, Lsn};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::{BACKOFF, Session, Task, progress::count_gap, state};
use crate::{
    archive::{Archive, ArchiveError, ArchivedRecord, FlushMark},
    timeline::Timeline,
};

/// How often the channel's owner is asked for its last record.
const ASK_EVERY: Duration = Duration::from_millis(200);
/// A channel's owner that takes longer than this to answer counts as absent.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// If the owner and the log take longer for a batch, the first store is listed instead.
const READ_MAX: Duration = Duration::from_secs(3);
/// Shortest and longest time between two reads that find nothing.
const POLL_MIN: Duration = Duration::from_millis(100);
const POLL_MAX: Duration = Duration::from_secs(2);
/// The maximum number of acknowledged positions that are remembered to measure the lag.
const WAITING_MAX: usize = 1_024;

/// Copies one channel's archive from the first store to the second bucket.
pub(super) struct Records {
    channel: ChannelId,
    first: Archive,
    pub(super) second: Archive,
    positions: Mutex<Positions>,
}

#[derive(Debug, Default)]
struct Positions {
    /// Where the archive of the second bucket ends.
    copied: Lsn,
    /// The last record up to `copied` that the second bucket lacks. Cleared when a flush mark
    /// covers it.
    missing: Option<Lsn>,
    /// The epoch of the last record that a label was made for.
    labelled: Option<Epoch>,
    /// The checkpoint of the manifests that were last copied.
    flushed: Lsn,
    /// Positions after `copied`, each with a lower bound of when it was acknowledged.
    waiting: VecDeque<(Lsn, Instant)>,
    /// Whether the channel's owner answered the last poll.
    is_known: bool,
    /// Gaps that are new or from an earlier session, for [`Records::fill_gaps`] to take.
    passed: Vec<Passed>,
}

/// A range of records that was skipped because the first store did not have them at the time.
#[derive(Debug)]
struct Passed {
    next: Lsn,
    last: Lsn,
    since: Instant,
    /// When to look for the records again.
    due: Instant,
}

impl Passed {
    fn new(positions: RangeInclusive<Lsn>) -> Self {
        let (next, last) = positions.into_inner();
        let now = Instant::now();
        Self {
            next,
            last,
            since: now,
            due: now,
        }
    }
}

impl Records {
    /// Creates a channel's copier, which continues where the second bucket's archive ends.
    /// `earlier` is the bucket's timeline, if the metadata were bootstrapped since.
    pub(super) async fn open(
        session: &Session<'_>,
        channel: ChannelId,
        earlier: Option<Timeline>,
        present: &[Versioned],
    ) -> Result<(ChannelId, Arc<Self>), Failure> {
        let store = session.parts.manifests.store();
        let timeline = session.timeline;
        let first = Archive::new(Arc::clone(store), timeline, channel);
        if let Some(earlier) = earlier {
            let old = Archive::new(Arc::clone(&session.second), earlier, channel);
            let last = old.list().await?.last();
            old.fork(timeline.number, last).await?;
        }
        let second = Archive::new(Arc::clone(&session.second), timeline, channel);
        let listing = second.list().await?;
        let mut copied = listing.last();
        let mut missing = listing.last_missing();
        let key = keys::channel_checkpoint(channel);
        let stored = present.iter().find(|item| item.key == key);
        let checkpoint = stored.map_or(Lsn(0), |item| state::checkpoint(&key, &item.value).0);
        // The manifests have everything up to the checkpoint, and the first store may have the rest.
        if copied == Lsn(0) || missing > checkpoint.max(listing.marked()) {
            copied = checkpoint;
            missing = checkpoint;
        }
        let gaps = listing.missing(Lsn(0), copied);
        let copier = Self {
            channel,
            first,
            second,
            positions: Mutex::new(Positions {
                copied,
                passed: gaps.into_iter().map(Passed::new).collect(),
                ..Positions::default()
            }),
        };
        Box::pin(session.note_opened(channel, listing.last())).await?;
        let progress = &session.parts.progress;
        progress.behind(Task::Records(channel));
        if missing > listing.marked() {
            copier.note_missing(session, missing);
        } else {
            progress.done(Task::Gap(channel));
        }
        Ok((channel, Arc::new(copier)))
    }

    /// Copies new records.
    pub(super) async fn run(&self, session: &Session<'_>) -> ! {
        tokio::select! {
            never = self.ask_owner(session) => never,
            never = self.keep_up(session) => never,
            never = Box::pin(self.fill_gaps(session)) => never,
        }
    }

    /// Records that the second bucket has the manifests up to `flushed`, and returns where its
    /// archive ends.
    pub(super) fn copied(&self, flushed: Lsn) -> Lsn {
        let mut positions = self.positions.lock();
        positions.flushed = flushed;
        positions.copied
    }

    /// Whether records are missing that no flush mark covers.
    pub(super) fn has_gap(&self) -> bool {
        self.positions.lock().missing.is_some()
    }

    /// Writes a flush mark, which may close a gap.
    pub(super) async fn mark(
        &self,
        session: &Session<'_>,
        mark: &FlushMark,
    ) -> Result<(), Failure> {
        self.label_gap(session).await?;
        self.second.put_mark(mark).await?;
        let mut positions = self.positions.lock();
        if positions
            .missing
            .take_if(|last| *last <= mark.lsn)
            .is_some()
        {
            session.parts.progress.done(Task::Gap(self.channel));
        }
        Ok(())
    }

    /// Makes a label before the first record of each owner.
    async fn label_owner(
        &self,
        session: &Session<'_>,
        epoch: Option<Epoch>,
    ) -> Result<(), Failure> {
        let labelled = self.positions.lock().labelled;
        if labelled != epoch {
            session.label().await?;
            self.positions.lock().labelled = epoch;
        }
        Ok(())
    }

    /// Makes a label if records were skipped, whose owners are not known.
    async fn label_gap(&self, session: &Session<'_>) -> Result<(), Failure> {
        if self.has_gap() {
            session.label().await?;
        }
        Ok(())
    }

    async fn ask_owner(&self, session: &Session<'_>) -> ! {
        let task = Task::Records(self.channel);
        let server = &session.parts.server;
        let progress = &session.parts.progress;
        // Whatever the next answer adds was acknowledged after this.
        let mut answered = progress.since(task).unwrap_or_else(Instant::now);
        loop {
            let asked = Instant::now();
            let answer = timeout(ANSWER_MAX, server.last_record(self.channel)).await;
            {
                let mut positions = self.positions.lock();
                positions.is_known = matches!(answer, Ok(Ok(_)));
                if let Ok(Ok(last)) = answer {
                    positions.note(last, std::mem::replace(&mut answered, asked));
                    progress.waiting(task, positions.oldest());
                }
            }
            sleep(ASK_EVERY).await;
        }
    }

    async fn keep_up(&self, session: &Session<'_>) -> ! {
        let task = Task::Records(self.channel);
        let progress = &session.parts.progress;
        let mut pause = BACKOFF;
        loop {
            let (is_known, oldest) = {
                let positions = self.positions.lock();
                (positions.is_known, positions.oldest())
            };
            if is_known && oldest.is_none() {
                progress.works(task);
                sleep(POLL_MIN).await;
                continue;
            }
            match self.copy(session).await {
                Ok(has_copied) => {
                    pause = BACKOFF;
                    progress.works(task);
                    if !has_copied {
                        self.wait_for_records(oldest).await;
                    }
                }
                Err(failure) => {
                    progress.failed(task, &failure);
                    pause.wait().await;
                }
            }
        }
    }

    /// Pauses after a read that found nothing. `oldest` is since when the oldest known record has
    /// been waiting to be copied.
    async fn wait_for_records(&self, oldest: Option<Instant>) {
        if let Some(since) = oldest {
            return sleep((since.elapsed() / 8).clamp(POLL_MIN, POLL_MAX)).await;
        }
        // Without an owner, each read is a listing.
        let due = Instant::now() + POLL_MAX;
        while !self.positions.lock().is_known && Instant::now() < due {
            sleep(POLL_MIN).await;
        }
    }

    /// Reads archived records from `from` on: from the log if it still has them, otherwise from the
    /// first store.
    async fn read(
        &self,
        session: &Session<'_>,
        from: Lsn,
    ) -> BoxStream<'static, Result<Vec<ArchivedRecord>, ArchiveError>> {
        let server = &session.parts.server;
        let reading = server.archived_records(self.channel, self.first.clone(), from);
        match timeout(READ_MAX, reading).await {
            Ok(Ok(records)) if records.is_empty() => stream::empty().boxed(),
            Ok(Ok(records)) => stream::iter([Ok(records)]).boxed(),
            // Only a listing tells what an absent owner has archived, and where a gap ends.
            Ok(Err(_)) | Err(_) => self.first.read(from),
        }
    }

    /// Copies newly archived records to the second bucket. Returns whether it made progress.
    async fn copy(&self, session: &Session<'_>) -> Result<bool, Failure> {
        let before = self.positions.lock().copied;
        let mut batches = self.read(session, before.next()).await;
        loop {
            let (last, problem) = match batches.try_next().await {
                Ok(None) => return Ok(self.positions.lock().copied > before),
                Ok(Some(records)) => {
                    let last = records.last().map_or(before, |record| record.lsn);
                    let bytes: usize = records.iter().map(|record| record.payload.len()).sum();
                    let budget = &session.parts.budget;
                    let _memory = budget.charge(MemoryKind::Wal, 2 * bytes as u64);
                    session.wait_for_keyrings(&records).await?;
                    let epoch = records.last().map(|record| record.epoch);
                    self.label_owner(session, epoch).await?;
                    match session.copy_imports(&records).await {
                        Ok(()) => {
                            self.second.put(records).await?;
                            Box::pin(session.note_copied(self.channel, last)).await?;
                            self.advance(session, last);
                            continue;
                        }
                        Err(failure) => self.pass_damage(failure)?,
                    }
                }
                Err(gap @ ArchiveError::Gap { last, .. }) => {
                    self.positions.lock().pass(last);
                    (last, gap.into())
                }
                Err(error) => self.pass_damage(error.into())?,
            };
            count_gap();
            tracing::error!(
                channel = %self.channel, %last, %problem,
                "records can't be copied to the second bucket; it is complete again once their rows are flushed and copied, but the moments of that time can't be restored from it"
            );
            self.note_missing(session, last);
            self.advance(session, last);
            return Ok(true);
        }
    }

    /// Copies records that were skipped. At a standby site, the records from before its log reach
    /// the first store later, in the background. Also copies the records before the checkpoint at
    /// which copying began, which the log may be about to delete.
    async fn fill_gaps(&self, session: &Session<'_>) -> ! {
        let mut gaps: Vec<Passed> = Vec::new();
        loop {
            gaps.append(&mut self.positions.lock().passed);
            gaps.retain(|it| it.next <= it.last && it.since.elapsed() < session.parts.retention);
            for gap in &mut gaps {
                if gap.due > Instant::now() {
                    continue;
                }
                if let Err(error) = self.fill(session, gap).await {
                    tracing::debug!(%error, "a gap in the second bucket can't be filled yet");
                }
                // Trimmed records never come, so the pauses grow.
                gap.due = Instant::now() + gap.since.elapsed() / 4;
            }
            sleep(POLL_MAX).await;
        }
    }

    async fn fill(&self, session: &Session<'_>, gap: &mut Passed) -> Result<(), Failure> {
        // What precedes the oldest base was deleted, or was never to be copied.
        let Some(after) = session.history.archive_needed_after(self.channel).await? else {
            return Ok(());
        };
        gap.next = gap.next.max(after.next());
        while gap.next <= gap.last {
            let mut batches = self.read(session, gap.next).await;
            let mut records = batches.try_next().await?.unwrap_or_default();
            records.retain(|record| record.lsn <= gap.last);
            let Some(last) = records.last().map(|record| record.lsn) else {
                break;
            };
            let bytes: usize = records.iter().map(|record| record.payload.len()).sum();
            let budget = &session.parts.budget;
            let _memory = budget.charge(MemoryKind::Wal, 2 * bytes as u64);
            session.wait_for_keyrings(&records).await?;
            session.copy_imports(&records).await?;
            self.label_gap(session).await?;
            self.second.backfill(records).await?;
            gap.next = last.next();
        }
        Ok(())
    }

    /// Returns the position to skip to after a damaged or missing file, together with `failure`.
    /// Fails unless copied manifests already cover later records.
    fn pass_damage(&self, failure: Failure) -> Result<(Lsn, Failure), Failure> {
        let positions = self.positions.lock();
        if failure.code == Code::Corrupt && positions.flushed > positions.copied {
            Ok((positions.flushed, failure))
        } else {
            Err(failure)
        }
    }

    fn advance(&self, session: &Session<'_>, last: Lsn) {
        let mut positions = self.positions.lock();
        positions.copied = last;
        positions.waiting.retain(|(lsn, _)| *lsn > last);
        let task = Task::Records(self.channel);
        session.parts.progress.waiting(task, positions.oldest());
    }

    fn note_missing(&self, session: &Session<'_>, last: Lsn) {
        self.positions.lock().missing = Some(last);
        let what =
            format!("it lacks records up to {last}, until files with their rows have arrived");
        session.parts.progress.lacks(Task::Gap(self.channel), what);
    }
}

impl Positions {
    /// Notes that the records up to `last` were acknowledged, the new ones after `since`.
    fn note(&mut self, last: Lsn, since: Instant) {
        let newest = self.waiting.back().map(|(lsn, _)| *lsn);
        if last <= newest.unwrap_or(self.copied) {
            return;
        }
        // When the queue is full, merge with its last entry. The lag may then seem longer than it
        // is, but never shorter.
        let is_full = self.waiting.len() >= WAITING_MAX;
        let merged = self.waiting.pop_back_if(|_| is_full);
        let since = merged.map_or(since, |(_, earlier)| earlier);
        self.waiting.push_back((last, since));
    }

    /// Notes that the first store lacks the next records, up to `last`.
    fn pass(&mut self, last: Lsn) {
        self.passed.push(Passed::new(self.copied.next()..=last));
    }

    fn oldest(&self) -> Option<Instant> {
        self.waiting.front().map(|(_, since)| *since)
    }
}
