//! How large the definition of a collection may be. It is one value of the store.

use holdfast_types::Failure;

use crate::{CollectionMeta, collection_to_bytes, store::MAX_VALUE_BYTES};

/// The maximum size to which clients may grow a definition. The rest of a value is left for what
/// the server adds: the load state, and the longer ids and names of a restore. So a full collection
/// can still be loaded, restored and dropped.
const DEFINITION_BYTES_MAX: usize = MAX_VALUE_BYTES - (64 << 10);

/// Refuses a definition that is above the limit, unless it is no larger than `old`.
pub(super) fn check_growth(
    old: Option<&CollectionMeta>,
    new: &CollectionMeta,
) -> Result<(), Failure> {
    let bytes = size(new);
    if bytes <= DEFINITION_BYTES_MAX || old.is_some_and(|old| bytes <= size(old)) {
        return Ok(());
    }
    Err(too_large(new, bytes, DEFINITION_BYTES_MAX))
}

/// The error that a definition would have this many bytes.
pub(super) fn too_large(meta: &CollectionMeta, bytes: usize, max: usize) -> Failure {
    Failure::invalid(format!(
        "the definition of collection {} would have {bytes} bytes with its {} aliases and {} partitions, and at most {max} are allowed: \
         drop some, or shorten descriptions, properties and parameters",
        meta.name,
        meta.aliases.len(),
        meta.partitions.len()
    ))
}

fn size(meta: &CollectionMeta) -> usize {
    let defined = CollectionMeta {
        load: None,
        ..meta.clone()
    };
    collection_to_bytes(&defined).len()
}
