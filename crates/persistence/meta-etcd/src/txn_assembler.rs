//! Assembles watch responses into whole transactions. Does no I/O.
//!
//! etcd sends the events of one revision together, but may split a large response into fragments at
//! any event.
//!
//! A broken stream is opened again **at** the last delivered revision, not after it. When etcd
//! before 3.4.36, 3.5.19 or 3.6.0 is compacted at a revision, it forgets the deletes of that very
//! revision, so a watch that begins there would miss them. A watch that begins one revision earlier
//! fails as compacted instead. Events that arrive twice are dropped here.

use etcd_client::proto::PbEvent;
use holdfast_meta::{Changes, Event, MetaError};

use crate::keyspace::{Keyspace, revision};

/// `type` of an event that deleted its key.
const DELETE: i32 = 1;

/// What a watch has delivered, and the transaction that it holds back because it may not be
/// complete.
#[derive(Debug)]
pub(crate) struct TxnAssembler {
    /// Everything up to this revision was delivered.
    delivered_up_to: u64,
    partial: Option<Changes>,
}

impl TxnAssembler {
    /// Delivers only revisions after `after`.
    pub(crate) fn new(after: u64) -> Self {
        Self {
            delivered_up_to: after,
            partial: None,
        }
    }

    /// Everything up to this revision was delivered.
    pub(crate) fn delivered_up_to(&self) -> u64 {
        self.delivered_up_to
    }

    /// The revision at which a new stream begins. Drops the incomplete transaction of the last
    /// stream.
    pub(crate) fn start_revision(&mut self) -> i64 {
        self.partial = None;
        i64::try_from(self.delivered_up_to.max(1)).unwrap_or(i64::MAX)
    }

    /// Records that the stream has sent everything up to this revision.
    pub(crate) fn progress(&mut self, revision: u64) {
        if self.partial.is_none() {
            self.delivered_up_to = self.delivered_up_to.max(revision);
        }
    }

    /// Takes the events of one response. `cut` says that the next response continues it. Returns
    /// the transactions that are complete.
    pub(crate) fn add(
        &mut self,
        keys: &Keyspace,
        events: Vec<PbEvent>,
        cut: bool,
    ) -> Result<Vec<Changes>, MetaError> {
        let mut done = Vec::new();
        for event in events {
            let Some(kv) = event.kv else {
                continue;
            };
            let revision = revision(kv.mod_revision);
            if revision <= self.delivered_up_to {
                continue;
            }
            let delivered = Event {
                key: keys.stripped(kv.key)?,
                value: (event.r#type != DELETE).then(|| kv.value.into()),
            };
            match &mut self.partial {
                Some(partial) if partial.revision == revision => partial.events.push(delivered),
                partial => {
                    let next = Changes {
                        revision,
                        events: vec![delivered],
                    };
                    if let Some(complete) = partial.replace(next) {
                        self.delivered_up_to = complete.revision;
                        done.push(sort_by_key(complete));
                    }
                }
            }
        }
        if !cut && let Some(complete) = self.partial.take() {
            self.delivered_up_to = complete.revision;
            done.push(sort_by_key(complete));
        }
        Ok(done)
    }
}

/// Sorts the events by key. etcd sends them in the order in which the transaction made them. If a
/// key changed twice, which Holdfast never does, the last change counts.
fn sort_by_key(mut changes: Changes) -> Changes {
    changes.events.sort_by(|a, b| a.key.cmp(&b.key));
    changes.events.reverse();
    changes.events.dedup_by(|a, b| a.key == b.key);
    changes.events.reverse();
    changes
}

#[cfg(test)]
mod tests {
    use etcd_client::proto::PbKeyValue;
    use proptest::{
        prelude::*,
        test_runner::{Config, RngSeed},
    };

    use super::*;

    fn keys() -> Keyspace {
        Keyspace::new("/p/".to_owned())
    }

    fn event(revision: u64, key: &str, value: Option<&str>) -> PbEvent {
        PbEvent {
            r#type: i32::from(value.is_none()),
            kv: Some(PbKeyValue {
                key: format!("/p/{key}").into_bytes(),
                value: value.unwrap_or_default().as_bytes().to_vec(),
                mod_revision: i64::try_from(revision).unwrap(),
                ..PbKeyValue::default()
            }),
            prev_kv: None,
        }
    }

    fn put(revision: u64, key: &str) -> PbEvent {
        event(revision, key, Some("v"))
    }

