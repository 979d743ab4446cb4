//! Reads the lists of an IVF index one by one, from a file that is only partly cached.

use std::sync::Arc;

use super::write::{List, REFINED_TAIL};
use crate::{
    error::DamagedIndex,
    file::as_bytes_mut,
    kernel::lookup::{ROWS, TAIL},
    ranges::{FileBlock, MissingBlocks, RangedFile, ReadError},
};

/// The locations of the lists in the file. They have been checked against the file's size.
pub(super) struct RangedLists {
    pub(super) file: Arc<dyn RangedFile>,
    /// Number of bits of a code.
    pub(super) bits: usize,
    /// Number of rows of the index.
    pub(super) rows: usize,
    /// Offset of the 8-bit codes, which is the size of the head.
    pub(super) refined_at: usize,
    /// Offset of the blocks of 1-bit codes.
    pub(super) blocks_at: usize,
}

impl RangedLists {
    /// Reads the blocks of a list into `words`. Returns `false` if they are not cached.
    pub(super) fn read_codes(&self, list: &List, words: &mut Vec<u32>) -> Result<bool, ReadError> {
        let block = self.codes(list);
        let stride = self.bits + TAIL;
        words.resize(block.len / size_of::<u32>(), 0);
        if !self.file.read(block, 0, as_bytes_mut(words)) {
            return Ok(false);
        }
        let slots = words.chunks_exact(stride).flat_map(|b| &b[stride - ROWS..]);
        let last = slots.take(list.rows as usize).copied().max().unwrap_or(0);
        if (last as usize) < self.rows {
            return Ok(true);
        }
        Err(ReadError::Damaged {
            file: self.file.name().to_owned(),
            damage: DamagedIndex {
                section: "blocks",
                offset: block.offset as u64,
                problem: format!("row {last} is not below {}", self.rows),
            },
        })
    }

    /// Reads the 8-bit codes of one slot of a list. Returns `false` if they are not cached.
    pub(super) fn read_refined(&self, list: &List, slot: usize, record: &mut Vec<u8>) -> bool {
        record.resize(self.bits + REFINED_TAIL, 0);
        let at = (slot - list.first_block as usize * ROWS) * record.len();
        self.file.read(self.refined(list), at, record)
    }

    /// The blocks with the 1-bit codes of these lists.
    pub(super) fn codes_of<'a>(&self, lists: impl Iterator<Item = &'a List>) -> MissingBlocks {
        MissingBlocks::of(&self.file, lists.map(|list| self.codes(list)))
    }

    /// The blocks with the 8-bit codes of these lists.
    pub(super) fn refined_of<'a>(&self, lists: impl Iterator<Item = &'a List>) -> MissingBlocks {
        MissingBlocks::of(&self.file, lists.map(|list| self.refined(list)))
    }

    fn codes(&self, list: &List) -> FileBlock {
        let stride = (self.bits + TAIL) * size_of::<u32>();
        part(list, self.blocks_at, stride, list.checksum)
    }

    fn refined(&self, list: &List) -> FileBlock {
        let stride = ROWS * (self.bits + REFINED_TAIL);
        part(list, self.refined_at, stride, list.refined_checksum)
    }
}

/// A list's part of a section that has `stride` bytes for each block.
fn part(list: &List, section_at: usize, stride: usize, checksum: u32) -> FileBlock {
    FileBlock {
        offset: section_at + list.blocks().start * stride,
        len: list.blocks().len() * stride,
        crc32c: Some(checksum),
    }
}
