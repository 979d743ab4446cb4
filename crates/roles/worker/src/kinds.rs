//! Chooses the index kinds that a job builds, by giving it an adjusted copy of the collection's
//! definition, and decides whether a graph of `AUTOINDEX` replaces a segment's IVF lists.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_index::{HnswEffort, HnswIndex, RecallTarget};
use holdfast_meta::{CollectionMeta, IndexKind, IndexMeta};
use holdfast_storage::{IndexEntry, SegmentEntry};
use holdfast_types::{Failure, IndexId};

/// The search by which a new graph is judged. Its target is below the default, because a graph that
/// such searches walk gets faster still when it is refined.
const TRIAL: RecallTarget = RecallTarget::new(0.95, 10);

/// Returns the collection's definition with `index` set to the kind that the coordinator asks for.
pub(crate) fn of_build(
    mut meta: Arc<CollectionMeta>,
    index: IndexId,
    kind: Option<IndexKind>,
) -> Arc<CollectionMeta> {
    if let Some(kind) = kind
        && let Some(at) = meta
            .indexes
            .iter()
            .position(|it| it.id == index && it.kind != kind)
    {
        let changed = meta.indexes[at].with_kind(kind);
        Arc::make_mut(&mut meta).indexes[at] = changed;
    }
    meta
}

/// If `AUTOINDEX` builds a graph to replace a segment's first lists, returns the entry that the segment
/// gets if the graph does not pay: the same file, under a label that ends further attempts.
pub(crate) fn lists_to_keep(
    meta: &CollectionMeta,
    index: IndexId,
    segment: &SegmentEntry,
) -> Option<IndexEntry> {
    let definition = meta.indexes.iter().find(|it| it.id == index)?;
    let file = segment.indexes.iter().find(|it| it.index == index)?;
    let is_attempt = definition.is_automatic()
        && matches!(definition.kind, IndexKind::Hnsw { .. })
        && file.kind == definition.label_of(&IndexKind::AUTO_LISTS);
    is_attempt.then(|| IndexEntry {
        kind: definition.label_of(&IndexKind::AUTO_KEPT_LISTS),
        ..file.clone()
    })
}

/// Whether searches would walk a graph that was just built. Otherwise they would scan all its rows, which
/// IVF lists do better.
pub(crate) fn graph_pays(file: Bytes) -> Result<bool, Failure> {
    let graph = HnswIndex::open(file)
        .map_err(|damage| Failure::internal(format!("a new graph can't be opened: {damage}")))?;
    let choice = graph.choose(TRIAL.limit, HnswEffort::Recall(TRIAL), None);
    Ok(choice.method.is_walk())
}

/// Returns the collection's definition for a merge. `AUTOINDEX` gets IVF lists or a refined graph if most
/// source rows have that, and otherwise an ordinary graph. The coordinator chooses again if the new
/// segment lasts.
pub(crate) fn of_merge(
    meta: &Arc<CollectionMeta>,
    sources: &[SegmentEntry],
) -> Arc<CollectionMeta> {
    let all: u64 = sources.iter().map(SegmentEntry::live_rows).sum();
    // With lists in the definition, a merge may be too large for a graph.
    let is_open = |it: &&IndexMeta| it.is_automatic() && it.kind != IndexKind::AUTO_LISTS;
    let mut chosen = Arc::clone(meta);
    for index in meta.indexes.iter().filter(is_open) {
        let most_have = |is_wanted: fn(&IndexKind) -> bool| {
            let is_wanted = |file: &IndexEntry| {
                file.index == index.id
                    && index
                        .kind_of_file(&file.kind)
                        .is_ok_and(|it| is_wanted(&it))
            };
            let having = sources.iter().filter(|it| it.indexes.iter().any(is_wanted));
            having.map(SegmentEntry::live_rows).sum::<u64>() > all / 2
        };
        let kind = if most_have(|kind| matches!(kind, IndexKind::Ivf { .. })) {
            IndexKind::AUTO_LISTS
        } else if most_have(|kind| *kind == IndexKind::AUTO_DERIVED) {
            IndexKind::AUTO_DERIVED
        } else if most_have(|kind| kind.has_links_for(&IndexKind::AUTO_DENSE)) {
            IndexKind::AUTO_DENSE
        } else {
            IndexKind::AUTO_COMPACT
        };
        chosen = of_build(chosen, index.id, Some(kind));
    }
    chosen
}
