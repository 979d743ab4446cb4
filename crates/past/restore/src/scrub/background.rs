//! Schedules the background scrub passes. The time of the last full pass is stored, so that a
//! restart does not read a whole bucket again.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use holdfast_meta::{DEFAULT_DATABASE, Txn, envelope, keys};
use holdfast_node_api::coordinator::{ScrubReport, ScrubRequest};
use holdfast_runtime::{Backoff, Shutdown};
use holdfast_types::Failure;
use metrics::{counter, gauge};
use tokio::time::sleep;

use super::{Findings, Pass, Scrub, ScrubComponents, ScrubOptions, checkpoint::Checkpoint};

/// Interval between checks of whether a full pass is due, and the delay before the first one after
/// a start.
const LOOK_EVERY: Duration = Duration::from_secs(60);
/// First pause after a full pass that could not check everything.
const RETRY_MIN: Duration = Duration::from_secs(600);
/// The pause between quick passes grows by this for each object, which bounds the cost of listings.
const PAUSE_PER_OBJECT: Duration = Duration::from_millis(5);

impl Scrub {
    /// Scrubs in the background until `term` ends.
    pub fn start(self: &Arc<Self>, parts: ScrubComponents, term: &Shutdown) {
        let ScrubComponents {
            options, findings, ..
        } = parts.clone();
        *self.listed.lock() = None;
        *self.started.lock() = Some(Arc::new(parts));
        let scrub = Arc::clone(self);
        let stop = term.token();
        // Only the active coordinator reports damage.
        let reset = |findings: &Findings| {
            findings.clear();
            gauge!("holdfast_scrub_overdue_seconds").set(0);
        };
        reset(&findings);
        counter!("holdfast_scrub_repaired_objects_total").increment(0);
        drop(term.spawn(async move {
            stop.run_until_cancelled(Box::pin(scrub.keep_scrubbing(&options, &findings)))
                .await;
            // With both intervals at zero there are no passes, but `store scrub` still needs the components.
            stop.cancelled().await;
            reset(&findings);
            *scrub.started.lock() = None;
        }));
    }

    async fn keep_scrubbing(&self, options: &ScrubOptions, findings: &Findings) {
        let (is_due, unfinished) = loop {
            match tokio::try_join!(self.read_last_scrub(findings), self.read_checkpoint()) {
                Ok(found) => break found,
                Err(error) => {
                    tracing::warn!(%error, "the time of the last scrub can't be read; trying again");
                }
            }
            sleep(LOOK_EVERY).await;
        };
        let measuring = async {
            while !options.interval.is_zero() {
                gauge!("holdfast_scrub_overdue_seconds").set(self.overdue(options));
                sleep(LOOK_EVERY).await;
            }
        };
        tokio::join!(
            self.run_full_passes(options, is_due, unfinished),
            self.run_quick_passes(options),
            measuring
        );
    }

    async fn run_full_passes(
        &self,
        options: &ScrubOptions,
        mut is_due: bool,
        mut unfinished: Option<Checkpoint>,
    ) {
        let mut backoff = Backoff::new(RETRY_MIN.min(options.interval), options.interval);
        while !options.interval.is_zero() {
            sleep(LOOK_EVERY.min(options.interval)).await;
            if is_due || unfinished.is_some() || !self.overdue(options).is_zero() {
                let from = unfinished
                    .take()
                    .unwrap_or_else(|| Checkpoint::new(self.clock.unix_ms()));
                is_due = !self
                    .run_pass(options, Some(from))
                    .await
                    .unchecked
                    .is_empty();
                self.store_checkpoint(None).await;
                if is_due {
                    backoff.wait().await;
                } else {
                    backoff.reset();
                }
            }
        }
    }

    async fn run_quick_passes(&self, options: &ScrubOptions) {
        let mut objects = 0;
        while !options.quick_interval.is_zero() {
            sleep(options.quick_interval.max(PAUSE_PER_OBJECT * objects)).await;
            objects = self
                .run_pass(options, None)
                .await
                .objects
                .try_into()
                .unwrap_or(u32::MAX);
        }
    }

