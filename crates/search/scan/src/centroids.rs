//! Reads the centroids of a segment that was placed by its vectors.

use holdfast_segment::SegmentCentroids;
use holdfast_storage::{ObjectInfo, Readers, Store};
use holdfast_types::Failure;

use crate::map_any_size;

/// Reads the Centroids file of a segment.
///
/// # Errors
/// The file is missing, damaged or unreachable.
pub async fn read_centroids(
    store: &Store,
    object: &ObjectInfo,
) -> Result<SegmentCentroids, Failure> {
    // The copy is verified, so it does not matter whether the mapping loses a page.
    let bytes = map_any_size(store, object, Readers::Checking)
        .await?
        .to_vec()
        .into();
    let centroids = SegmentCentroids::read(object.path.as_str(), &bytes)?;
    object.check(&bytes)?;
    Ok(centroids)
}
