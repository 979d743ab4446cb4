//! Reads and verifies one log file.

use std::{fmt, io, path::PathBuf, sync::Arc};

use bytes::Bytes;
use holdfast_disk::DiskFile;
use holdfast_types::{Epoch, Lsn};

use super::format::{
    BATCH_HEADER_LEN, BLOCK, BLOCK_LEN, BatchHeader, FileHeader, RECORD_HEADER_LEN, split_record,
};
use crate::wal::{WalEntry, WalError};

/// Bytes read at once while searching for batches beyond a damaged one.
const LOOK_AHEAD: usize = 1 << 20;

/// An open log file whose header was verified.
#[derive(Debug)]
pub(super) struct LogFile {
    pub(super) path: PathBuf,
    pub(super) file: Arc<dyn DiskFile>,
    pub(super) header: FileHeader,
    pub(super) seed: u32,
}

/// Where a batch starts in a log file, and with which record and minimum epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) offset: u64,
    pub(super) next: Lsn,
    /// The lowest epoch that the batch may have. Epochs never decrease along a log.
    pub(super) epoch: Epoch,
}

/// The result of scanning a file.
#[derive(Debug)]
pub(super) struct Scan {
    /// Where the next batch goes.
    pub(super) end: Position,
    /// Offset and span of the last batch.
    pub(super) last_batch: Option<(u64, u64)>,
    /// What is wrong with the torn batch at the end, if there is one. The next batch overwrites it.
    pub(super) torn: Option<String>,
}

impl LogFile {
    /// Opens a file and checks its header.
    pub(super) fn open(path: PathBuf, file: Arc<dyn DiskFile>) -> Result<Self, WalError> {
        let len = file.len().map_err(failed("measure", &path))?;
        let mut block = [0; BLOCK_LEN];
        if len < BLOCK {
            return Err(corrupt(&path, len, "shorter than a file header"));
        }
        file.read_exact_at(&mut block, 0)
            .map_err(failed("read", &path))?;
        let header = FileHeader::decode(&block).map_err(|problem| corrupt(&path, 0, problem))?;
        if header.capacity < BLOCK || !header.capacity.is_multiple_of(BLOCK) {
            let problem = format!("a capacity of {} bytes is invalid", header.capacity);
            return Err(corrupt(&path, 0, problem));
        }
        if len < header.capacity {
            return Err(corrupt(
                &path,
                len,
                format!("cut short: it had {} bytes", header.capacity),
            ));
        }
        let seed = header.seed();
        Ok(Self {
            path,
            file,
            header,
            seed,
        })
    }

    /// Where the first batch starts.
    pub(super) fn start(&self) -> Position {
        Position {
            offset: BLOCK,
            next: self.header.first,
            epoch: Epoch(0),
        }
    }

    /// The header of the batch at `at`. `None` if no intact batch starts there.
    ///
    /// # Errors
    /// If a batch there does not follow from the previous one.
    pub(super) fn header_at(&self, at: Position) -> Result<Option<BatchHeader>, WalError> {
        let mut bytes = [0; BATCH_HEADER_LEN];
        if at.offset.saturating_add(BLOCK) > self.header.capacity {
            return Ok(None);
        }
        self.file
            .read_exact_at(&mut bytes, at.offset)
            .map_err(failed("read", &self.path))?;
        let Some(header) = BatchHeader::decode(&bytes, self.seed, at.offset) else {
            return Ok(None);
        };
        if header.first != at.next || header.last().is_none() {
            let problem = format!("record {} where {} belongs", header.first, at.next);
            return Err(corrupt(&self.path, at.offset, problem));
        }
        if header.epoch < at.epoch {
            let problem = format!("epoch {} after epoch {}", header.epoch, at.epoch);
            return Err(corrupt(&self.path, at.offset, problem));
        }
        if at.offset.saturating_add(header.span()) > self.header.capacity {
            let problem = "a batch reaches beyond the end of the file";
            return Err(corrupt(&self.path, at.offset, problem));
        }
        Ok(Some(header))
    }

    /// The position after a batch.
    pub(super) fn after(at: Position, header: &BatchHeader) -> Position {
        Position {
            offset: at.offset + header.span(),
            next: Lsn(at.next.0 + u64::from(header.count)),
            epoch: header.epoch,
        }
    }

