//! Reads a file batch by batch, and distinguishes torn writes of a crash from later damage.
//!
//! A batch that is not intact counts as **damaged** if anything intact shows that it was durable: a
//! later batch or mark written with that knowledge, the file header for its checkpoint, or the next
//! file for everything before it. Without such proof it counts as **torn**: it was being written
//! when the power failed and was never acknowledged, so the log ends before it. A last batch that
//! is damaged before anything follows it looks the same. Other log-nodes have copies of its
//! entries, but not of its promises. That is why promises are also searched for beyond the end.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::{
    codec::ENTRY_LEN,
    error::{JournalError, failed},
    file::JournalFile,
    format::{BATCH_HEADER_LEN, BLOCK, BLOCK_LEN, BatchHeader, DATA_AT, Kind, Link},
};

/// Bytes read at once while searching for batches beyond a damaged one.
const LOOK_AHEAD: u64 = 1 << 20;

/// What [`walk`] passes to its caller.
#[derive(Debug)]
pub(crate) enum Item {
    /// An intact batch.
    Batch(Batch),
    /// Batches that were durable and are now damaged.
    Damaged(DamagedBatches),
}

/// An intact batch.
#[derive(Debug)]
pub(crate) struct Batch {
    pub(crate) at: u64,
    pub(crate) header: BatchHeader,
    pub(crate) payload: Bytes,
}

/// One or more damaged batches.
#[derive(Debug)]
pub(crate) struct DamagedBatches {
    pub(crate) at: u64,
    pub(crate) until: u64,
    pub(crate) first_seq: u64,
    pub(crate) last_seq: u64,
    /// Maximum number of records in the damaged batches.
    pub(crate) records_max: u64,
    /// Whether the damaged batches had control records, or `None` if that is unknown.
    pub(crate) control: Option<bool>,
    /// The header, if it is intact, and the bytes that do not match its checksum.
    pub(crate) readable: Option<(BatchHeader, Bytes)>,
    pub(crate) problem: &'static str,
}

/// The end of a file's contents.
#[derive(Debug)]
pub(crate) struct FileEnd {
    /// Where the next batch goes.
    pub(crate) at: u64,
    /// Sequence number of the next batch.
    pub(crate) next_seq: u64,
    /// What the next batch says about the previous one.
    pub(crate) link: Link,
    /// Batches that are not proven to have been durable, with their offsets.
    pub(crate) undurable: Vec<(u64, BatchHeader)>,
    /// The last batch, if its control records are not repeated.
    pub(crate) unrepeated: Option<(u64, BatchHeader)>,
    /// Whether a torn batch follows.
    pub(crate) torn: bool,
    /// Intact batches beyond the end that have or repeat control records, with their offsets.
    pub(crate) beyond: Vec<(u64, BatchHeader)>,
    /// The highest generation that wrote to the file.
    pub(crate) generation: u64,
}

/// Reads `file` to its end. That is the batch numbered `until`, with which the next file begins, or
/// the end of the log.
///
/// # Errors
/// Fails on a disk error, or with the error that `sink` returns.
pub(crate) fn walk(
    file: &JournalFile,
    until: Option<u64>,
    sink: &mut dyn FnMut(Item) -> Result<(), JournalError>,
) -> Result<FileEnd, JournalError> {
    let io = |e| failed("read", &file.path)(e);
    let header = &file.header;
    let mut durable = header.checkpoint_last.max(until.map_or(0, |next| next - 1));
    let mut end = FileEnd {
        at: DATA_AT,
        next_seq: header.first_seq,
        link: header.previous,
        undurable: Vec::new(),
        unrepeated: None,
        torn: false,
        beyond: Vec::new(),
        generation: header.generation,
    };
    let mut link_known = true;
    let mut written: VecDeque<(u64, BatchHeader)> = VecDeque::new();
    while until.is_none_or(|next| end.next_seq < next) {
        let seq = end.next_seq;
        let here = file.batch_at(end.at).map_err(io)?;
        let here = here.filter(|(h, _)| h.seq == seq && (!link_known || h.previous == end.link));
        let mut readable = None;
        if let Some((found, crc)) = here {
            end.generation = end.generation.max(found.generation);
            durable = durable.max(found.durable);
            while written.front().is_some_and(|(_, h)| h.seq <= durable) {
                written.pop_front();
            }
            if found.kind == Kind::Mark {
                end.link = found.previous;
            } else {
                match file.payload(end.at, &found).map_err(io)? {
                    Some((payload, true)) => {
                        written.push_back((end.at, found));
                        let at = end.at;
                        end.unrepeated = found.control.then_some((at, found));
                        end.at += found.span();
                        end.next_seq += 1;
                        end.link = found.link(crc);
                        link_known = true;
                        sink(Item::Batch(Batch {
                            at,
                            header: found,
                            payload,
                        }))?;
                        continue;
                    }
                    other => {
                        let bytes = other.map_or_else(Bytes::new, |(payload, _)| payload);
                        readable = Some((found, bytes));
                    }
                }
            }
        }
        let torn = readable.is_some();
        let found = find_later(file, end.at + BLOCK, seq, durable >= seq).map_err(io)?;
        let (later, beyond) = match found {
            Later::Durable(at, header) => (Some((at, header)), Vec::new()),
            Later::Torn(beyond) => (None, beyond),
        };
        // Files are never shortened by the journal: what lies beyond the end of a truncated file is
        // damage, not a torn write.
        let cut = file.len < file.header.capacity && (torn || end.at + BLOCK > file.len);
        if later.is_none() && durable < seq && !cut {
            end.torn = torn;
            end.beyond = beyond;
            break;
        }
        end.unrepeated = None;
        let bad = damaged(file, &end, readable, later.as_ref(), durable);
        match later {
            Some((at, next)) => {
                end.at = at;
                end.next_seq = next.seq;
                end.link = next.previous;
                link_known = false;
                sink(Item::Damaged(bad))?;
            }
            None => {
                end.at = bad.until;
                end.next_seq = bad.last_seq + 1;
                sink(Item::Damaged(bad))?;
                break;
            }
        }
    }
    written.retain(|(_, header)| header.seq > durable);
    end.undurable = written.into();
    Ok(end)
}

