//! What the services below the scrub ask of it. They get it as an argument, and never keep it.

use async_trait::async_trait;
use holdfast_types::CollectionId;

/// Repairs damage at once, for a caller that can't wait for the next scrub.
#[async_trait]
pub(crate) trait Repairs: Sync {
    /// Scrubs one collection. Returns whether anything was repaired.
    async fn repair_collection(&self, id: CollectionId) -> bool;

    /// Reports a missing oldest base, and puts it back if automatic repairs are on.
    async fn repair_oldest_base(&self);
}
