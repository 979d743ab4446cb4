//! Tells which keys are in a partition from memory and from the Keys files, for a delete in a partition
//! that no query-node serves.
//!
//! A key has one live row at most, its newest. A Keys file has no timestamps, so the ranges of the
//! segments' timestamps say which of several rows that is.

use std::sync::Arc;

use holdfast_storage::SegmentEntry;
use holdfast_types::{Code, Failure, ManifestVersion, PartitionId, Pk, PkList, Timestamp};

use super::{Flusher, deletes::keys_object};
use crate::shard::Shard;

/// The earliest and the latest timestamp that the newest of some rows can have. `None` without rows.
type Newest = Option<(Timestamp, Timestamp)>;

/// The flushed rows of a key.
#[derive(Clone, Copy, Default)]
struct Flushed {
    inside: Newest,
    outside: Newest,
}

impl Flushed {
    fn add(&mut self, is_inside: bool, (min_ts, max_ts): (Timestamp, Timestamp)) {
        let newest = if is_inside {
            &mut self.inside
        } else {
            &mut self.outside
        };
        let (from, to) = newest.unwrap_or((min_ts, max_ts));
        *newest = Some((from.max(min_ts), to.max(max_ts)));
    }

    /// Whether the newest row is in the partition. `None` if the ranges overlap.
    fn is_inside(self) -> Option<bool> {
        match (self.inside, self.outside) {
            (None, _) => Some(false),
            (Some(_), None) => Some(true),
            (Some((from, _)), Some((_, to))) if from > to => Some(true),
            (Some((_, to)), Some((from, _))) => (from > to).then_some(false),
        }
    }
}

impl Flusher {
    /// Returns the keys whose newest row in the shard is in `partition`.
    pub(crate) async fn keys_in(
        &self,
        shard: &Shard,
        partition: PartitionId,
        keys: &Arc<PkList>,
    ) -> Result<Vec<Pk>, Failure> {
        if let Some(current) = self.manifests().current(shard.id).await? {
            self.learn(shard, current.version).await?;
        }
        let unflushed = shard.unflushed_at(Timestamp::MAX)?;
        let pool = &self.channel.node.components.pool;
        let keys = Arc::clone(keys);
        let segments = unflushed.segments;
        let in_memory = pool.run(move || {
            let mut found = Vec::new();
            let mut others = Vec::new();
            for key in keys.iter() {
                match segments.iter().find(|segment| segment.rows.contains(&key)) {
                    Some(segment) if segment.partition == partition => found.push(key),
                    Some(_) => {}
                    None => others.push(key),
                }
            }
            others.sort_unstable();
            (found, Arc::new(others))
        });
        let (mut found, others) = in_memory.await?;
        if unflushed.version == ManifestVersion(0) {
            return Ok(found);
        }
        let manifest = self.manifests().load(shard.id, unflushed.version).await?;
        let mut flushed = vec![Flushed::default(); others.len()];
        for segment in manifest.active_segments() {
            for at in self.positions_in(segment, &others).await? {
                let is_inside = segment.partition == partition;
                flushed[at].add(is_inside, (segment.min_ts, segment.max_ts));
            }
        }
        for (key, rows) in others.iter().zip(flushed) {
            let is_inside = rows.is_inside().ok_or_else(|| {
                let problem = format!(
                    "partition not loaded: key {key} was written to several partitions, so load this one first, or delete the key without naming a partition"
                );
                Failure::new(Code::PartitionNotLoaded, problem)
            })?;
            if is_inside {
                found.push(key.clone());
            }
        }
        Ok(found)
    }

    /// Returns the indexes into the sorted `keys` of those that the segment contains.
    async fn positions_in(
        &self,
        segment: &SegmentEntry,
        keys: &Arc<Vec<Pk>>,
    ) -> Result<Vec<usize>, Failure> {
        let bounds = self.store().bounds(segment).await?;
        let within = keys.partition_point(|key| *key < bounds.pk_min)
            ..keys.partition_point(|key| *key <= bounds.pk_max);
        if within.is_empty() {
            return Ok(Vec::new());
        }
        let file = self.open_keys(keys_object(segment)?).await?;
        let keys = Arc::clone(keys);
        let finding = self.channel.node.components.pool.run(move || {
            let mut positions = Vec::new();
            file.find(within.map(|at| (at, &keys[at])), |at| positions.push(at))?;
            Ok::<_, Failure>(positions)
        });
        finding.await?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ranges_of_timestamps_decide_unless_they_overlap() {
        for (segments, expect) in [
            (&[][..], Some(false)),
            (&[(false, 1, 2)], Some(false)),
            (&[(true, 1, 2)], Some(true)),
            (&[(true, 3, 4), (false, 1, 2)], Some(true)),
            (&[(true, 1, 2), (false, 3, 4)], Some(false)),
            (&[(true, 1, 3), (false, 3, 4)], None),
            (&[(true, 1, 9), (false, 3, 4), (true, 5, 6)], Some(true)),
        ] {
            let mut rows = Flushed::default();
            for &(is_inside, from, to) in segments {
                rows.add(is_inside, (Timestamp(from), Timestamp(to)));
            }
            assert_eq!(rows.is_inside(), expect, "{segments:?}");
        }
    }
}
