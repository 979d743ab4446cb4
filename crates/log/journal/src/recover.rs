//! Restores the node's state at a start: the newest file is scanned, and older files have an index.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};

use bytes::Bytes;
use holdfast_disk::Disk;
use holdfast_types::{ChannelId, Lsn};
use holdfast_wal_protocol::{NodeImage, NodeRecord, SegmentImage};

use crate::{
    batch::RangeCollector,
    codec::{self, Found, Stored},
    error::{Damage, JournalError, Loss, corrupt, failed},
    file::JournalFile,
    file_index::FileIndex,
    format::{BatchHeader, Kind},
    index::{Index, Range, SegmentKey},
    scan::{Batch, DamagedBatches, FileEnd, Item, walk},
};

/// What the journal's files contain.
#[derive(Debug)]
pub(crate) struct Recovery {
    pub(crate) image: NodeImage,
    pub(crate) index: Index,
    pub(crate) damage: Vec<Damage>,
    /// The end of the newest file.
    pub(crate) end: FileEnd,
    /// Whether the image has promises that were found beyond the end of the newest file's contents.
    pub(crate) promises_beyond_end: bool,
    /// New indexes for finished files whose index was missing or damaged.
    pub(crate) new_indexes: Vec<FileIndex>,
    /// Files with damage, found now or before they were finished.
    pub(crate) damaged: BTreeSet<u64>,
    /// Number of ranges in the index of each finished file.
    pub(crate) ranges: BTreeMap<u64, u64>,
}

/// Reads `files`, which are ordered from oldest to newest. There must be at least one.
pub(crate) fn recover(
    disk: &dyn Disk,
    dir: &Path,
    files: &[Arc<JournalFile>],
) -> Result<Recovery, JournalError> {
    let (newest, older) = files.split_last().expect("there is a file");
    let mut rebuild = Rebuild::new(newest);
    let end = walk(newest, None, &mut |item| rebuild.take(item))?;
    rebuild.checkpoint_is_whole()?;
    let promises_beyond_end = rebuild.promises(&end.beyond)?;
    let Rebuild {
        image,
        ranges,
        damage,
        ..
    } = rebuild;
    let mut recovery = Recovery {
        image,
        index: Index::default(),
        damaged: BTreeSet::new(),
        ranges: BTreeMap::new(),
        damage,
        end,
        promises_beyond_end,
        new_indexes: Vec::new(),
    };
    if !recovery.damage.is_empty() {
        recovery.damaged.insert(newest.header.file_seq);
    }
    for (file, next) in older.iter().zip(&files[1..]) {
        let file_index = recovery.file_index(disk, dir, file, next)?;
        if file_index.damaged {
            recovery.damaged.insert(file_index.file_seq);
        }
        recovery
            .ranges
            .insert(file_index.file_seq, file_index.ranges.len() as u64);
        recovery.insert(&file_index.ranges);
    }
    recovery.insert(&ranges);
    recovery.lower_certain(dir);
    Ok(recovery)
}

impl Recovery {
    fn file_index(
        &mut self,
        disk: &dyn Disk,
        dir: &Path,
        file: &JournalFile,
        next: &JournalFile,
    ) -> Result<FileIndex, JournalError> {
        let seq = file.header.file_seq;
        let path = dir.join(crate::file_index::name(seq));
        let next_seq = (next.header.file_seq == seq + 1).then_some(next.header.first_seq);
        match FileIndex::read(disk, dir, seq, file.seed) {
            Ok(Ok(file_index)) if next_seq.is_none_or(|n| n == file_index.next_seq) => {
                return Ok(file_index);
            }
            Ok(file_index) => {
                let problem = file_index
                    .err()
                    .unwrap_or("it does not end where the next file begins");
                self.damage.push(Damage {
                    file: path,
                    offset: 0,
                    bytes: u64::MAX,
                    problem: format!("the index of a journal file: {problem}"),
                    loss: Loss::Nothing,
                });
            }
            // The process ended before it wrote the index.
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => {}
            Err(e) => return Err(failed("read", &path)(e)),
        }
        let (file_index, damage) = scan_for_index(file, next_seq)?;
        self.damage.extend(damage);
        self.new_indexes.push(file_index.clone());
        Ok(file_index)
    }

    fn insert(&mut self, ranges: &[(SegmentKey, Range)]) {
        for (key, range) in ranges {
            let held = segment(&mut self.image, *key);
            if held.is_some_and(|held| range.first <= held.possible && range.last() >= held.first) {
                self.index.insert(*key, *range);
            }
        }
    }

