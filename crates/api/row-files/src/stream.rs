//! The text of a file from its beginning. No row may be larger than a limit, so that damaged files
//! cause an error instead of exhausting memory.

use std::{
    cell::Cell,
    io::{self, BufRead, Read},
    rc::Rc,
};

use crate::{
    memory::Memory,
    pieces::{ROW_BYTES_MAX, ROW_COPIES},
    source::Source,
    text::{CHUNK_BYTES, Text},
};

/// A row beyond this size is most likely the rest of a damaged file. If there is no memory for it,
/// the import is not retried.
const LONG_ROW_BYTES: u64 = 16 << 20;

/// Lets a row parser tell the stream that a row has ended.
#[derive(Clone, Debug, Default)]
pub(crate) struct RowEnd(Rc<Cell<u64>>);

impl RowEnd {
    /// Marks the end of a row.
    pub(crate) fn reached(&self) {
        self.0.set(0);
    }
}

/// The text of a file in order, as UTF-8. Its buffer is filled with a whole chunk each time.
pub(crate) struct Stream<'m> {
    text: Text,
    chunk: Vec<u8>,
    /// Bytes of the chunk that were read.
    used: usize,
    /// Bytes that were read since the last row ended.
    unfinished: RowEnd,
    memory: &'m mut Memory,
}

impl<'m> Stream<'m> {
    pub(crate) fn new(source: &Source, memory: &'m mut Memory) -> io::Result<(Self, RowEnd)> {
        memory.cover(CHUNK_BYTES)?;
        let unfinished = RowEnd::default();
        let stream = Self {
            text: Text::open(source)?,
            chunk: Vec::new(),
            used: 0,
            unfinished: unfinished.clone(),
            memory,
        };
        Ok((stream, unfinished))
    }

    fn fill(&mut self) -> io::Result<()> {
        let unfinished = self.unfinished.0.get();
        if unfinished > ROW_BYTES_MAX {
            return Err(io::Error::other(format!(
                "a row has more than {ROW_BYTES_MAX} bytes"
            )));
        }
        let reading = self.text.memory_bytes + CHUNK_BYTES;
        let covered = self.memory.cover(reading + ROW_COPIES * unfinished);
        covered.map_err(|error| {
            if unfinished > LONG_ROW_BYTES {
                io::Error::other(format!("a row has more than {unfinished} bytes: {error}"))
            } else {
                error
            }
        })?;
        self.chunk.clear();
        self.used = 0;
        let mut next = self.text.reader.by_ref().take(CHUNK_BYTES);
        let length = next.read_to_end(&mut self.chunk)?;
        self.unfinished.0.set(unfinished + length as u64);
        Ok(())
    }
}

impl BufRead for Stream<'_> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.used == self.chunk.len() {
            self.fill()?;
        }
        Ok(&self.chunk[self.used..])
    }

    fn consume(&mut self, length: usize) {
        self.used += length;
    }
}

impl Read for Stream<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let length = self.fill_buf()?.read(out)?;
        self.consume(length);
        Ok(length)
    }
}
