//! Reads entries. Everything is verified first: batch header, record, and the entry's own checksum.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard},
};

use bytes::Bytes;
use holdfast_disk::{Disk, Space};
use holdfast_types::{ChannelId, LogSegment, Lsn};
use holdfast_wal_protocol::{Entry, NodeImage};

use crate::{
    batch::BatchPosition,
    codec::Found,
    error::{Damage, JournalError, Loss, ReadError, failed},
    file::JournalFile,
    format::{BLOCK, Link},
    index::{Index, Range, SegmentKey},
    recover::Records,
};

/// Maximum number of bytes read from disk per requested byte. In a quiet log among busy ones, most
/// bytes of a batch belong to other logs. A call that would read more returns fewer entries, so
/// that none takes minutes.
const READ_FOR_ONE: u64 = 16;

/// State shared by the writer and the readers of a journal.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: PathBuf,
    state: RwLock<State>,
}

/// All durable records, and where they are.
#[derive(Debug)]
pub(crate) struct State {
    pub(crate) image: NodeImage,
    pub(crate) index: Index,
    pub(crate) files: BTreeMap<u64, FileState>,
    /// Where the newest file ends.
    pub(crate) tail: BatchPosition,
}

impl Default for State {
    fn default() -> Self {
        Self {
            image: NodeImage::default(),
            index: Index::default(),
            files: BTreeMap::new(),
            tail: BatchPosition {
                at: 0,
                seq: 0,
                link: Link::default(),
            },
        }
    }
}

/// A file of the journal, and what is known about it.
#[derive(Debug)]
pub(crate) struct FileState {
    pub(crate) file: Arc<JournalFile>,
    pub(crate) damaged: bool,
    /// Number of ranges that were written to the file, once it is finished.
    pub(crate) ranges: u64,
    /// Segments that may have damaged entries in this file, which the index lacks.
    pub(crate) pinned_by: Vec<SegmentKey>,
}

impl FileState {
    pub(crate) fn new(file: Arc<JournalFile>) -> Self {
        Self {
            file,
            damaged: false,
            ranges: 0,
            pinned_by: Vec::new(),
        }
    }

    /// Records that damage was found in the file. It then stays until all segments that exist at
    /// this moment are trimmed.
    pub(crate) fn pin(&mut self, image: &NodeImage) {
        self.damaged = true;
        let keys = |(log, image): (&ChannelId, &holdfast_wal_protocol::LogImage)| {
            let log = *log;
            let keys: Vec<SegmentKey> = image.segments.keys().map(|s| (log, *s)).collect();
            keys
        };
        self.pinned_by = image.logs.iter().flat_map(keys).collect();
    }
}

impl Shared {
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: &Path, state: State) -> Self {
        Self {
            disk,
            dir: dir.to_owned(),
            state: RwLock::new(state),
        }
    }

    pub(crate) fn state(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn state_mut(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set_tail(&self, position: BatchPosition) {
        self.state_mut().tail = position;
    }

    pub(crate) fn space(&self) -> Result<Space, JournalError> {
        self.disk
            .space(&self.dir)
            .map_err(failed("measure", &self.dir))
    }
}

/// Reads durable entries. Clones read the same journal, and any thread may use them.
#[derive(Clone, Debug)]
pub struct JournalReader(Arc<Shared>);

impl JournalReader {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self(shared)
    }

    /// Consecutive entries of a segment, from `from` on: about `max_bytes` bytes, and at least one
    /// entry. There are fewer if the segment ends, damage begins or other logs wrote much more.
    /// There are none if `from` is beyond the last entry.
    ///
    /// Does blocking I/O. Each batch that contains a returned entry is read as a whole.
    ///
    /// # Errors
    /// [`ReadError`]. Entries before a damaged one are returned; damage is an error only if `from`
    /// itself is damaged.
    pub fn read(
        &self,
        log: ChannelId,
        segment: LogSegment,
        from: Lsn,
        max_bytes: usize,
    ) -> Result<Vec<Entry>, ReadError> {
        let mut entries: Vec<Entry> = Vec::new();
        let mut bytes = 0;
        let mut next = from;
        let mut to_read = (max_bytes as u64).saturating_mul(READ_FOR_ONE);
        while entries.is_empty() || bytes < max_bytes && to_read > 0 {
            let found = self.find((log, segment), next)?;
            let read = match found {
                Location::End => break,
                Location::Lost => Err(ReadError::Damaged {
                    log,
                    segment,
                    lsn: next,
                    damage: Box::new(Damage {
                        file: self.0.dir.clone(),
                        offset: 0,
                        bytes: 0,
                        problem: "no intact copy is on this disk".to_owned(),
                        loss: Loss::Entries,
                    }),
                }),
                Location::In(file, range) => {
                    let more = max_bytes.saturating_sub(bytes);
                    read_range(&file, (log, segment), range, next, more)
                }
            };
            match read {
                Ok((some, read)) => {
                    to_read = to_read.saturating_sub(read);
                    bytes += payload_bytes(&some);
                    next = Lsn(next.0 + some.len() as u64);
                    entries.extend(some);
                }
                Err(_) if !entries.is_empty() => break,
                Err(e) => return Err(e),
            }
        }
        Ok(entries)
    }

    /// The node's state according to the journal.
    #[must_use]
    pub fn image(&self) -> NodeImage {
        self.0.state().image.clone()
    }

    fn find(&self, key: SegmentKey, lsn: Lsn) -> Result<Location, ReadError> {
        let (log, segment) = key;
        let state = self.0.state();
        let held = state.image.logs.get(&log);
        let held = held.and_then(|log| log.segments.get(&segment));
        let Some(held) = held else {
            return Err(ReadError::UnknownSegment { log, segment });
        };
        if lsn < held.first {
            let first = held.first;
            return Err(ReadError::BeforeFirst {
                log,
                segment,
                first,
            });
        }
        let range = state.index.from(key, lsn).first().copied();
        Ok(match range {
            Some(range) if range.first <= lsn => {
                let file = &state.files[&range.file].file;
                Location::In(Arc::clone(file), range)
            }
            _ if lsn <= held.possible => Location::Lost,
            _ => Location::End,
        })
    }
}

