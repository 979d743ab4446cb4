//! Measures the store, and gives up the oldest history when it exceeds its limit or a local disk fills up.

use std::time::Duration;

use futures::future::BoxFuture;
use holdfast_storage::{Store, space::Usage};
use holdfast_types::{Code, Failure, Timestamp};
use tokio::time::{sleep, timeout};

use super::{
    READ_GRACE, Space,
    limits::{self, Reason},
    pace::{RELEASE_TIME, Urgency},
};
use crate::metrics;

/// Interval between checks of the free space, and the minimum pause between two rounds of trimming.
const TICK: Duration = Duration::from_millis(250);
/// For this long after a trim, the files that merges replace are deleted promptly.
const AFTERMATH: Duration = Duration::from_secs(120);
/// Freeing less than this is no reason for a write to wait.
const PROGRESS_BYTES: u64 = 64 << 10;

/// The bytes in the store, and what trimming would free.
pub(super) struct Survey {
    pub(super) usage: Usage,
    /// The bases at which the history could begin instead, in order, and the bytes before each.
    cuts: Vec<(Timestamp, u64)>,
    /// The bytes of the archive that the newest base needs.
    after_last_base: u64,
}

/// The state that the trimming loop keeps between rounds. Times are monotonic.
#[derive(Default)]
struct Rounds {
    /// When history was last given up, and why.
    trimmed: Option<(Duration, Reason)>,
    /// The time until which more space may still be freed.
    hopeful_until: Duration,
    is_failing: bool,
}

/// A guard that withdraws what the trimming loop has published on the store, when the loop ends.
struct Running<'s>(&'s Store);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let space = self.0.space();
        space.set_trimmed(false);
        space.end_round(false);
        space.set_usage(None);
        metrics::usage(&Usage::default());
    }
}

