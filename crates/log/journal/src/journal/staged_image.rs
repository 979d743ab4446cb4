//! Checks before writing whether records follow from the journal's state.

use std::collections::{BTreeMap, btree_map::Entry};

use holdfast_types::{ChannelId, Lsn};
use holdfast_wal_protocol::{LogImage, NodeImage, NodeRecord, image::OutOfOrder};

use crate::{error::AppendError, index::SegmentKey};

/// The node's state after the records that were admitted so far. Only the differences from `image`
/// are kept.
#[derive(Debug)]
pub(super) struct StagedImage<'a> {
    image: &'a NodeImage,
    /// The staged state of the logs for which control records were admitted.
    logs: NodeImage,
    /// The staged last LSN of each segment, for logs that only got entries.
    tails: BTreeMap<SegmentKey, Lsn>,
}

impl<'a> StagedImage<'a> {
    pub(super) fn new(image: &'a NodeImage) -> Self {
        Self {
            image,
            logs: NodeImage::default(),
            tails: BTreeMap::new(),
        }
    }

    /// Admits all of `records`, or none.
    pub(super) fn admit(&mut self, records: &[NodeRecord]) -> Result<(), AppendError> {
        let mut logs = NodeImage::default();
        let mut tails = BTreeMap::new();
        for record in records {
            record.check()?;
            let log = record.log();
            let whole = !record.is_entry()
                || self.logs.logs.contains_key(&log)
                || logs.logs.contains_key(&log);
            if whole {
                if let Entry::Vacant(new) = logs.logs.entry(log) {
                    new.insert(self.log(log, &tails));
                    tails.retain(|(of, _), _| *of != log);
                }
                logs.apply(record)?;
                continue;
            }
            let NodeRecord::Append { segment, entry, .. } = record else {
                unreachable!("the others are applied to the whole log");
            };
            let key = (log, *segment);
            let last = tails.get(&key).or_else(|| self.tails.get(&key)).copied();
            let last = last.or_else(|| {
                let held = self.image.logs.get(&log)?.segments.get(segment)?;
                Some(held.certain)
            });
            let problem = match last {
                Some(last) if entry.lsn == last.next() => {
                    tails.insert(key, entry.lsn);
                    continue;
                }
                Some(last) => format!(
                    "entry {} of segment {segment} does not follow entry {last}",
                    entry.lsn
                ),
                None => format!("segment {segment} was never opened"),
            };
            return Err(OutOfOrder { log, problem }.into());
        }
        for log in logs.logs.keys() {
            self.tails.retain(|(of, _), _| of != log);
        }
        self.logs.logs.extend(logs.logs);
        self.tails.extend(tails);
        Ok(())
    }

    /// Returns the state that a log has once the admitted records are written.
    fn log(&self, log: ChannelId, tails: &BTreeMap<SegmentKey, Lsn>) -> LogImage {
        if let Some(staged) = self.logs.logs.get(&log) {
            return staged.clone();
        }
        let mut image = self.image.logs.get(&log).cloned().unwrap_or_default();
        for ((of, segment), last) in self.tails.iter().chain(tails) {
            if *of == log
                && let Some(held) = image.segments.get_mut(segment)
            {
                held.certain = held.certain.max(*last);
                held.possible = held.possible.max(*last);
            }
        }
        image
    }
}
