//! Decides the effort of each query in one class of searches, and which queries are sampled. It reads
//! no clock and calls no node.
//!
//! Each caller is assigned to a [kind](Kind) of queries, and gets that kind's effort. A caller whose
//! queries stop resembling its kind gets the calibrated effort until they match a kind again, or have
//! founded a new one.

use std::{collections::BTreeMap, time::Duration};

use super::{
    budget::Budget,
    curve::Sample,
    kind::Kind,
    profile::{CENTRE_QUERIES, Drift, Profile, Traits},
};

/// The first queries of a class get at least the calibrated effort.
const CALIBRATED_QUERIES: u64 = 256;
/// Maximum number of kinds. A further one replaces the least recently used.
const KINDS_MAX: usize = 4;
/// Maximum number of callers that are followed. A further one replaces the least recently seen.
const CALLERS_MAX: usize = 64;
/// The first queries of all new callers are followed together, so that short connections get a lower
/// effort too.
const NEWCOMER_QUERIES: usize = 32;
/// The number of queries by which an unfamiliar caller is matched with a kind.
const MATCHED_QUERIES: usize = 48;
/// When queries turn out unfamiliar, this many earlier ones of the same search count as unfamiliar too.
const LOOK_BACK: usize = 32;
/// The approximate number of queries over which the share of hits in new segments is averaged.
const NEW_HITS_WINDOW: f32 = 32.0;
/// The samples that a kind keeps when most hits have moved to new segments.
const KEPT_FOR_NEW_SEGMENTS: usize = 48;
/// All samples are discarded when this share of the rows has moved between IVF lists and graphs.
const CHANGED_METHOD_MAX: f32 = 0.25;

/// Identifies the sender of a search.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CallerId(pub(super) u64);

/// Identifies a kind within its class. Never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KindId(u64);

/// What the controller sees of the answer to one query.
pub(super) struct Answer {
    pub(super) traits: Option<Traits>,
    /// The id of a sealed segment that has one of the hits. Later segments have higher ids.
    pub(super) segment: Option<i64>,
}

/// What to do about one query.
#[derive(Clone, Copy, Debug)]
pub(super) struct Verdict {
    /// The level that the query needs. If its answer was found at a lower one, it is searched again.
    pub(super) level: f32,
    pub(super) is_sampled: bool,
    /// `None` for an unfamiliar query.
    pub(super) kind: Option<KindId>,
}

/// What the recent queries of a caller look like.
#[derive(Clone)]
enum Stream {
    Familiar(KindId, Drift),
    Unfamiliar(Profile),
}

#[derive(Default)]
struct Caller {
    /// `None` while the caller is a newcomer.
    stream: Option<Stream>,
    queries: usize,
    seen_at: u64,
    last: Option<Traits>,
}

/// The state of one class of searches.
pub(super) struct Controller {
    /// The share of the nearest rows that may be missed.
    allowed: f32,
    /// Whether levels below 0 are used.
    may_lower: bool,
    /// The number of queries so far. It also serves as the time of the last use of kinds and callers.
    queries: u64,
    kinds: BTreeMap<KindId, (Kind, u64)>,
    callers: BTreeMap<CallerId, Caller>,
    newcomers: Stream,
    budget: Budget,
    /// The highest id of a segment with a hit: so far, and when learning last began.
    newest_segment: i64,
    newest_measured: i64,
    /// The recent share of hits in segments that are newer than `newest_measured`.
    new_hits: f32,
    /// The sum of the newest manifest versions that a search has used.
    versions: u64,
    /// Whether no query was sampled since a manifest changed.
    is_sample_due: bool,
    /// The share of the rows that were in IVF lists when the samples began.
    in_lists: Option<f32>,
}

impl Controller {
    pub(super) fn new(target: f32, may_lower: bool) -> Self {
        Self {
            allowed: 1.0 - target,
            may_lower,
            queries: 0,
            kinds: BTreeMap::from([Default::default()]),
            callers: BTreeMap::new(),
            newcomers: Stream::Familiar(KindId::default(), Drift::default()),
            budget: Budget::default(),
            newest_segment: 0,
            newest_measured: 0,
            new_hits: 0.0,
            versions: 0,
            is_sample_due: false,
            in_lists: None,
        }
    }

    /// The level at which a search of this caller begins.
    pub(super) fn level(&self, caller: CallerId) -> f32 {
        let own = self.callers.get(&caller).and_then(|it| it.stream.as_ref());
        match own.unwrap_or(&self.newcomers) {
            Stream::Familiar(kind, _) => self.level_of(Some(*kind), None),
            Stream::Unfamiliar(_) => 0.0,
        }
    }

    /// The level of a query of this kind.
    pub(super) fn level_of(&self, kind: Option<KindId>, traits: Option<&Traits>) -> f32 {
        let kind = kind.and_then(|id| self.kinds.get(&id));
        let level = kind.map_or(0.0, |(kind, _)| kind.level(traits));
        if self.may_lower && self.queries >= CALIBRATED_QUERIES {
            level
        } else {
            level.max(0.0)
        }
    }

