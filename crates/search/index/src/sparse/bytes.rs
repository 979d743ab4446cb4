//! Variable-length integers in the heads of lists.

/// Appends `value`, seven bits a byte, the lowest first. The last byte has its highest bit clear.
pub(super) fn write_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Reads sequentially from a byte slice. Reads past the end return 0.
#[derive(Clone, Copy, Debug)]
pub(super) struct Source<'a> {
    rest: &'a [u8],
    overran: bool,
}

impl<'a> Source<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self {
            rest: bytes,
            overran: false,
        }
    }

    #[inline]
    pub(super) fn varint(&mut self) -> u64 {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let Some((&byte, rest)) = self.rest.split_first() else {
                self.overran = true;
                return value;
            };
            self.rest = rest;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return value;
            }
        }
        self.overran = true;
        value
    }

    #[inline]
    pub(super) fn word(&mut self) -> u32 {
        let Some((word, rest)) = self.rest.split_first_chunk::<4>() else {
            self.overran = true;
            self.rest = &[];
            return 0;
        };
        self.rest = rest;
        u32::from_le_bytes(*word)
    }

    /// Whether everything was read, and nothing beyond the end.
    pub(super) fn is_at_end(&self) -> bool {
        self.rest.is_empty() && !self.overran
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_come_back_and_the_end_is_noticed() {
        let values = [0, 1, 127, 128, 300, u64::from(u32::MAX) * 2 + 1, u64::MAX];
        let mut bytes = Vec::new();
        for value in values {
            write_varint(&mut bytes, value);
        }
        let mut source = Source::new(&bytes);
        assert!(values.iter().all(|&value| source.varint() == value));
        assert!(source.is_at_end());
        assert_eq!((source.varint(), source.word()), (0, 0));
        assert!(!source.is_at_end());
    }
}
