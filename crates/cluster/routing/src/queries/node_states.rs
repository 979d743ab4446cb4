//! What query-nodes last reported about a collection: which versions they serve, and whether they
//! have opened their segments.
//!
//! These reports let a read go straight to nodes that are ready. When nodes join or leave, reads
//! keep the old placement until all current nodes have opened their new segments.
//!
//! No clock is read here: the time is an argument.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use holdfast_members::Member;
use holdfast_node_api::{placement::Placement, query_node::LoadProgress};
use holdfast_types::ManifestVersion;
use tokio::time::Instant;

use super::segment_lists::SegmentLists;

/// How long a node's report of its versions is used. Less than the time for which it keeps serving
/// replaced versions.
const REPORT_VALID_MAX: Duration = Duration::from_secs(2);
/// How far a node may lag before reads stop using its version: the time from the first version that
/// it lacks to the newest version.
const BEHIND_MAX: Duration = Duration::from_secs(60);
/// For this long after a version was refused, only the newest one is read.
const NEWEST_ONLY_FOR: Duration = Duration::from_secs(2);
/// The time within which every node learns of a membership change.
const MEMBERS_KNOWN_AFTER: Duration = Duration::from_secs(2);
/// After this time, reads switch to a new placement even if some nodes are not ready.
const READY_MAX: Duration = Duration::from_secs(600);

/// What one node reported.
#[derive(Clone, Debug, Default)]
struct NodeState {
    /// The manifest version that the node serves for each shard, and the time of that report.
    versions: Option<(Vec<ManifestVersion>, Instant)>,
    /// When the node reported that all its segments are open; `None` if its last report said
    /// otherwise.
    ready: Option<Instant>,
    /// The node's incarnation when it last had all its segments open.
    warm: Option<u64>,
}

/// The placement that reads currently use, and its pending replacement.
#[derive(Clone, Debug)]
struct CurrentPlacement {
    placement: Placement,
    /// The placement that should replace the current one, and since when it has been pending.
    wanted: Option<(Placement, Instant)>,
}

/// What all nodes reported about one collection.
#[derive(Debug)]
pub(crate) struct NodeStates {
    /// When the collection was last read.
    pub(crate) last_read: Instant,
    pub(super) lists: SegmentLists,
    nodes: BTreeMap<Arc<str>, NodeState>,
    /// For each shard, its latest versions in ascending order, each with the time when the first
    /// node served it. Only versions at which reads may still wait for slower nodes are kept.
    newest: Vec<VecDeque<(ManifestVersion, Instant)>>,
    /// For each shard, the oldest version that may be read. It is raised to the newest version when
    /// a node refuses a version.
    version_min: Vec<ManifestVersion>,
    /// When a version was last refused.
    refused: Option<Instant>,
    current: Option<CurrentPlacement>,
}

