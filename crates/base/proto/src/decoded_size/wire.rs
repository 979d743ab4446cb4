//! The bytes of a message, in the pieces in which they were received.

use prost::bytes::Buf;

/// A varint ends with a byte below this.
const CONTINUES: u8 = 0x80;

/// A read position in a message.
#[derive(Clone)]
pub(super) struct Wire<'a, I> {
    /// The rest of the current piece. Empty only at the end.
    piece: &'a [u8],
    pieces: I,
    left: usize,
}

impl<'a, I: Iterator<Item = &'a [u8]> + Clone> Wire<'a, I> {
    pub(super) fn new(pieces: I) -> Self {
        let left = pieces.clone().map(<[u8]>::len).sum();
        let mut wire = Self {
            piece: &[],
            pieces,
            left,
        };
        wire.skip(0);
        wire
    }

    /// How many bytes are left.
    pub(super) fn left(&self) -> usize {
        self.left
    }

    /// Peeks at the next `len` bytes.
    pub(super) fn part(&self, len: usize) -> Self {
        let mut part = self.clone();
        part.left = len;
        part
    }

    pub(super) fn skip(&mut self, mut len: usize) {
        self.left -= len;
        while len >= self.piece.len() {
            len -= self.piece.len();
            let next = self.pieces.next();
            self.piece = next.unwrap_or_default();
            if next.is_none() {
                return;
            }
        }
        self.piece = &self.piece[len..];
    }

    /// Skips `len` bytes and returns how many varints begin there.
    pub(super) fn count_varints(&mut self, mut len: usize) -> usize {
        let mut count = 0;
        let mut is_cut = false;
        while len > 0 {
            let bytes = &self.piece[..self.piece.len().min(len)];
            count += bytes.iter().filter(|byte| **byte < CONTINUES).count();
            is_cut = bytes.last().is_some_and(|last| *last >= CONTINUES);
            len -= bytes.len();
            self.skip(bytes.len());
        }
        count + usize::from(is_cut)
    }
}

impl<'a, I: Iterator<Item = &'a [u8]> + Clone> Buf for Wire<'a, I> {
    fn remaining(&self) -> usize {
        self.left
    }

    fn chunk(&self) -> &[u8] {
        &self.piece[..self.piece.len().min(self.left)]
    }

    fn advance(&mut self, count: usize) {
        self.skip(count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_read_like_one_text() {
        let pieces: [&[u8]; 5] = [&[], &[1, 0x80], &[], &[2, 3, 0x80, 0x80], &[4]];
        let mut wire = Wire::new(pieces.into_iter());
        assert_eq!((wire.left(), wire.get_u8()), (7, 1));
        let mut part = wire.part(3);
        assert_eq!(part.count_varints(3), 2);
        assert!(!part.has_remaining() && part.chunk().is_empty());
        assert_eq!(wire.part(4).count_varints(4), 3, "the last one is cut off");
        wire.skip(3);
        assert_eq!(wire.chunk(), [0x80, 0x80]);
        assert_eq!(wire.count_varints(3), 1);
        assert_eq!(wire.left(), 0);
    }
}
