//! Two histories that diverge, and changes that are looked up in both.

use std::collections::BTreeMap;

use proptest::{
    prelude::*,
    test_runner::{Config, RngSeed},
};

use super::*;

/// All puts and deletes of an etcd. The first one has revision 1.
#[derive(Clone, Default)]
struct Model {
    log: Vec<(u8, Option<u64>)>,
    compacted: u64,
}

impl Model {
    fn revision(&self) -> u64 {
        self.log.len() as u64
    }

    fn get(&self, key: u8, at: u64) -> Option<Put> {
        let log = (1..)
            .zip(&self.log)
            .take_while(|(revision, _)| *revision <= at);
        let (revision, (_, value)) = log.filter(|(_, (k, _))| *k == key).last()?;
        let checksum = crc32c::crc32c(&(*value)?.to_le_bytes());
        Some(Put { revision, checksum })
    }

    fn look(&self, change: &KnownChange) -> ChangeStatus {
        let key = change.key.parse().unwrap();
        let now = self.get(key, self.revision());
        change
            .compare_latest(self.revision(), now)
            .unwrap_or_else(|| {
                if change.revision < self.compacted {
                    ChangeStatus::Compacted
                } else {
                    self.get(key, change.revision)
                        .map_or(ChangeStatus::Missing, |put| change.compare(put))
                }
            })
    }
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(17), ..Config::default() })]

    /// A change is found in its own history, and in another one only if it was made before the two
    /// diverged. After a compaction the answer may be unknown, but it is never wrong.
    #[test]
    fn a_history_is_recognised_by_any_of_its_puts(
        common in prop::collection::vec((0_u8..4, any::<bool>()), 0..12),
        one in prop::collection::vec((0_u8..4, any::<bool>()), 0..12),
        other in prop::collection::vec((0_u8..4, any::<bool>()), 0..24),
        compacted in 0_u64..30,
    ) {
        let mut value = 0;
        let mut grow = |model: &mut Model, steps: &[(u8, bool)]| {
            for (key, puts) in steps {
                value += 1;
                model.log.push((*key, puts.then_some(value)));
            }
        };
        let mut first = Model::default();
        grow(&mut first, &common);
        let mut second = first.clone();
        grow(&mut first, &one);
        grow(&mut second, &other);
        let mut changes = BTreeMap::new();
        for (revision, (key, value)) in (1..).zip(&first.log) {
            if let Some(value) = value {
                let change = KnownChange::of(revision, &key.to_string(), &value.to_le_bytes()).unwrap();
                changes.insert(revision, change);
            }
        }
        for (revision, change) in &changes {
            let shared = *revision <= common.len() as u64;
            prop_assert_eq!(first.look(change), ChangeStatus::Present);
            prop_assert_eq!(second.look(change), if shared { ChangeStatus::Present } else { ChangeStatus::Missing });
            for model in [&mut first, &mut second] {
                model.compacted = compacted.min(model.revision());
            }
            prop_assert_ne!(first.look(change), ChangeStatus::Missing);
            prop_assert!(shared || second.look(change) != ChangeStatus::Present);
            first.compacted = 0;
            second.compacted = 0;
        }
    }
}

#[test]
fn heartbeats_are_not_remembered() {
    for key in ["member/a", "coordinator/active", "wal/node/n1", OUTDATED] {
        assert_eq!(KnownChange::of(5, key, b""), None, "{key}");
    }
    assert!(KnownChange::of(5, "wal/0/head", b"").is_some());
}