impl NodeStates {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            last_read: now,
            lists: SegmentLists::default(),
            nodes: BTreeMap::new(),
            newest: Vec::new(),
            version_min: Vec::new(),
            refused: None,
            current: None,
        }
    }

    /// Records the manifest versions that a node serves.
    pub(crate) fn set_versions(
        &mut self,
        node: &Arc<str>,
        versions: Vec<ManifestVersion>,
        now: Instant,
    ) {
        self.newest.resize_with(versions.len(), VecDeque::new);
        for (newest, version) in self.newest.iter_mut().zip(&versions) {
            if newest.back().is_none_or(|(known, _)| known < version) {
                newest.push_back((*version, now));
            }
            while !is_waited_at(newest, newest[0].0) {
                newest.pop_front();
            }
        }
        let state = self.nodes.entry(Arc::clone(node)).or_default();
        state.versions = Some((versions, now));
    }

    /// Records how many of its segments a node has open.
    pub(crate) fn set_progress(&mut self, node: &Member, progress: LoadProgress, now: Instant) {
        let state = self.nodes.entry(Arc::clone(&node.node)).or_default();
        state.ready = (progress.loaded >= progress.total).then_some(now);
        if state.ready.is_some() {
            state.warm = Some(node.incarnation);
        }
    }

    /// Records that a node refused a version that it had reported.
    pub(crate) fn version_refused(&mut self, now: Instant) {
        self.refused = Some(now);
        self.require_newest();
        for state in self.nodes.values_mut() {
            state.versions = None;
        }
    }

    /// From here on, nothing older than the newest known versions is read.
    pub(crate) fn require_newest(&mut self) {
        let newest = self.newest.iter();
        let newest = newest.map(|of| of.back().map_or(ManifestVersion(0), |(newest, _)| *newest));
        self.version_min = newest.collect();
    }

    /// Whether a version was refused recently.
    pub(crate) fn was_refused_recently(&self, now: Instant) -> bool {
        self.refused.is_some_and(|at| now - at < NEWEST_ONLY_FOR)
    }

    /// Chooses the manifest version to read for each shard: the oldest that a node serves and that
    /// is not below `at_least`. Nodes keep a version while it is read, so no node has to open
    /// anything.
    ///
    /// Versions that lag too far are skipped. If that leaves only the newest, a lagging node opens
    /// it on demand. Returns `None` if no node is known to serve a version that is new enough.
    pub(crate) fn choose_versions(
        &self,
        at_least: &[ManifestVersion],
        now: Instant,
    ) -> Option<Vec<ManifestVersion>> {
        let known: Vec<&Vec<ManifestVersion>> = self
            .nodes
            .values()
            .filter_map(|state| state.versions.as_ref())
            .filter(|(versions, at)| {
                now - *at < REPORT_VALID_MAX && versions.len() == at_least.len()
            })
            .map(|(versions, _)| versions)
            .collect();
        let served = |(shard, least): (usize, &ManifestVersion)| {
            let newest = self.newest.get(shard)?;
            let least = self
                .version_min
                .get(shard)
                .map_or(least, |minimum| least.max(minimum));
            let versions = known.iter().map(|versions| versions[shard]);
            let versions = versions.filter(|version| version >= least);
            let waited_at = versions
                .clone()
                .filter(|version| is_waited_at(newest, *version));
            waited_at.min().or_else(|| versions.max())
        };
        at_least.iter().enumerate().map(served).collect()
    }

    /// Returns the placement for a read. `wanted` replaces the current placement once its nodes are
    /// ready.
    pub(crate) fn placement(
        &mut self,
        members: &[Member],
        wanted: Placement,
        now: Instant,
    ) -> Placement {
        let Some(current) = &mut self.current else {
            self.current = Some(CurrentPlacement {
                placement: wanted.clone(),
                wanted: None,
            });
            return wanted;
        };
        if current.placement == wanted {
            current.wanted = None;
            return wanted;
        }
        let since = match &current.wanted {
            Some((before, since)) if *before == wanted => *since,
            _ => {
                current.wanted = Some((wanted.clone(), now));
                now
            }
        };
        let present: BTreeSet<&Arc<str>> = members.iter().map(|m| &m.node).collect();
        let candidates = &current.placement.candidates;
        let missing = candidates
            .iter()
            .filter(|candidate| !present.contains(&candidate.node));
        let ready = |node: &Arc<str>| {
            let ready = self.nodes.get(node).and_then(|state| state.ready);
            ready.is_some_and(|at| at >= since + MEMBERS_KNOWN_AFTER)
        };
        // If as many nodes are missing as there are copies, and more than one, some segments may be
        // open nowhere.
        if missing.count() >= current.placement.copies.max(2)
            || wanted
                .candidates
                .iter()
                .all(|candidate| ready(&candidate.node))
            || now - since >= READY_MAX
        {
            *current = CurrentPlacement {
                placement: wanted.clone(),
                wanted: None,
            };
            return wanted;
        }
        current.placement.clone()
    }

    /// The placement by which the last read was divided.
    pub(crate) fn current(&self) -> Option<&Placement> {
        self.current.as_ref().map(|current| &current.placement)
    }

    /// Whether a node has restarted and has not opened its segments yet.
    pub(crate) fn is_cold(&self, node: &Member) -> bool {
        let warm = self.nodes.get(&node.node).and_then(|state| state.warm);
        warm.is_some_and(|incarnation| incarnation != node.incarnation)
    }
}

/// Whether reads still use this version, for the sake of nodes that have no newer one.
fn is_waited_at(newest: &VecDeque<(ManifestVersion, Instant)>, version: ManifestVersion) -> bool {
    let mut after = newest.iter().filter(|(newer, _)| *newer > version);
    after.next().is_none_or(|(_, replaced)| {
        let last = newest.back().map_or(*replaced, |(_, at)| *at);
        last - *replaced < BEHIND_MAX
    })
}

#[cfg(test)]
mod tests {
    use holdfast_members::{MemberRole, placement};
    use holdfast_meta::{LoadSpec, ResourceGroups};

    use super::*;

    const READY: LoadProgress = LoadProgress {
        loaded: 3,
        total: 3,
    };
    const BEHIND: LoadProgress = LoadProgress {
        loaded: 2,
        total: 3,
    };

    fn member(node: &str, incarnation: u64) -> Member {
        Member {
            node: node.into(),
            incarnation,
            zone: "z".into(),
            roles: vec![MemberRole::QueryNode],
            address: node.into(),
            public_address: "".into(),
            http_address: "".into(),
            weight: 1.0,
            leaving: false,
            connectivity: None,
            version: "".into(),
            memory_budget: 0,
            format_level: holdfast_meta::FormatLevel::NEWEST.number(),
        }
    }

    fn names(placement: &Placement) -> Vec<&str> {
        placement
            .candidates
            .iter()
            .map(|candidate| &*candidate.node)
            .collect()
    }

