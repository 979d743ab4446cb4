//! Files that are read by ranges.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_index::{FileBlock, RangedFile};

/// Has every block, and checks no checksum: a forged file has the right ones.
#[derive(Debug)]
struct InMemory(Bytes);

impl RangedFile for InMemory {
    fn name(&self) -> &str {
        "ranged"
    }

    fn size(&self) -> usize {
        self.0.len()
    }

    fn read(&self, block: FileBlock, at: usize, out: &mut [u8]) -> bool {
        out.copy_from_slice(&self.0[block.offset..][..block.len][at..][..out.len()]);
        true
    }
}

pub(crate) fn file(bytes: &Bytes) -> Arc<dyn RangedFile> {
    Arc::new(InMemory(bytes.clone()))
}
