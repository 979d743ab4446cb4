//! Files that are read by byte ranges, with only some blocks cached locally.
//!
//! Nothing here waits. A read that lacks blocks fails with [`MissingBlocks`]. Its caller fetches them
//! and reads again.

use std::{any::Any, fmt, sync::Arc};

use crate::{error::DamagedIndex, search::Cancelled};

/// A part of a file that is fetched and verified as one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FileBlock {
    /// Offset of the block's first byte in the file.
    pub offset: usize,
    /// The block's size in bytes.
    pub len: usize,
    /// The block's checksum. `None` for a header or footer, which holds the checksums and is
    /// verified by the reader.
    pub crc32c: Option<u32>,
}

/// A file that is read by ranges.
pub trait RangedFile: Any + fmt::Debug + Send + Sync {
    /// The file's name in error messages.
    fn name(&self) -> &str;

    /// The file's size in bytes.
    fn size(&self) -> usize;

    /// Fills `out` from offset `at` of a block, if the block is cached and has matched its
    /// checksum. Otherwise returns `false`. The requested bytes must lie within the block.
    fn read(&self, block: FileBlock, at: usize, out: &mut [u8]) -> bool;
}

/// The blocks that a read needs next, at least one of which is not cached. The list may include
/// speculative blocks and duplicates.
#[derive(Clone, Default)]
pub struct MissingBlocks(pub Vec<(Arc<dyn RangedFile>, FileBlock)>);

impl MissingBlocks {
    /// Creates a request for `blocks` of one file.
    pub fn of(file: &Arc<dyn RangedFile>, blocks: impl IntoIterator<Item = FileBlock>) -> Self {
        Self(blocks.into_iter().map(|b| (Arc::clone(file), b)).collect())
    }

    /// Adds further blocks.
    pub fn add(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// The size of all blocks in bytes, each counted once.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let mut blocks: Vec<_> = self.names().collect();
        blocks.sort_unstable();
        blocks.dedup();
        blocks.iter().map(|(_, block)| block.len).sum()
    }

    fn names(&self) -> impl Iterator<Item = (&str, FileBlock)> {
        self.0.iter().map(|(file, block)| (file.name(), *block))
    }
}

impl PartialEq for MissingBlocks {
    fn eq(&self, other: &Self) -> bool {
        self.names().eq(other.names())
    }
}

impl Eq for MissingBlocks {}

impl fmt::Debug for MissingBlocks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.names()).finish()
    }
}

/// Why an index that may be read by ranges gave no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The caller cancelled the read.
    #[error(transparent)]
    Cancelled(#[from] Cancelled),
    /// Blocks must be fetched first.
    #[error("blocks of the index are not cached")]
    Missing(MissingBlocks),
    /// The file is damaged.
    #[error("{file}: {damage}")]
    Damaged {
        /// The damaged file's name.
        file: String,
        /// What is wrong.
        damage: DamagedIndex,
    },
}

/// Reads a header or footer, which the caller must verify.
///
/// # Errors
/// [`MissingBlocks`] if the range is not cached.
pub fn read_unverified(
    file: &Arc<dyn RangedFile>,
    range: std::ops::Range<usize>,
) -> Result<Vec<u8>, MissingBlocks> {
    let block = FileBlock {
        offset: range.start,
        len: range.len(),
        crc32c: None,
    };
    let mut bytes = vec![0; block.len];
    if bytes.is_empty() || file.read(block, 0, &mut bytes) {
        Ok(bytes)
    } else {
        Err(MissingBlocks::of(file, [block]))
    }
}
