//! The queue of merges, grouped by compaction. It is only in memory: after a restart, the merge
//! loop and the jobs of client compactions plan their remaining merges again.

use std::collections::{BTreeMap, HashSet, VecDeque};

use holdfast_node_api::{
    coordinator::{CompactionProgress, Done, MergePlan, MergeState},
    worker::CompactionJob,
};
use holdfast_types::{CollectionId, Failure, PartitionId, SegmentId, ShardId, Timestamp};

/// Maximum finished compactions that are remembered.
const DONE_KEPT: usize = 1_000;

/// The compactions of this process.
#[derive(Debug, Default)]
pub(crate) struct Compactions {
    by_id: BTreeMap<i64, Compaction>,
    queue: VecDeque<QueuedMerge>,
    /// The merges that are running.
    running: Vec<QueuedMerge>,
    /// Each merged segment with its sources, the newest last.
    merged: VecDeque<(SegmentId, Vec<SegmentId>)>,
    /// For each collection that an operator has erased, the timestamp up to which every merge drops
    /// deleted rows, whatever was planned.
    erased: BTreeMap<CollectionId, Timestamp>,
}

/// One compaction.
#[derive(Debug)]
struct Compaction {
    collection: CollectionId,
    plans: Vec<MergePlan>,
}

impl Compaction {
    fn is_done(&self) -> bool {
        let has_ended = |plan: &MergePlan| {
            matches!(
                plan.state,
                Some(MergeState::Done(_) | MergeState::Failed(_))
            )
        };
        self.plans.iter().all(has_ended)
    }
}

/// Who requested a compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Requester {
    /// A client, which waits for it: a failed merge is retried.
    Client,
    /// The coordinator. Nobody waits, so a failed merge is planned again only when it is
    /// worthwhile.
    Coordinator,
    /// The coordinator, for a merge of full or large segments. Such a merge takes minutes, so it
    /// runs beside the others.
    LargeMerges,
}

/// A merge that is worthwhile.
#[derive(Clone, Debug)]
pub(crate) struct PlannedMerge {
    pub(crate) job: CompactionJob,
    pub(crate) partition: PartitionId,
}

/// A merge in the queue.
#[derive(Clone, Debug)]
pub(crate) struct QueuedMerge {
    pub(crate) job: CompactionJob,
    pub(crate) requester: Requester,
    /// The id of the compaction, and the index among its plans.
    pub(crate) plan: (i64, usize),
    pub(crate) attempts: u32,
}

impl Compactions {
    /// Adds a compaction and queues its merges. Leaves out merges of segments that another merge
    /// has taken meanwhile, and returns false if none remains. The compaction gets `id`, and its
    /// merges the ids after it.
    pub(crate) fn add(
        &mut self,
        id: i64,
        collection: CollectionId,
        requester: Requester,
        mut merges: Vec<PlannedMerge>,
    ) -> bool {
        let busy = self.sources();
        merges.retain(|merge| !merge.job.sources.iter().any(|s| busy.contains(s)));
        if merges.is_empty() {
            return false;
        }
        let mut plans = Vec::with_capacity(merges.len());
        for (PlannedMerge { job, partition }, number) in merges.into_iter().zip(id + 1..) {
            let plan = (id, plans.len());
            plans.push(MergePlan {
                id: number,
                compaction: id,
                collection: job.shard.collection.0,
                shard: job.shard.index,
                partition: partition.0,
                sources: job.sources.iter().map(|id| id.0).collect(),
                target: None,
                state: Some(MergeState::Waiting(Done {})),
            });
            self.queue.push_back(QueuedMerge {
                job,
                requester,
                plan,
                attempts: 0,
            });
        }
        self.by_id.insert(id, Compaction { collection, plans });
        while self.by_id.len() > DONE_KEPT {
            let oldest_done = self
                .by_id
                .iter()
                .find(|(_, compaction)| compaction.is_done());
            let Some(id) = oldest_done.map(|(id, _)| *id) else {
                break;
            };
            self.by_id.remove(&id);
        }
        true
    }

