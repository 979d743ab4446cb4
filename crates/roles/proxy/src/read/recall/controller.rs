//! Chooses the queries of one class of searches that are sampled, and keeps their samples. It reads no
//! clock and calls no node.

use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

use super::{
    budget::Budget,
    class::{Effort, IndexType},
    curve::Sample,
    measured::Measured,
    model::{Fitting, Model, Verdict},
    traits::{Traits, squared_distance},
};

/// The numbers of representative and of targeted samples that are kept.
const REPRESENTATIVE_MAX: usize = 1_024;
const TARGETED_MAX: usize = 384;
/// The number of representative samples that are taken at once: for a new type of index, for a new kind of
/// queries that is frequent, and for new segments.
const FOR_NEW_INDEX: usize = 800;
const FOR_NEW_QUERIES: usize = 400;
const FOR_NEW_SEGMENTS: usize = 128;
/// Even if no effort can be saved, this many samples are taken from one in [`FIRST_SPACING`] queries.
const FIRST_SAMPLES: usize = 24;
const FIRST_SPACING: f32 = 32.0;
/// From this [novelty](Verdict::novelty) on, every query is sampled, and below it a share that falls to 0 at
/// the edge of a cell. Ordinary queries that are unfamiliar lie mostly near the edge.
const NOVELTY_SAMPLED: f32 = 4.0;
/// One in this many queries that need more effort than most is sampled. Their effort rests on few samples.
const RAISED_SPACING: f32 = 12.0;
/// If this share of the queries is unfamiliar, a new kind has become frequent.
const UNFAMILIAR_SHARE_MAX: f32 = 0.4;
/// The approximate numbers of queries and of samples in the moving averages.
const QUERY_WINDOW: f32 = 48.0;
const SAMPLE_WINDOW: f32 = 8.0;
/// The effort is lowered for another type of index after this many of its samples in a row.
const OTHER_INDEX_SAMPLES: usize = 8;
/// An answer that misses this many times what the target allows earns one further sample for its [`Doubt`].
const DOUBTED: f32 = 1.75;
/// The most samples that a doubt saves up.
const DOUBT_SAMPLES_MAX: f32 = 20.0;
const DOUBTS_MAX: usize = 16;
/// A query that was sampled may be sampled again after this time. The new sample replaces the old one.
const RENEWAL: Duration = Duration::from_secs(600);
/// The recall is computed again when this many sampled queries have come back and got another effort.
const CHANGED_EFFORTS_MAX: usize = 32;
/// The model is fitted again after this many samples, or sooner while there are few.
const SAMPLES_PER_FIT: usize = 24;

/// What the controller sees of the first answer to one query.
#[derive(Clone, Copy, Debug)]
pub(super) struct Answer {
    /// The [hash](super::traits::hash_of_vector) of the query.
    pub(super) query: u64,
    /// Equal for the repeats of a query, as long as its hits stay in their segments.
    pub(super) key: u32,
    pub(super) traits: Option<Traits>,
    /// The id of a sealed segment that has one of the hits. Later segments have higher ids.
    pub(super) segment: Option<i64>,
    pub(super) verdict: Verdict,
}

/// Why a query is sampled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    /// By chance.
    Representative,
    /// For its traits.
    Targeted,
}

/// Traits near which sampled answers have missed hits. The misses earn further samples there. So sampling
/// soon ends where the target is reached, and goes on where it is not, however few such queries there are.
struct Doubt {
    traits: Option<Traits>,
    reach: f32,
    /// The number of samples that are still to be taken.
    samples: f32,
}

impl Doubt {
    fn covers(&self, traits: Option<&Traits>) -> bool {
        let both = self.traits.as_ref().zip(traits);
        both.is_none_or(|(own, other)| squared_distance(own, other) <= self.reach)
    }
}

/// What outlives a proxy.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Learnt {
    /// The oldest first.
    pub(super) samples: Vec<Sample>,
    /// The type of index that has most of the hits.
    pub(super) index: Option<IndexType>,
    /// The highest id of a segment that had a hit when the samples were last renewed.
    pub(super) newest_segment: i64,
}

