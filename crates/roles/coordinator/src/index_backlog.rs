//! Tracks the graphs and IVF lists that a collection still needs, and estimates how long they will take.
//! Does no I/O and reads no clock.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use holdfast_meta::IndexKind;
use holdfast_node_api::{coordinator::Indexing, worker::IndexJob};
use holdfast_storage::Manifest;
use holdfast_types::{IndexId, SegmentId};

use crate::auto_index::Rebuilds;

/// A graph takes about this many times as long to build as IVF lists over the same rows.
const GRAPH_WORK: u64 = 6;
/// A denser graph takes about this many times as long to build as the first one.
const DENSER_WORK: u64 = 2;
/// A build that takes longer than expected is still assumed to have this share of its time left.
const LEFT_MIN: f64 = 0.1;

/// The build of a graph or of IVF lists for one index of one segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Build {
    segment: SegmentId,
    index: IndexId,
    is_graph: bool,
}

impl Build {
    /// `None` for an index that is neither a graph nor IVF lists. Those take little time.
    fn of(job: &IndexJob) -> Option<Self> {
        let kind = IndexKind::decode(job.kind.as_deref()?).ok()?;
        let is_graph = matches!(kind, IndexKind::Hnsw { .. });
        (is_graph || matches!(kind, IndexKind::Ivf { .. })).then_some(Self {
            segment: job.segment,
            index: job.index,
            is_graph,
        })
    }
}

/// The builds that one collection needs.
#[derive(Default)]
pub(crate) struct Backlog {
    /// The work of each build, in rows of IVF lists.
    work: HashMap<Build, u64>,
    unindexed_rows: u64,
    rows_awaiting_graph: u64,
    rows_awaiting_denser_graph: u64,
    /// The running builds, each with the monotonic time of its start and its work.
    running: HashMap<Build, (Duration, u64)>,
    /// The time and the work of the builds that have finished.
    finished: (Duration, u64),
}

impl Backlog {
    /// Replaces the builds by those that a pass has found: the `missing` indexes, and the graphs that
    /// are to replace other indexes.
    pub(crate) fn set(
        &mut self,
        manifests: &[Arc<Manifest>],
        missing: &[IndexJob],
        rebuilds: &Rebuilds,
    ) {
        let segments = manifests.iter().flat_map(|it| &it.segments);
        let rows: HashMap<_, _> = segments.map(|it| (it.id, it.rows)).collect();
        self.set_builds(
            |segment| rows[&segment],
            missing,
            &rebuilds.graphs,
            &rebuilds.denser,
        );
    }

    fn set_builds(
        &mut self,
        rows_of: impl Fn(SegmentId) -> u64,
        missing: &[IndexJob],
        graphs: &[IndexJob],
        denser: &[IndexJob],
    ) {
        let rows_in = |jobs: &[IndexJob]| {
            let builds = jobs.iter().filter_map(Build::of);
            let segments: HashSet<_> = builds.map(|it| it.segment).collect();
            segments.into_iter().map(&rows_of).sum()
        };
        self.unindexed_rows = rows_in(missing);
        self.rows_awaiting_graph = rows_in(graphs);
        let work = |it: Build| rows_of(it.segment) * if it.is_graph { GRAPH_WORK } else { 1 };
        let builds = missing.iter().chain(graphs).filter_map(Build::of);
        self.work = builds.map(|it| (it, work(it))).collect();
        self.rows_awaiting_denser_graph = rows_in(denser);
        let denser = denser.iter().filter_map(Build::of);
        self.work
            .extend(denser.map(|it| (it, DENSER_WORK * work(it))));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.work.is_empty()
    }

    pub(crate) fn note_start(&mut self, job: &IndexJob, now: Duration) {
        if let Some((build, work)) = Build::of(job).and_then(|it| self.work.get_key_value(&it)) {
            self.running.insert(*build, (now, *work));
        }
    }

