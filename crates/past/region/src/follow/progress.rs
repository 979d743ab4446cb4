//! How far a follower is, and whether reads at this site are stale.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::atomic::Ordering,
    time::Duration,
};

use holdfast_meta::topology::Freshness;
use holdfast_proto::admin as pb;
use holdfast_types::{ChannelId, Failure, Lsn, Timestamp};
use tokio::time::{Instant, sleep, timeout};

use super::Follower;
use crate::{Followed, imports::Ends};

/// Time between two stored reports while nothing but records arrives.
const REPORT_PERIOD: Duration = Duration::from_secs(1);
/// Without progress for this long, the primary counts as lost. Bounded reads allow five seconds.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// A site that is at most this far behind the last report has caught up.
const BEHIND_MS_MAX: u64 = 1_000;
/// Maximum number of the primary's reported points per channel that wait for their records. Later
/// ones are dropped.
const POINTS_MAX: usize = 1_024;

/// The replication progress of one channel.
#[derive(Debug, Default)]
struct Log {
    /// The last durable record here.
    end: Lsn,
    /// The last position and timestamp that the primary reported. `None` if it does not have the
    /// channel.
    newest: Option<(Lsn, Timestamp)>,
    /// Points whose records have not all arrived, each with the time at which it was reported.
    waiting: VecDeque<(Lsn, Timestamp, Instant)>,
    /// All records up to this timestamp have arrived.
    closed: Timestamp,
    /// When the primary last reported a point whose records have all arrived.
    closed_at: Option<Instant>,
    /// The number of received records, and their total bytes.
    received: (u64, u64),
}

/// The replication progress of a follower.
#[derive(Debug)]
pub(super) struct Progress {
    logs: BTreeMap<ChannelId, Log>,
    /// The primary's metadata revision up to which keys are stored. `None` until the first full set
    /// of keys has arrived.
    revision: Option<u64>,
    /// A counter that rises with every event that other tasks may be waiting for.
    events: u64,
    /// When all records of a newer report of the primary last arrived. The closed timestamp need
    /// not rise then: an idle primary repeats it while its timestamps are ahead of its clock.
    advanced: Instant,
    problem: String,
    /// Whether the site has caught up since it was seeded. Valid once the stored [`Followed`] was
    /// read.
    has_caught_up: bool,
    /// Whether a stream from the primary is open, as in [`Followed`].
    is_connected: bool,
    watermark: Option<(u64, u64)>,
    /// The channels whose records wait for the files of an import.
    waiting: Vec<u32>,
}

impl Progress {
    pub(super) fn new() -> Self {
        Self {
            logs: BTreeMap::new(),
            revision: None,
            events: 0,
            advanced: Instant::now(),
            problem: String::new(),
            has_caught_up: false,
            is_connected: false,
            watermark: None,
            waiting: Vec::new(),
        }
    }

    pub(super) fn has_base(&self) -> bool {
        self.revision.is_some()
    }

    pub(super) fn end(&self, channel: ChannelId) -> Lsn {
        self.logs.get(&channel).map_or(Lsn(0), |log| log.end)
    }

    pub(super) fn ends(&self) -> Vec<(ChannelId, Lsn)> {
        self.logs.iter().map(|(id, log)| (*id, log.end)).collect()
    }

    /// Where the logs of the primary ended at its last report.
    pub(super) fn reported_ends(&self) -> Ends {
        let logs = self.logs.iter();
        logs.filter_map(|(id, log)| Some((*id, log.newest?.0)))
            .collect()
    }

    /// Returns the progress of the channels that the primary has reported on.
    fn reported_logs(&self) -> impl Iterator<Item = &Log> {
        self.logs.values().filter(|log| log.newest.is_some())
    }

    /// Returns the timestamp up to which all writes are in the local logs.
    fn closed(&self) -> Timestamp {
        let closed = self.reported_logs().map(|log| log.closed);
        closed.min().unwrap_or_default()
    }

    /// Returns when the primary last reported the closed timestamp. `None` until every channel has
    /// one.
    pub(super) fn closed_at(&self) -> Option<Instant> {
        self.reported_logs().map(|log| log.closed_at).min()?
    }

