//! Reads and encodes single files of records.
//!
//! A listing has only the stored size of a file, and a compressed file may need a thousand times
//! as much memory. So a reader first fetches files, and then chooses how many to decode.

use bytes::Bytes;
use futures::future;

use super::{
    Archive, ArchivedRecord,
    codec::{self, OpenedFile, RecordFile},
    listing::File,
    names::Name,
};
use crate::{StorageError, store::blocking, timeline::check_server};

/// Larger buffers are not compressed, copied or verified on an async thread.
const INLINE_BYTES_MAX: usize = 32 << 10;
/// Maximum files that are read concurrently.
pub(super) const READS: usize = 32;

/// A file that was read and has the right checksum.
#[derive(Clone)]
pub(super) struct Fetched {
    /// The listed file. If it is compressed, its size is the memory that its records need.
    pub(super) file: File,
    opened: OpenedFile,
}

impl Archive {
    /// Reads the records of a file.
    pub(super) async fn read_file(&self, file: File) -> Result<Vec<ArchivedRecord>, StorageError> {
        self.decode(self.fetch(file).await?).await
    }

    /// Adds files to `fetched`, up to the first that can't be read.
    pub(super) async fn fetch_files(
        &self,
        files: &[File],
        fetched: &mut impl Extend<Fetched>,
    ) -> Result<(), StorageError> {
        for some in files.chunks(READS) {
            for read in future::join_all(some.iter().map(|file| self.fetch(*file))).await {
                fetched.extend([read?]);
            }
        }
        Ok(())
    }

    async fn fetch(&self, mut file: File) -> Result<Fetched, StorageError> {
        let name = file.name.to_string();
        let bytes = self.store.get_named(&name).await?;
        let opened = compute(&name, bytes.len(), move || OpenedFile::open(&bytes)).await?;
        let opened = opened.map_err(|problem| StorageError::damaged(&name, problem))?;
        if let Some(bytes) = opened.expanded_bytes() {
            file.size = bytes as u64;
        }
        Ok(Fetched { file, opened })
    }

    /// Returns the records of a file, if they are those that its name promises.
    pub(super) async fn decode(
        &self,
        Fetched { file, opened }: Fetched,
    ) -> Result<Vec<ArchivedRecord>, StorageError> {
        let name = file.name.to_string();
        let memory = match opened.expanded_bytes() {
            Some(bytes) => self.store.reserve_memory(bytes).await,
            None => Ok(None),
        };
        let memory = memory.map_err(|source| StorageError::NoMemory {
            path: name.clone(),
            source,
        })?;
        let decoded = compute(&name, file.size as usize, move || {
            let _memory = memory;
            opened.decode()
        });
        let damaged = |problem| StorageError::damaged(&name, problem);
        let mut found = decoded.await?.map_err(damaged)?;
        check_server(self.server, found.server).map_err(damaged)?;
        let span = (
            found.records[0].lsn,
            found.records[found.records.len() - 1].lsn,
        );
        let is_named = file.name.span() == Some(span);
        if !is_named || (found.channel, found.timeline) != (self.channel, file.name.timeline) {
            let problem = "it has other records than its name says";
            return Err(StorageError::damaged(&name, problem));
        }
        found.records.retain(|record| record.lsn <= file.last);
        Ok(found.records)
    }

    /// The bytes of the file `name`.
    pub(super) async fn encode(
        &self,
        name: Name,
        records: Vec<ArchivedRecord>,
    ) -> Result<Bytes, StorageError> {
        let size = records.iter().map(|record| record.payload.len()).sum();
        let file = RecordFile {
            server: self.server,
            channel: self.channel,
            timeline: name.timeline,
            records,
        };
        compute(&name.to_string(), size, move || {
            codec::compress_records(&file)
        })
        .await
    }
}

/// Works on `bytes` bytes of an object, off the async threads if they are many.
async fn compute<T: Send + 'static>(
    name: &str,
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, StorageError> {
    if bytes <= INLINE_BYTES_MAX {
        return Ok(work());
    }
    blocking("convert", &name, move || Ok(work())).await
}