/// The location of an entry.
enum Location {
    In(Arc<JournalFile>, Range),
    Lost,
    End,
}

fn payload_bytes(entries: &[Entry]) -> usize {
    entries.iter().map(|e| e.payload.len()).sum()
}

/// The intact entries of a batch, each with its segment. They share the memory that the batch was
/// read into.
#[derive(Debug)]
pub(crate) struct BatchEntries {
    records: Records,
    /// Bytes that were read from disk for the batch.
    pub(crate) bytes: u64,
}

impl BatchEntries {
    /// Reads the batch in this block of a file. The inner error says why there is none.
    pub(crate) fn read(file: &JournalFile, block: u32) -> io::Result<Result<Self, &'static str>> {
        let at = u64::from(block) * BLOCK;
        let Some((header, _)) = file.batch_at(at)? else {
            return Ok(Err("a batch is missing, or its header is damaged"));
        };
        let Some(payload) = file.unchecked_payload(at, &header)? else {
            return Ok(Err("a batch is cut short"));
        };
        // The checksum of the whole batch does not matter here: each record and each entry is
        // checked separately.
        Ok(Ok(Self {
            records: Records::of(&header, file.seed, payload),
            bytes: header.span(),
        }))
    }
}

impl Iterator for BatchEntries {
    type Item = (SegmentKey, Entry);

    fn next(&mut self) -> Option<Self::Item> {
        self.records.find_map(|found| match found {
            Ok(Found::Record(record)) => record.into_entry(),
            Ok(Found::DamagedEntry { .. }) | Err(_) => None,
        })
    }
}

/// Consecutive entries of one range, from `from` on: about `max_bytes` bytes, and at least one
/// entry. Also returns how many bytes were read for them.
fn read_range(
    file: &JournalFile,
    key: SegmentKey,
    range: Range,
    from: Lsn,
    max_bytes: usize,
) -> Result<(Vec<Entry>, u64), ReadError> {
    let io = |source: io::Error| ReadError::Io {
        path: file.path.clone(),
        source,
    };
    let damaged = |bytes: u64, problem: &str| ReadError::Damaged {
        log: key.0,
        segment: key.1,
        lsn: from,
        damage: Box::new(Damage {
            file: file.path.clone(),
            offset: u64::from(range.block) * BLOCK,
            bytes,
            problem: problem.to_owned(),
            loss: Loss::Entries,
        }),
    };
    let batch = BatchEntries::read(file, range.block).map_err(io)?;
    let batch = batch.map_err(|problem| damaged(BLOCK, problem))?;
    let batch_bytes = batch.bytes;
    let mut entries: Vec<Entry> = Vec::new();
    let mut bytes = 0;
    let mut next = from;
    for (of, entry) in batch {
        if of != key || entry.lsn != next {
            continue;
        }
        next = next.next();
        bytes += entry.payload.len();
        entries.push(entry);
        if bytes >= max_bytes || next > range.last() {
            break;
        }
    }
    if entries.is_empty() {
        return Err(damaged(batch_bytes, "checksum of an entry does not match"));
    }
    if 2 * (bytes as u64) < batch_bytes {
        // Copied, so that a few entries of one log do not keep the records of all other logs in
        // memory.
        for entry in &mut entries {
            entry.payload = Bytes::copy_from_slice(&entry.payload);
        }
    }
    Ok((entries, batch_bytes))
}
