//! Which searches share their samples, and what an effort means for their parameters.

use std::ops::Bound;

use holdfast_index::RecallTarget;
use holdfast_meta::property::{LOWER_EFFORT, Properties};
use holdfast_segment::{MaxSimParams, SearchParams, SearchSpec};
use holdfast_types::{CollectionId, FieldId, IndexId};
use xxhash_rust::xxh3::xxh3_64;

use super::curve::LEVELS;
use crate::read::{effort::usual_recall, view::View};

/// A search becomes about twice as wide if it may miss this many times fewer hits.
const MISSES_PER_LEVEL: f32 = 3.0;
/// The least recall target of a reference search.
const REFERENCE_RECALL_MIN: f32 = 0.98;
/// The share of the nearest rows that a reference search is expected to miss, at most. A sample can't see
/// those misses, so the measured recall is that much too high.
const REFERENCE_MISSES_MAX: f32 = 0.006;

/// The types of index whose effort can be lowered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum IndexType {
    #[default]
    Graph,
    Ivf,
}

/// The effort of a search. The same effort gives the same hits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Effort {
    /// The [level](super::curve), in eighths.
    eighths: i8,
    /// The type of index for which a level below 0 holds. The other gets the calibrated effort.
    pub(super) index: IndexType,
}

impl Effort {
    /// The least effort that has at least this level.
    pub(super) fn new(level: f32, index: IndexType) -> Self {
        let level = level.clamp(*LEVELS.start() as f32, *LEVELS.end() as f32);
        let eighths = (8.0 * level).ceil() as i8;
        let index = if eighths < 0 {
            index
        } else {
            IndexType::default()
        };
        Self { eighths, index }
    }

    pub(super) fn level(self) -> f32 {
        f32::from(self.eighths) / 8.0
    }
}

/// The searches that the metrics show together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Labels {
    pub(super) collection: CollectionId,
    pub(super) field: FieldId,
    pub(super) is_filtered: bool,
    /// Whether the searches set their effort themselves, as with `ef` or `nprobe`.
    pub(super) is_fixed: bool,
}

/// Searches that are measured together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Class {
    pub(super) labels: Labels,
    index: Option<IndexId>,
    /// A hash of the namespace or the partitions that are searched. 0 for all rows. A tenant's indexes have
    /// their own calibration, so queries that look alike may need very different efforts.
    tenant: u64,
    /// The bits of the recall target.
    target: u32,
    /// The base-2 logarithm of the number of hits.
    hits: u32,
    has_radius: bool,
    pub(super) is_max_sim: bool,
    /// Whether the effort may fall below the calibrated one.
    pub(super) may_lower: bool,
}

impl Class {
    /// The class of a search. `None` if it is exact, or its indexes have no recall target.
    pub(crate) fn of(view: &View, spec: &SearchSpec) -> Option<Self> {
        let meta = &*view.meta;
        let params = &spec.params;
        let is_max_sim = spec.metric.is_max_sim();
        let target = params
            .recall
            .or_else(|| is_max_sim.then(|| usual_recall(meta)));
        let target = target.filter(|_| !params.exact)?;
        let is_fixed = params.ef.or(params.nprobe).is_some()
            || (is_max_sim && params.max_sim != MaxSimParams::default());
        let is_allowed = meta.properties.switch(LOWER_EFFORT).unwrap_or(true);
        Some(Self {
            labels: Labels {
                collection: meta.id,
                field: spec.field,
                is_filtered: spec.filter.is_some(),
                is_fixed,
            },
            index: meta.indexes_on(spec.field).next().map(|index| index.id),
            tenant: tenant_of(view, spec),
            target: target.to_bits(),
            hits: spec.top_k.max(1).ilog2(),
            has_radius: spec.within.to != Bound::Unbounded,
            is_max_sim,
            // The default effort of `MAX_SIM` is not calibrated, so it has no caution to give up.
            may_lower: is_allowed && !is_fixed && !is_max_sim,
        })
    }

    pub(super) fn target(&self) -> f32 {
        f32::from_bits(self.target)
    }

    /// The least number of hits that the searches ask for.
    pub(super) fn hits_min(&self) -> usize {
        1 << self.hits
    }

    /// Whether the searches cover only a namespace or some partitions.
    pub(super) fn is_of_tenant(&self) -> bool {
        self.tenant != 0
    }

    /// Whether the queries of this class get efforts by their traits.
    pub(super) fn has_traits(&self) -> bool {
        !self.labels.is_fixed && !self.is_max_sim
    }

