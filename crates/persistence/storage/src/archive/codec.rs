//! The bytes of the archive's objects, in an [`envelope`], as `docs/formats/archive.md` describes
//! them.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, TryGetError};
use holdfast_types::{ChannelId, CollectionId, Epoch, Lsn, ShardId, Timestamp};

use super::{ArchivedRecord, FlushMark};
use crate::{
    compression::{self, PLAIN_BYTES_MAX},
    envelope,
    timeline::ServerId,
};

const RECORDS_MAGIC: [u8; 4] = *b"HFAR";
const MARK_MAGIC: [u8; 4] = *b"HFAM";
const FORMAT_VERSION: u32 = 1;
/// The version of a file of records that begins with the id of its server.
const SERVER_VERSION: u32 = 2;
/// The version of a file with the number of its records, and the compressed payload of version 2.
const COMPRESSED_VERSION: u32 = 3;

/// Bytes before the first record of a file.
const HEAD_BYTES: usize = size_of::<ServerId>() + 4 + 8 + 8;
/// Bytes before the payload of each record.
const RECORD_HEAD_BYTES: usize = 8 + 4;

/// A file of records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordFile {
    /// The server that wrote it. A file of version 1 names none.
    pub server: Option<ServerId>,
    /// The channel.
    pub channel: ChannelId,
    /// The timeline in which the file was written.
    pub timeline: u64,
    /// Consecutive records, at least one.
    pub records: Vec<ArchivedRecord>,
}

/// A file of records whose checksum is right, before its records are decoded.
#[derive(Clone, Debug)]
pub(super) struct OpenedFile {
    version: u32,
    payload: Bytes,
    /// What a compressed file says about its contents.
    contents: Option<Contents>,
}

/// The size of a compressed file's contents.
#[derive(Clone, Copy, Debug)]
struct Contents {
    records: usize,
    bytes: usize,
}

impl Contents {
    /// The memory of the decoded records. For tiny records, it is several times their bytes.
    fn memory_bytes(self) -> usize {
        let listed = self.records.saturating_mul(size_of::<ArchivedRecord>());
        listed.saturating_add(self.bytes)
    }
}

/// Encodes a file of records without compression.
///
/// # Panics
/// If the file has no records, the records are not consecutive, or a record is empty or has 4 GiB
/// or more.
#[must_use]
pub fn encode_records(file: &RecordFile) -> Bytes {
    seal_plain(file, &plain_payload(file))
}

/// Encodes a file of records, and compresses it if that gains.
///
/// # Panics
/// As [`encode_records`].
#[must_use]
pub fn compress_records(file: &RecordFile) -> Bytes {
    let plain = plain_payload(file);
    let contents = Contents {
        records: file.records.len(),
        bytes: plain.len(),
    };
    let is_possible = file.server.is_some() && contents.memory_bytes() <= PLAIN_BYTES_MAX;
    let Some(mut payload) = is_possible.then(|| compression::compress(&plain)).flatten() else {
        return seal_plain(file, &plain);
    };
    drop(plain);
    payload.splice(..0, (contents.records as u32).to_le_bytes());
    envelope::seal(RECORDS_MAGIC, COMPRESSED_VERSION, &payload)
}

fn seal_plain(file: &RecordFile, payload: &[u8]) -> Bytes {
    let version = file.server.map_or(FORMAT_VERSION, |_| SERVER_VERSION);
    envelope::seal(RECORDS_MAGIC, version, payload)
}

fn plain_payload(file: &RecordFile) -> Vec<u8> {
    let sizes = file.records.iter();
    let sizes = sizes.map(|record| RECORD_HEAD_BYTES + record.payload.len());
    let mut out = Vec::with_capacity(HEAD_BYTES + sizes.sum::<usize>());
    let mut next = file.records[0].lsn;
    out.extend(file.server.iter().flatten());
    out.put_u32_le(file.channel.0);
    out.put_u64_le(file.timeline);
    out.put_u64_le(next.0);
    for record in &file.records {
        assert_eq!(record.lsn, next, "the records of a file are consecutive");
        assert!(!record.payload.is_empty(), "no record is empty");
        out.put_u64_le(record.epoch.0);
        out.put_u32_le(u32::try_from(record.payload.len()).expect("no log takes such a record"));
        out.put_slice(&record.payload);
        next = next.next();
    }
    out
}

/// Reads a file of any version. Unless it is compressed, the records share memory with `bytes`.
///
/// # Errors
/// A message that says what is wrong.
pub fn decode_records(bytes: &Bytes) -> Result<RecordFile, String> {
    OpenedFile::open(bytes)?.decode()
}