    /// Judges the answers of a search that `took` this long. At most `room` of them are sampled.
    pub(super) fn judge(
        &mut self,
        id: CallerId,
        answers: &[Answer],
        took: Duration,
        mut room: usize,
    ) -> Vec<Verdict> {
        self.budget.earn(took);
        let mut caller = self.callers.remove(&id).unwrap_or_default();
        let mut stream = caller
            .stream
            .take()
            .unwrap_or_else(|| self.newcomers.clone());
        let mut verdicts: Vec<Verdict> = Vec::with_capacity(answers.len());
        for Answer { traits, segment } in answers {
            self.queries += 1;
            if let Some(segment) = segment {
                self.note_segment(*segment);
            }
            // A repeated query, as for a later page, says nothing new about its caller.
            if let Some(traits) = traits.filter(|it| caller.last.replace(*it) != Some(*it))
                && self.follow(&mut stream, &traits)
            {
                for earlier in verdicts.iter_mut().rev().take(LOOK_BACK) {
                    earlier.level = earlier.level.max(0.0);
                    earlier.kind = None;
                }
            }
            let kind = match stream {
                Stream::Familiar(kind, _) => Some(kind),
                Stream::Unfamiliar(_) => None,
            };
            let known = kind.and_then(|id| self.kinds.get_mut(&id));
            let spacing = known.and_then(|(kind, _)| kind.count_query(self.may_lower));
            let spacing = if self.is_sample_due {
                Some(1.0)
            } else {
                spacing
            };
            let is_sampled =
                self.queries > CENTRE_QUERIES as u64 && room > 0 && self.budget.choose(spacing);
            room -= usize::from(is_sampled);
            self.is_sample_due &= !is_sampled;
            verdicts.push(Verdict {
                level: self.level_of(kind, traits.as_ref()),
                is_sampled,
                kind,
            });
        }
        if caller.queries < NEWCOMER_QUERIES {
            self.newcomers = stream.clone();
        }
        caller.queries = caller.queries.saturating_add(answers.len());
        caller.stream = (caller.queries >= NEWCOMER_QUERIES).then_some(stream);
        caller.seen_at = self.queries;
        make_room(&mut self.callers, CALLERS_MAX, |it| it.seen_at);
        self.callers.insert(id, caller);
        verdicts
    }

    /// Adds samples, each with the verdict on its query and the share of hits that its answer missed.
    pub(super) fn learn(&mut self, samples: &[(Verdict, f32, Sample)]) {
        for (id, (kind, _)) in &mut self.kinds {
            let own = samples.iter().filter(|it| it.0.kind == Some(*id));
            for (verdict, missed, sample) in own.clone() {
                kind.add(*sample, verdict.level, *missed, self.allowed);
            }
            if own.count() > 0 {
                kind.fit(self.allowed);
            }
        }
    }

    /// Notes the sum of the manifest versions that a search uses. A new version may have other indexes,
    /// which only a sample shows.
    pub(super) fn note_versions(&mut self, versions: u64) {
        self.is_sample_due |= versions > self.versions && self.in_lists.is_some();
        self.versions = self.versions.max(versions);
    }

    /// Notes the share of the rows that a sample has searched by IVF lists. The effort that lists need
    /// says nothing about the graphs that replace them, or the other way round.
    pub(super) fn note_lists(&mut self, share: f32) {
        if (share - *self.in_lists.get_or_insert(share)).abs() > CHANGED_METHOD_MAX {
            self.in_lists = Some(share);
            self.learn_again(0);
        }
    }

    /// Notes the time that one sample took.
    pub(super) fn set_sample_cost(&mut self, took: Duration) {
        self.budget.set_cost(took);
    }

    /// Adds a query to a stream. Returns whether that has made the stream unfamiliar.
    fn follow(&mut self, stream: &mut Stream, traits: &Traits) -> bool {
        match stream {
            Stream::Familiar(id, drift) => {
                if let Some((kind, used_at)) = self.kinds.get_mut(id)
                    && !drift.add(&kind.profile, traits)
                {
                    kind.profile.add(traits);
                    *used_at = self.queries;
                    return false;
                }
                *stream = Stream::Unfamiliar(Profile::default());
                true
            }
            Stream::Unfamiliar(profile) => {
                profile.add(traits);
                if profile.queries() >= MATCHED_QUERIES {
                    *stream = Stream::Familiar(self.kind_like(profile), Drift::default());
                }
                false
            }
        }
    }

    /// The kind that is most like `profile`, or a new one if none is like it.
    fn kind_like(&mut self, profile: &Profile) -> KindId {
        let kinds = self.kinds.iter();
        let alike =
            kinds.filter_map(|(id, (kind, _))| Some((*id, kind.profile.shift_to(profile)?)));
        if let Some((id, _)) = alike.min_by(|a, b| a.1.total_cmp(&b.1)) {
            return id;
        }
        make_room(&mut self.kinds, KINDS_MAX, |(_, used_at)| *used_at);
        let id = KindId(self.queries);
        self.kinds
            .insert(id, (Kind::new(profile.clone()), self.queries));
        id
    }

    /// Notes the segment of a hit. Learning begins again when most hits are in new segments, because
    /// each index has its own calibration.
    fn note_segment(&mut self, segment: i64) {
        self.newest_segment = self.newest_segment.max(segment);
        let is_new = f32::from(segment > self.newest_measured);
        self.new_hits += (is_new - self.new_hits) / NEW_HITS_WINDOW;
        if self.new_hits > 0.5 {
            self.new_hits = 0.0;
            self.newest_measured = self.newest_segment;
            self.learn_again(KEPT_FOR_NEW_SEGMENTS);
        }
    }

    /// Has each kind forget all but its last `kept` samples.
    fn learn_again(&mut self, kept: usize) {
        for (kind, _) in self.kinds.values_mut() {
            kind.learn_again(kept);
            kind.fit(self.allowed);
        }
    }
}

/// Removes the least recently used entry of a map that has `len_max` entries.
fn make_room<K: Copy + Ord, V>(
    map: &mut BTreeMap<K, V>,
    len_max: usize,
    used_at: impl Fn(&V) -> u64,
) {
    if map.len() >= len_max
        && let Some((&oldest, _)) = map.iter().min_by_key(|(_, value)| used_at(value))
    {
        map.remove(&oldest);
    }
}

#[cfg(test)]
mod tests;
