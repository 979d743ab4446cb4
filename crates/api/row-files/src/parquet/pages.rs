//! Reads the pages of a Parquet file, reserves the memory that they need before they are decoded, and
//! verifies their checksums.

use std::{
    io::{self, Read},
    sync::Arc,
};

use ::parquet::{
    basic::Compression,
    errors::Result,
    file::{
        metadata::{ColumnChunkMetaData, ParquetMetaData},
        reader::{ChunkReader, Length},
    },
};
use bytes::{Buf, Bytes};
use holdfast_types::Failure;
use parking_lot::Mutex;

use super::{codec::Codec, header::PageHeader};
use crate::{memory::Memory, place, source::Source};

/// Headers are read in pieces of this size. Most are shorter.
const HEADER_BYTES: u64 = 1 << 10;

/// The first failure to read the file. The decoder reports it as a text only.
type FirstFailure = Arc<Mutex<Option<Failure>>>;

fn note<T>(first: &FirstFailure, source: &Source, done: io::Result<T>) -> io::Result<T> {
    done.inspect_err(|error| {
        let failure = || place::failure(source.name(), error);
        first.lock().get_or_insert_with(failure);
    })
}

/// The pages of a file. Clones share their memory.
#[derive(Clone)]
pub(super) struct Pages {
    source: Source,
    /// The column chunks, in file order.
    chunks: Arc<[Chunk]>,
    needs: Arc<Mutex<Needs>>,
    failure: FirstFailure,
}

/// The pages of a column in one row group.
#[derive(Clone, Copy, Default)]
struct Chunk {
    start: u64,
    column: usize,
    codec: Option<Codec>,
}

/// The memory that pages need.
struct Needs {
    columns: Vec<ColumnNeeds>,
    /// The bytes needed for decompression.
    window: u64,
    /// The bytes that the row reader needs besides the pages.
    beside: u64,
    memory: Memory,
}

impl Needs {
    fn cover(&mut self) -> io::Result<()> {
        let all = self.columns.iter().map(ColumnNeeds::bytes);
        let bytes = all.fold(self.window + self.beside, u64::saturating_add);
        self.memory.cover(bytes)
    }
}

/// The memory needed by one column's loaded pages.
#[derive(Clone, Copy, Default)]
struct ColumnNeeds {
    /// The headers that were read last. Pages that are skipped are not read after their headers.
    dictionary_header: Option<Header>,
    page_header: Option<Header>,
    dictionary: u64,
    /// The memory of the page that an earlier batch began to decode.
    begun: u64,
    /// The memory of all pages of this batch. `last` is that of the last page alone.
    batch: u64,
    last: u64,
}

#[derive(Clone, Copy)]
struct Header {
    start: u64,
    page: PageHeader,
}

impl ColumnNeeds {
    /// Accounts for reading the page whose header ends at `start`, and returns that header. A
    /// dictionary page may be read after the headers that follow it.
    fn add_page(&mut self, start: u64) -> Option<PageHeader> {
        let headers = [self.dictionary_header, self.page_header].into_iter();
        let before = headers.flatten().filter(|header| header.start < start);
        let page = before.max_by_key(|header| header.start)?.page;
        if page.is_dictionary {
            // Rows of this batch may point into the dictionary of the group before.
            let before = std::mem::replace(&mut self.dictionary, page.memory_bytes());
            self.batch = self.batch.saturating_add(before);
        } else {
            self.last = page.memory_bytes();
            self.batch = self.batch.saturating_add(self.last);
        }
        Some(page)
    }

    fn bytes(&self) -> u64 {
        let pages = self.begun.saturating_add(self.batch);
        self.dictionary.saturating_add(pages)
    }
}

impl Pages {
    /// Takes over the memory of the reader. Returns the metadata that the decoder needs for these
    /// pages: in it, columns whose pages are decompressed here are marked as uncompressed.
    pub(super) fn new(
        source: &Source,
        metadata: ParquetMetaData,
        memory: &mut Memory,
    ) -> std::result::Result<(Self, ParquetMetaData), String> {
        let mut metadata = metadata.into_builder();
        let mut groups = metadata.take_row_groups();
        let mut chunks = Vec::new();
        // A row group without rows has no pages, whatever its offsets say.
        groups.retain(|group| group.num_rows() > 0);
        for group in &mut groups {
            for (number, column) in group.columns_mut().iter_mut().enumerate() {
                let codec = Codec::of(column.compression())?;
                chunks.push(Chunk {
                    start: begin(column)?,
                    column: number,
                    codec,
                });
                if codec.is_some() {
                    let plain = column.clone().into_builder();
                    let plain = plain.set_compression(Compression::UNCOMPRESSED).build();
                    *column = plain.map_err(|error| error.to_string())?;
                }
            }
        }
        chunks.sort_unstable_by_key(|chunk| (chunk.start, chunk.column));
        let columns = chunks.iter().map(|chunk| chunk.column + 1).max();
        let codecs = chunks.iter().filter_map(|chunk| chunk.codec);
        let needs = Needs {
            columns: vec![ColumnNeeds::default(); columns.unwrap_or(0)],
            window: codecs.map(Codec::window_bytes).max().unwrap_or(0),
            beside: 0,
            memory: memory.take(),
        };
        let pages = Self {
            source: source.clone(),
            chunks: chunks.into(),
            needs: Arc::new(Mutex::new(needs)),
            failure: Arc::default(),
        };
        Ok((pages, metadata.set_row_groups(groups).build()))
    }

