//! The deletes of a range of the log, as an object: which keys were deleted, and when. It also carries
//! the updates of that range, which `holdfast-segment` encodes.
//!
//! ```text
//! offset      size    field (after the envelope with magic "HFDL")
//! 0           1       type of the keys: 1 Int64, 2 VarChar
//! 1           7       zero
//! 8           8       u64 n, the number of deletes
//! 16          8n      u64 timestamps
//! 16+8n       8n      Int64: the keys. VarChar: u64 end of each key, counted from the first byte
//! of the first key
//! 16+16n      rest    VarChar: the keys, UTF-8, without separators
//! ```
//! All numbers are little-endian. Deletes are in log order. A log with updates has version 2: its
//! payload begins with their length in bytes, a u64, and the updates. The fields above follow.

use bytes::{Buf, BufMut, Bytes};
use holdfast_types::{Epoch, Lsn, PkList, ShardId, Timestamp};

use crate::{
    DeleteLogEntry, ObjectPath, StorageError, Store, UpdateSummary, envelope, paths,
    store::blocking,
};

const MAGIC: [u8; 4] = *b"HFDL";
const FORMAT_VERSION: u32 = 1;
/// The version of a log with updates.
const UPDATES_VERSION: u32 = 2;
const INT: u8 = 1;
const STR: u8 = 2;
const FIXED_BYTES: usize = 16;

/// Deletes in log order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteLog {
    keys: PkList,
    timestamps: Vec<Timestamp>,
    updates: Bytes,
}

impl DeleteLog {
    /// Deletes `keys[i]` at `timestamps[i]`.
    ///
    /// # Panics
    /// If the numbers of keys and timestamps differ.
    #[must_use]
    pub fn new(keys: PkList, timestamps: Vec<Timestamp>) -> Self {
        assert_eq!(keys.len(), timestamps.len(), "one timestamp per key");
        Self {
            keys,
            timestamps,
            updates: Bytes::new(),
        }
    }

    /// The encoded updates. Empty if there are none.
    #[must_use]
    pub fn updates(&self) -> &Bytes {
        &self.updates
    }

    /// The keys.
    #[must_use]
    pub fn keys(&self) -> &PkList {
        &self.keys
    }

    /// When each key was deleted.
    #[must_use]
    pub fn timestamps(&self) -> &[Timestamp] {
        &self.timestamps
    }

    /// Number of deletes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.timestamps.len()
    }

    /// Whether there are no deletes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.timestamps.is_empty()
    }

    /// Consecutive keys with the same timestamp, in order.
    pub fn runs(&self) -> impl Iterator<Item = (Timestamp, PkList)> + '_ {
        let mut start = 0;
        self.timestamps.chunk_by(|a, b| a == b).map(move |run| {
            let range = start..start + run.len();
            start = range.end;
            (run[0], range.map(|i| self.keys.get(i)).collect())
        })
    }
}

/// Encodes a delete log as an object.
#[must_use]
pub fn encode(log: &DeleteLog) -> Bytes {
    let DeleteLog {
        keys,
        timestamps,
        updates,
    } = log;
    let mut out = Vec::with_capacity(8 + updates.len() + FIXED_BYTES + 16 * timestamps.len());
    let version = if updates.is_empty() {
        FORMAT_VERSION
    } else {
        out.put_u64_le(updates.len() as u64);
        out.put_slice(updates);
        UPDATES_VERSION
    };
    out.put_u8(match keys {
        PkList::Int(_) => INT,
        PkList::Str(_) => STR,
    });
    out.put_bytes(0, 7);
    out.put_u64_le(timestamps.len() as u64);
    for timestamp in timestamps {
        out.put_u64_le(timestamp.0);
    }
    match keys {
        PkList::Int(keys) => keys.iter().for_each(|key| out.put_i64_le(*key)),
        PkList::Str(keys) => {
            let mut end = 0;
            for key in keys {
                end += key.len() as u64;
                out.put_u64_le(end);
            }
            keys.iter().for_each(|key| out.put_slice(key.as_bytes()));
        }
    }
    envelope::seal(MAGIC, version, &out)
}

/// Decodes a delete log from an object. Checks every byte.
///
/// # Errors
/// [`StorageError::Damaged`], with the object's name and the offset in its payload.
pub fn decode(path: &ObjectPath, bytes: &Bytes) -> Result<DeleteLog, StorageError> {
    let log = match envelope::claimed_version(bytes) {
        Some(FORMAT_VERSION) => {
            envelope::open(MAGIC, FORMAT_VERSION, bytes).and_then(|it| parse(&it))
        }
        _ => envelope::open(MAGIC, UPDATES_VERSION, bytes).and_then(parse_with_updates),
    };
    log.map_err(|problem| StorageError::damaged(path, problem))
}

fn parse_with_updates(mut payload: Bytes) -> Result<DeleteLog, String> {
    let length = payload
        .try_get_u64_le()
        .ok()
        .and_then(|it| usize::try_from(it).ok());
    let length = length.filter(|length| (1..=payload.len()).contains(length));
    let updates = payload.split_to(length.ok_or("the updates do not fit into the payload")?);
    Ok(DeleteLog {
        updates,
        ..parse(&payload)?
    })
}

