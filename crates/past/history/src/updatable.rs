//! Which fields an update may change without writing the whole row.

use holdfast_meta::CollectionMeta;
use holdfast_segment::updates::can_be_updated;
use holdfast_types::FieldSchema;

/// Whether the log may have updates of a field. Nothing that decides when a row expires has any: a
/// merge would drop the row by its old value while the update is not flushed.
#[must_use]
pub fn takes_updates(meta: &CollectionMeta, field: &FieldSchema) -> bool {
    can_be_updated(&meta.schema, field)
        && meta.ttl().is_none()
        && meta.ttl_field().is_none_or(|ttl| ttl.id != field.id)
}
