//! What a node knows about a segment without opening it.

use holdfast_segment::SegmentCentroids;
use holdfast_storage::{Bounds, SegmentEntry, Store, StoredBounds};
use holdfast_types::{Failure, FileRole};
use tokio::sync::OnceCell;

/// The decrypted bounds and the centroids of a segment. Each is loaded when a read first needs it, and
/// shared by all views that list the segment.
#[derive(Debug, Default)]
pub(crate) struct Outline {
    bounds: OnceCell<Box<Bounds>>,
    centroids: OnceCell<Box<SegmentCentroids>>,
}

impl Outline {
    /// The segment's bounds, unless they must be [decrypted](Self::decrypt_bounds) first.
    pub(crate) fn bounds<'a>(&'a self, entry: &'a SegmentEntry) -> Option<&'a Bounds> {
        match &entry.bounds {
            StoredBounds::Plain(bounds) => Some(bounds),
            StoredBounds::Encrypted(_) => self.bounds.get().map(|bounds| &**bounds),
        }
    }

    pub(crate) async fn decrypt_bounds(
        &self,
        store: &Store,
        entry: &SegmentEntry,
    ) -> Result<&Bounds, Failure> {
        let decrypt = async { Ok::<_, Failure>(Box::new(store.bounds(entry).await?.into_owned())) };
        Ok(&**self.bounds.get_or_try_init(|| decrypt).await?)
    }

    /// The segment's centroids, if they are [loaded](Self::load_centroids).
    pub(crate) fn centroids(&self) -> Option<&SegmentCentroids> {
        self.centroids.get().map(|centroids| &**centroids)
    }

    pub(crate) async fn load_centroids(
        &self,
        store: &Store,
        entry: &SegmentEntry,
    ) -> Result<(), Failure> {
        if let Some(file) = entry.file(FileRole::Centroids) {
            let read = async {
                holdfast_scan::read_centroids(store, &file.object)
                    .await
                    .map(Box::new)
            };
            self.centroids.get_or_try_init(|| read).await?;
        }
        Ok(())
    }
}
