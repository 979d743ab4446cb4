//! A file of the simulated disk: what its readers see, and what would survive a power cut.

use std::sync::Arc;

pub(super) const BLOCK: usize = 4096;
const SECTOR: usize = 512;
const ZEROS: [u8; BLOCK] = [0; BLOCK];

#[derive(Default)]
pub(super) struct Inode {
    pub(super) cached: Content,
    pub(super) durable: Content,
    /// Sectors that were written but not synced: one bit per sector, one byte per block.
    dirty: Vec<u8>,
}

impl Inode {
    /// A file that is already durable.
    pub(super) fn synced(content: Content) -> Self {
        Self {
            durable: content.clone(),
            cached: content,
            dirty: Vec::new(),
        }
    }

    pub(super) fn write(&mut self, bytes: &[u8], at: usize) {
        if bytes.is_empty() {
            return;
        }
        let end = at + bytes.len();
        self.cached.write(bytes, at);
        let blocks = end.div_ceil(BLOCK);
        if self.dirty.len() < blocks {
            self.dirty.resize(blocks, 0);
        }
        for sector in at / SECTOR..end.div_ceil(SECTOR) {
            self.dirty[sector * SECTOR / BLOCK] |= 1 << (sector % 8);
        }
    }

    /// Ends the unsynced state: sectors for which `survives` returns true become durable, the
    /// others never will.
    pub(super) fn sync_sectors(&mut self, mut survives: impl FnMut() -> bool) {
        for (block, dirty) in std::mem::take(&mut self.dirty).into_iter().enumerate() {
            let written = (0..8).filter(|sector| dirty & 1 << sector != 0);
            let kept = written.filter(|_| survives());
            let kept = kept.fold(0, |kept, sector| kept | 1 << sector);
            if kept != 0 {
                self.durable.copy_sectors(&self.cached, block, kept);
            }
        }
    }
}

/// Bytes in blocks, which clones share until one of them changes. `None` is a block of zeros.
/// Everything beyond the end is zero.
#[derive(Clone, Default)]
pub(super) struct Content {
    len: usize,
    blocks: Vec<Option<Arc<[u8]>>>,
}

impl Content {
    pub(super) fn new(bytes: &[u8]) -> Self {
        let mut content = Self::default();
        content.write(bytes, 0);
        content
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Extends the content with zeros to `len`, if it is shorter.
    pub(super) fn grow(&mut self, len: usize) {
        if self.len < len {
            self.len = len;
            self.blocks.resize(len.div_ceil(BLOCK), None);
        }
    }

    /// Fills `buf`. Returns `None` if that would read beyond the end.
    pub(super) fn read(&self, buf: &mut [u8], at: usize) -> Option<()> {
        if at.checked_add(buf.len())? > self.len {
            return None;
        }
        for (block, within, part) in parts(at, buf.len()) {
            let into = &mut buf[part];
            match &self.blocks[block] {
                Some(bytes) => into.copy_from_slice(&bytes[within..][..into.len()]),
                None => into.fill(0),
            }
        }
        Some(())
    }

    pub(super) fn to_vec(&self) -> Vec<u8> {
        let mut bytes = vec![0; self.len];
        self.read(&mut bytes, 0)
            .expect("the buffer has the length of the content");
        bytes
    }

    fn write(&mut self, bytes: &[u8], at: usize) {
        self.grow(at + bytes.len());
        for (block, within, part) in parts(at, bytes.len()) {
            let bytes = &bytes[part];
            let held = &mut self.blocks[block];
            if bytes.len() == BLOCK {
                *held = (*bytes != ZEROS).then(|| Arc::from(bytes));
            } else if held.is_some() || *bytes != ZEROS[..bytes.len()] {
                let held = held.get_or_insert_with(|| Arc::from(&ZEROS[..]));
                Arc::make_mut(held)[within..][..bytes.len()].copy_from_slice(bytes);
            }
        }
    }

    /// Copies these sectors of a block from another content.
    fn copy_sectors(&mut self, from: &Self, block: usize, sectors: u8) {
        let end = (8 - sectors.leading_zeros() as usize) * SECTOR;
        self.grow((block * BLOCK + end).min(from.len));
        let Some(bytes) = from.blocks.get(block) else {
            return;
        };
        if sectors == u8::MAX {
            self.blocks[block].clone_from(bytes);
            return;
        }
        let bytes = bytes.as_deref().unwrap_or(&ZEROS);
        for sector in (0..8).filter(|sector| sectors & 1 << sector != 0) {
            let at = block * BLOCK + sector * SECTOR;
            let len = SECTOR.min(self.len.saturating_sub(at));
            self.write(&bytes[sector * SECTOR..][..len], at);
        }
    }
}

/// Splits `len` bytes from offset `at` on into blocks: for each the block number, the offset within
/// the block, and the range of the bytes.
fn parts(at: usize, len: usize) -> impl Iterator<Item = (usize, usize, std::ops::Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        let block = (at + done) / BLOCK;
        let within = (at + done) % BLOCK;
        let part = done..len.min(done + BLOCK - within);
        done = part.end;
        (!part.is_empty()).then_some((block, within, part))
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    /// Compares with plain byte vectors: readers see every write, and exactly the surviving sectors
    /// are durable.
    #[test]
    fn blocks_behave_like_plain_bytes() {
        let mut rng = StdRng::seed_from_u64(1);
        for _ in 0..300 {
            let mut inode = Inode::default();
            let mut cached = Vec::new();
            let mut durable = Vec::new();
            let mut dirty = BTreeSet::new();
            for _ in 0..20 {
                let at = rng.random_range(0..20_000);
                let len = rng.random_range(1..9_000);
                let byte = rng.random_range(0..3);
                cached.resize(cached.len().max(at + len), 0);
                cached[at..at + len].fill(byte);
                inode.write(&vec![byte; len], at);
                dirty.extend(at / SECTOR..(at + len).div_ceil(SECTOR));
                assert_eq!(inode.cached.to_vec(), cached);
                if rng.random_bool(0.3) {
                    let mut fates = Vec::new();
                    inode.sync_sectors(|| {
                        fates.push(rng.random_bool(0.7));
                        fates[fates.len() - 1]
                    });
                    assert_eq!(fates.len(), dirty.len());
                    let kept = std::mem::take(&mut dirty).into_iter().zip(fates);
                    for (sector, _) in kept.filter(|(_, survives)| *survives) {
                        let range = sector * SECTOR..((sector + 1) * SECTOR).min(cached.len());
                        durable.resize(durable.len().max(range.end), 0);
                        durable[range.clone()].copy_from_slice(&cached[range]);
                    }
                }
                assert_eq!(inode.durable.to_vec(), durable);
            }
        }
    }
}
