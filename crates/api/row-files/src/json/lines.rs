//! Counts the lines that the JSON parser has consumed, because the parser reports them only in its
//! own errors.

use std::{
    cell::Cell,
    io::{self, Read},
};

/// A reader that counts line ends. The JSON parser consumes no byte beyond the object that it
/// returns.
pub(super) struct Counted<'c, R> {
    pub(super) text: R,
    pub(super) ends: &'c Cell<u64>,
}

impl<R: Read> Read for Counted<'_, R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let length = self.text.read(out)?;
        self.ends.set(self.ends.get() + ends_in(&out[..length]));
        Ok(length)
    }
}

/// The line, from 1, in which the row that was just read begins.
pub(super) fn first_of(row: &str, ends: &Cell<u64>) -> u64 {
    ends.get() + 1 - row.matches('\n').count() as u64
}

fn ends_in(text: &[u8]) -> u64 {
    match text {
        // The reader asks for one byte at a time.
        [byte] => u64::from(*byte == b'\n'),
        _ => text.iter().map(|byte| u64::from(*byte == b'\n')).sum(),
    }
}