    /// Takes the next merge from the queue, and marks it as running.
    pub(crate) fn start_next(&mut self) -> Option<QueuedMerge> {
        self.start(|merge| merge.requester != Requester::LargeMerges)
    }

    /// Like [`Self::start_next`], for merges of full segments.
    pub(crate) fn start_large(&mut self) -> Option<QueuedMerge> {
        self.start(|merge| merge.requester == Requester::LargeMerges)
    }

    /// The number of merges of full segments that are queued or running.
    pub(crate) fn large(&self) -> usize {
        let all = self.running.iter().chain(&self.queue);
        all.filter(|merge| merge.requester == Requester::LargeMerges)
            .count()
    }

    /// Whether a merge of this shard is running.
    pub(crate) fn is_merging(&self, shard: ShardId) -> bool {
        self.running.iter().any(|merge| merge.job.shard == shard)
    }

    /// Makes each merge of a collection that starts from now on drop the rows deleted up to `until`.
    pub(crate) fn erase_until(&mut self, collection: CollectionId, until: Timestamp) {
        let known = self.erased.entry(collection).or_default();
        *known = until.max(*known);
    }

    /// The latest timestamp that [`Self::erase_until`] got for a collection, or zero.
    pub(crate) fn erased_until(&self, collection: CollectionId) -> Timestamp {
        self.erased.get(&collection).copied().unwrap_or_default()
    }

    /// Whether a running merge of a collection may keep rows that were deleted up to `until`.
    pub(crate) fn copies_dead_rows(&self, collection: CollectionId, until: Timestamp) -> bool {
        let mut jobs = self.running.iter().map(|merge| &merge.job);
        jobs.any(|job| job.shard.collection == collection && job.drop_deleted_before < until)
    }

    fn start(&mut self, is_wanted: impl Fn(&QueuedMerge) -> bool) -> Option<QueuedMerge> {
        let at = self.queue.iter().position(is_wanted)?;
        let mut next = self.queue.remove(at)?;
        let erased = self.erased_until(next.job.shard.collection);
        next.job.drop_deleted_before = next.job.drop_deleted_before.max(erased);
        self.running.push(next.clone());
        self.set_state(&next, MergeState::Running(Done {}), None);
        Some(next)
    }

    /// Records that a running merge has finished. `target` is `None` if no row was left.
    pub(crate) fn done(&mut self, merge: &QueuedMerge, target: Option<SegmentId>) {
        self.running.retain(|other| other.plan != merge.plan);
        if let Some(target) = target {
            self.merged.push_back((target, merge.job.sources.clone()));
            if self.merged.len() > DONE_KEPT {
                self.merged.pop_front();
            }
        }
        let target = target.unwrap_or(SegmentId(0));
        self.set_state(merge, MergeState::Done(Done {}), Some(target));
    }

    /// Records that a running merge found its sources already merged or dropped.
    pub(crate) fn obsolete(&mut self, merge: &QueuedMerge) {
        self.running.retain(|other| other.plan != merge.plan);
        self.set_state(merge, MergeState::Done(Done {}), None);
    }

    /// Records that a running merge has failed permanently.
    pub(crate) fn failed(&mut self, merge: &QueuedMerge, why: &Failure) {
        self.running.retain(|other| other.plan != merge.plan);
        self.set_state(merge, MergeState::Failed(why.message.clone()), None);
    }

    /// Moves a failed merge to the end of the queue.
    pub(crate) fn requeue(&mut self, mut merge: QueuedMerge) {
        self.running.retain(|other| other.plan != merge.plan);
        self.set_state(&merge, MergeState::Waiting(Done {}), None);
        merge.attempts += 1;
        self.queue.push_back(merge);
    }

    /// Takes the merges of a compaction out of the queue. One that is running continues.
    pub(crate) fn cancel(&mut self, id: i64) {
        let queue = std::mem::take(&mut self.queue).into_iter();
        let (its, others): (VecDeque<_>, _) = queue.partition(|merge| merge.plan.0 == id);
        self.queue = others;
        for merge in &its {
            self.set_state(merge, MergeState::Failed("cancelled".to_owned()), None);
        }
    }