/// What follows a batch that is not intact.
enum Later {
    /// The bad batch was durable. Holds the offset and header of the first intact batch or mark
    /// after it.
    Durable(u64, BatchHeader),
    /// Nothing proves that the bad batch was durable. Holds the later intact batches that have or
    /// repeat control records.
    Torn(Vec<(u64, BatchHeader)>),
}

/// Searches from offset `at` on for batches later than batch `seq`. Batch `seq` was durable if
/// `known` is set, or if an intact batch says so.
fn find_later(file: &JournalFile, mut at: u64, seq: u64, known: bool) -> std::io::Result<Later> {
    let mut first = None;
    let mut control = Vec::new();
    let mut chunk = Vec::new();
    while at.saturating_add(BLOCK) <= file.len {
        let len = (file.len - at).min(LOOK_AHEAD) / BLOCK * BLOCK;
        chunk.resize(usize::try_from(len).expect("at most LOOK_AHEAD"), 0);
        file.file.read_exact_at(&mut chunk, at)?;
        let (blocks, _) = chunk.as_chunks::<BLOCK_LEN>();
        for (block, offset) in blocks.iter().zip((at..).step_by(BLOCK_LEN)) {
            let Some((header, _)) = BatchHeader::decode(block, file.seed, offset) else {
                continue;
            };
            if header.seq <= seq {
                continue;
            }
            let (first_at, first) = *first.get_or_insert((offset, header));
            if known || header.durable >= seq {
                return Ok(Later::Durable(first_at, first));
            }
            if header.control || header.kind == Kind::Repeat {
                control.push((offset, header));
            }
        }
        at += len;
    }
    Ok(Later::Torn(control))
}

fn damaged(
    file: &JournalFile,
    end: &FileEnd,
    readable: Option<(BatchHeader, Bytes)>,
    later: Option<&(u64, BatchHeader)>,
    durable: u64,
) -> DamagedBatches {
    let until = later.map_or(file.header.capacity.max(end.at), |(at, _)| *at);
    // A truncated file may have had one more batch than is known.
    let maybe_one_more = u64::from(file.len < file.header.capacity);
    let known_end = durable.max(end.next_seq) + 1 + maybe_one_more;
    let next_seq = later.map_or(known_end, |(_, next)| next.seq);
    let single = next_seq == end.next_seq + 1;
    let (records_max, control) = match (&readable, later) {
        (Some((header, _)), Some(_)) if single => (u64::from(header.records), Some(header.control)),
        (None, Some((_, next))) if single => {
            let Link {
                records, control, ..
            } = next.previous;
            (u64::from(records), Some(control))
        }
        _ => ((until - end.at) / ENTRY_LEN as u64, None),
    };
    DamagedBatches {
        at: end.at,
        until,
        first_seq: end.next_seq,
        last_seq: next_seq - 1,
        records_max,
        control,
        problem: match &readable {
            Some(_) => "records of a batch do not match their checksum",
            None => "a batch is missing, or its header is damaged",
        },
        readable: readable.filter(|(header, bytes)| single && !bytes.is_empty() && header.len > 0),
    }
}

/// The padding after a batch's records, as offset in the file and length.
pub(crate) fn padding(at: u64, header: &BatchHeader) -> (u64, u64) {
    let used = (BATCH_HEADER_LEN as u64) + u64::from(header.len);
    (at + used, header.span() - used)
}
