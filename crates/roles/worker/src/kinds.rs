//! Chooses the index kinds that a job builds, by giving it an adjusted copy of the collection's
//! definition.

use std::sync::Arc;

use holdfast_meta::{CollectionMeta, IndexKind, IndexMeta};
use holdfast_storage::SegmentEntry;
use holdfast_types::IndexId;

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

/// Returns the collection's definition for a merge. `AUTOINDEX` gets IVF lists if most source rows
/// have them, and otherwise a compact graph. The coordinator chooses again if the new segment
/// lasts.
pub(crate) fn of_merge(
    meta: &Arc<CollectionMeta>,
    sources: &[SegmentEntry],
) -> Arc<CollectionMeta> {
    let all: u64 = sources.iter().map(SegmentEntry::live_rows).sum();
    // With lists in the definition, a merge may be too large for a graph.
    let is_open = |it: &&IndexMeta| it.is_automatic() && it.kind != IndexKind::AUTO_LISTS;
    let mut chosen = Arc::clone(meta);
    for index in meta.indexes.iter().filter(is_open) {
        let label = index.label_of(&IndexKind::AUTO_LISTS);
        let has_lists = |it: &&SegmentEntry| {
            it.indexes
                .iter()
                .any(|file| file.index == index.id && file.kind == label)
        };
        let in_lists: u64 = sources
            .iter()
            .filter(has_lists)
            .map(SegmentEntry::live_rows)
            .sum();
        let kind = if in_lists > all / 2 {
            IndexKind::AUTO_LISTS
        } else {
            IndexKind::AUTO_COMPACT
        };
        chosen = of_build(chosen, index.id, Some(kind));
    }
    chosen
}
