//! Copies the files of manifests and imports: to a backup, the second bucket or a standby site.

use std::collections::HashSet;

use futures::{StreamExt, TryStreamExt, future::BoxFuture, stream};
use holdfast_types::Failure;

use crate::{Manifest, ObjectInfo};

/// How many objects are checked for existence at the destination concurrently.
const CHECKS: usize = 32;

/// Where objects are copied to.
pub trait Destination: Sync {
    /// Whether the destination has the object already, because a branch shares it or an earlier run
    /// was interrupted.
    fn has<'a>(&'a self, object: &'a ObjectInfo) -> BoxFuture<'a, Result<bool, Failure>>;

    /// Copies an object, and verifies it on the way. This is called for all objects that are
    /// lacking before the first of the futures is polled.
    fn copy<'a>(&'a self, object: &'a ObjectInfo) -> BoxFuture<'a, Result<(), Failure>>;
}

/// Copies those of the objects that a destination lacks, `concurrency` at a time. Returns whether
/// there were any.
///
/// # Errors
/// The destination's first error. Objects that were copied stay, for the next attempt.
pub async fn copy_lacking(
    objects: &[ObjectInfo],
    to: &dyn Destination,
    concurrency: usize,
) -> Result<bool, Failure> {
    let checks: Vec<_> = objects.iter().map(|object| to.has(object)).collect();
    let found: Vec<bool> = stream::iter(checks).buffered(CHECKS).try_collect().await?;
    let mut copies = Vec::new();
    for (object, _) in objects.iter().zip(&found).filter(|(_, has)| !**has) {
        copies.push(to.copy(object));
    }
    let copies = stream::iter(copies).buffer_unordered(concurrency);
    copies.try_collect::<()>().await?;
    Ok(found.contains(&false))
}

impl Manifest {
    /// Returns the manifest's objects that `previous` does not name.
    #[must_use]
    pub fn objects_since(&self, previous: Option<&Self>) -> Vec<ObjectInfo> {
        let present: HashSet<_> = previous.into_iter().flat_map(Self::paths).collect();
        let added = self.objects().filter(|it| !present.contains(&it.path));
        added.cloned().collect()
    }
}