    /// The records of a batch. The inner error describes damage.
    pub(super) fn records(
        &self,
        at: Position,
        header: &BatchHeader,
    ) -> Result<Result<Vec<WalEntry>, &'static str>, WalError> {
        // `header_at` has checked that the body is within the file.
        let mut body = vec![0; header.body as usize];
        self.file
            .read_exact_at(&mut body, at.offset + BATCH_HEADER_LEN as u64)
            .map_err(failed("read", &self.path))?;
        Ok(self.split(Bytes::from(body), at, header))
    }

    fn split(
        &self,
        body: Bytes,
        at: Position,
        header: &BatchHeader,
    ) -> Result<Vec<WalEntry>, &'static str> {
        if header.count as usize > body.len() / RECORD_HEADER_LEN {
            return Err("more records than bytes for them");
        }
        let mut entries = Vec::with_capacity(header.count as usize);
        let mut rest = body;
        let mut lsn = at.next;
        for _ in 0..header.count {
            let len = split_record(&rest, self.seed, header.epoch, lsn)?;
            let mut record = rest.split_to(RECORD_HEADER_LEN + len);
            entries.push(WalEntry {
                lsn,
                epoch: header.epoch,
                payload: record.split_off(RECORD_HEADER_LEN),
            });
            lsn = lsn.next();
        }
        if rest.is_empty() {
            Ok(entries)
        } else {
            Err("bytes after the last record of a batch")
        }
    }

    /// Verifies the whole file, which must be the last one of its log.
    ///
    /// Batches are written one at a time, and each is synced before the next. So if nothing intact
    /// follows a bad batch, a crash tore it, and it was never acknowledged. If an intact batch
    /// follows, the bad one was durable and has been damaged since.
    pub(super) fn scan(&self) -> Result<Scan, WalError> {
        let mut at = self.start();
        let mut last_batch = None;
        let mut torn = None;
        while let Some(header) = self.header_at(at)? {
            if let Err(problem) = self.records(at, &header)? {
                torn = Some(problem.to_owned());
                break;
            }
            last_batch = Some((at.offset, header.span()));
            at = Self::after(at, &header);
        }
        if let Some(intact) = self.intact_batch_after(at.offset)? {
            let problem = torn.unwrap_or_else(|| "no batch here".to_owned());
            let problem = format!("{problem}, but a later batch at byte {intact} is intact");
            return Err(corrupt(&self.path, at.offset, problem));
        }
        Ok(Scan {
            end: at,
            last_batch,
            torn,
        })
    }

    fn intact_batch_after(&self, offset: u64) -> Result<Option<u64>, WalError> {
        let mut chunk = vec![0; LOOK_AHEAD];
        let mut at = offset.saturating_add(BLOCK);
        while at.saturating_add(BLOCK) <= self.header.capacity {
            let len = (self.header.capacity - at).min(LOOK_AHEAD as u64);
            let len = usize::try_from(len).expect("at most LOOK_AHEAD");
            self.file
                .read_exact_at(&mut chunk[..len], at)
                .map_err(failed("read", &self.path))?;
            let (blocks, _) = chunk[..len].as_chunks::<BLOCK_LEN>();
            for (block, from) in blocks.iter().zip(0_u64..) {
                let block_at = at + from * BLOCK;
                if BatchHeader::decode(block, self.seed, block_at).is_some() {
                    return Ok(Some(block_at));
                }
            }
            at += LOOK_AHEAD as u64;
        }
        Ok(None)
    }
}

pub(super) fn corrupt(path: &std::path::Path, offset: u64, problem: impl fmt::Display) -> WalError {
    WalError::Corrupt {
        file: path.to_owned(),
        offset,
        problem: format!(
            "{problem}. To go on from the archive, stop the server and move the folder `wal` out of the data directory; that loses the writes which were neither archived nor flushed"
        ),
    }
}

pub(super) fn failed(
    doing: &'static str,
    path: &std::path::Path,
) -> impl FnOnce(io::Error) -> WalError {
    let path = path.to_owned();
    move |source| WalError::Io {
        doing,
        path,
        source,
    }
}
