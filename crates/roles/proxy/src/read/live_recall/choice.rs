//! Chooses the queries that are sampled.
//!
//! Every query earns a share of its own cost as credit for samples, and the chance of a query follows from
//! that credit. A query that was sampled before spends none, so a health check leaves its share to the
//! others.
//!
//! Every search passes here, so the state is in fixed tables of atomics. An update that a race loses, or a
//! slot that two classes share, only changes the number of samples a little.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use holdfast_segment::{Hit, SearchSpec};

use super::Class;

/// The share of the cost of the first [`FIRST_QUERIES`] queries that is spent on samples. It then falls
/// with the square of their number, down to [`SHARE`].
const FIRST_SHARE: f32 = 0.15;
const FIRST_QUERIES: f32 = 3_000.0;
const SHARE: f32 = 0.02;
/// A sample is taken to cost at least as much as this many queries.
const COST_MIN: f32 = 4.0;
/// The approximate number of samples in the moving average of their cost.
const COST_WINDOW: f32 = 16.0;
/// The credit, in samples, with which a query is certain to be sampled. No more is saved up.
const CREDIT_MAX: f32 = 8.0;
/// Queries count as the same if this many of their nearest rows are the same.
pub(super) const IDENTIFYING_HITS: usize = 3;
const BUDGETS: usize = 1 << 10;
const KNOWN_QUERIES: usize = 1 << 16;
/// The bit of an entry in [`Chooser::known`] which says that the query was sampled.
const SAMPLED: u32 = 1;

/// A query that is to be sampled.
pub(super) struct Choice {
    /// The query's position among those of its search.
    pub(super) at: usize,
    /// The number of different queries that it stands for.
    pub(super) weight: f32,
}

pub(super) struct Chooser {
    /// By a hash of the class.
    budgets: Box<[Budget]>,
    /// Half of the hash of each recent query, at the place that the other half gives.
    known: Box<[AtomicU32]>,
}

#[derive(Default)]
struct Budget {
    /// The number of queries so far. It stops growing long after [`SHARE`] is reached.
    queries: AtomicF32,
    /// The number of samples that are earned, and not expected to have been taken.
    credit: AtomicF32,
    /// What a sample costs, as a number of queries.
    cost: AtomicF32,
    /// Counts the draws, so that a query which was passed over gets a new chance.
    draws: AtomicU32,
}

#[derive(Default)]
struct AtomicF32(AtomicU32);

impl AtomicF32 {
    fn get(&self) -> f32 {
        f32::from_bits(self.0.load(Relaxed))
    }

    fn set(&self, value: f32) {
        self.0.store(value.to_bits(), Relaxed);
    }
}

impl Default for Chooser {
    fn default() -> Self {
        Self {
            budgets: (0..BUDGETS).map(|_| Budget::default()).collect(),
            known: (0..KNOWN_QUERIES).map(|_| AtomicU32::new(0)).collect(),
        }
    }
}

impl Chooser {
    /// Chooses at most `room` queries of a search that has `found` these hits.
    pub(super) fn choose(
        &self,
        class: Class,
        spec: &SearchSpec,
        found: &[Vec<Hit>],
        room: usize,
    ) -> Vec<Choice> {
        // The same query with other parameters is a new one. So it is after a merge, which moves its rows.
        let params = &spec.params;
        let words = [
            spec.top_k as u64,
            params.ef.or(params.nprobe).unwrap_or(0) as u64,
            params.recall.map_or(0, f32::to_bits).into(),
        ];
        let seed = words.into_iter().fold(hash_of(class), mix);
        let hashes = found.iter().map(|hits| {
            let rows = hits.iter().take(IDENTIFYING_HITS).map(|hit| hit.row);
            let rows = rows.map(|it| mix(mix(seed, it.segment.0.cast_unsigned()), it.row.0.into()));
            rows.fold(seed, u64::wrapping_add)
        });
        self.choose_by_hashes(class, hashes, room)
    }