    /// Returns how far the closed timestamp was ahead of this site's clock when the primary
    /// reported it. `None` until every channel has a closed timestamp.
    fn timestamp_lead_ms(&self, now_ms: u64) -> Option<u64> {
        let closed_at = self.closed_at()?;
        let elapsed_ms = u64::try_from(closed_at.elapsed().as_millis()).unwrap_or(u64::MAX);
        let reported_ms = now_ms.saturating_sub(elapsed_ms);
        Some(self.closed().unix_ms().saturating_sub(reported_ms))
    }

    /// Records that the primary's keys up to `revision` are stored.
    pub(super) fn stored(&mut self, revision: u64, watermark: Option<pb::DefinitionsWatermark>) {
        self.revision = Some(revision);
        self.watermark = watermark
            .map(|it| (it.timeline, it.revision))
            .or(self.watermark);
        self.is_connected = true;
        self.events += 1;
    }

    /// Updates `followed` with how far the definitions of `term` have been stored.
    pub(super) fn update_definitions(&self, term: u64, followed: &mut Followed) {
        if let Some(revision) = self.revision {
            let stored = (followed.term == term).then_some(followed.watermark);
            followed.watermark = self.watermark.or(stored).unwrap_or_default();
            followed.term = term;
            followed.revision = revision;
        }
    }

    /// Sets the channels whose records are waiting for the files of an import.
    pub(super) fn set_waiting(&mut self, channels: Vec<u32>) {
        self.waiting = channels;
    }

    pub(super) fn installed(&mut self) {
        self.events += 1;
    }

    /// Records that the link to the primary broke. Returns the previous problem, or an empty
    /// string.
    pub(super) fn broke(&mut self, failure: &Failure) -> String {
        self.events += u64::from(self.problem.is_empty());
        self.is_connected = false;
        self.waiting.clear();
        std::mem::replace(&mut self.problem, failure.message.clone())
    }

    pub(super) fn reported(&mut self, report: &pb::ReplicationProgress) {
        // A primary without its metadata store reports before it has sent a base.
        self.revision = self.revision.map(|_| report.revision);
        self.is_connected = true;
        self.problem.clear();
        for point in &report.points {
            let log = self.logs.entry(ChannelId(point.channel)).or_default();
            let lsn = Lsn(point.lsn);
            let ts = Timestamp(point.ts);
            log.newest = Some((lsn, ts));
            if log.waiting.len() < POINTS_MAX {
                log.waiting.push_back((lsn, ts, Instant::now()));
            }
        }
    }

    /// Records that `bytes` were appended to a channel's log, which now ends at `end`.
    pub(super) fn appended(&mut self, channel: ChannelId, end: Lsn, bytes: u64) {
        let before = self.closed_at();
        let log = self.logs.entry(channel).or_default();
        if bytes > 0 {
            log.received.0 += end.0.saturating_sub(log.end.0);
            log.received.1 += bytes;
        }
        log.end = end;
        while let Some(&(lsn, ts, reported_at)) = log.waiting.front()
            && lsn <= end
        {
            log.closed = log.closed.max(ts);
            log.closed_at = Some(reported_at);
            log.waiting.pop_front();
        }
        if self.closed_at() > before {
            self.advanced = Instant::now();
        }
    }

    /// Whether this site has everything that the primary had a moment ago.
    fn is_current(&self) -> bool {
        let is_near = |log: &Log| {
            let newest = log.newest.map_or(0, |(_, ts)| ts.unix_ms());
            newest <= log.closed.unix_ms() + BEHIND_MS_MAX
        };
        !self.is_cut_off() && self.closed() > Timestamp::ZERO && self.logs.values().all(is_near)
    }

    fn is_cut_off(&self) -> bool {
        !self.problem.is_empty() || self.advanced.elapsed() > SILENCE_MAX
    }

    /// Estimates the bytes of the records that have not arrived, from the average size of those
    /// that have.
    fn missing_bytes(&self) -> u64 {
        let missing = |log: &Log| {
            let records = log
                .newest
                .map_or(0, |(lsn, _)| lsn.0.saturating_sub(log.end.0));
            records.saturating_mul(log.received.1 / log.received.0.max(1))
        };
        self.logs.values().map(missing).fold(0, u64::saturating_add)
    }