    /// Reserves this much besides the pages.
    pub(super) fn cover_beside(&self, bytes: u64) -> io::Result<()> {
        let mut needs = self.needs.lock();
        needs.beside = bytes;
        needs.cover()
    }

    /// Starts the accounting for the next batch of rows. The previous batch has been freed.
    pub(super) fn begin_batch(&self) {
        for column in &mut self.needs.lock().columns {
            if column.batch > 0 {
                column.begun = column.last;
                column.batch = 0;
            }
        }
    }

    pub(super) fn failure(&self) -> Option<Failure> {
        self.failure.lock().take()
    }

    /// Remembers the sizes in the header at `start`.
    fn read_header(&self, start: u64, header: &[u8]) -> io::Result<()> {
        let page =
            PageHeader::read(header).ok_or_else(|| damaged(start, "it has no valid header"))?;
        let column = self.chunk_at(start).column;
        if let Some(column) = self.needs.lock().columns.get_mut(column) {
            let header = Some(Header { start, page });
            if page.is_dictionary {
                column.dictionary_header = header;
            } else {
                column.page_header = header;
            }
        }
        Ok(())
    }

    /// Reads the page that begins at `start`, after its header.
    fn read_page(&self, start: u64, length: usize) -> io::Result<Bytes> {
        // An empty page at the end of a column begins where the next column does.
        let chunk = self.chunk_at(start.saturating_sub(1));
        let mut needs = self.needs.lock();
        let column = needs.columns.get_mut(chunk.column);
        let header = column.and_then(|column| column.add_page(start));
        let header = header.filter(|header| header.compressed_bytes == length);
        let header = header.ok_or_else(|| damaged(start, "it lies within another column"))?;
        needs.cover()?;
        drop(needs);
        let page = self.source.read_at(start, length)?;
        if header
            .checksum
            .is_some_and(|noted| noted != crc32fast::hash(&page))
        {
            return Err(damaged(start, "its checksum is wrong"));
        }
        match chunk.codec {
            None => Ok(page),
            Some(codec) => codec
                .decompress(&header, page)
                .map_err(|error| damaged(start, &error.to_string())),
        }
    }

    /// The chunk that has this byte of the file.
    fn chunk_at(&self, byte: u64) -> Chunk {
        let after = self.chunks.partition_point(|chunk| chunk.start <= byte);
        let chunk = after.checked_sub(1).map(|at| self.chunks[at]);
        chunk.unwrap_or_default()
    }
}

fn damaged(start: u64, problem: &str) -> io::Error {
    io::Error::other(format!(
        "the page at byte {start} is damaged: {problem}. Write or copy the file again"
    ))
}

/// Where the first page of a column is.
fn begin(column: &ColumnChunkMetaData) -> std::result::Result<u64, String> {
    let first = column.dictionary_page_offset();
    let first = first.unwrap_or_else(|| column.data_page_offset());
    if column.compressed_size() < 0 {
        return Err("the size of a column is negative".to_owned());
    }
    u64::try_from(first).map_err(|_| "the place of a column is negative".to_owned())
}

impl Length for Pages {
    fn len(&self) -> u64 {
        self.source.bytes()
    }
}

impl ChunkReader for Pages {
    type T = HeaderReader;

    /// Readers are used for the headers of pages only.
    fn get_read(&self, start: u64) -> Result<HeaderReader> {
        Ok(HeaderReader {
            pages: self.clone(),
            next: start,
            piece: Bytes::new(),
            is_begun: false,
        })
    }

    fn get_bytes(&self, start: u64, length: usize) -> Result<Bytes> {
        let read = self.read_page(start, length);
        Ok(note(&self.failure, &self.source, read)?)
    }
}

/// The header of a page.
pub(super) struct HeaderReader {
    pages: Pages,
    next: u64,
    piece: Bytes,
    is_begun: bool,
}

impl HeaderReader {
    fn fill(&mut self) -> io::Result<()> {
        let source = &self.pages.source;
        let length = HEADER_BYTES.min(source.bytes().saturating_sub(self.next));
        self.piece = source.read_at(self.next, usize::try_from(length).unwrap_or(0))?;
        if !std::mem::replace(&mut self.is_begun, true) {
            self.pages.read_header(self.next, &self.piece)?;
        }
        self.next += length;
        Ok(())
    }
}

impl Read for HeaderReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.piece.is_empty() && !out.is_empty() {
            let filled = self.fill();
            note(&self.pages.failure, &self.pages.source, filled)?;
        }
        let length = out.len().min(self.piece.len());
        self.piece.copy_to_slice(&mut out[..length]);
        Ok(length)
    }
}