    /// Lowers `certain` in each segment to the last entry that the index can find.
    fn lower_certain(&mut self, dir: &Path) {
        for (log, image) in &mut self.image.logs {
            for (segment, held) in &mut image.segments {
                let key = (*log, *segment);
                self.index.truncate(key, held.possible);
                let missing = self.index.first_missing(key, held.first, held.certain);
                let Some(missing) = missing else { continue };
                self.damage.push(Damage {
                    file: dir.to_owned(),
                    offset: 0,
                    bytes: 0,
                    problem: format!(
                        "no file has entry {missing} of segment {segment} of log {log}, which ends \
                         at {}",
                        held.certain
                    ),
                    loss: Loss::Entries,
                });
                held.certain = Lsn(missing.0 - 1);
            }
        }
    }
}

/// Scans a finished file for the locations of its entries.
fn scan_for_index(
    file: &JournalFile,
    next_seq: Option<u64>,
) -> Result<(FileIndex, Vec<Damage>), JournalError> {
    let mut damage = Vec::new();
    let mut ranges = Vec::new();
    let end = walk(file, next_seq, &mut |item| {
        let (at, header, payload) = match item {
            Item::Batch(batch) => (batch.at, batch.header, batch.payload),
            Item::Damaged(bad) => {
                damage.push(describe(file, &bad, Loss::Entries));
                match bad.readable {
                    Some((header, payload)) => (bad.at, header, payload),
                    None => return Ok(()),
                }
            }
        };
        let mut here = RangeCollector::new(at, file.header.file_seq);
        for found in Records::of(&header, file.seed, payload) {
            let Ok(Found::Record(record)) = found else {
                continue;
            };
            if let Some((key, entry)) = record.into_entry() {
                here.add(key, entry.lsn);
            }
        }
        here.finish(&mut ranges);
        Ok(())
    })?;
    let file_index = FileIndex {
        file_seq: file.header.file_seq,
        // If the end of the file is damaged, the scan may end earlier or later than the next file
        // begins.
        next_seq: next_seq.unwrap_or(end.next_seq),
        damaged: !damage.is_empty(),
        ranges,
    };
    Ok((file_index, damage))
}

pub(crate) fn describe(file: &JournalFile, bad: &DamagedBatches, loss: Loss) -> Damage {
    Damage {
        file: file.path.clone(),
        offset: bad.at,
        bytes: bad.until - bad.at,
        problem: if bad.first_seq == bad.last_seq {
            format!("{} (batch {})", bad.problem, bad.first_seq)
        } else {
            format!(
                "{} (batches {} to {})",
                bad.problem, bad.first_seq, bad.last_seq
            )
        },
        loss,
    }
}

/// Iterates over the records of a batch, until one cannot be decoded.
#[derive(Debug)]
pub(crate) struct Records {
    seed: u32,
    left: Bytes,
    count: u32,
}

impl Records {
    pub(crate) fn of(header: &BatchHeader, file_seed: u32, payload: Bytes) -> Self {
        Self {
            seed: header.record_seed(file_seed),
            left: payload,
            count: header.records,
        }
    }
}

impl Iterator for Records {
    type Item = Result<Found, &'static str>;

    fn next(&mut self) -> Option<Self::Item> {
        self.count = self.count.checked_sub(1)?;
        match codec::take(&self.left, self.seed) {
            Ok((found, len)) => {
                drop(self.left.split_to(len));
                Some(Ok(found))
            }
            Err(problem) => {
                self.count = 0;
                Some(Err(problem))
            }
        }
    }
}

/// A damaged batch. If it had control records, the next batch repeats them.
struct LostBatch {
    seq: u64,
    /// Whether only this batch was lost.
    alone: bool,
    /// Index of the batch's entry in the list of damage.
    damage: usize,
    /// Maximum number of lost records.
    records: u64,
}

/// Rebuilds the node's state from the newest file.
struct Rebuild<'a> {
    file: &'a JournalFile,
    image: NodeImage,
    ranges: Vec<(SegmentKey, Range)>,
    damage: Vec<Damage>,
    logs: BTreeSet<ChannelId>,
    /// Records were lost, so later records may not follow from the earlier ones.
    lost: bool,
    /// Sequence number of the previous batch, if it was intact and had control records.
    control: Option<u64>,
    awaiting_repeat: Option<LostBatch>,
    /// Segments that may have lost entries, each with the highest entry it had for certain.
    suspects: BTreeMap<SegmentKey, Lsn>,
}