    /// Names a class [with traits](Self::has_traits) in the object store.
    pub(super) fn stable_hash(&self) -> u64 {
        let flags = [self.labels.is_filtered, self.has_radius, self.may_lower];
        let words = [
            self.labels.collection.0,
            self.labels.field.0,
            self.index.map_or(0, |it| it.0),
            self.tenant.cast_signed(),
            self.target.into(),
            self.hits.into(),
            flags.iter().fold(0, |bits, it| 2 * bits + i64::from(*it)),
        ];
        xxh3_64(words.map(i64::to_le_bytes).as_flattened())
    }

    /// The parameters of a search for `limit` hits with an effort. They replace one that was `asked` for.
    ///
    /// More than the calibrated effort is sent as a higher target or `ef`. That also widens what the
    /// effort does not: the margins of scans, and the choice of segments in a large shard.
    pub(super) fn params_at(
        &self,
        effort: Effort,
        asked: SearchParams,
        limit: usize,
    ) -> SearchParams {
        let level = effort.level();
        let mut params = SearchParams {
            ef: None,
            nprobe: None,
            max_sim: MaxSimParams::default(),
            ..asked
        };
        if level < 0.0 {
            match effort.index {
                IndexType::Graph => params.graph_effort = Some(level.exp2()),
                IndexType::Ivf => params.ivf_effort = Some(level.exp2()),
            }
        } else if !self.is_max_sim {
            params.recall = Some(self.recall_at(level));
        } else if level >= *LEVELS.end() as f32 {
            params.exact = true;
        } else if level > 0.0 {
            params.ef = Some((params.max_sim_neighbours(limit) as f32 * level.exp2()) as usize);
        }
        params
    }

    /// The level of the search with which answers that were found at `level` are compared. An exact
    /// search would read all vectors.
    pub(super) fn reference_level(&self, level: f32) -> i32 {
        // Classes whose effort may fall take many samples, and need cheaper ones.
        let margin_min = if self.may_lower { 2 } else { 4 };
        let fewer_misses = (1.0 - self.target()) / REFERENCE_MISSES_MAX;
        let margin = margin_min.max(fewer_misses.log(MISSES_PER_LEVEL).ceil() as i32);
        // The calibrated effort misses too much of some queries to be their reference.
        let mut levels = (level.ceil() as i32 + margin).max(1)..*LEVELS.end();
        let is_high = |level: &i32| self.recall_at(*level as f32) >= REFERENCE_RECALL_MIN;
        levels.find(is_high).unwrap_or(*LEVELS.end())
    }

    /// The target that indexes get at a level of 0 or more.
    fn recall_at(&self, level: f32) -> f32 {
        let target = self.target();
        if level <= 0.0 {
            target
        } else if level >= *LEVELS.end() as f32 {
            RecallTarget::SCAN.max(target)
        } else {
            1.0 - (1.0 - target) / correction(level)
        }
    }
}

fn tenant_of(view: &View, spec: &SearchSpec) -> u64 {
    if let Some(namespace) = &view.read.namespace {
        return xxh3_64(namespace.name().as_bytes());
    }
    // A filter that can't be applied fails the search itself.
    let narrowed = spec
        .filter
        .as_deref()
        .and_then(|it| view.narrowed(Some(it)).ok());
    let partitions = narrowed.as_ref().unwrap_or(&view.read).partitions.iter();
    let hashes = partitions
        .flat_map(|it| it.iter())
        .map(|it| xxh3_64(&it.0.to_le_bytes()));
    hashes.fold(0, u64::wrapping_add)
}

/// How many times fewer hits than the target allows indexes may miss at a level.
pub(super) fn correction(level: f32) -> f32 {
    MISSES_PER_LEVEL.powf(level.max(0.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lower_target_gets_a_reference_that_is_further_above_its_level() {
        // The target, the level of the answers, and that of their reference.
        let rows = [
            (0.98, 0.0, 2),
            (0.98, -4.0, 1),
            (0.95, -0.5, 2),
            (0.9, -0.5, 3),
            (0.9, -4.0, 2),
            (0.7, 0.0, 4),
            (0.7, 3.0, 6),
        ];
        for (target, level, expected) in rows {
            let class = Class {
                labels: Labels {
                    collection: CollectionId(1),
                    field: FieldId(1),
                    is_filtered: false,
                    is_fixed: false,
                },
                index: None,
                tenant: 0,
                target: f32::to_bits(target),
                hits: 3,
                has_radius: false,
                is_max_sim: false,
                may_lower: true,
            };
            assert_eq!(
                class.reference_level(level),
                expected,
                "{target} at {level}"
            );
        }
    }
}
