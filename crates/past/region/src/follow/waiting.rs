//! Records that wait for the files of an import, while definitions and other channels go on. No I/O.
//!
//! The records of one channel keep their order. After a failover, a site could otherwise have the
//! deletes that followed an import, and lack the rows that replaced the deleted ones.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use holdfast_proto::admin::ReplicatedRecords;
use holdfast_storage::imported::is_import;

/// No more is read from the primary while this many bytes wait.
const BYTES_MAX: usize = 32 << 20;

/// What is to be done with a record.
#[derive(Debug, PartialEq)]
pub(super) enum Step {
    Append {
        channel: u32,
        lsn: u64,
        payload: Bytes,
    },
    /// Copy the record's files, and then call [`Waiting::copied`].
    Copy { channel: u32, payload: Bytes },
}

/// Per-channel queues of waiting records. Each begins with the import whose files are being copied.
#[derive(Default)]
pub(super) struct Waiting {
    queues: BTreeMap<u32, VecDeque<(u64, Bytes)>>,
    bytes: usize,
}

impl Waiting {
    pub(super) fn is_full(&self) -> bool {
        self.bytes >= BYTES_MAX
    }

    pub(super) fn channels(&self) -> Vec<u32> {
        self.queues.keys().copied().collect()
    }

    /// Takes newly received records, and returns the steps that can run now.
    pub(super) fn add(&mut self, records: ReplicatedRecords) -> Vec<Step> {
        let positions = records.first..=u64::MAX;
        self.pass(records.channel, positions.zip(records.payloads), Vec::new())
    }

    /// Records that the files which `channel` waited for have arrived, and returns the steps that
    /// can run now.
    pub(super) fn copied(&mut self, channel: u32) -> Vec<Step> {
        let mut queue = self.queues.remove(&channel).unwrap_or_default();
        self.bytes -= queue
            .iter()
            .map(|(_, payload)| payload.len())
            .sum::<usize>();
        let import = queue.pop_front().map(|(lsn, payload)| Step::Append {
            channel,
            lsn,
            payload,
        });
        self.pass(channel, queue.into_iter(), Vec::from_iter(import))
    }

    fn pass(
        &mut self,
        channel: u32,
        records: impl Iterator<Item = (u64, Bytes)>,
        mut steps: Vec<Step>,
    ) -> Vec<Step> {
        for (lsn, payload) in records {
            if !self.queues.contains_key(&channel) {
                if !is_import(&payload) {
                    steps.push(Step::Append {
                        channel,
                        lsn,
                        payload,
                    });
                    continue;
                }
                steps.push(Step::Copy {
                    channel,
                    payload: payload.clone(),
                });
            }
            self.bytes += payload.len();
            self.queues
                .entry(channel)
                .or_default()
                .push_back((lsn, payload));
        }
        steps
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRITE: &[u8] = b"\x0a";
    const IMPORT: &[u8] = b"\x2a";

    fn records(channel: u32, first: u64, payloads: &[&'static [u8]]) -> ReplicatedRecords {
        let payloads = payloads.iter().copied().map(Bytes::from_static).collect();
        ReplicatedRecords {
            channel,
            first,
            payloads,
            ..Default::default()
        }
    }

    /// The positions that are appended, and `None` for a copy.
    fn appended(steps: &[Step]) -> Vec<Option<u64>> {
        let position = |step: &Step| match step {
            Step::Append { lsn, .. } => Some(*lsn),
            Step::Copy { .. } => None,
        };
        steps.iter().map(position).collect()
    }

    #[test]
    fn only_the_later_records_of_its_channel_wait_for_an_import() {
        let mut waiting = Waiting::default();
        assert_eq!(
            appended(&waiting.add(records(0, 1, &[WRITE, IMPORT, WRITE]))),
            [Some(1), None]
        );
        assert_eq!(waiting.add(records(0, 4, &[IMPORT, WRITE])), []);
        assert_eq!(appended(&waiting.add(records(1, 9, &[WRITE]))), [Some(9)]);
        assert_eq!(appended(&waiting.copied(0)), [Some(2), Some(3), None]);
        assert_eq!(appended(&waiting.copied(0)), [Some(4), Some(5)]);
        assert_eq!((waiting.channels().len(), waiting.bytes), (0, 0));
    }
}
