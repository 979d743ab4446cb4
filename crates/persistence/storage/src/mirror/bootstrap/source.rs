//! Separates recovered metadata from the server that they came from, which may still run.

use std::collections::BTreeMap;

use holdfast_meta::{Schedule, keys, topology::Phase};
use holdfast_types::{ChannelId, Lsn};

use super::{BootstrapError, Completeness, LogRemains, Outcome, Recovered, database_of};

impl Recovered {
    /// The schedules that write outside the server's own store.
    ///
    /// # Errors
    /// A schedule is damaged.
    pub async fn outside_schedules(&self) -> Result<Vec<Schedule>, BootstrapError> {
        let (all, _) = self.catalog.schedules().await?;
        let all = all.into_iter().map(|stored| stored.schedule);
        Ok(all
            .filter(|it| !it.template.backup().location.is_empty())
            .collect())
    }

    /// Removes [`Self::outside_schedules`] from the keys, and cuts the server off from their backup
    /// locations and from its source's sites and second bucket.
    ///
    /// # Errors
    /// A schedule is damaged.
    pub async fn isolate(&mut self) -> Result<(), BootstrapError> {
        let mut locations = Vec::new();
        for schedule in self.outside_schedules().await? {
            let removed = keys::schedule(schedule.name());
            self.keys.retain(|(key, _)| *key != removed);
            locations.push(schedule.template.backup().location.clone());
        }
        self.origin.isolate(locations);
        self.keys.retain(|(key, _)| key != keys::ORIGIN);
        self.keys.push(self.origin.encode()?);
        Ok(())
    }

    /// Adds the keys with which the server stands alone, if its source was one of several sites.
    ///
    /// # Errors
    /// The topology can't be encoded.
    pub fn detach(
        &self,
        logs: &BTreeMap<ChannelId, LogRemains>,
        outcome: &mut Outcome,
    ) -> Result<(), BootstrapError> {
        let catalog = self.catalog();
        let Some(topology) = catalog.topology() else {
            return Ok(());
        };
        let mut origin = self.origin.clone();
        if topology.sites.len() > 1 && !origin.is_isolated() {
            origin.has_run = false;
            for (channel, log) in logs {
                let position = if log.is_padded {
                    log.last
                } else {
                    log.last.max(self.covered_lsn(*channel))
                };
                origin.positions.insert(*channel, position);
            }
            // A primary sends only records after the end of a log, so fence a group that lacks
            // earlier ones.
            let mut former = (**topology).clone();
            for (channel, log) in logs {
                if let Some(group) = former.group_mut(&topology.group_of(*channel).name)
                    && group.primary != topology.me
                    && group.phase != Phase::Seeding
                    && self.skips_records(*channel, log)
                {
                    origin.fence(group);
                }
            }
            origin.topology = Some(former);
        }
        let alone = (keys::TOPOLOGY.to_owned(), topology.detached().to_bytes());
        outcome.keys.extend([origin.encode()?, alone]);

        // No primary will send what the site was waiting for.
        let incomplete = topology.incomplete.iter();
        for meta in incomplete.filter_map(|id| catalog.collection(*id)) {
            let damaged = Completeness::Damaged {
                problem: "its files had not arrived from the primary".to_owned(),
                has_earlier: false,
            };
            let name = format!("{}.{}", database_of(&catalog, meta), meta.name);
            outcome.collections.insert(name, damaged);
        }
        // A second bucket gets nothing while its site is seeded.
        for group in topology.groups.iter().filter(|_| !self.was_second) {
            if group.phase == Phase::Seeding {
                outcome.gaps.push(format!(
                    "the site was being seeded for group {}, so its collections may lack rows or be missing",
                    group.name
                ));
            }
        }
        Ok(())
    }

    fn covered_lsn(&self, channel: ChannelId) -> Lsn {
        self.covered.get(&channel).map_or(Lsn(0), |it| it.lsn)
    }

    /// Whether a shard may need lost records that are before the end of the new log.
    fn skips_records(&self, channel: ChannelId, log: &LogRemains) -> bool {
        if log.has_end {
            return false;
        }
        let catalog = self.catalog();
        let lacks_start = catalog.collections().any(|collection| {
            let mut placed = collection.shard_ids().zip(&collection.shards);
            placed.any(|(shard, on)| *on == channel && !self.is_connected(shard, log))
        });
        lacks_start || log.is_padded || log.last < self.covered_lsn(channel)
    }
}
