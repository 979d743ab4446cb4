//! A disk that stores bytes, with sectors that can tear or be damaged, under the real journal.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use holdfast_disk::{
    disk::{Disk, DiskFile, Space, is_full},
    sim::{Faults, SimDisk},
};
use holdfast_journal::{
    AppendError, ExpectedIdentity, Journal, JournalReader, Options, ReadError, error::JournalError,
};
use holdfast_types::{ChannelId, LogSegment, Lsn};
use holdfast_wal_protocol::{
    Entry, NodeRecord, StorageId,
    invariants::Invariants,
    messages::Reject,
    node::{FreeSpace, Ticket},
    rules::{Rule, kept},
};

use super::{Found, OpenError, Pending, Synced};
use crate::{rng::Rng, world::CLUSTER};

const DIR: &str = "journal";
/// Free space on an empty disk.
const BYTES: u64 = 64 << 20;
/// Below these limits the disk reports little free space, or that it is full.
const LITTLE: u64 = 4 << 20;
const FULL: u64 = 2 << 20;
/// The faults of a healthy disk: it may take a write in parts.
const SOUND: Faults = Faults {
    short_write: 0.05,
    full_write: 0.0,
    failed_write: 0.0,
    failed_sync: 0.0,
    failed_read: 0.0,
    misdirected_write: 0.0,
    lost_write: 0.0,
    slow: 0.0,
    free_space_lies: false,
};

pub(super) struct ByteDisk {
    disk: SimDisk,
    /// The faults while nothing else is wrong.
    faults: Faults,
    expected_identity: ExpectedIdentity,
    journal: Option<(Journal, JournalReader)>,
    pub(super) generation: u64,
    pub(super) damaged: bool,
    /// Whether a write was misdirected, or will be.
    misdirected: bool,
    /// Where the last group of records begins, until something proves that it was durable. Until
    /// then damage to the group looks like a torn write, so the simulation does not damage it. This
    /// applies only to groups with entries: a group of promises may be damaged, and must still lose
    /// no promise.
    unmarked: Option<(PathBuf, u64)>,
}

impl ByteDisk {
    pub(super) fn empty(storage: StorageId, seed: u64) -> Self {
        let disk = SimDisk::new(seed);
        disk.set_faults(SOUND);
        disk.set_free(Some(BYTES));
        Self {
            disk,
            faults: SOUND,
            expected_identity: ExpectedIdentity {
                cluster: CLUSTER,
                storage: None,
                fresh: (storage, storage.0),
            },
            journal: None,
            generation: 0,
            damaged: false,
            misdirected: false,
            unmarked: None,
        }
    }

    pub(super) fn copy(&self, seed: u64) -> Self {
        let disk = self.disk.image(seed);
        disk.set_faults(SOUND);
        disk.set_free(Some(BYTES));
        Self {
            disk,
            faults: SOUND,
            expected_identity: self.expected_identity,
            journal: None,
            generation: self.generation,
            damaged: self.damaged,
            misdirected: self.misdirected,
            unmarked: self.unmarked.clone(),
        }
    }

    pub(super) fn open(&mut self, invariants: &mut Invariants) -> Result<Found, OpenError> {
        self.journal = None;
        self.unmarked = None;
        let options = Options {
            file_bytes: 256 << 10,
            batch_bytes_max: 64 << 10,
            spares_max: 2,
            ..Options::default()
        };
        let disk: Arc<dyn Disk> = Arc::new(Device(self.disk.clone()));
        let (journal, found) =
            Journal::open(disk, Path::new(DIR), &self.expected_identity, &options)
                .map_err(|e| open_error(&e))?;
        let reader = journal.reader();
        self.generation = found.identity.generation;
        self.damaged = found.identity.may_lack_promises;
        let storage = found.identity.storage;
        self.journal = Some((journal, reader));
        for (log, state) in &found.image.logs {
            for (segment, held) in &state.segments {
                let mut next = held.first;
                while next <= held.certain {
                    let entries = self.read((*log, *segment), (next, held.certain), 64 << 10);
                    let entries = entries.unwrap_or_default();
                    let Some(last) = entries.last() else {
                        let problem = format!("{log}/{segment}: {next} is certain and not there");
                        return Err(OpenError::Broken(problem));
                    };
                    next = last.lsn.next();
                    for entry in &entries {
                        invariants.durable(*log, *segment, storage, entry);
                    }
                }
            }
        }
        Ok(Found {
            image: found.image,
            generation: self.generation - 1,
            damaged: self.damaged,
        })
    }