    /// Returns the site's next freshness state. A starting site is not ready until it has the
    /// manifests too, unless it can't reach the primary and has caught up before.
    fn freshness(&self, before: Freshness, pending_manifests: u64) -> Freshness {
        match before {
            Freshness::Starting if self.has_caught_up && !self.problem.is_empty() => {
                Freshness::Stale
            }
            Freshness::Starting if pending_manifests > 0 => before,
            Freshness::Current if self.is_cut_off() => Freshness::Stale,
            _ if self.is_current() => Freshness::Current,
            _ => before,
        }
    }
}

impl Follower {
    /// Stores how far this site is: at once after a change of keys, otherwise periodically.
    pub(super) async fn report_progress(&self) -> ! {
        let mut progress = self.progress.subscribe();
        let mut last = None;
        loop {
            let events = progress.borrow_and_update().events;
            if let Err(error) = self.report(&mut last).await {
                tracing::warn!(%error, "how far this site has followed can't be stored; trying again");
                sleep(REPORT_PERIOD).await;
            }
            let known = self.freshness().unwrap_or_default();
            let has_news = |now: &Progress| {
                now.events != events || now.freshness(known, self.pending.count()) != known
            };
            drop(timeout(REPORT_PERIOD, progress.wait_for(has_news)).await);
        }
    }

    fn freshness(&self) -> Option<Freshness> {
        let topology = self.region.topology().ok()?;
        Some(topology.group(&self.copier.group)?.freshness)
    }

