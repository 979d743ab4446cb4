//! Measures what the objects of shards are kept for.

use std::collections::HashMap;

use holdfast_types::{Code, Coded, Timestamp};

use super::{Collector, Now};
use crate::{Manifest, ObjectPath, manifests::LoadError, space::Usage};

impl Collector {
    /// Measures the objects of shards by purpose. `window` maps each object that a base needs to
    /// its size and the timestamp of the last such base; objects that also serve another purpose
    /// are removed from it. For a bucket, sizes that no manifest records come from the last pass.
    ///
    /// # Errors
    /// A store is unreachable.
    pub async fn measure(
        &mut self,
        now: Now,
        backups: &[ObjectPath],
        window: &mut HashMap<ObjectPath, (u64, Timestamp)>,
    ) -> Result<Usage, LoadError> {
        if self.sizes.is_none() || self.manifests.store().is_local() {
            let listed = self.list(now).await?;
            self.sizes = Some(listed.into_iter().map(|it| (it.path, it.size)).collect());
        }
        let mut left = self.sizes.clone().unwrap_or_default();
        let mut usage = Usage::default();
        let mut live = HashMap::new();
        for (shard, newest) in self.manifests.pointers().await? {
            match self.manifests.manifest(&newest).await {
                Ok(manifest) => {
                    let (bytes, rows) = usage.collections.entry(shard.collection).or_default();
                    *bytes += manifest.objects().map(|it| it.size).sum::<u64>();
                    *rows += manifest
                        .segments
                        .iter()
                        .map(|it| it.live_rows())
                        .sum::<u64>();
                    let objects = manifest.objects().chain([&newest]);
                    // Branches share files.
                    let own = objects.filter(|it| live.insert(it.path.clone(), it.size).is_none());
                    usage.dead_rows += dead_share(&manifest, own.map(|it| it.size).sum());
                }
                // Nothing of such a shard is collected.
                Err(error) if error.code() == Code::Corrupt => {
                    live.extend(left.extract_if(|path, _| path.name().shard() == Some(shard)));
                }
                Err(error) => return Err(error),
            }
        }
        usage.live = live.values().sum::<u64>().saturating_sub(usage.dead_rows);
        left.retain(|path, _| !live.contains_key(path));
        window.retain(|path, _| !live.contains_key(path));
        for path in backups {
            let in_window = window.remove(path).map(|(size, _)| size);
            usage.backups += left.remove(path).or(in_window).unwrap_or(0);
        }
        usage.window = window.values().map(|(size, _)| size).sum();
        for (path, size) in left.iter().filter(|(path, _)| !window.contains_key(*path)) {
            if self.window.need(path) {
                usage.window += size;
            } else {
                usage.garbage += size;
            }
        }
        Ok(usage)
    }
}

/// Estimates how many of `bytes` belong to dead rows, assuming that rows have equal size and each
/// pending delete hits one row.
fn dead_share(manifest: &Manifest, bytes: u64) -> u64 {
    let rows: u64 = manifest.segments.iter().map(|it| it.rows).sum();
    let pending: u64 = manifest.delete_logs.iter().map(|it| it.count).sum();
    // Segments that are newer than all delete logs keep their rows.
    let last = manifest.delete_logs.last().map(|it| it.last_lsn);
    let older = manifest
        .segments
        .iter()
        .filter(|it| Some(it.deletes_lsn) < last);
    let deleted: u64 = manifest.segments.iter().map(|it| it.deleted_rows).sum();
    let dead = deleted + pending.min(older.map(|it| it.live_rows()).sum());
    (u128::from(bytes) * u128::from(dead) / u128::from(rows.max(1))) as u64
}