    pub(super) fn sync(
        &mut self,
        pending: &mut Pending,
        through: Ticket,
        fail: bool,
        invariants: &mut Invariants,
    ) -> Synced {
        let Some((journal, _)) = &mut self.journal else {
            return Synced::Failed;
        };
        if fail {
            self.disk.set_faults(Faults {
                failed_sync: 1.0,
                ..self.faults
            });
        }
        let due = pending.iter().take_while(|(t, _)| *t <= through).count();
        let mut full = false;
        // After a write was refused because the disk is full, the node waits until all submitted
        // writes are decided.
        for part in [0..due, due..pending.len()] {
            if part.start > 0 && !full {
                break;
            }
            let groups = pending.range(part);
            let groups: Vec<&[NodeRecord]> = groups.map(|(_, records)| &**records).collect();
            let (file, at) = journal.end();
            let began = (file.to_owned(), at);
            let outcomes = journal.append_groups(&groups);
            if outcomes.iter().any(Result::is_ok) {
                let (file, _) = journal.end();
                let at = if began.0 == file { began.1 } else { 0 };
                let entries = groups.iter().copied().flatten().any(NodeRecord::is_entry);
                self.unmarked = entries.then(|| (file.to_owned(), at));
            }
            for (group, outcome) in groups.into_iter().zip(outcomes) {
                match outcome {
                    Ok(()) => record_durable(journal, group, invariants),
                    Err(AppendError::Full(_)) => full = true,
                    // This group depended on a group that was refused.
                    Err(AppendError::OutOfOrder(_)) if full => {}
                    Err(_) => {
                        self.disk.set_faults(self.faults);
                        return Synced::Failed;
                    }
                }
            }
        }
        self.disk.set_faults(self.faults);
        if full {
            pending.clear();
            return Synced::Full(journal.image());
        }
        pending.drain(..due);
        Synced::Done
    }

    pub(super) fn set_free_space(&mut self, free_space: FreeSpace, rng: &mut Rng) {
        let free = match free_space {
            FreeSpace::Enough => BYTES,
            FreeSpace::Low => rng.range(FULL, LITTLE),
            FreeSpace::Full => rng.below(FULL),
        };
        self.disk.set_free(Some(free));
        // Some disks notice only during a write that they are full, and some of them in the middle
        // of it.
        let late = free_space != FreeSpace::Enough && rng.chance(500_000);
        self.faults = Faults {
            free_space_lies: late,
            full_write: if late { 0.05 } else { 0.0 },
            ..SOUND
        };
        self.disk.set_faults(self.faults);
    }

    pub(super) fn free_space(&self) -> FreeSpace {
        match self
            .disk
            .space(Path::new(DIR))
            .map_or(0, |space| space.free)
        {
            ..FULL => FreeSpace::Full,
            FULL..LITTLE => FreeSpace::Low,
            _ => FreeSpace::Enough,
        }
    }

    pub(super) fn misdirect(&mut self, rng: &mut Rng) {
        self.disk.misdirect_write_after(rng.below(4));
        self.misdirected = true;
    }

    pub(super) fn crash(&mut self, pending: &Pending, part: Ticket, idle: bool, rng: &mut Rng) {
        let groups: Vec<&[NodeRecord]> = pending.iter().map(|(_, r)| r.as_slice()).collect();
        let machine = rng.chance(600_000);
        if let Some((mut journal, _)) = self.journal.take() {
            if idle || self.misdirected {
                // The real journal thread would have done this earlier. Without it, a misdirected
                // last batch could not be distinguished from a torn write.
                journal.mark_durable();
                self.unmarked = None;
            }
            if machine {
                // The power fails during a write, after it, or while files are renamed.
                self.disk.fail_power_after(rng.below(8));
                journal.append_groups(&groups);
            } else {
                let done = pending.iter().filter(|(t, _)| *t <= part).count();
                journal.append_groups(&groups[..done]);
            }
        }
        if machine {
            self.disk.cut_power();
        } else {
            self.disk.restart_process();
        }
    }