    async fn report(&self, last: &mut Option<Followed>) -> Result<(), Failure> {
        let name = &self.copier.group;
        let region = &self.region;
        let before = match last.take() {
            Some(before) => before,
            None => region.followed(name).await?.unwrap_or_default(),
        };
        self.progress.send_if_modified(|progress| {
            progress.has_caught_up = before.has_caught_up || progress.is_current();
            // Don't notify: only this task reads the flag.
            false
        });
        let known = self.freshness().unwrap_or_default();
        let (now, freshness) = {
            let progress = self.progress.borrow();
            // Read this after the revision: a pointer becomes pending before its revision counts.
            let pending_manifests = self.pending.count();
            let problem = match (&*progress.problem, progress.waiting.first()) {
                ("", _) if !progress.is_cut_off() => String::new(),
                ("", Some(channel)) => format!(
                    "it copies the files of an import, and the later writes of channel {channel} come after them"
                ),
                ("", None) => format!("{} is silent", self.copier.address),
                (problem, _) => problem.to_owned(),
            };
            let missed = Timestamp(self.copier.history_missed.load(Ordering::Relaxed));
            let now_ms = region.clock.unix_ms();
            let mut now = Followed {
                is_connected: progress.is_connected,
                missed_history: missed.max(before.missed_history),
                closed: progress.closed().max(before.closed),
                timestamp_lead_ms: progress
                    .timestamp_lead_ms(now_ms)
                    .unwrap_or_else(|| before.kept_lead_ms(now_ms)),
                has_caught_up: progress.has_caught_up,
                problem,
                ..before.clone()
            };
            progress.update_definitions(self.term, &mut now);
            if progress.has_base() {
                now.lacks_window = self.backfill.window.is_pending();
                now.lacks_snapshots = self.backfill.snapshots.is_pending();
                let objects =
                    self.pending.missing.load(Ordering::Relaxed) + self.backfill.missing_bytes();
                now.pending_manifests = pending_manifests;
                now.pending_bytes = progress.missing_bytes().saturating_add(objects);
            }
            (now, progress.freshness(known, pending_manifests))
        };
        if now != before {
            now.store(&*region.meta, name).await?;
        }
        *last = Some(now);
        if freshness != known {
            let changing = self.update(|topology| {
                if let Some(group) = topology.group_mut(name) {
                    group.freshness = freshness;
                }
            });
            changing.await?;
            tracing::info!(
                group = name,
                ?freshness,
                "how this site keeps up with its primary has changed"
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use holdfast_types::Code;

    use super::*;

    fn report(progress: &mut Progress, points: &[(u32, u64, u64)]) {
        let point = |&(channel, lsn, ms): &(u32, u64, u64)| pb::ReplicatedPoint {
            channel,
            lsn,
            ts: Timestamp::from_unix_ms(ms).0,
            revision: 0,
        };
        let points = points.iter().map(point).collect();
        progress.reported(&pb::ReplicationProgress {
            points,
            revision: 1,
        });
    }

    #[tokio::test(start_paused = true)]
    async fn a_timestamp_is_closed_once_all_channels_have_its_records() {
        let mut progress = Progress::new();
        report(&mut progress, &[(0, 5, 1_000), (1, 0, 1_000)]);
        report(&mut progress, &[(0, 9, 3_000), (1, 0, 3_000)]);
        progress.appended(ChannelId(1), Lsn(0), 0);
        progress.appended(ChannelId(0), Lsn(4), 400);
        assert_eq!(progress.closed(), Timestamp::ZERO);
        assert_eq!(progress.missing_bytes(), 500);
        progress.appended(ChannelId(0), Lsn(8), 400);
        assert_eq!(progress.closed().unix_ms(), 1_000);
        assert_eq!(
            progress.freshness(Freshness::Starting, 0),
            Freshness::Starting
        );
        progress.appended(ChannelId(0), Lsn(9), 100);
        assert_eq!(progress.closed().unix_ms(), 3_000);
        assert_eq!(
            progress.freshness(Freshness::Starting, 1),
            Freshness::Starting
        );
        assert_eq!(
            progress.freshness(Freshness::Starting, 0),
            Freshness::Current
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_seeded_site_whose_first_connection_fails_is_not_ready_until_it_has_caught_up() {
        let mut progress = Progress::new();
        let freshness = |progress: &Progress| progress.freshness(Freshness::Starting, 0);
        progress.broke(&Failure::new(Code::Unavailable, "refused"));
        assert_eq!(freshness(&progress), Freshness::Starting);
        report(&mut progress, &[(0, 7, 9_000)]);
        assert_eq!(freshness(&progress), Freshness::Starting);
        progress.appended(ChannelId(0), Lsn(7), 70);
        assert_eq!(freshness(&progress), Freshness::Current);
    }

    #[tokio::test(start_paused = true)]
    async fn a_primary_that_repeats_its_timestamp_is_silent_only_if_it_leaves_out_a_channel() {
        let mut progress = Progress::new();
        let points = [(0, 0, 1_000), (1, 0, 1_000)];
        for (channels, is_cut_off) in [(2, false), (2, false), (1, true), (2, false)] {
            tokio::time::advance(SILENCE_MAX * 2).await;
            report(&mut progress, &points[..channels]);
            progress.appended(ChannelId(0), Lsn(0), 0);
            progress.appended(ChannelId(1), Lsn(0), 0);
            assert_eq!(progress.is_cut_off(), is_cut_off, "{channels} channels");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn reads_are_stale_from_silence_or_a_break_until_the_site_has_caught_up() {
        let mut progress = Progress::new();
        progress.has_caught_up = true;
        report(&mut progress, &[(0, 0, 1_000)]);
        progress.appended(ChannelId(0), Lsn(0), 0);
        assert_eq!(
            progress.freshness(Freshness::Current, 0),
            Freshness::Current
        );
        tokio::time::advance(SILENCE_MAX * 2).await;
        assert_eq!(progress.freshness(Freshness::Current, 0), Freshness::Stale);
        progress.broke(&Failure::new(Code::Unavailable, "refused"));
        assert_eq!(progress.freshness(Freshness::Starting, 0), Freshness::Stale);
        report(&mut progress, &[(0, 7, 9_000)]);
        assert_eq!(progress.freshness(Freshness::Stale, 0), Freshness::Stale);
        progress.appended(ChannelId(0), Lsn(7), 70);
        assert_eq!(progress.freshness(Freshness::Stale, 1), Freshness::Current);
    }
}
