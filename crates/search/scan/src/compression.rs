//! Whether the new segments of a collection are compressed.

use holdfast_meta::CollectionMeta;
use holdfast_segment::Compression;

/// The compression of a segment that is written now.
#[must_use]
pub fn compression(meta: &CollectionMeta) -> Compression {
    if meta.is_compressed() {
        Compression::Auto
    } else {
        Compression::Off
    }
}