impl OpenedFile {
    /// Checks the envelope, and the sizes that a compressed file names.
    pub(super) fn open(bytes: &Bytes) -> Result<Self, String> {
        let version = envelope::claimed_version(bytes)
            .unwrap_or(0)
            .clamp(FORMAT_VERSION, COMPRESSED_VERSION);
        let mut payload = envelope::open(RECORDS_MAGIC, version, bytes)?;
        let mut contents = None;
        if version == COMPRESSED_VERSION {
            let records = payload.try_get_u32_le().map_err(cut_short)? as usize;
            let bytes = compression::plain_bytes(&payload)?;
            let named = Contents { records, bytes };
            if named.memory_bytes() > PLAIN_BYTES_MAX {
                return Err(format!(
                    "{records} records in {bytes} bytes are too many for a compressed file"
                ));
            }
            contents = Some(named);
        }
        Ok(Self {
            version,
            payload,
            contents,
        })
    }

    /// The memory that [`Self::decode`] needs, if the file is compressed.
    pub(super) fn expanded_bytes(&self) -> Option<usize> {
        self.contents.map(Contents::memory_bytes)
    }

    pub(super) fn decode(self) -> Result<RecordFile, String> {
        let Some(Contents { records, .. }) = self.contents else {
            return decode_plain(self.payload, self.version, None);
        };
        let plain = compression::decompress(&self.payload)?;
        decode_plain(plain.into(), SERVER_VERSION, Some(records))
    }
}

/// Decodes a payload of version 1 or 2, which must have `count` records if that is known.
fn decode_plain(mut rest: Bytes, version: u32, count: Option<usize>) -> Result<RecordFile, String> {
    let server = (version == SERVER_VERSION).then(|| rest.try_get_u128());
    let server = server
        .transpose()
        .map_err(cut_short)?
        .map(u128::to_be_bytes);
    let channel = ChannelId(rest.try_get_u32_le().map_err(cut_short)?);
    let timeline = rest.try_get_u64_le().map_err(cut_short)?;
    let mut lsn = Lsn(rest.try_get_u64_le().map_err(cut_short)?);
    let mut records = Vec::with_capacity(count.unwrap_or(0));
    while records.is_empty() || rest.has_remaining() && count.is_none_or(|it| records.len() < it) {
        let epoch = Epoch(rest.try_get_u64_le().map_err(cut_short)?);
        let length = rest.try_get_u32_le().map_err(cut_short)? as usize;
        if !(1..u64::MAX).contains(&lsn.0) {
            return Err(format!("no record has the position {lsn}"));
        }
        if !(1..=rest.len()).contains(&length) {
            let left = rest.len();
            return Err(format!("record {lsn} has {length} bytes, not 1 to {left}"));
        }
        records.push(ArchivedRecord {
            lsn,
            epoch,
            payload: rest.split_to(length),
        });
        lsn = lsn.next();
    }
    if let Some(count) = count.filter(|it| *it != records.len() || rest.has_remaining()) {
        return Err(format!("it does not have {count} records, as it says"));
    }
    Ok(RecordFile {
        server,
        channel,
        timeline,
        records,
    })
}

/// Encodes a flush mark.
#[must_use]
pub fn encode_mark(mark: &FlushMark) -> Bytes {
    let mut out = Vec::new();
    for number in [mark.lsn.0, mark.end.0, mark.ts.0] {
        out.put_u64_le(number);
    }
    for (shard, covers) in &mark.shards {
        out.put_i64_le(shard.collection.0);
        out.put_u32_le(shard.index);
        out.put_u64_le(covers.0);
    }
    envelope::seal(MARK_MAGIC, FORMAT_VERSION, &out)
}

/// Reads a flush mark.
///
/// # Errors
/// A message that says what is wrong.
pub fn decode_mark(bytes: &Bytes) -> Result<FlushMark, String> {
    let mut rest = envelope::open(MARK_MAGIC, FORMAT_VERSION, bytes)?;
    let mut mark = FlushMark {
        lsn: Lsn(rest.try_get_u64_le().map_err(cut_short)?),
        end: Lsn(rest.try_get_u64_le().map_err(cut_short)?),
        ts: Timestamp(rest.try_get_u64_le().map_err(cut_short)?),
        shards: BTreeMap::new(),
    };
    while rest.has_remaining() {
        let shard = ShardId {
            collection: CollectionId(rest.try_get_i64_le().map_err(cut_short)?),
            index: rest.try_get_u32_le().map_err(cut_short)?,
        };
        let covers = Lsn(rest.try_get_u64_le().map_err(cut_short)?);
        if mark.shards.keys().next_back() >= Some(&shard) {
            return Err(format!("shard {shard} is out of order"));
        }
        mark.shards.insert(shard, covers);
    }
    Ok(mark)
}

fn cut_short(_: TryGetError) -> String {
    "it ends within a number".to_owned()
}
