//! The files of one channel: finds them, begins the next one, and trims old ones.

use std::{
    collections::VecDeque,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use holdfast_disk::{Disk, FileSizes, Spare, Spares, is_full, write_all_at};
use holdfast_types::{ChannelId, Epoch, Lsn};

use super::{
    format::{BLOCK, FileHeader},
    log_file::{LogFile, Position, corrupt, failed},
};
use crate::wal::WalError;

const LOG_SUFFIX: &str = ".wal";
const MARKER_PREFIX: &str = "newest-";
/// Maximum number of spare files, whether new or recycled.
const SPARES_MAX: usize = 2;

/// Why a write failed.
#[derive(Debug)]
pub(super) enum WriteError {
    /// The disk is full. The records are not in the log, and will not appear later.
    Full(io::Error),
    /// The disk failed, and it is unknown what it holds of the last write.
    Fatal(io::Error),
}

/// The files of one channel, shared by its writer, its readers and trimming.
#[derive(Debug)]
pub(super) struct Files {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    channel: ChannelId,
    sizes: FileSizes,
    set: Mutex<FileSet>,
    spares: Spares,
    /// Held during a trim.
    trimming: Mutex<Trimming>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trimming {
    Allowed,
    Refused,
}

#[derive(Debug)]
struct FileSet {
    /// Oldest first. The last one is being written.
    log: VecDeque<Arc<LogFile>>,
    /// The first LSN of the newest file, according to the marker file `newest-<LSN>`.
    newest_marked: Option<Lsn>,
    /// Files that begin before this record are removed, not recycled. With `None`, no file is
    /// recycled.
    recycled_from: Option<Lsn>,
}

/// The end of a recovered log.
#[derive(Debug)]
pub(super) struct Recovered {
    /// The file to continue, and the position in it. `None` if the log was never written.
    pub(super) active: Option<(Arc<LogFile>, Position)>,
    /// The last LSN.
    pub(super) last: Lsn,
    /// The epoch of the last batch.
    pub(super) epoch: Epoch,
}

impl Files {
    /// Finds the channel's files and verifies the newest one. Older ones are verified when they are
    /// read. Everything found is durable afterwards.
    pub(super) fn open(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        channel: ChannelId,
        sizes: FileSizes,
    ) -> Result<(Self, Recovered), WalError> {
        // A rename whose sync failed may be visible without being durable.
        disk.sync_dir(&dir).map_err(failed("sync", &dir))?;
        let mut set = FileSet {
            log: VecDeque::new(),
            newest_marked: None,
            recycled_from: Some(Lsn(0)),
        };
        let spares = Spares::new(Arc::clone(&disk), &dir, sizes, SPARES_MAX);
        let mut firsts = Vec::new();
        let mut marked = Vec::new();
        for name in disk.list(&dir).map_err(failed("list", &dir))? {
            if let Some(first) = first_lsn(&name) {
                firsts.push(first);
            } else if let Some(first) = parse_marker_name(&name) {
                marked.push(first);
            } else if Spares::is_spare(&name) {
                spares
                    .adopt(&name)
                    .map_err(failed("adopt", &dir.join(&name)))?;
            }
        }
        firsts.sort_unstable();
        for first in firsts {
            let path = dir.join(file_name(first));
            let file = disk.open(&path).map_err(failed("open", &path))?;
            let file = LogFile::open(path, file)?;
            check_chain(set.log.back().map(|f| &**f), &file, channel, first)?;
            set.log.push_back(Arc::new(file));
        }
        marked.sort_unstable();
        set.newest_marked = marked.pop();
        if let Some(first) = set.newest_marked
            && set
                .log
                .back()
                .is_none_or(|newest| newest.header.first < first)
        {
            let problem = "the file is missing, with all records in it";
            return Err(corrupt(&dir.join(file_name(first)), 0, problem));
        }
        for older in marked {
            let path = dir.join(marker_name(older));
            disk.remove(&path).map_err(failed("remove", &path))?;
        }
        let recovered = match set.log.back() {
            Some(newest) => recover(newest)?,
            None => Recovered {
                active: None,
                last: Lsn(0),
                epoch: Epoch(0),
            },
        };
        let files = Self {
            disk,
            dir,
            channel,
            sizes,
            set: Mutex::new(set),
            spares,
            trimming: Mutex::new(Trimming::Allowed),
        };
        Ok((files, recovered))
    }

    /// The channel's directory.
    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// The first LSN that can be read.
    pub(super) fn first(&self) -> Lsn {
        self.set().log.front().map_or(Lsn(1), |f| f.header.first)
    }

    /// The file that contains `lsn`, or will contain it, and the first LSN of the next file.
    pub(super) fn file_with(&self, lsn: Lsn) -> Result<(Arc<LogFile>, Option<Lsn>), WalError> {
        let set = self.set();
        let after = set.log.partition_point(|f| f.header.first <= lsn);
        let Some(at) = after.checked_sub(1) else {
            let first = set.log.front().map_or(Lsn(1), |f| f.header.first);
            return Err(WalError::Trimmed { first });
        };
        Ok((
            Arc::clone(&set.log[at]),
            set.log.get(after).map(|f| f.header.first),
        ))
    }

    /// Begins the next file. It starts with record `first` and has space for at least `bytes` bytes
    /// of batches.
    pub(super) fn roll(&self, first: Lsn, bytes: u64) -> Result<Arc<LogFile>, WriteError> {
        let capacity = bytes.saturating_add(BLOCK).max(self.sizes.file_bytes);
        let spare = self.spares.take(capacity, 0).map_err(classify)?;
        // Files are named after their first LSN. If the newest file has no records and is too small
        // for this one, the new file replaces it under the same name.
        let newest = self.set().log.back().map(|f| f.header.clone());
        let replaced = newest.as_ref().is_some_and(|newest| newest.first == first);
        let header = FileHeader {
            channel: self.channel,
            uuid: *uuid::Uuid::new_v4().as_bytes(),
            first,
            previous_first: newest.map_or(Lsn(0), |newest| {
                if replaced {
                    newest.previous_first
                } else {
                    newest.first
                }
            }),
            capacity,
        };
        let path = self.dir.join(file_name(first));
        // Until the rename the file is not part of the log.
        let named = write_all_at(&*spare.file, &header.encode(), 0)
            .and_then(|()| spare.file.sync())
            .and_then(|()| self.disk.rename(&spare.path, &path));
        if let Err(e) = named {
            self.spares.put_back(spare, capacity);
            return Err(classify(e));
        }
        self.disk.sync_dir(&self.dir).map_err(WriteError::Fatal)?;
        match self.mark_newest(first) {
            // The file that the writer would continue is gone.
            Err(WriteError::Full(e)) if replaced => return Err(WriteError::Fatal(e)),
            // Smaller records may still go into the previous file, and this one would hide them.
            Err(WriteError::Full(e)) => {
                let unnamed = self.disk.rename(&path, &spare.path);
                let synced = unnamed.and_then(|()| self.disk.sync_dir(&self.dir));
                synced.map_err(WriteError::Fatal)?;
                self.spares.put_back(spare, capacity);
                return Err(WriteError::Full(e));
            }
            marked => marked?,
        }
        let file = Arc::new(LogFile {
            path,
            file: spare.file,
            seed: header.seed(),
            header,
        });
        let mut set = self.set();
        if replaced {
            set.log.pop_back();
        }
        set.log.push_back(Arc::clone(&file));
        Ok(file)
    }

    /// Creates a marker file that says that the file starting with `first` exists. The loss of an
    /// older file is noticed because the next one refers to it. Without the marker, the loss of the
    /// newest would look like a shorter log.
    fn mark_newest(&self, first: Lsn) -> Result<(), WriteError> {
        let before = self.set().newest_marked;
        if before == Some(first) {
            return Ok(());
        }
        let path = self.dir.join(marker_name(first));
        self.disk.create(&path).map_err(classify)?;
        self.set().newest_marked = Some(first);
        if let Some(before) = before {
            let path = self.dir.join(marker_name(before));
            self.disk.remove(&path).map_err(WriteError::Fatal)?;
        }
        self.disk.sync_dir(&self.dir).map_err(WriteError::Fatal)
    }

    /// Whether the next file would have to be created when it is needed.
    pub(super) fn wants_spare(&self) -> bool {
        self.spares.count() == 0
    }

    /// Prepares a spare file, unless there is one.
    pub(super) fn prepare_spare(&self) -> io::Result<()> {
        self.spares.prepare_gently(1)
    }

    /// Removes the spare files, and recycles none until [`Self::recycle_from`]. So the next files hold
    /// no old records.
    pub(super) fn stop_recycling(&self) -> Result<(), WalError> {
        let _no_trim = lock(&self.trimming);
        self.set().recycled_from = None;
        let discarded = self.spares.discard();
        discarded.map_err(failed("remove spare files of", &self.dir))
    }

    /// Allows files to be recycled that begin with record `first` or a later one.
    pub(super) fn recycle_from(&self, first: Lsn) {
        self.set().recycled_from = Some(first);
    }

    /// Removes or recycles all files that only have records up to `upto`. The newest file stays.
    pub(super) fn trim(&self, upto: Lsn) -> Result<(), WalError> {
        let mut trimming = lock(&self.trimming);
        loop {
            if *trimming == Trimming::Refused {
                return Err(WalError::Poisoned);
            }
            let mut set = self.set();
            let next = set.log.get(1).map(|f| f.header.first);
            if next.is_none_or(|next| next.0 > upto.0.saturating_add(1)) {
                return Ok(());
            }
            let oldest = set.log.pop_front().expect("there are two files");
            let may_recycle = set
                .recycled_from
                .is_some_and(|from| oldest.header.first >= from);
            // A file that a reader still has open must not change.
            let spare_path = (may_recycle && Arc::strong_count(&oldest) == 1)
                .then(|| self.spares.path_for_recycling(oldest.header.capacity))
                .flatten();
            drop(set);
            let gone = match &spare_path {
                Some(path) => self.disk.rename(&oldest.path, path),
                None => self.disk.remove(&oldest.path),
            };
            if let Err(e) = gone {
                let error = failed("trim", &oldest.path)(e);
                self.set().log.push_front(oldest);
                return Err(error);
            }
            // The directory is synced after each file. If several names were removed at once, a
            // crash could restore an older file without the next one, and the log would seem to
            // lack a file. For the same reason nothing is trimmed any more after a failed sync.
            if let Err(e) = self.disk.sync_dir(&self.dir) {
                *trimming = Trimming::Refused;
                return Err(failed("sync", &self.dir)(e));
            }
            if let Some(path) = spare_path {
                let file = Arc::clone(&oldest.file);
                self.spares.add(Spare { path, file });
            }
        }
    }

    fn set(&self) -> MutexGuard<'_, FileSet> {
        lock(&self.set)
    }
}

/// Classifies the error of a step that left the log unchanged.
fn classify(error: io::Error) -> WriteError {
    if is_full(&error) {
        WriteError::Full(error)
    } else {
        WriteError::Fatal(error)
    }
}

fn check_chain(
    previous: Option<&LogFile>,
    file: &LogFile,
    channel: ChannelId,
    named: Lsn,
) -> Result<(), WalError> {
    let header = &file.header;
    let wrong = |problem: String| Err(corrupt(&file.path, 0, problem));
    if header.first != named || named == Lsn(0) {
        return wrong(format!("holds records from {} on", header.first));
    }
    if header.channel != channel {
        return wrong(format!("belongs to channel {}", header.channel));
    }
    match previous {
        Some(previous) if previous.header.first != header.previous_first => wrong(format!(
            "follows the file that starts with record {}, which is missing",
            header.previous_first
        )),
        _ => Ok(()),
    }
}

fn recover(newest: &Arc<LogFile>) -> Result<Recovered, WalError> {
    let scan = newest.scan()?;
    if let Some(problem) = scan.torn {
        tracing::info!(
            file = %newest.path.display(), offset = scan.end.offset, problem,
            "the last write was interrupted: its incomplete batch is ignored"
        );
    }
    let path = &newest.path;
    if let Some((offset, span)) = scan.last_batch {
        // The last batch may be intact only in the page cache: because the process died between
        // write and sync, or because the sync failed, after which the kernel counts the pages as
        // clean. The sync below only works if the batch is written again. All earlier batches were
        // synced before this one was written.
        let span =
            usize::try_from(span).map_err(|_| corrupt(path, offset, "a batch is too large"))?;
        let mut batch = vec![0; span];
        newest
            .file
            .read_exact_at(&mut batch, offset)
            .map_err(failed("read", path))?;
        write_all_at(&*newest.file, &batch, offset).map_err(failed("write", path))?;
    }
    newest.file.sync().map_err(failed("sync", path))?;
    Ok(Recovered {
        active: Some((Arc::clone(newest), scan.end)),
        last: Lsn(scan.end.next.0.saturating_sub(1)),
        epoch: scan.end.epoch,
    })
}

fn file_name(first: Lsn) -> String {
    format!("{:020}{LOG_SUFFIX}", first.0)
}

fn first_lsn(name: &str) -> Option<Lsn> {
    let digits = name.strip_suffix(LOG_SUFFIX)?;
    let first = digits.parse().ok().map(Lsn)?;
    (file_name(first) == name).then_some(first)
}

fn marker_name(first: Lsn) -> String {
    format!("{MARKER_PREFIX}{:020}", first.0)
}

fn parse_marker_name(name: &str) -> Option<Lsn> {
    let first = name.strip_prefix(MARKER_PREFIX)?.parse().ok().map(Lsn)?;
    (marker_name(first) == name).then_some(first)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // The guarded values change in single steps, so they are valid even after a panic in another
    // thread.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The directory of a channel.
pub(super) fn channel_dir(root: &Path, channel: ChannelId) -> PathBuf {
    root.join(format!("channel-{}", channel.0))
}