/// The state of one class of searches.
#[derive(Default)]
pub(super) struct Controller {
    /// The share of the nearest rows that may be missed.
    allowed: f32,
    /// The least number of hits of a query.
    hits: usize,
    /// Whether levels below 0 are used.
    may_lower: bool,
    learnt: Learnt,
    /// The number of samples that the model has not seen.
    unfitted: usize,
    /// The number of queries that were no repeats of sampled ones.
    new_queries: usize,
    budget: Budget,
    /// The keys of the answers that were chosen since `renewed_at`.
    chosen: HashSet<u32>,
    /// The effort that each of those queries got last, by its hash.
    served: HashMap<u64, Effort>,
    /// How often `served` has changed since the recall was computed.
    changed_efforts: usize,
    renewed_at: Duration,
    /// The number of representative samples that are to be taken at once.
    wanted: usize,
    doubts: Vec<Doubt>,
    /// The recent share of the queries that are unfamiliar.
    unfamiliar: f32,
    /// The recent share of the queries with hits in segments that the samples have not seen.
    in_new_segments: f32,
    newest_segment: i64,
    /// Whether the samples that are wanted are to show if the older ones still hold.
    has_new_segments: bool,
    /// The recent share of the samples from which a lower effort can be learnt.
    useful: f32,
    /// The number of samples in a row that were of another type of index.
    of_other_index: usize,
    /// The sum of the newest manifest versions that a search has used.
    versions: u64,
    /// Whether the next query is sampled, to find out which indexes there are.
    is_sample_due: bool,
}

impl Controller {
    pub(super) fn new(target: f32, hits: usize, may_lower: bool) -> Self {
        Self {
            allowed: 1.0 - target,
            hits,
            may_lower,
            ..Self::default()
        }
    }

    pub(super) fn learnt(&self) -> &Learnt {
        &self.learnt
    }

    /// Continues from what an earlier proxy has learnt.
    pub(super) fn restore(&mut self, learnt: Learnt, now: Duration) {
        self.chosen = learnt.samples.iter().map(|it| it.answer).collect();
        self.renewed_at = now;
        self.unfitted = learnt.samples.len();
        self.in_new_segments = 0.0;
        self.useful = 1.0;
        self.learnt = learnt;
        self.wanted = self.lacking();
    }

    /// Whether samples are being taken at once.
    pub(super) fn is_learning(&self) -> bool {
        self.may_lower && self.wanted > 0 && self.useful * FIRST_SPACING > 1.0
    }

    /// Notes a search that `took` this long, and the sum of the manifest versions that it used.
    pub(super) fn note_search(&mut self, now: Duration, took: Duration, versions: u64) {
        self.budget.earn(took);
        self.is_sample_due |= self.may_lower && versions > self.versions;
        self.versions = self.versions.max(versions);
        if now.saturating_sub(self.renewed_at) >= RENEWAL {
            self.chosen = HashSet::new();
            self.served = HashMap::new();
            self.renewed_at = now;
        }
    }

    /// Notes the time that one sample took.
    pub(super) fn set_sample_cost(&mut self, took: Duration) {
        self.budget.set_cost(took);
    }