    pub(super) fn read(
        &self,
        (log, segment): (ChannelId, LogSegment),
        (from, through): (Lsn, Lsn),
        bytes_max: usize,
    ) -> Result<Vec<Entry>, Reject> {
        let Some((_, reader)) = &self.journal else {
            return Ok(Vec::new());
        };
        let read = reader.read(log, segment, from, bytes_max);
        // Converts errors like a log-node.
        let mut entries = read.map_err(|error| match error {
            ReadError::UnknownSegment { .. } | ReadError::BeforeFirst { .. } => Reject::Unknown,
            ReadError::Damaged { lsn, .. } => Reject::CorruptEntry { lsn },
            ReadError::Io { .. } => Reject::CorruptEntry { lsn: from },
        })?;
        entries.retain(|e| e.lsn <= through);
        Ok(entries)
    }

    /// Flips a bit in some file, or clears a sector.
    pub(super) fn rot(&mut self, rng: &mut Rng) {
        let files: Vec<_> = self.disk.durable_files().into_iter().collect();
        let written = |bytes: &Vec<u8>| bytes.iter().rposition(|b| *b != 0).map_or(0, |at| at + 1);
        let mut files: Vec<_> = files
            .into_iter()
            .map(|(path, bytes)| {
                let len = written(&bytes);
                match &self.unmarked {
                    // If the other copy were unavailable, acknowledged entries would be lost.
                    // `docs/internals/quorum-log.md` lists this as a limit.
                    Some((unmarked, at)) if *unmarked == path => (path, len.min(*at as usize)),
                    _ => (path, len),
                }
            })
            // A file that was just deleted exists again only after a power cut.
            .filter(|(path, len)| *len > 0 && self.disk.open(path).is_ok())
            .collect();
        if files.is_empty() {
            return;
        }
        let (path, len) = files.swap_remove(rng.below(files.len() as u64) as usize);
        // Mostly near the end of the written part.
        let near = if rng.chance(700_000) {
            len.min(8 << 10)
        } else {
            len
        };
        let at = len - 1 - rng.below(near as u64) as usize;
        let block = rng.chance(200_000);
        let bit = 1 << rng.below(8);
        self.disk.damage(&path, |bytes| {
            if block {
                let begin = at / 512 * 512;
                let end = (begin + 512).min(bytes.len());
                bytes[begin..end].fill(0);
            } else {
                bytes[at] ^= bit;
            }
        });
    }
}

/// Reports durable entries to the invariants.
fn record_durable(journal: &Journal, records: &[NodeRecord], invariants: &mut Invariants) {
    let storage = journal.identity().storage;
    for record in records {
        if let NodeRecord::Append {
            log,
            segment,
            entry,
            ..
        } = record
        {
            invariants.durable(*log, *segment, storage, entry);
        }
    }
}

fn open_error(error: &JournalError) -> OpenError {
    let full = match error {
        JournalError::Full { .. } => true,
        JournalError::Io { source, .. } => is_full(source),
        _ => false,
    };
    if full {
        OpenError::Full
    } else {
        OpenError::Broken(error.to_string())
    }
}

/// The simulated disk. If the rule [`Rule::NamesAreDurable`] is broken, directories are not synced.
#[derive(Debug)]
struct Device(SimDisk);

impl Disk for Device {
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.0.list(dir)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.create_dir(dir)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.0.open(path)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.0.create(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        if kept(Rule::NamesAreDurable) {
            self.0.sync_dir(dir)
        } else {
            Ok(())
        }
    }

    fn space(&self, dir: &Path) -> io::Result<Space> {
        self.0.space(dir)
    }
}