    /// Runs a full pass from a checkpoint, or else a quick one.
    async fn run_pass(&self, options: &ScrubOptions, from: Option<Checkpoint>) -> ScrubReport {
        let request = ScrubRequest {
            repairs: options.repair,
            only_live: from.is_none(),
            ..ScrubRequest::default()
        };
        let report = Pass::new(self, request)
            .limited_by(options.clone())
            .rereading(0)
            .resuming(from)
            .run()
            .await;
        for problem in &report.unchecked {
            tracing::warn!(
                problem,
                "a scrub could not check everything; it is tried again"
            );
        }
        report
    }

    /// For how long a full pass has been due.
    fn overdue(&self, options: &ScrubOptions) -> Duration {
        let due_ms = self.clock.unix_ms_ago(options.interval);
        Duration::from_millis(due_ms.saturating_sub(self.full_ms.load(Relaxed)))
    }

    /// Returns whether a full pass is due whatever the time: damage was left, or the store is a folder,
    /// which costs nothing to read and may have been through a crash.
    async fn read_last_scrub(&self, findings: &Findings) -> Result<bool, Failure> {
        let now_ms = self.clock.unix_ms();
        let stored = self.manifests.meta().get(keys::SCRUBBED).await?;
        let stored = stored.map(|stored| {
            let payload = envelope::open(keys::SCRUBBED, &stored.value).unwrap_or_default();
            u64::from_le_bytes(payload.first_chunk().copied().unwrap_or_default())
        });
        findings.set_inherited(stored == Some(0));
        let snapshot = self.catalog.snapshot();
        let created_ms = snapshot
            .database(DEFAULT_DATABASE)
            .map_or(0, |it| it.created.unix_ms());
        let last = LastScrub::new(stored, created_ms, now_ms);
        self.clean_ms.store(last.clean_ms, Relaxed);
        self.full_ms.store(last.full_ms, Relaxed);
        Ok(last.is_due || self.store.is_local())
    }

    /// Stores when the last full pass began, or zero if there is damage.
    pub(super) async fn note_clean(&self, ms: u64) {
        self.clean_ms.store(ms, Relaxed);
        if let Err(error) = self.manifests.meta().txn(scrubbed_at(ms)).await {
            tracing::warn!(%error, "the time of the last scrub could not be stored");
        }
    }
}

/// What a coordinator concludes at its start from the stored time of the last scrub.
#[derive(Debug, PartialEq, Eq)]
struct LastScrub {
    /// When the store was last found intact; zero if it was not.
    clean_ms: u64,
    /// The time from which the interval until the next full pass counts.
    full_ms: u64,
    /// Whether a full pass is due whatever the time.
    is_due: bool,
}

impl LastScrub {
    /// `stored` is zero if damage was left, and `None` if the server, which was created at
    /// `created_ms`, has not finished a scrub yet.
    fn new(stored: Option<u64>, created_ms: u64, now_ms: u64) -> Self {
        // A time that has not come yet proves nothing.
        let stored = stored.map(|ms| if ms > now_ms { 0 } else { ms });
        let last_ms = stored.unwrap_or(created_ms).min(now_ms);
        let is_due = last_ms == 0;
        Self {
            clean_ms: stored.unwrap_or(0),
            full_ms: if is_due { now_ms } else { last_ms },
            is_due,
        }
    }
}

fn scrubbed_at(ms: u64) -> Txn {
    Txn::new().put(
        keys::SCRUBBED,
        envelope::seal(keys::SCRUBBED, &ms.to_le_bytes()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_a_scrub_keeps_its_bytes() {
        let golden = envelope::seal("coordinator/scrubbed", b"\x02\x01\0\0\0\0\0\0");
        assert_eq!(scrubbed_at(258).puts[0].1, golden);
    }

    #[test]
    fn a_start_scrubs_at_once_only_after_damage_or_a_wrong_clock() {
        // The case, the stored time, and the conclusion at 100 for a server from 10.
        let rows = [
            ("never scrubbed", None, 0, 10, false),
            ("found intact", Some(60), 60, 60, false),
            ("damage was left", Some(0), 0, 100, true),
            ("scrubbed in the future", Some(101), 0, 100, true),
        ];
        for (name, stored, clean_ms, full_ms, is_due) in rows {
            let expected = LastScrub {
                clean_ms,
                full_ms,
                is_due,
            };
            assert_eq!(LastScrub::new(stored, 10, 100), expected, "{name}");
        }
    }
}