    /// Decides whether a query is sampled.
    pub(super) fn choose(&mut self, answer: &Answer) -> Option<Choice> {
        let effort = answer.verdict.effort;
        if let Some(served) = self.served.get_mut(&answer.query) {
            self.changed_efforts += usize::from(std::mem::replace(served, effort) != effort);
        }
        let is_repeated = self.chosen.contains(&answer.key);
        if is_repeated && !self.is_sample_due {
            return None;
        }
        self.new_queries = self.new_queries.saturating_add(1);
        let is_unfamiliar = answer.verdict.is_unfamiliar();
        self.follow(is_unfamiliar, answer.segment);
        let is_open = |it: &Doubt| it.samples >= 1.0 && it.covers(answer.traits.as_ref());
        let doubt = self.doubts.iter().position(is_open);
        let (spacing, choice) = if self.is_sample_due {
            (Some(1.0), Choice::Representative)
        } else if self.is_learning() {
            (Some(self.useful.recip()), Choice::Representative)
        } else if doubt.is_some() {
            (Some(1.0), Choice::Targeted)
        } else if self.learnt.samples.len() < FIRST_SAMPLES {
            (Some(FIRST_SPACING), Choice::Representative)
        } else {
            let spacing = (NOVELTY_SAMPLED - 1.0) / (answer.verdict.novelty - 1.0);
            let spacings = [
                is_unfamiliar.then_some(spacing),
                answer.verdict.is_raised.then_some(RAISED_SPACING),
            ];
            (
                spacings.into_iter().flatten().reduce(f32::min),
                Choice::Targeted,
            )
        };
        let choice = if self.budget.choose_usual() {
            Choice::Representative
        } else if self.budget.choose_extra(spacing?) {
            choice
        } else {
            return None;
        };
        if let Some(doubt) = doubt {
            self.doubts[doubt].samples -= 1.0;
        }
        self.is_sample_due = false;
        self.chosen.insert(answer.key);
        self.served.insert(answer.query, effort);
        Some(choice)
    }

    /// Adds a sample. The hits that its client got have `missed` this share of the nearest rows.
    pub(super) fn add(&mut self, mut sample: Sample, verdict: &Verdict, missed: f32) {
        self.note_index(&sample);
        // While all queries are sampled, doubts would only pile up.
        if missed > 0.0 && !self.is_learning() {
            self.note_misses(sample.traits, verdict.reach, missed);
        }
        let samples = &mut self.learnt.samples;
        let is_twin = |it: &Sample| it.fingerprint == sample.fingerprint;
        if let Some(twin) = samples.iter().position(is_twin) {
            sample.is_targeted &= samples.remove(twin).is_targeted;
        }
        let count_max = if sample.is_targeted {
            TARGETED_MAX
        } else {
            REPRESENTATIVE_MAX
        };
        let is_alike = |it: &Sample| it.is_targeted == sample.is_targeted;
        if samples.iter().filter(|it| is_alike(it)).count() >= count_max
            && let Some(oldest) = samples.iter().position(is_alike)
        {
            samples.remove(oldest);
        }
        samples.push(sample);
        self.unfitted += 1;
    }

    /// The fitting of a new model, if there are enough new samples. It takes milliseconds, so it runs
    /// without the controller.
    pub(super) fn start_fit(&mut self) -> Option<impl FnOnce() -> Model + Send + use<>> {
        if self.unfitted < (self.learnt.samples.len() / SAMPLES_PER_FIT).clamp(1, SAMPLES_PER_FIT) {
            return None;
        }
        self.unfitted = 0;
        let samples = self.learnt.samples.clone();
        let fitting = Fitting {
            lowered: self.learnt.index.filter(|_| self.may_lower),
            allowed: self.allowed,
            hits: self.hits,
        };
        Some(move || Model::fit(&samples, &fitting))
    }

    /// Whether [`Self::measure`] would give another result, although there are no new samples.
    pub(super) fn have_efforts_changed(&self) -> bool {
        self.changed_efforts >= CHANGED_EFFORTS_MAX
    }

    /// What the queries of the newest `samples` representative samples have missed in their last answers.
    /// If those are long ago, it is what they would miss with `model`.
    pub(super) fn measure(&mut self, model: &Model, samples: usize) -> Measured {
        self.changed_efforts = 0;
        let missed = |sample: &Sample| match self.served.get(&sample.query) {
            Some(effort) => sample.missed_with(*effort),
            None => model.missed(sample),
        };
        let newest = self.learnt.samples.iter().rev();
        let shown = newest.filter(|it| !it.is_targeted && !it.is_hidden);
        let misses = shown.take(samples).map(missed);
        Measured::of(misses, self.new_queries, 1.0 - self.allowed)
    }

