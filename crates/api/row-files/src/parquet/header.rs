//! The header of a page. Its sizes are known before the page is read, so that a damaged file can't ask
//! for more memory than there is.
//!
//! A header is a Thrift message in the compact protocol. It begins with the type of the page, its
//! sizes and its checksum, and continues with a message for that type, which begins with the number
//! of values.

/// Type codes of Thrift's compact protocol.
pub(super) const TRUE: u8 = 1;
pub(super) const FALSE: u8 = 2;
pub(super) const INT32: u8 = 5;
pub(super) const STRUCT: u8 = 12;
/// Thrift field numbers of a page header.
const UNCOMPRESSED_BYTES: u8 = 2;
const COMPRESSED_BYTES: u8 = 3;
const CHECKSUM: u8 = 4;
const INDEX_PAGE: u8 = 6;
const DICTIONARY_PAGE: u8 = 7;
const DATA_PAGE_V2: u8 = 8;
/// Thrift field numbers of a v2 data page header.
const DEFINITION_BYTES: u8 = 5;
const REPETITION_BYTES: u8 = 6;
const IS_COMPRESSED: u8 = 7;
/// The decoder's memory per value: a number or a string offset, plus its nesting level.
const VALUE_BYTES: u64 = 16;

/// The parsed header of a Parquet page.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PageHeader {
    pub(super) is_dictionary: bool,
    pub(super) uncompressed_bytes: usize,
    pub(super) compressed_bytes: usize,
    /// The CRC-32 of the page as it is stored, if the writer recorded it.
    pub(super) checksum: Option<u32>,
    pub(super) values: u64,
    /// Number of bytes at the beginning of the page that are not compressed.
    pub(super) level_bytes: usize,
    /// Whether the bytes after the levels are compressed, provided that the column is.
    pub(super) is_compressed: bool,
}

impl PageHeader {
    /// Parses the beginning of a page header. `None` if it deviates from the layout that all
    /// writers use.
    pub(super) fn read(header: &[u8]) -> Option<Self> {
        let mut rest = header.iter().copied();
        let mut read = Self {
            is_compressed: true,
            ..Self::default()
        };
        let mut field = 0;
        loop {
            match (next_field(&mut rest, &mut field)?, field) {
                (INT32, UNCOMPRESSED_BYTES) => read.uncompressed_bytes = length(&mut rest)?,
                (INT32, COMPRESSED_BYTES) => read.compressed_bytes = length(&mut rest)?,
                (INT32, CHECKSUM) => {
                    let written = u32::try_from(int32(&mut rest)?).ok()?;
                    read.checksum = Some((written >> 1) ^ (written & 1).wrapping_neg());
                }
                (INT32, _) => {
                    int32(&mut rest)?;
                }
                // Such a page is skipped.
                (STRUCT, INDEX_PAGE) => return Some(read),
                (STRUCT, _) if rest.next()? == (1 << 4) | INT32 => break,
                _ => return None,
            }
        }
        read.is_dictionary = field == DICTIONARY_PAGE;
        read.values = size(int32(&mut rest)?)?;
        if field != DATA_PAGE_V2 {
            return Some(read);
        }
        field = 1;
        loop {
            match (next_field(&mut rest, &mut field)?, field) {
                (INT32, DEFINITION_BYTES | REPETITION_BYTES) => {
                    read.level_bytes += length(&mut rest)?;
                }
                (INT32, _) => {
                    int32(&mut rest)?;
                }
                (kind, _) => {
                    read.is_compressed = (kind, field) != (FALSE, IS_COMPRESSED);
                    return Some(read);
                }
            }
        }
    }

    /// Memory for the page and for all of its values, decoded.
    pub(super) fn memory_bytes(&self) -> u64 {
        (self.uncompressed_bytes + self.compressed_bytes) as u64 + VALUE_BYTES * self.values
    }
}

/// Reads a Thrift field header. Sets `field` to its number, and returns its type: 0 at the end of a
/// message.
fn next_field(rest: &mut impl Iterator<Item = u8>, field: &mut u8) -> Option<u8> {
    let next = rest.next()?;
    let step = next >> 4;
    let kind = next & 0x0f;
    *field = field.checked_add(step)?;
    (step > 0 || kind == 0).then_some(kind)
}

fn length(rest: &mut impl Iterator<Item = u8>) -> Option<usize> {
    usize::try_from(size(int32(rest)?)?).ok()
}

/// A zigzag-encoded number: odd ones stand for negative numbers.
pub(super) fn int32(rest: &mut impl Iterator<Item = u8>) -> Option<u64> {
    const BYTES_MAX: u32 = 5;
    let mut number = 0_u64;
    for at in 0..BYTES_MAX {
        let next = rest.next()?;
        number |= u64::from(next & 0x7f) << (7 * at);
        if next & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}

/// A size from a zigzag-encoded number.
pub(super) fn size(number: u64) -> Option<u64> {
    (number & 1 == 0).then_some(number >> 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_from_the_beginning_of_a_header() {
        // A data page: 300 bytes, 100 when compressed, a negative checksum, 5 values.
        let header = [
            0x15, 0, 0x15, 0xd8, 0x04, 0x15, 0xc8, 0x01, 0x15, 0x03, 0x1c, 0x15, 0x0a,
        ];
        let found = PageHeader::read(&header).unwrap();
        assert_eq!(found.memory_bytes(), 400 + 5 * VALUE_BYTES);
        assert_eq!(found.checksum, Some((-2_i32).cast_unsigned()));
        for end in 0..header.len() {
            assert_eq!(PageHeader::read(&header[..end]), None, "{end}");
        }
        // The largest sizes that a header can have.
        let large = [0xfe, 0xff, 0xff, 0xff, 0x0f];
        let header = [
            &[0x15, 4, 0x15][..],
            &large,
            &[0x15],
            &large,
            &[0x4c, 0x15],
            &large,
        ]
        .concat();
        let most = u64::from(i32::MAX.unsigned_abs());
        let found = PageHeader::read(&header).unwrap();
        assert!(found.is_dictionary);
        assert_eq!(found.memory_bytes(), (2 + VALUE_BYTES) * most);
        // A negative size, and a form that no program uses.
        assert_eq!(PageHeader::read(&[0x15, 0, 0x15, 1]), None);
        assert_eq!(PageHeader::read(&[0x05, 2, 0]), None);
    }
}
