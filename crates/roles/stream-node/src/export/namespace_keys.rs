//! Finds the keys that an export of the present would have in one namespace, and writes nothing.

use std::sync::Arc;

use holdfast_scan::ChangesAt;
use holdfast_types::{Failure, ManifestVersion, Namespace, Pk, PkList, Timestamp};

use crate::{flush::Flusher, shard::Shard};

/// Stored keys, up to a size.
pub(crate) struct FoundKeys {
    keys: Vec<Box<str>>,
    /// How many more bytes, as [`PkList::bytes`] counts them, may be found.
    bytes_left: u64,
    /// Whether a key was left out for lack of room.
    pub(crate) is_cut: bool,
}

impl FoundKeys {
    pub(crate) fn up_to(bytes: u64) -> Self {
        Self {
            keys: Vec::new(),
            bytes_left: bytes,
            is_cut: false,
        }
    }

    /// Takes the keys that were found since the last call. `None` if there are none.
    pub(crate) fn take(&mut self) -> Option<PkList> {
        (!self.keys.is_empty()).then(|| PkList::Str(std::mem::take(&mut self.keys)))
    }

    fn with(mut self, keys: impl Iterator<Item = Pk>) -> Self {
        for key in keys {
            if self.bytes_left == 0 {
                self.is_cut = true;
                break;
            }
            if let Pk::Str(text) = key {
                let bytes = (size_of::<Box<str>>() + text.len()) as u64;
                self.bytes_left = self.bytes_left.saturating_sub(bytes);
                self.keys.push(text);
            }
        }
        self
    }
}

impl Flusher {
    /// Adds the keys of a namespace's rows in a shard to `found`. Expired rows count too, because a
    /// longer time to live would bring them back.
    pub(crate) async fn keys_of_namespace(
        &self,
        shard: &Shard,
        namespace: &Namespace,
        mut found: FoundKeys,
    ) -> Result<FoundKeys, Failure> {
        self.learn_current(shard).await?;
        let unflushed = shard.unflushed_at(Timestamp::MAX)?;
        let pool = &self.channel.node.components.pool;
        let segments = unflushed.segments.clone();
        let wanted = namespace.clone();
        let in_memory = pool.run(move || {
            for segment in segments {
                if segment.in_namespace(&wanted).is_none() {
                    continue;
                }
                let chunks = segment.rows.keys_and_timestamps()?;
                let keys = chunks.iter().flat_map(|(keys, _)| keys.iter());
                let mut live: Vec<Pk> = keys
                    .filter(|key| wanted.contains(key) && segment.rows.contains(key))
                    .collect();
                // A key that was written again has several rows.
                live.sort_unstable();
                live.dedup();
                found = found.with(live.into_iter());
            }
            Ok::<_, Failure>(found)
        });
        let mut found = in_memory.await??;
        if unflushed.version == ManifestVersion(0) {
            return Ok(found);
        }

        let base = self.manifests().load(shard.id, unflushed.version).await?;
        let truncated = unflushed.truncated.max(base.truncated).unwrap_or_default();
        let deletes = self
            .deletes_since(&base, &unflushed, truncated, Timestamp::MAX)
            .await?;
        let all = deletes.all.clone();
        let wanted = namespace.clone();
        let relevant = pool.run(move || in_namespace(&all, &wanted)).await?;
        for entry in base.active_segments() {
            let bounds = self.store().bounds(entry).await?;
            if !found.is_cut && namespace.overlaps(&bounds.pk_min, &bounds.pk_max) {
                let finding =
                    relevant.live_keys(self.store(), pool, entry, namespace, move |keys| {
                        found.with(keys)
                    });
                found = finding.await?;
            }
        }
        Ok(found)
    }
}

/// The deletes of one namespace. Without any, the columns of a segment need not be read.
fn in_namespace(deletes: &ChangesAt, namespace: &Namespace) -> ChangesAt {
    let mut kept = Vec::new();
    for (ts, keys) in deletes.keys.iter() {
        let keys: PkList = keys.iter().filter(|key| namespace.contains(key)).collect();
        if !keys.is_empty() {
            kept.push((*ts, keys));
        }
    }
    ChangesAt {
        keys: Arc::new(kept),
        updates: Arc::default(),
        ..*deletes
    }
}
