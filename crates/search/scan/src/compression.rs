//! Whether the new segments of a collection are compressed.

use holdfast_meta::{CatalogSnapshot, CollectionMeta, FormatLevel};
use holdfast_segment::Compression;

/// The compression of a segment that is written now. The previous release can't read compressed
/// files, so they wait for their format level.
#[must_use]
pub fn compression(catalog: &CatalogSnapshot, meta: &CollectionMeta) -> Compression {
    if catalog.format_level() >= FormatLevel::V6 && meta.is_compressed() {
        Compression::Auto
    } else {
        Compression::Off
    }
}