impl<'a> Rebuild<'a> {
    fn new(file: &'a JournalFile) -> Self {
        Self {
            file,
            image: NodeImage::default(),
            ranges: Vec::new(),
            damage: Vec::new(),
            logs: BTreeSet::new(),
            lost: false,
            control: None,
            awaiting_repeat: None,
            suspects: BTreeMap::new(),
        }
    }

    fn take(&mut self, item: Item) -> Result<(), JournalError> {
        match item {
            Item::Batch(batch) => self.batch(batch),
            Item::Damaged(bad) => self.damaged(bad),
        }
    }

    fn checkpoint_is_whole(&self) -> Result<(), JournalError> {
        if self.logs.len() == self.file.header.logs as usize {
            Ok(())
        } else {
            Err(corrupt(
                &self.file.path,
                crate::format::DATA_AT,
                "parts of its checkpoint are damaged in both copies",
            ))
        }
    }

    /// Applies the promises in these batches beyond the end, and returns whether any of them is
    /// new. A promise that was never acknowledged does no harm: the node only honours what it was
    /// asked for.
    fn promises(&mut self, beyond: &[(u64, BatchHeader)]) -> Result<bool, JournalError> {
        let mut news = false;
        for (at, header) in beyond {
            let payload = self.file.payload(*at, header);
            let payload = payload.map_err(failed("read", &self.file.path))?;
            let Some((payload, true)) = payload else {
                continue;
            };
            for found in Records::of(header, self.file.seed, payload) {
                let Ok(Found::Record(Stored::Node(NodeRecord::Promise { log, epoch }))) = found
                else {
                    continue;
                };
                let image = self.image.logs.entry(log).or_default();
                news |= epoch > image.promise;
                image.promise = image.promise.max(epoch);
            }
        }
        Ok(news)
    }

    fn batch(&mut self, batch: Batch) -> Result<(), JournalError> {
        let Batch {
            at,
            header,
            payload,
        } = batch;
        let wanted = self.awaiting_repeat.take();
        let mut opened_in = None;
        let control = self.control.take();
        match header.kind {
            Kind::Checkpoint => {}
            Kind::Records => self.checkpoint_is_whole()?,
            Kind::Repeat => {
                let Some(wanted) = wanted.filter(|w| w.seq + 1 == header.seq) else {
                    debug_assert!(control.is_some_and(|of| of + 1 == header.seq));
                    return Ok(());
                };
                if wanted.alone {
                    self.damage[wanted.damage].loss = Loss::Entries;
                }
                opened_in = Some(wanted.records);
            }
            // A mark ends the scan and never gets here.
            Kind::Mark => return Ok(()),
        }
        if header.control {
            self.control = Some(header.seq);
        }
        let wrong = |problem: &str| corrupt(&self.file.path, at, problem);
        let records: Vec<_> = Records::of(&header, self.file.seed, payload).collect();
        let mut here = RangeCollector::new(at, self.file.header.file_seq);
        for found in records {
            match found.map_err(wrong)? {
                Found::Record(record) => {
                    self.record(at, &record, &mut here)?;
                    if let (
                        Some(lost),
                        Stored::Node(NodeRecord::SegmentOpen { log, segment, .. }),
                    ) = (opened_in, &record)
                    {
                        self.suspect(lost, |key| key == (*log, *segment));
                    }
                }
                Found::DamagedEntry { .. } => {
                    return Err(corrupt(
                        &self.file.path,
                        at,
                        "an entry was already damaged when it was written",
                    ));
                }
            }
        }
        here.finish(&mut self.ranges);
        Ok(())
    }