    fn choose_by_hashes(
        &self,
        class: Class,
        hashes: impl ExactSizeIterator<Item = u64>,
        room: usize,
    ) -> Vec<Choice> {
        let budget = self.budget(class);
        let queries = budget.queries.get() + hashes.len() as f32;
        let share = FIRST_SHARE * (FIRST_QUERIES / queries).min(1.0).powi(2);
        let earned = share.max(SHARE) / budget.cost.get().max(COST_MIN);
        let first_draw = budget.draws.fetch_add(hashes.len() as u32, Relaxed);
        let mut credit = budget.credit.get();
        let mut choices = Vec::new();
        for (at, hash) in hashes.enumerate() {
            credit = (credit + earned).min(CREDIT_MAX);
            let entry = &self.known[hash as usize % KNOWN_QUERIES];
            let unsampled = (hash >> 32) as u32 & !SAMPLED;
            let known = entry.load(Relaxed);
            if known == unsampled | SAMPLED {
                continue;
            }
            let chance = credit / CREDIT_MAX;
            credit -= chance;
            // The choice is random, because every n-th query might always be from the same application.
            let draw = mix(hash, u64::from(first_draw) + at as u64) >> 40;
            let is_chosen = (draw as f32) < chance * (1 << 24) as f32 && choices.len() < room;
            entry.store(unsampled | u32::from(is_chosen), Relaxed);
            if is_chosen {
                // Other samples already stand for a query that was passed over before.
                let weight = if known == unsampled {
                    1.0
                } else {
                    1.0 / chance
                };
                choices.push(Choice { at, weight });
            }
        }
        budget.queries.set(queries);
        budget.credit.set(credit);
        choices
    }

    /// Notes that a sample has cost as much as this many queries.
    pub(super) fn note_cost(&self, class: Class, cost: f32) {
        let mean = &self.budget(class).cost;
        let before = mean.get().max(COST_MIN);
        // A sample that had to wait for a disk or a core says little about the next ones.
        mean.set(before + (cost.min(COST_WINDOW * before) - before) / COST_WINDOW);
    }

    /// Gives a class the larger share of its first queries again.
    pub(super) fn restart(&self, class: Class) {
        self.budget(class).queries.set(0.0);
    }

    fn budget(&self, class: Class) -> &Budget {
        &self.budgets[hash_of(class) as usize % BUDGETS]
    }
}

fn hash_of(class: Class) -> u64 {
    let flags = 2 * u64::from(class.is_filtered) + u64::from(class.is_fixed);
    let ids = [class.collection.0, class.field.0].map(i64::cast_unsigned);
    ids.into_iter().fold(mix(0, flags), mix)
}

/// Adds a word to a hash, with the finalizer of SplitMix64.
fn mix(hash: u64, word: u64) -> u64 {
    let mut bits = hash.wrapping_add(0x9e37_79b9_7f4a_7c15) ^ word;
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use holdfast_types::{CollectionId, FieldId};

    use super::*;

    const CLASS: Class = Class {
        collection: CollectionId(1),
        field: FieldId(101),
        is_filtered: false,
        is_fixed: false,
    };

    /// The weights of the samples among these queries, each of which follows `repeats` of a health check.
    fn weights(chooser: &Chooser, queries: Range<u64>, repeats: usize) -> Vec<f32> {
        let choices = queries.flat_map(|query| {
            let mut batch = vec![mix(1, 0); repeats];
            batch.push(mix(0, query));
            chooser.choose_by_hashes(CLASS, batch.into_iter(), usize::MAX)
        });
        choices.map(|it| it.weight).collect()
    }

    #[test]
    fn samples_cost_their_share_of_the_first_queries_and_of_later_ones() {
        let chooser = Chooser::default();
        let samples = |queries| weights(&chooser, queries, 0).len();
        assert!((90..135).contains(&samples(0..3_000)));
        samples(3_000..10_000);
        assert!((120..180).contains(&samples(10_000..40_000)));
        (0..100).for_each(|_| chooser.note_cost(CLASS, 30.0));
        assert!((150..250).contains(&samples(40_000..340_000)));
        chooser.restart(CLASS);
        assert!((6..30).contains(&samples(340_000..343_000)));
    }

    #[test]
    fn a_repeated_query_is_sampled_once_and_leaves_its_share_to_the_others() {
        let chooser = Chooser::default();
        let weights = weights(&chooser, 0..300, 32);
        assert!((120..=301).contains(&weights.len()), "{}", weights.len());
        let queries: f32 = weights.iter().sum();
        assert!((240.0..360.0).contains(&queries), "{queries}");
    }
}