    /// Forgets the older samples if those of new segments contradict the `model` that was fitted to all.
    pub(super) fn check(&mut self, model: &Model) {
        if !self.has_new_segments {
            return;
        }
        self.has_new_segments = self.wanted > 0;
        for kept in [FOR_NEW_SEGMENTS / 4, FOR_NEW_SEGMENTS] {
            let samples = self.learnt.samples.iter().enumerate().rev();
            let newest: Vec<_> = samples.filter(|it| !it.1.is_targeted).take(kept).collect();
            let measured = Measured::of(newest.iter().map(|it| model.missed(it.1)), 0, 0.0);
            if let Some(&(oldest, _)) = newest.last()
                && oldest >= kept
                && measured.missed() - 2.0 * measured.error() > self.allowed
            {
                self.learnt.samples.drain(..oldest);
                self.chosen = self.learnt.samples.iter().map(|it| it.answer).collect();
                self.wanted = self.lacking();
                self.has_new_segments = false;
                self.unfitted += SAMPLES_PER_FIT;
                return;
            }
        }
    }

    /// Notices when most queries are of a new kind, or have their hits in new segments. Each index has its
    /// own calibration, so those may need another effort.
    fn follow(&mut self, is_unfamiliar: bool, segment: Option<i64>) {
        self.unfamiliar += (f32::from(is_unfamiliar) - self.unfamiliar) / QUERY_WINDOW;
        if self.unfamiliar > UNFAMILIAR_SHARE_MAX {
            self.unfamiliar = 0.0;
            self.wanted = self.wanted.max(FOR_NEW_QUERIES);
        }
        let Some(segment) = segment else { return };
        self.newest_segment = self.newest_segment.max(segment);
        let is_new = f32::from(segment > self.learnt.newest_segment);
        self.in_new_segments += (is_new - self.in_new_segments) / QUERY_WINDOW;
        if self.in_new_segments > 0.5 {
            self.in_new_segments = 0.0;
            self.learnt.newest_segment = self.newest_segment;
            self.has_new_segments = self.may_lower && self.learnt.samples.len() > FOR_NEW_SEGMENTS;
            self.wanted = self.wanted.max(FOR_NEW_SEGMENTS);
        }
    }

    /// Follows which type of index has the hits. What lists need says nothing about the graph that replaces
    /// them, so only one type gets a lower effort.
    fn note_index(&mut self, sample: &Sample) {
        let is_other = sample.index.is_some() && sample.index != self.learnt.index;
        self.of_other_index = if is_other { self.of_other_index + 1 } else { 0 };
        if is_other && (self.learnt.index.is_none() || self.of_other_index >= OTHER_INDEX_SAMPLES) {
            self.learnt.index = sample.index;
            self.chosen = HashSet::from([sample.answer]);
            self.wanted = self.lacking().max(FOR_NEW_SEGMENTS);
            self.useful = 1.0;
        } else if is_other {
            self.is_sample_due = self.may_lower;
        }
        let is_useful = sample.index.is_some() && sample.index == self.learnt.index;
        self.useful += (f32::from(is_useful) - self.useful) / SAMPLE_WINDOW;
        if is_useful && !sample.is_targeted {
            self.wanted = self.wanted.saturating_sub(1);
        }
    }

    fn note_misses(&mut self, traits: Option<Traits>, reach: f32, missed: f32) {
        let earned = (missed / (DOUBTED * self.allowed)).min(DOUBT_SAMPLES_MAX);
        if let Some(doubt) = self.doubts.iter_mut().find(|it| it.covers(traits.as_ref())) {
            doubt.samples = (doubt.samples + earned).min(DOUBT_SAMPLES_MAX);
            return;
        }
        self.doubts.sort_by(|a, b| b.samples.total_cmp(&a.samples));
        self.doubts.truncate(DOUBTS_MAX - 1);
        self.doubts.push(Doubt {
            traits,
            reach,
            samples: earned,
        });
    }

    /// How many representative samples of the present type of index are lacking.
    fn lacking(&self) -> usize {
        let is_useful = |it: &&Sample| !it.is_targeted && it.index == self.learnt.index;
        FOR_NEW_INDEX.saturating_sub(self.learnt.samples.iter().filter(is_useful).count())
    }
}

#[cfg(test)]
mod tests;