    fn set_state(&mut self, merge: &QueuedMerge, state: MergeState, target: Option<SegmentId>) {
        let (id, at) = merge.plan;
        // A compaction that is not done is never forgotten.
        if let Some(plan) = self.by_id.get_mut(&id).and_then(|r| r.plans.get_mut(at)) {
            plan.state = Some(state);
            plan.target = target.map(|id| id.0);
        }
    }

    /// The number of queued merges, and of running ones.
    pub(crate) fn counts(&self) -> (usize, usize) {
        (self.queue.len(), self.running.len())
    }

    /// Segments of queued and running merges.
    pub(crate) fn sources(&self) -> HashSet<SegmentId> {
        let all = self.queue.iter().chain(&self.running);
        all.flat_map(|merge| &merge.job.sources).copied().collect()
    }

    /// The segments that this one was merged from, if this process knows them.
    pub(crate) fn merged_from(&self, target: SegmentId) -> Vec<SegmentId> {
        let found = self.merged.iter().find(|(id, _)| *id == target);
        found.map_or_else(Vec::new, |(_, sources)| sources.clone())
    }

    /// The newest unfinished compaction of a collection.
    pub(crate) fn unfinished(&self, collection: CollectionId) -> Option<i64> {
        let mut compactions = self.by_id.iter().rev();
        let found = compactions
            .find(|(_, compaction)| compaction.collection == collection && !compaction.is_done());
        found.map(|(id, _)| *id)
    }

    /// The progress of a compaction. An unknown one has no merges: nothing was planned for it, or it
    /// finished long ago, or it belongs to an earlier process.
    pub(crate) fn progress(&self, id: i64) -> CompactionProgress {
        progress(self.by_id.get(&id).into_iter())
    }

    /// The progress of all known compactions of a collection together.
    pub(crate) fn progress_of(&self, collection: CollectionId) -> CompactionProgress {
        progress(
            self.by_id
                .values()
                .filter(|compaction| compaction.collection == collection),
        )
    }
}

fn progress<'r>(compactions: impl Iterator<Item = &'r Compaction>) -> CompactionProgress {
    let mut progress = CompactionProgress::default();
    for plan in compactions.flat_map(|compaction| &compaction.plans) {
        match plan.state {
            Some(MergeState::Waiting(_) | MergeState::Running(_)) | None => progress.executing += 1,
            Some(MergeState::Done(_)) => progress.completed += 1,
            Some(MergeState::Failed(_)) => progress.failed += 1,
        }
        progress.plans.push(plan.clone());
    }
    progress
}

#[cfg(test)]
mod tests {
    use holdfast_types::{Code, Timestamp};

    use super::*;

    const COLLECTION: CollectionId = CollectionId(1);

    fn merge(sources: [i64; 2]) -> PlannedMerge {
        PlannedMerge {
            job: CompactionJob {
                shard: ShardId {
                    collection: COLLECTION,
                    index: 0,
                },
                sources: sources.map(SegmentId).to_vec(),
                drop_deleted_before: Timestamp::ZERO,
                expired_before: None,
                parts: 1,
                retires_sources: false,
                division: None,
                only_folds_updates: false,
            },
            partition: PartitionId(3),
        }
    }

    fn add(compactions: &mut Compactions, id: i64, merges: Vec<PlannedMerge>) -> bool {
        compactions.add(id, COLLECTION, Requester::Client, merges)
    }

