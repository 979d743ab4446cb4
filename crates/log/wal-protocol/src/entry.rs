//! One entry of the log, and the checksum that travels with it from the writer to the last reader.

use bytes::Bytes;
use holdfast_types::{ChannelId, Lsn};

/// Memory that an entry takes in addition to its payload, in bytes.
const OVERHEAD: u64 = 64;

/// One entry. It is immutable once the writer has created it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The entry's position in the log.
    pub lsn: Lsn,
    /// Default values, except in entries that an earlier version wrote.
    pub legacy: LegacyFields,
    /// The payload.
    pub payload: Bytes,
    /// CRC-32C over the log, all fields above and the payload. The writer computes it. Log-nodes,
    /// readers and uploaded objects store and verify it, but never compute a new one. It does not
    /// cover the segment or the epoch, so an entry that is carried over to the next segment keeps
    /// its checksum.
    pub checksum: u32,
}

/// Extra fields in entries of earlier versions. Nothing reads them, but the checksum covers them,
/// so they stay with their entry: on disks, in messages and in uploaded objects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LegacyFields {
    /// When the entry was appended.
    pub timestamp: u64,
    /// A client and the number of its request.
    pub request: Option<(u64, u64)>,
}

impl LegacyFields {
    /// Encoded length.
    pub const LEN: usize = 8 + 1 + 8 + 8;

    /// The bytes that journals store and that the checksum covers.
    #[must_use]
    pub fn to_bytes(self) -> [u8; Self::LEN] {
        let mut bytes = [0; Self::LEN];
        let (client, sequence) = self.request.unwrap_or_default();
        bytes[..8].copy_from_slice(&self.timestamp.to_le_bytes());
        bytes[8] = u8::from(self.request.is_some());
        bytes[9..17].copy_from_slice(&client.to_le_bytes());
        bytes[17..].copy_from_slice(&sequence.to_le_bytes());
        bytes
    }

    /// The inverse of [`Self::to_bytes`]; `None` for bytes that it never returns.
    #[must_use]
    pub fn from_bytes(bytes: [u8; Self::LEN]) -> Option<Self> {
        let number = |at: usize| {
            let mut number = [0; 8];
            number.copy_from_slice(&bytes[at..at + 8]);
            u64::from_le_bytes(number)
        };
        let fields = Self {
            timestamp: number(0),
            request: (bytes[8] == 1).then(|| (number(9), number(17))),
        };
        (fields.to_bytes() == bytes).then_some(fields)
    }
}

impl Entry {
    /// An entry of `log`, with its checksum.
    #[must_use]
    pub fn new(log: ChannelId, lsn: Lsn, payload: Bytes) -> Self {
        Self::with_legacy(log, lsn, LegacyFields::default(), payload)
    }

    /// An entry as an earlier version created it.
    #[must_use]
    pub fn with_legacy(log: ChannelId, lsn: Lsn, legacy: LegacyFields, payload: Bytes) -> Self {
        let checksum = checksum(log, lsn, legacy, &payload);
        Self {
            lsn,
            legacy,
            payload,
            checksum,
        }
    }

    /// Memory that the entry takes, in bytes. Writers and log-nodes both count it towards the bytes
    /// that may be in flight.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.payload.len() as u64 + OVERHEAD
    }

    /// Whether the entry matches the checksum that the writer of `log` computed.
    #[must_use]
    pub fn is_intact(&self, log: ChannelId) -> bool {
        self.checksum == checksum(log, self.lsn, self.legacy, &self.payload)
    }
}

fn checksum(log: ChannelId, lsn: Lsn, legacy: LegacyFields, payload: &[u8]) -> u32 {
    const LEGACY: usize = 4 + 8;
    const LEN: usize = LEGACY + LegacyFields::LEN;
    let mut head = [0; LEN + 8];
    head[..4].copy_from_slice(&log.0.to_le_bytes());
    head[4..LEGACY].copy_from_slice(&lsn.0.to_le_bytes());
    head[LEGACY..LEN].copy_from_slice(&legacy.to_bytes());
    head[LEN..].copy_from_slice(&(payload.len() as u64).to_le_bytes());
    crc32c::crc32c_append(crc32c::crc32c(&head), payload)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: ChannelId = ChannelId(3);

    #[test]
    fn any_change_of_an_entry_breaks_its_checksum() {
        let legacy = LegacyFields {
            timestamp: 9,
            request: Some((1, 2)),
        };
        let good = Entry::with_legacy(LOG, Lsn(7), legacy, Bytes::from_static(b"row"));
        assert!(good.is_intact(LOG));
        assert!(!good.is_intact(ChannelId(4)));
        let changes: [fn(&mut Entry); 5] = [
            |e| e.lsn = Lsn(8),
            |e| e.legacy.timestamp = 8,
            |e| e.legacy.request = None,
            |e| e.payload = Bytes::from_static(b"raw"),
            |e| e.checksum ^= 1,
        ];
        for change in changes {
            let mut bad = good.clone();
            change(&mut bad);
            assert!(!bad.is_intact(LOG), "{bad:?}");
        }
    }

    /// Log-nodes of different versions exchange entries during an upgrade, and disks keep those of
    /// earlier versions. Another program computed the checksums from the format's description.
    #[test]
    fn entries_of_earlier_versions_are_intact() {
        let check = |timestamp, request, checksum| {
            let entry = Entry {
                lsn: Lsn(7),
                legacy: LegacyFields { timestamp, request },
                payload: Bytes::from_static(b"row"),
                checksum,
            };
            assert!(entry.is_intact(LOG), "{entry:?}");
            let bytes = entry.legacy.to_bytes();
            assert_eq!(LegacyFields::from_bytes(bytes), Some(entry.legacy));
        };
        check(0, None, 0x4f89_b21c);
        check(466_616_320_000_000_000, None, 0x2f72_a076);
        check(9, Some((1, 2)), 0x6c7d_541a);
    }

    #[test]
    fn only_encoded_fields_are_decoded() {
        let with = |at: usize, byte| {
            let mut bytes = LegacyFields::default().to_bytes();
            bytes[at] = byte;
            LegacyFields::from_bytes(bytes)
        };
        assert!(with(0, 1).is_some() && with(8, 1).is_some());
        assert!(with(8, 2).is_none() && with(9, 1).is_none());
    }
}
