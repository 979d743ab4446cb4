//! How far a full pass in the background has come, so that the next coordinator continues it.
//!
//! Each object has a position: a text that sorts in the order in which a pass reads. The definitions and
//! the history are small, and are read again.

use std::{collections::BTreeSet, ops::RangeInclusive, time::Duration};

use holdfast_meta::{Txn, envelope, keys};
use holdfast_storage::{ObjectPath, archive::ArchivedFile};
use holdfast_types::{ChannelId, Failure, Lsn};

use super::{Pass, Scrub, pass::Target};

/// Interval between checkpoints. At most this much work is repeated after a restart.
const SAVE_EVERY: Duration = Duration::from_secs(5);
/// Maximum number of positions to read again in a checkpoint. With more, it might not fit into the
/// metadata store.
const AGAIN_MAX: usize = 4_096;

/// The range of scrub positions that an object covers. An archive file covers those of its records,
/// because files may be combined.
type Span = RangeInclusive<String>;

/// The progress of a full scrub pass, stored under [`keys::SCRUBBING`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Checkpoint {
    /// When the pass first began.
    pub(super) began_ms: u64,
    /// Everything up to here was read.
    reached: String,
    /// Earlier positions to read again, because they were damaged or name imported files.
    again: BTreeSet<String>,
}

impl Checkpoint {
    pub(super) fn new(began_ms: u64) -> Self {
        Self {
            began_ms,
            ..Self::default()
        }
    }

    fn covers(&self, span: &Span) -> bool {
        *span.end() <= self.reached && self.again.range(span.clone()).next().is_none()
    }

    fn advance(&mut self, span: &Span, reads_again: bool) {
        if self.again.len() >= AGAIN_MAX {
            return;
        }
        self.again.extend(reads_again.then(|| span.end().clone()));
        if *span.end() > self.reached {
            self.reached.clone_from(span.end());
        }
    }

    fn encode(&self) -> Vec<u8> {
        let positions = [&self.reached].into_iter().chain(&self.again);
        let text = Vec::from_iter(positions.map(String::as_str)).join("\0");
        [&self.began_ms.to_le_bytes(), text.as_bytes()].concat()
    }

    fn decode(payload: &[u8]) -> Option<Self> {
        let (began, text) = payload.split_first_chunk()?;
        let mut positions = str::from_utf8(text).ok()?.split('\0').map(str::to_owned);
        Some(Self {
            began_ms: u64::from_le_bytes(*began),
            reached: positions.next()?,
            again: positions.collect(),
        })
    }
}

impl Target {
    pub(super) fn span_of_records(&self, channel: ChannelId, file: ArchivedFile) -> Span {
        let position = |lsn: &Lsn| {
            format!(
                "{}/archive/{:010}/{:020}",
                u8::from(self.is_second),
                channel.0,
                lsn.0
            )
        };
        position(file.positions().start())..=position(file.positions().end())
    }

    pub(super) fn span_of(&self, path: &ObjectPath) -> Span {
        let position = format!("{}/files/{path}", u8::from(self.is_second));
        position.clone()..=position
    }
}

impl Scrub {
    /// The checkpoint of an interrupted pass. With a damaged one, the pass starts over.
    pub(super) async fn read_checkpoint(&self) -> Result<Option<Checkpoint>, Failure> {
        let stored = self.manifests.meta().get(keys::SCRUBBING).await?;
        let payload = stored.and_then(|it| envelope::open(&it.key, &it.value).ok());
        let found = payload.and_then(|it| Checkpoint::decode(&it));
        Ok(found.filter(|it| it.began_ms <= self.clock.unix_ms()))
    }

    /// Stores the checkpoint of the running pass. `None` records that no pass is unfinished.
    pub(super) async fn store_checkpoint(&self, checkpoint: Option<&Checkpoint>) {
        let txn = match checkpoint {
            Some(it) => Txn::new().put(
                keys::SCRUBBING,
                envelope::seal(keys::SCRUBBING, &it.encode()),
            ),
            None => Txn::new().delete(keys::SCRUBBING),
        };
        if let Err(error) = self.manifests.meta().txn(txn).await {
            tracing::debug!(%error, "the checkpoint of a scrub could not be stored");
        }
    }
}

impl Pass<'_> {
    /// Whether an object was found intact before the interruption.
    pub(super) fn was_read(&self, span: &Span, object: &str) -> bool {
        let is_covered = (self.checkpoint.lock().as_ref()).is_some_and(|(it, _)| it.covers(span));
        is_covered && !self.known.has(object)
    }

    /// Notes that an object and all before it were read.
    pub(super) async fn advance(&self, span: &Span, reads_again: bool) {
        let now = self.scrub.clock.monotonic();
        let pause =
            (self.parts.as_ref()).map_or(SAVE_EVERY, |it| it.options.interval.min(SAVE_EVERY));
        let due = self
            .checkpoint
            .lock()
            .as_mut()
            .and_then(|(checkpoint, saved)| {
                checkpoint.advance(span, reads_again);
                (now >= *saved + pause).then(|| {
                    *saved = now;
                    checkpoint.clone()
                })
            });
        if due.is_some() {
            self.scrub.store_checkpoint(due.as_ref()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_keeps_its_bytes_and_covers_only_what_was_intact() {
        let span = |first: &str, last: &str| first.to_owned()..=last.to_owned();
        let mut checkpoint = Checkpoint::new(258);
        for (at, reads_again) in [("a", false), ("b", true), ("d", false), ("b", false)] {
            checkpoint.advance(&span(at, at), reads_again);
        }
        let golden = b"\x02\x01\0\0\0\0\0\0d\0b";
        assert_eq!(checkpoint.encode(), golden);
        assert_eq!(Checkpoint::decode(golden).as_ref(), Some(&checkpoint));
        let spans = [
            span("a", "a"),
            span("a", "c"),
            span("c", "d"),
            span("d", "e"),
        ];
        assert_eq!(
            spans.map(|it| checkpoint.covers(&it)),
            [true, false, true, false]
        );
    }
}