    #[test]
    fn a_compaction_is_done_when_all_its_merges_are() {
        let mut compactions = Compactions::default();
        let merges = [[1, 2], [3, 4], [5, 6], [7, 8]].map(merge).to_vec();
        assert!(add(&mut compactions, 9, merges));
        assert_eq!(compactions.progress(9).executing, 4);
        assert_eq!(compactions.sources().len(), 8);
        let first = compactions.start_next().unwrap();
        compactions.done(&first, Some(SegmentId(10)));
        let second = compactions.start_next().unwrap();
        compactions.requeue(second);
        let third = compactions.start_next().unwrap();
        assert!(
            compactions.sources().contains(&SegmentId(5)),
            "it is running"
        );
        compactions.done(&third, None);
        assert!(!compactions.sources().contains(&SegmentId(5)));
        let fourth = compactions.start_next().unwrap();
        compactions.obsolete(&fourth);
        let second_attempt = compactions.start_next().unwrap();
        assert_eq!((second_attempt.attempts, second_attempt.plan), (1, (9, 1)));
        assert_eq!(compactions.unfinished(COLLECTION), Some(9));
        compactions.failed(&second_attempt, &Failure::new(Code::Corrupt, "a bad block"));
        assert_eq!(compactions.unfinished(COLLECTION), None);
        let progress = compactions.progress(9);
        assert_eq!(
            (progress.executing, progress.completed, progress.failed),
            (0, 3, 1)
        );
        let targets: Vec<_> = progress.plans.iter().map(|p| p.target).collect();
        assert_eq!(targets, [Some(10), None, Some(0), None]);
        let why = Some(MergeState::Failed("a bad block".to_owned()));
        assert_eq!((progress.plans[1].id, &progress.plans[1].state), (11, &why));
        assert_eq!(compactions.progress_of(COLLECTION), progress);
        let other = compactions.progress_of(CollectionId(2));
        assert_eq!(other, CompactionProgress::default());
        assert_eq!(
            compactions.merged_from(SegmentId(10)),
            [SegmentId(1), SegmentId(2)]
        );
        assert!(compactions.start_next().is_none() && compactions.sources().is_empty());
    }

    #[test]
    fn only_compactions_that_are_done_are_forgotten() {
        let mut compactions = Compactions::default();
        assert!(add(&mut compactions, 0, vec![merge([1, 2])]));
        let waiting = compactions.start_next().unwrap();
        for number in 1..=i64::try_from(DONE_KEPT).unwrap() {
            let id = number * 10;
            assert!(add(&mut compactions, id, vec![merge([id, id + 1])]));
            let next = compactions.start_next().unwrap();
            compactions.done(&next, None);
        }
        assert_eq!(compactions.progress(0).executing, 1);
        assert_eq!(compactions.by_id.len(), DONE_KEPT);
        compactions.done(&waiting, None);
    }

    #[test]
    fn segments_are_in_one_merge_at_a_time() {
        let mut compactions = Compactions::default();
        assert!(compactions.add(10, COLLECTION, Requester::Coordinator, vec![merge([1, 2])]));
        let started = compactions.start_next().unwrap();
        assert!(!add(&mut compactions, 20, vec![merge([2, 3])]));
        assert!(add(
            &mut compactions,
            30,
            vec![merge([2, 3]), merge([4, 5])]
        ));
        assert_eq!(compactions.progress(30).plans.len(), 1);
        assert_eq!(compactions.unfinished(COLLECTION), Some(30));
        compactions.done(&started, Some(SegmentId(6)));
        let states: Vec<_> = compactions.progress_of(COLLECTION).plans;
        let states: Vec<_> = states.into_iter().map(|p| p.state).collect();
        assert_eq!(
            states,
            [MergeState::Done(Done {}), MergeState::Waiting(Done {})].map(Some)
        );
    }

    #[test]
    fn a_merge_of_full_segments_runs_beside_the_others() {
        let mut compactions = Compactions::default();
        assert!(compactions.add(10, COLLECTION, Requester::LargeMerges, vec![merge([1, 2])]));
        assert!(add(&mut compactions, 20, vec![merge([3, 4])]));
        let small = compactions.start_next().unwrap();
        let large = compactions.start_large().unwrap();
        assert_eq!((small.plan.0, large.plan.0), (20, 10));
        assert_eq!(compactions.counts(), (0, 2));
        compactions.done(&small, None);
        assert_eq!(compactions.sources(), [1, 2].map(SegmentId).into());
        assert_eq!(compactions.large(), 1);
        assert!(compactions.is_merging(large.job.shard));
        compactions.done(&large, None);
        assert_eq!(compactions.large(), 0);
    }

    #[test]
    fn an_unknown_compaction_is_done() {
        let compactions = Compactions::default();
        for id in [-1, 0, 7] {
            assert_eq!(compactions.progress(id), CompactionProgress::default());
        }
    }
}