    fn shape(changes: &[Changes]) -> Vec<(u64, Vec<&str>)> {
        changes
            .iter()
            .map(|c| (c.revision, c.events.iter().map(|e| &*e.key).collect()))
            .collect()
    }

    #[test]
    fn one_response_is_split_by_revision_and_ordered_by_key() {
        let mut assembler = TxnAssembler::new(4);
        let events = vec![put(5, "b"), put(5, "a"), event(6, "a", None), put(7, "c")];
        let done = assembler.add(&keys(), events, false).unwrap();
        let wanted = [(5, vec!["a", "b"]), (6, vec!["a"]), (7, vec!["c"])];
        assert_eq!(shape(&done), wanted);
        assert_eq!(done[1].events[0].value, None);
        assert_eq!(assembler.delivered_up_to(), 7);
    }

    #[test]
    fn a_revision_that_is_cut_is_held_back_until_its_end() {
        let mut assembler = TxnAssembler::new(0);
        let first = assembler
            .add(&keys(), vec![put(2, "a"), put(3, "a")], true)
            .unwrap();
        assert_eq!(shape(&first), [(2, vec!["a"])]);
        assembler.progress(9);
        assert_eq!(
            assembler.delivered_up_to(),
            2,
            "a progress response does not skip the held back transaction"
        );
        assert_eq!(assembler.add(&keys(), vec![put(3, "b")], true).unwrap(), []);
        let last = assembler.add(&keys(), vec![put(3, "c")], false).unwrap();
        assert_eq!(shape(&last), [(3, vec!["a", "b", "c"])]);
    }

    #[test]
    fn a_new_stream_drops_the_incomplete_transaction_and_repeated_events() {
        let mut assembler = TxnAssembler::new(0);
        let delivered = assembler
            .add(&keys(), vec![put(2, "a"), put(3, "a")], true)
            .unwrap();
        assert_eq!(delivered.len(), 1);
        assert_eq!(assembler.start_revision(), 2);
        let again = vec![put(2, "a"), put(3, "a"), put(3, "b")];
        let done = assembler.add(&keys(), again, false).unwrap();
        assert_eq!(shape(&done), [(3, vec!["a", "b"])]);
    }

    #[test]
    fn a_quiet_watch_moves_on_with_the_store() {
        let mut assembler = TxnAssembler::new(0);
        assert_eq!(assembler.start_revision(), 1, "0 would mean from now on");
        assembler.progress(100);
        assert_eq!(assembler.start_revision(), 100);
        assembler.progress(50);
        assert_eq!(assembler.start_revision(), 100);
    }

    #[test]
    fn the_last_of_two_changes_of_a_key_counts() {
        let mut assembler = TxnAssembler::new(0);
        let events = vec![put(2, "a"), put(2, "b"), event(2, "a", None)];
        let done = assembler.add(&keys(), events, false).unwrap();
        assert_eq!(shape(&done), [(2, vec!["a", "b"])]);
        assert_eq!(done[0].events[0].value, None);
    }

    proptest! {
        #![proptest_config(Config { rng_seed: RngSeed::Fixed(7), ..Config::default() })]

        /// However responses are split, and wherever streams break, each transaction is delivered
        /// once and complete.
        #[test]
        fn cuts_and_breaks_change_nothing(
            sizes in prop::collection::vec(1usize..5, 1..12),
            cuts in prop::collection::vec((1usize..6, any::<bool>()), 1..40),
        ) {
            let mut log = Vec::new();
            for (at, size) in sizes.iter().enumerate() {
                for key in 0..*size {
                    log.push(put(2 + at as u64, &key.to_string()));
                }
            }
            let mut whole = TxnAssembler::new(0);
            let wanted = whole.add(&keys(), log.clone(), false).unwrap();

            let mut assembler = TxnAssembler::new(0);
            let mut delivered = Vec::new();
            let mut at = 0;
            for (length, breaks) in cuts {
                if breaks {
                    let from = assembler.start_revision();
                    let is_sent = |e: &PbEvent| e.kv.as_ref().unwrap().mod_revision >= from;
                    at = log.iter().position(is_sent).unwrap();
                }
                let end = (at + length).min(log.len());
                let events = log[at..end].to_vec();
                delivered.extend(assembler.add(&keys(), events, end < log.len()).unwrap());
                at = end;
            }
            delivered.extend(assembler.add(&keys(), log[at..].to_vec(), false).unwrap());
            prop_assert_eq!(delivered, wanted);
        }
    }
}