fn parse(payload: &[u8]) -> Result<DeleteLog, String> {
    let Some((fixed, rest)) = payload.split_first_chunk::<FIXED_BYTES>() else {
        return Err(format!("the payload has only {} bytes", payload.len()));
    };
    let (kind, count) = fixed.split_at(8);
    if kind[1..] != [0; 7] {
        return Err("bytes 1 to 7 are not zero".to_owned());
    }
    let count = u64::from_le_bytes(count.try_into().expect("eight of sixteen bytes"));
    let words = usize::try_from(count)
        .ok()
        .and_then(|n| n.checked_mul(8))
        .filter(|bytes| bytes.checked_mul(2).is_some_and(|both| both <= rest.len()))
        .ok_or_else(|| format!("{count} deletes do not fit into {} bytes", rest.len()))?;
    let (timestamps, rest) = rest.split_at(words);
    let (second, text) = rest.split_at(words);
    let timestamps = numbers(timestamps).map(Timestamp).collect();
    let keys = match kind[0] {
        INT if !text.is_empty() => {
            return Err(format!("{} bytes follow the keys", text.len()));
        }
        INT => PkList::Int(numbers(second).map(u64::cast_signed).collect()),
        STR => PkList::Str(texts(numbers(second), text)?),
        other => return Err(format!("kind of keys at offset 0 is {other}")),
    };
    Ok(DeleteLog::new(keys, timestamps))
}

fn numbers(bytes: &[u8]) -> impl ExactSizeIterator<Item = u64> + '_ {
    let (words, _) = bytes.as_chunks();
    words.iter().copied().map(u64::from_le_bytes)
}

fn texts(ends: impl ExactSizeIterator<Item = u64>, bytes: &[u8]) -> Result<Vec<Box<str>>, String> {
    let mut out = Vec::with_capacity(ends.len());
    let mut start = 0;
    for (i, end) in ends.enumerate() {
        let key = usize::try_from(end)
            .ok()
            .and_then(|end| bytes.get(start..end))
            .ok_or_else(|| format!("key {i} ends at {end}, it starts at {start}"))?;
        let key = str::from_utf8(key).map_err(|e| format!("key {i}: {e}"))?;
        start += key.len();
        out.push(key.into());
    }
    if start != bytes.len() {
        return Err(format!("the last key ends at {start}, not {}", bytes.len()));
    }
    Ok(out)
}

/// The range of the log that a delete log covers, and what makes its name unique.
#[derive(Clone, Copy, Debug)]
pub struct DeleteLogRange {
    /// The shard.
    pub shard: ShardId,
    /// First log position covered.
    pub first: Lsn,
    /// Last log position covered.
    pub last: Lsn,
    /// The writer's epoch.
    pub epoch: Epoch,
    /// Number of the writer's attempt, so that no name is used twice.
    pub attempt: u32,
}

/// Stores deletes and encoded updates as an object. Stores nothing if there are neither.
///
/// # Errors
/// As [`Store::put`].
pub async fn write(
    store: &Store,
    covered: DeleteLogRange,
    mut log: DeleteLog,
    updates: Option<(Bytes, UpdateSummary)>,
) -> Result<Option<DeleteLogEntry>, StorageError> {
    let (updates, summary) = updates.unzip();
    log.updates = updates.unwrap_or_default();
    let of_updates = summary.into_iter().flat_map(|it| [it.first, it.last]);
    let timestamps = log.timestamps.iter().copied().chain(of_updates);
    let Some((min_ts, max_ts)) = timestamps.clone().min().zip(timestamps.max()) else {
        return Ok(None);
    };
    let DeleteLogRange {
        shard,
        first,
        last,
        epoch,
        attempt,
    } = covered;
    let path = paths::delete_log(shard, first, last, epoch, attempt);
    Ok(Some(DeleteLogEntry {
        object: store.put(&path, encode(&log)).await?,
        first_lsn: first,
        last_lsn: last,
        min_ts,
        max_ts,
        count: log.len() as u64,
        updates: summary.map_or(0, |it| it.count),
    }))
}

/// Reads a delete log that a manifest names.
///
/// # Errors
/// The object is missing, damaged or unreachable.
pub async fn read(store: &Store, entry: &DeleteLogEntry) -> Result<DeleteLog, StorageError> {
    let path = &entry.object.path;
    let bytes = store.read(&entry.object).await?;
    let name = path.clone();
    // Not on an async thread: a log may hold millions of keys.
    let log = blocking("decode", path, move || Ok(decode(&name, &bytes))).await??;
    if log.len() as u64 == entry.count {
        return Ok(log);
    }
    let problem = format!("it has {} deletes, not {}", log.len(), entry.count);
    Err(StorageError::damaged(path, problem))
}

#[cfg(test)]
mod tests;