    #[tokio::test(start_paused = true)]
    async fn reads_use_the_oldest_version_that_is_new_enough() {
        let now = Instant::now();
        let mut states = NodeStates::new(now);
        let v = |versions: &[u64]| {
            versions
                .iter()
                .map(|v| ManifestVersion(*v))
                .collect::<Vec<_>>()
        };
        assert_eq!(states.choose_versions(&v(&[0, 0]), now), None);
        states.set_versions(&"a".into(), v(&[4, 9]), now);
        states.set_versions(&"b".into(), v(&[5, 8]), now);
        assert_eq!(states.choose_versions(&v(&[0, 0]), now), Some(v(&[4, 8])));
        assert_eq!(states.choose_versions(&v(&[5, 8]), now), Some(v(&[5, 8])));
        assert_eq!(states.choose_versions(&v(&[6, 8]), now), None);
        assert_eq!(
            states.choose_versions(&v(&[0, 0]), now + REPORT_VALID_MAX),
            None
        );
        states.version_refused(now);
        assert_eq!(states.choose_versions(&v(&[0, 0]), now), None);
        assert!(
            states.was_refused_recently(now) && !states.was_refused_recently(now + NEWEST_ONLY_FOR)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn reads_wait_for_a_slow_node_unless_it_falls_far_behind() {
        let now = Instant::now();
        let mut states = NodeStates::new(now);
        let any = [ManifestVersion(0)];
        let serves = |states: &mut NodeStates, node: &str, version, at| {
            states.set_versions(&node.into(), vec![ManifestVersion(version)], at);
            states.choose_versions(&any, at).unwrap()[0].0
        };
        assert_eq!(serves(&mut states, "slow", 5, now), 5);
        assert_eq!(serves(&mut states, "quick", 6, now), 5);
        // As when the object store does not answer: there is nothing newer.
        let later = now + 60 * BEHIND_MAX;
        assert_eq!(serves(&mut states, "quick", 6, later), 6);
        assert_eq!(serves(&mut states, "slow", 5, later), 5);
        assert_eq!(serves(&mut states, "quick", 7, later), 7);
        assert_eq!(serves(&mut states, "slow", 5, later), 7);
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_version_is_not_read_again() {
        let now = Instant::now();
        let mut states = NodeStates::new(now);
        let any = [ManifestVersion(0)];
        let mut serves = |node: &str, version| {
            states.set_versions(&node.into(), vec![ManifestVersion(version)], now);
            let versions = states.choose_versions(&any, now);
            if version == 6 {
                states.version_refused(now);
            }
            versions
        };
        assert_eq!(serves("slow", 5), Some(vec![ManifestVersion(5)]));
        assert_eq!(serves("quick", 6), Some(vec![ManifestVersion(5)]));
        assert_eq!(serves("slow", 5), None);
        assert_eq!(serves("quick", 7), Some(vec![ManifestVersion(7)]));
    }

    fn divide(
        states: &mut NodeStates,
        members: &[Member],
        replicas: u32,
        now: Instant,
    ) -> Placement {
        let load = LoadSpec::whole(replicas);
        let wanted = placement(members, &ResourceGroups::default(), Some(&load));
        states.placement(members, wanted, now)
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_joins_is_asked_once_all_are_ready() {
        let now = Instant::now();
        let mut states = NodeStates::new(now);
        let a = member("a", 1);
        let b = member("b", 1);
        let both = [a.clone(), b.clone()];
        let division = divide(&mut states, std::slice::from_ref(&a), 1, now);
        assert_eq!(names(&division), ["a"]);
        assert_eq!(names(&divide(&mut states, &both, 1, now)), ["a"]);
        let later = now + MEMBERS_KNOWN_AFTER;
        states.set_progress(&a, READY, later);
        states.set_progress(&b, BEHIND, later);
        assert_eq!(names(&divide(&mut states, &both, 1, later)), ["a"]);
        states.set_progress(&b, READY, later);
        assert_eq!(names(&divide(&mut states, &both, 1, later)), ["a", "b"]);
    }

    #[tokio::test(start_paused = true)]
    async fn one_missing_node_is_kept_in_the_division_and_two_are_not() {
        let now = Instant::now();
        let mut states = NodeStates::new(now);
        let all = [member("a", 1), member("b", 1), member("c", 1)];
        divide(&mut states, &all, 2, now);
        let division = divide(&mut states, &all[..2], 2, now);
        assert_eq!(names(&division), ["a", "b", "c"]);
        assert_eq!(names(&divide(&mut states, &all[..1], 2, now)), ["a"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_restarted_node_is_cold_until_it_is_ready() {
        let now = Instant::now();
        let mut states = NodeStates::new(now);
        assert!(!states.is_cold(&member("a", 1)));
        states.set_progress(&member("a", 1), READY, now);
        states.set_progress(&member("a", 1), BEHIND, now);
        assert!(!states.is_cold(&member("a", 1)), "it got more to open");
        assert!(states.is_cold(&member("a", 2)));
        states.set_progress(&member("a", 2), READY, now);
        assert!(!states.is_cold(&member("a", 2)));
    }
}