    fn record(
        &mut self,
        at: u64,
        record: &Stored,
        here: &mut RangeCollector,
    ) -> Result<(), JournalError> {
        let fits = match record {
            Stored::Image { log, image } => {
                self.logs.insert(*log);
                self.image.logs.insert(*log, image.clone());
                Ok(())
            }
            Stored::Moved {
                log,
                segment,
                entry,
                ..
            } => {
                here.add((*log, *segment), entry.lsn);
                Ok(())
            }
            Stored::Node(record) => match record {
                NodeRecord::Append {
                    log,
                    segment,
                    entry,
                    ..
                } => {
                    here.add((*log, *segment), entry.lsn);
                    self.append((*log, *segment), entry.lsn, record)
                }
                NodeRecord::Promise { .. }
                | NodeRecord::SegmentOpen { .. }
                | NodeRecord::Finish { .. }
                | NodeRecord::Trim { .. } => self.image.apply(record).map_err(|e| e.to_string()),
            },
        };
        match fits {
            // A record that does not follow is explained by an earlier loss, which was already
            // reported.
            Err(_) if self.lost => Ok(()),
            Err(problem) => Err(corrupt(&self.file.path, at, problem)),
            Ok(()) => Ok(()),
        }
    }

    fn append(&mut self, key: SegmentKey, lsn: Lsn, record: &NodeRecord) -> Result<(), String> {
        let gap = segment(&mut self.image, key).is_some_and(|held| lsn > held.certain.next());
        if !(gap && self.lost) {
            self.image.apply(record).map_err(|e| e.to_string())?;
        }
        let Some(held) = segment(&mut self.image, key) else {
            return Ok(());
        };
        // The writer sent all entries before this one first, so none beyond it was lost.
        let proven = self.suspects.remove(&key);
        held.possible = match proven {
            Some(proven) => proven.max(lsn),
            None => held.possible.max(lsn),
        };
        Ok(())
    }

    fn damaged(&mut self, bad: DamagedBatches) -> Result<(), JournalError> {
        let was_control = self.control.take();
        self.awaiting_repeat = None;
        if bad.last_seq <= self.file.header.checkpoint_last {
            self.damage.push(describe(self.file, &bad, Loss::Nothing));
            return Ok(());
        }
        self.checkpoint_is_whole()?;
        let single = bad.first_seq == bad.last_seq;
        if single && was_control.is_some() {
            // The damaged batch only repeated the control records of the previous one.
            self.damage.push(describe(self.file, &bad, Loss::Nothing));
            return Ok(());
        }
        self.lost = true;
        let loss = match bad.control {
            Some(false) => Loss::Entries,
            Some(true) | None => Loss::Control,
        };
        self.damage.push(describe(self.file, &bad, loss));
        let mut left = bad.records_max;
        if loss == Loss::Control {
            self.awaiting_repeat = Some(LostBatch {
                seq: bad.last_seq,
                alone: single,
                damage: self.damage.len() - 1,
                records: left,
            });
        } else if let Some((header, payload)) = bad.readable {
            left -= self.salvage(bad.at, &header, payload)?;
        }
        if left > 0 {
            self.suspect(left, |_| true);
        }
        Ok(())
    }

    /// Applies the intact records of a damaged batch, and returns how many of its records are
    /// accounted for.
    fn salvage(
        &mut self,
        at: u64,
        header: &BatchHeader,
        payload: Bytes,
    ) -> Result<u64, JournalError> {
        let mut here = RangeCollector::new(at, self.file.header.file_seq);
        let mut seen = 0;
        for found in Records::of(header, self.file.seed, payload) {
            match found {
                Ok(Found::Record(record)) => self.record(at, &record, &mut here)?,
                Ok(Found::DamagedEntry {
                    log,
                    segment: of,
                    lsn,
                }) => {
                    if let Some(held) = segment(&mut self.image, (log, of)) {
                        held.possible = held.possible.max(lsn);
                    }
                }
                Err(_) => break,
            }
            seen += 1;
        }
        here.finish(&mut self.ranges);
        Ok(seen)
    }

    /// Records that up to `records` entries were lost, by raising `possible` in each incomplete
    /// segment that `which` selects.
    fn suspect(&mut self, records: u64, which: impl Fn(SegmentKey) -> bool) {
        for (log, image) in &mut self.image.logs {
            for (segment, held) in &mut image.segments {
                let complete = held.end.is_some_and(|end| held.certain >= end);
                if complete || !which((*log, *segment)) {
                    continue;
                }
                self.suspects
                    .entry((*log, *segment))
                    .or_insert(held.possible);
                let most = Lsn(held.possible.0.saturating_add(records).min(u64::MAX / 2));
                held.possible = held.end.map_or(most, |end| most.min(end)).max(held.certain);
            }
        }
    }
}

fn segment(image: &mut NodeImage, (log, segment): SegmentKey) -> Option<&mut SegmentImage> {
    image.logs.get_mut(&log)?.segments.get_mut(&segment)
}