impl Space {
    /// Keeps the history within its budget. Measures the store at least once per `period`, unless
    /// that takes long. Never returns.
    pub fn keep_budget(&self, period: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let store = &*self.store;
            let clock = &self.clock;
            let space = store.space();
            let _running = Running(store);
            space.set_trimmed(store.is_local() && space.reserve() > 0);
            for reason in [Reason::Limit, Reason::Disk] {
                metrics::trims(reason.name(), 0);
            }
            let mut rounds = Rounds::default();
            let mut is_refusing = false;
            loop {
                let began = clock.monotonic();
                match Box::pin(self.budget_round(&mut rounds, is_refusing)).await {
                    Ok(()) => rounds.is_failing = false,
                    Err(error) if !std::mem::replace(&mut rounds.is_failing, true) => {
                        tracing::warn!(%error, "the history could not be measured or trimmed; it is tried again");
                    }
                    Err(_) => {}
                }
                let ended = clock.monotonic();
                if is_refusing {
                    space.end_round(ended < rounds.hopeful_until);
                }
                let took = ended.saturating_sub(began);
                loop {
                    sleep(TICK).await;
                    is_refusing = timeout(TICK, space.room_wanted()).await.is_ok();
                    let urgency = Urgency {
                        is_local: store.is_local(),
                        is_limited: self.recovery.history_bytes_max > 0 || self.was_just_trimmed(),
                        is_failing: rounds.is_failing,
                        is_short: !rounds.is_failing && self.disk_shortage(false).await.is_some(),
                    };
                    if is_refusing || clock.monotonic() >= ended + urgency.pause(took, period) {
                        break;
                    }
                }
            }
        })
    }

    fn was_just_trimmed(&self) -> bool {
        self.trimmed_at
            .lock()
            .is_some_and(|at| self.clock.monotonic() < at + AFTERMATH)
    }

    /// Returns the bytes to free on a local disk, as in [`limits::disk_shortage`]. If the disk
    /// can't be queried, returns `None`; the next survey reports the error.
    async fn disk_shortage(&self, is_refusing: bool) -> Option<u64> {
        let store = Some(&self.store).filter(|store| store.is_local())?;
        limits::disk_shortage(
            store.disk_space().await.ok()?,
            store.space().reserve(),
            is_refusing,
        )
    }

    async fn budget_round(&self, rounds: &mut Rounds, is_refusing: bool) -> Result<(), Failure> {
        let now = self.clock.monotonic();
        // Garbage goes first, and may be enough.
        let mut outcome = Ok(());
        if self.was_just_trimmed() || self.disk_shortage(is_refusing).await.is_some() {
            outcome = self.reclaim_in_round(rounds, Timestamp::ZERO).await;
        }
        let mut survey = self.survey().await?;
        // History is not given up for unfinished work, nor for garbage while writes still fit.
        let passing =
            self.store.space().promised() + if is_refusing { 0 } else { survey.usage.garbage };
        let shortage = self
            .disk_shortage(is_refusing)
            .await
            .and_then(|bytes| bytes.checked_sub(passing));
        let excess = limits::excess(&survey.usage, shortage);
        // The last trim has not had its full effect yet.
        let is_settling =
            !is_refusing && rounds.trimmed.is_some_and(|(at, _)| now < at + READ_GRACE);
        if let Some(excess) = excess.filter(|_| !is_settling) {
            outcome = Box::pin(self.give_up_oldest(rounds, &survey, excess.1)).await;
            let began = survey.usage.history_from;
            survey = self.survey().await?;
            if survey.usage.history_from != began {
                let reason = excess.0;
                let begins = survey
                    .usage
                    .history_from
                    .unwrap_or(survey.usage.measured)
                    .to_utc();
                tracing::warn!(%begins, "the oldest history was given up, because {}; recovery.window_min prevents that", reason.explanation());
                metrics::trims(reason.name(), 1);
                rounds.trimmed = Some((self.clock.monotonic(), reason));
            }
        }
        let store = &self.store;
        let reserve = store.is_local().then(|| store.space().reserve());
        if outcome.is_ok() && limits::needs_base(&survey.usage, survey.after_last_base, reserve) {
            outcome = self
                .flush_channels(Timestamp::ZERO, Duration::ZERO)
                .await
                .and(self.window.write_base().await);
        }
        let trimmed = rounds
            .trimmed
            .map(|(at, reason)| (now.saturating_sub(at), reason));
        survey.usage.warning = limits::warning(trimmed, excess.map(|(reason, _)| reason));
        self.publish_usage(survey.usage);
        outcome
    }

    async fn give_up_oldest(
        &self,
        rounds: &mut Rounds,
        survey: &Survey,
        bytes: u64,
    ) -> Result<(), Failure> {
        let protected = self.window.horizon(self.recovery.window_min);
        let (cut, is_enough) =
            limits::choose_cut(&survey.cuts, bytes, protected.unwrap_or(Timestamp::MAX));
        let mut outcome = Ok(());
        if let Some(cut) = cut {
            self.note_trimmed(None, cut)?;
            outcome = self.reclaim_in_round(rounds, cut).await;
        }
        // Beginning anew gives up all history, including what `recovery.window_min` protects.
        if is_enough || protected.is_some() {
            return outcome;
        }
        let (cut, flushed) = self.begin_history_anew(Duration::ZERO).await?;
        if flushed.is_err() && !rounds.is_failing {
            // In a moment, the flush may leave out the rows that have just died.
            rounds.hopeful_until = rounds
                .hopeful_until
                .max(self.clock.monotonic() + READ_GRACE);
        }
        self.reclaim_in_round(rounds, cut).await.and(flushed)
    }

    async fn reclaim_in_round(&self, rounds: &mut Rounds, cut: Timestamp) -> Result<(), Failure> {
        let is_progress = match Box::pin(self.reclaim(cut)).await {
            Err(busy) if busy.code == Code::RateLimited => true,
            done => done.map(|it| it.freed + it.waiting >= PROGRESS_BYTES)?,
        };
        if is_progress {
            rounds.hopeful_until = self.clock.monotonic() + RELEASE_TIME;
        }
        Ok(())
    }

    pub(super) fn publish_usage(&self, usage: Usage) {
        metrics::usage(&usage);
        self.store.space().set_usage(Some(usage));
    }

    /// Measures the store.
    pub(super) async fn survey(&self) -> Result<Survey, Failure> {
        let passes = &mut *self.passes.lock().await;
        let kept = self.window.retention_since(passes.surveyed.take()).await?;
        passes.surveyed = Some(kept.clone());
        self.window.learn_purges(&kept);
        // Garbage collection reports this error. The backups that were known before still count.
        if let Err(error) = self.own_backups.keep().await {
            tracing::debug!(%error, "the backups in the server's own store can't be measured");
        }
        let backups = self.own_backups.kept_objects();
        let (mut usage, by_base) = passes.collector.measure(&backups, &kept.needs).await?;
        let files_before = |cut: Timestamp| by_base.range(..cut).map(|(_, size)| size).sum();
        let mut cuts: Vec<(Timestamp, u64)> = kept
            .full_bases()
            .skip(1)
            .map(|ts| (ts, files_before(ts)))
            .collect();
        let mut after_last_base = 0;
        for channel in self.channels.now() {
            let known = &mut passes.archives.entry(channel).or_default().sizes;
            let parts = self.archive_of(channel).await?.sizes(known).await?;
            let all: u64 = parts.iter().map(|(_, size)| size).sum();
            let before = |ts| -> u64 {
                let upto = kept.replayed_after(None, ts, channel);
                parts
                    .iter()
                    .filter(|(last, _)| *last <= upto)
                    .map(|(_, size)| size)
                    .sum()
            };
            usage.archive += all;
            after_last_base += kept.full_bases().last().map_or(0, |ts| all - before(ts));
            for (ts, freed) in &mut cuts {
                *freed += before(*ts);
            }
        }
        usage.history_max = Some(self.recovery.history_bytes_max).filter(|max| *max > 0);
        usage.history_from = kept.full_bases().next();
        usage.disk = self.store.disk_space().await?;
        usage.measured = Timestamp::from_unix_ms(self.clock.unix_ms());
        Ok(Survey {
            usage,
            cuts,
            after_last_base,
        })
    }
}