    pub(crate) fn note_end(&mut self, job: &IndexJob, is_built: bool, now: Duration) {
        if let Some((started, work)) = Build::of(job).and_then(|it| self.running.remove(&it))
            && is_built
        {
            self.finished.0 += now.saturating_sub(started);
            self.finished.1 += work;
        }
    }

    /// What remains to be done if `slots` builds run at a time.
    pub(crate) fn report(&self, slots: usize, now: Duration) -> Indexing {
        let seconds_left = self.seconds_left(slots, now);
        let parts = [
            (self.unindexed_rows, "their index"),
            (self.rows_awaiting_graph, "a graph"),
            (self.rows_awaiting_denser_graph, "a denser graph"),
        ];
        let parts = parts.iter().filter(|(rows, _)| *rows > 0);
        let parts = parts.map(|(rows, what)| format!("{rows} rows wait for {what}"));
        let time = match seconds_left {
            None => String::new(),
            Some(seconds @ ..90) => format!(", about {seconds} s left"),
            Some(seconds @ ..5_400) => format!(", about {} min left", seconds.div_ceil(60)),
            Some(seconds) => format!(", about {} h left", (seconds + 1_800) / 3_600),
        };
        Indexing {
            unindexed_rows: self.unindexed_rows,
            rows_awaiting_graph: self.rows_awaiting_graph,
            seconds_left,
            summary: parts.collect::<Vec<_>>().join(" and ") + &time,
        }
    }

    /// The time for all builds at the pace of the finished ones. `None` until one has finished.
    fn seconds_left(&self, slots: usize, now: Duration) -> Option<u64> {
        let (took, work) = self.finished;
        let pace = (work > 0).then(|| took.as_secs_f64() / work as f64)?;
        let left = |(build, work): (&Build, &u64)| {
            let whole = pace * *work as f64;
            let started = self.running.get(build).map_or(now, |(started, _)| *started);
            (whole - now.saturating_sub(started).as_secs_f64()).max(LEFT_MIN * whole)
        };
        let all: f64 = self.work.iter().map(left).sum();
        let longest = self.work.iter().map(left).fold(0.0, f64::max);
        Some((all / slots.max(1) as f64).max(longest).ceil() as u64)
    }
}

#[cfg(test)]
mod tests {
    use holdfast_types::{CollectionId, ShardId};

    use super::*;

    fn job(segment: i64, kind: &IndexKind) -> IndexJob {
        IndexJob {
            shard: ShardId {
                collection: CollectionId(1),
                index: 0,
            },
            segment: SegmentId(segment),
            index: IndexId(2),
            kind: Some(kind.encode()),
        }
    }

    #[test]
    fn the_time_left_follows_the_pace_of_finished_builds() {
        let at = Duration::from_secs;
        let lists = [1, 2].map(|segment| job(segment, &IndexKind::AUTO_LISTS));
        let graphs = [1, 2].map(|segment| job(segment, &IndexKind::AUTO_COMPACT));
        let mut backlog = Backlog::default();
        backlog.set_builds(|_| 1_024, &[job(1, &IndexKind::Inverted)], &[], &[]);
        assert!(backlog.is_empty());

        backlog.set_builds(|_| 1_024, &lists, &graphs, &[]);
        backlog.note_start(&lists[0], at(0));
        assert_eq!(
            backlog.report(1, at(5)).summary,
            "2048 rows wait for their index and 2048 rows wait for a graph"
        );
        backlog.note_end(&lists[0], true, at(10));
        backlog.note_start(&lists[1], at(10));
        backlog.note_end(&lists[1], false, at(500));
        backlog.set_builds(|_| 1_024, &[], &graphs, &[]);
        assert_eq!(
            backlog.report(1, at(500)).summary,
            "2048 rows wait for a graph, about 2 min left"
        );
        assert_eq!(backlog.report(4, at(500)).seconds_left, Some(60));
        backlog.note_start(&graphs[0], at(500));
        assert_eq!(backlog.report(1, at(545)).seconds_left, Some(75));
        assert_eq!(backlog.report(1, at(900)).seconds_left, Some(66));
    }
}
