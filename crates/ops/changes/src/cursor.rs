//! A reader's position in a change stream. Readers store cursors, so field numbers never change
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
    /// The [`fingerprint`] of the last delivered definition.
    #[prost(fixed32, tag = "4")]
    pub(crate) fingerprint: u32,
    /// Records up to this timestamp are skipped. Zero once all positions are past them.
    #[prost(fixed64, tag = "5")]
    pub(crate) since: u64,
    /// The log position in each channel of the collection, in ascending order of channels.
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
    /// The timestamp of the record at `lsn`, which distinguishes it from another record at the same
    /// position. Zero if unknown.
    #[prost(fixed64, tag = "3")]
    pub(crate) ts: u64,
    /// If the record at `lsn` was only partly delivered, the number of its delivered changes.
    /// Otherwise zero.
    #[prost(uint64, tag = "4")]
    pub(crate) delivered: u64,
    /// An LSN after which no record, up to `lsn`, has changed the collection.
    #[prost(uint64, tag = "5")]
    pub(crate) changed: u64,
    /// The channel's term when the record was read. Zero if the term and `changed` are unknown.
    #[prost(uint64, tag = "6")]
    pub(crate) term: u64,
    /// The site that began `term`. Zero in the first term.
    #[prost(uint32, tag = "7")]
    pub(crate) primary: u32,
}

impl Position {
    /// If a failover lost records that the reader has already read, returns the last LSN that the
    /// reader shares with the log that has these `forks`.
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

/// Hashes the parts of a definition that affect the meaning of rows. Returns zero for a collection
/// that does not exist.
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
