//! How far a reader is. Readers store cursors, so field numbers never change
//! (docs/formats/cursor.md).

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use holdfast_meta::{CollectionMeta, topology::Fork};
use holdfast_types::{ChannelId, Failure};
use prost::Message;

const VERSION: u8 = 1;

/// A place in the changes of a collection.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Cursor {
    #[prost(int64, tag = "1")]
    pub(crate) collection: i64,
    /// Every record up to this timestamp was delivered.
    #[prost(fixed64, tag = "2")]
    pub(crate) ts: u64,
    /// The definitions up to this timestamp were delivered.
    #[prost(fixed64, tag = "3")]
    pub(crate) defined: u64,
    /// The [`fingerprint`] of the last one.
    #[prost(fixed32, tag = "4")]
    pub(crate) fingerprint: u32,
    /// Records up to this timestamp are skipped. Zero once all positions are past them.
    #[prost(fixed64, tag = "5")]
    pub(crate) since: u64,
    /// One for each channel of the collection, in ascending order.
    #[prost(message, repeated, tag = "6")]
    pub(crate) positions: Vec<Position>,
}

/// A place in the log of a channel.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Position {
    #[prost(uint32, tag = "1")]
    pub(crate) channel: u32,
    /// The last record that was read.
    #[prost(uint64, tag = "2")]
    pub(crate) lsn: u64,
    /// Its timestamp, which tells it from another record at the same position; zero if unknown.
    #[prost(fixed64, tag = "3")]
    pub(crate) ts: u64,
    /// If it was delivered in part, the number of its changes that were; otherwise zero.
    #[prost(uint64, tag = "4")]
    pub(crate) delivered: u64,
    /// No record after this one, up to `lsn`, has changed the collection.
    #[prost(uint64, tag = "5")]
    pub(crate) changed: u64,
    /// The term of the channel in which it was read; zero if that and `changed` are unknown.
    #[prost(uint64, tag = "6")]
    pub(crate) term: u64,
    /// The site that began that term; zero in the first one.
    #[prost(uint32, tag = "7")]
    pub(crate) primary: u32,
}

impl Position {
    /// The last record that it shares with a log with these `forks`, if a failover has lost later
    /// ones that it has read.
    pub(crate) fn lost_after(&self, forks: &[Fork]) -> Option<u64> {
        // Two sites may have taken over with the same term. The forks of one say nothing about the other.
        let is_rival = |fork: &Fork| fork.term == self.term && fork.primary.0 != self.primary;
        if self.term == 0 || forks.iter().any(is_rival) {
            return None;
        }
        let later = forks.iter().filter(|fork| fork.term > self.term);
        let shared = later.filter_map(|fork| fork.positions.get(&ChannelId(self.channel)));
        shared.map(|lsn| lsn.0).min().filter(|lsn| *lsn < self.lsn)
    }
}

impl Cursor {
    pub(crate) fn to_text(&self) -> String {
        let mut bytes = vec![VERSION];
        bytes.extend(self.encode_to_vec());
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        URL_SAFE_NO_PAD.encode(bytes)
    }

    pub(crate) fn parse(text: &str) -> Result<Self, Failure> {
        let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| not_a_cursor())?;
        let (checked, checksum) = bytes.split_last_chunk::<4>().ok_or_else(not_a_cursor)?;
        if crc32c::crc32c(checked).to_le_bytes() != *checksum {
            return Err(not_a_cursor());
        }
        match checked {
            [VERSION, message @ ..] => Self::decode(message).map_err(|_| not_a_cursor()),
            _ => Err(Failure::invalid(
                "cursor: a later release has made it: upgrade this server",
            )),
        }
    }
}

pub(crate) fn not_a_cursor() -> Failure {
    Failure::invalid("cursor: it is not one that a server has returned, or it is incomplete")
}

/// The error for a cursor that is past changes which this site does not have.
pub(crate) fn in_lost_tail(what: &str) -> Failure {
    Failure::new(
        holdfast_types::Code::SnapshotTooOld,
        format!(
            "cursor: it is past changes that were lost in a failover or a recovery ({what}): export the collection, and read the changes since the moment of the export"
        ),
    )
}

/// Tells definitions apart that give rows another meaning. Zero for a collection that does not exist.
pub(crate) fn fingerprint(meta: Option<&CollectionMeta>) -> u32 {
    let Some(meta) = meta else {
        return 0;
    };
    let fields = meta.schema.fields.iter().map(|field| field.id.0);
    let partitions = meta.partitions.iter().map(|partition| partition.id.0);
    let ids = fields.chain(partitions).flat_map(i64::to_le_bytes);
    crc32c::crc32c(&ids.collect::<Vec<u8>>())
}

#[cfg(test)]
mod tests {
    use holdfast_meta::topology::SiteId;
    use holdfast_types::Lsn;

    use super::*;

    const GOLDEN: &str =
        "AQjoBxECAAAAAAAAABkDAAAAAAAAACUEAAAAKQUAAAAAAAAAMg8IBhAHGQgAAAAAAAAAIAkyOwn3";

    #[test]
    fn a_stored_cursor_stays_valid() {
        let cursor = Cursor {
            collection: 1_000,
            ts: 2,
            defined: 3,
            fingerprint: 4,
            since: 5,
            positions: vec![Position {
                channel: 6,
                lsn: 7,
                ts: 8,
                delivered: 9,
                ..Position::default()
            }],
        };
        assert_eq!(cursor.to_text(), GOLDEN);
        assert_eq!(Cursor::parse(GOLDEN).unwrap(), cursor);
    }

    #[test]
    fn only_failovers_after_its_term_have_lost_records_of_a_position() {
        let forks = [(2, 10), (3, 30), (4, 20)].map(|(term, lsn)| Fork {
            term,
            positions: [(ChannelId(0), Lsn(lsn))].into(),
            primary: SiteId(1),
            ..Fork::default()
        });
        let at = |term, primary, lsn| Position {
            lsn,
            term,
            primary,
            ..Position::default()
        };
        assert_eq!(at(1, 0, 11).lost_after(&forks), Some(10));
        assert_eq!(at(2, 1, 35).lost_after(&forks), Some(20));
        for position in [at(1, 0, 10), at(4, 1, 35), at(0, 0, 35), at(2, 2, 35)] {
            assert_eq!(position.lost_after(&forks), None, "{position:?}");
        }
        let position = Position {
            changed: 3,
            ..at(2, 1, 0)
        };
        assert_eq!(position.encode_to_vec(), [0x28, 3, 0x30, 2, 0x38, 1]);
    }

    #[test]
    fn a_cursor_that_was_cut_or_changed_is_refused() {
        for at in 0..GOLDEN.len() {
            assert!(Cursor::parse(&GOLDEN[..at]).is_err());
            let other = if &GOLDEN[at..=at] == "A" { "B" } else { "A" };
            let changed = format!("{}{other}{}", &GOLDEN[..at], &GOLDEN[at + 1..]);
            assert!(Cursor::parse(&changed).is_err(), "{changed}");
        }
    }
}
