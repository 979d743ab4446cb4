//! Decompresses pages of gzip, Brotli and LZ4.
//!
//! The decoder would take all that such a page expands to, whatever size its header names: gigabytes
//! from a few hundred bytes. So it is told that these columns are not compressed, and is handed pages
//! that were decompressed here, into the memory that is reserved for them.

use std::io::{self, Read};

use ::parquet::basic::Compression;
use bytes::Bytes;
use flate2::bufread::MultiGzDecoder;

use super::header::PageHeader;

/// The first bits of a large-window Brotli stream, whose window may be a gigabyte. Parquet never
/// uses that variant.
const LARGE_WINDOW: u8 = 0x11;

/// A codec that is decompressed here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Codec {
    Gzip,
    Brotli,
    Lz4,
    /// LZ4 with Hadoop's size-prefixed blocks, or one block without a prefix: writers differ.
    Lz4OfHadoop,
}

impl Codec {
    /// Returns `None` for codecs that are left to the decoder, because it limits their output to
    /// the size in the header.
    pub(super) fn of(compression: Compression) -> Result<Option<Self>, String> {
        Ok(Some(match compression {
            Compression::UNCOMPRESSED | Compression::SNAPPY | Compression::ZSTD(_) => {
                return Ok(None);
            }
            Compression::GZIP(_) => Self::Gzip,
            Compression::BROTLI(_) => Self::Brotli,
            Compression::LZ4_RAW => Self::Lz4,
            Compression::LZ4 => Self::Lz4OfHadoop,
            Compression::LZO => {
                return Err("it is compressed with LZO: write it with Snappy, Zstandard, gzip, Brotli or LZ4".to_owned());
            }
        }))
    }

    /// The memory that decompression needs besides the page.
    pub(super) fn window_bytes(self) -> u64 {
        match self {
            Self::Brotli => 16 << 20,
            Self::Gzip | Self::Lz4 | Self::Lz4OfHadoop => 0,
        }
    }

    /// The decompressed page.
    pub(super) fn decompress(self, header: &PageHeader, page: Bytes) -> io::Result<Bytes> {
        if !header.is_compressed {
            return Ok(page);
        }
        let mut whole = vec![0; header.uncompressed_bytes];
        let (levels, packed) = page.split_at_checked(header.level_bytes).ok_or_else(size)?;
        let (begin, out) = whole.split_at_mut_checked(levels.len()).ok_or_else(size)?;
        begin.copy_from_slice(levels);
        match self {
            // A page of nulls has only levels.
            _ if out.is_empty() => {}
            Self::Gzip => exactly(MultiGzDecoder::new(packed), out)?,
            Self::Brotli if packed.first().is_some_and(|b| b & 0x7f == LARGE_WINDOW) => {
                return Err(io::Error::other("its window is too large"));
            }
            Self::Brotli => exactly(brotli_decompressor::Decompressor::new(packed, 4_096), out)?,
            Self::Lz4 => lz4(packed, out)?,
            Self::Lz4OfHadoop => lz4_of_hadoop(packed, out).or_else(|_| lz4(packed, out))?,
        }
        Ok(whole.into())
    }
}

fn size() -> io::Error {
    io::Error::other("it has not the size that its header names")
}

fn exactly(mut decoder: impl Read, out: &mut [u8]) -> io::Result<()> {
    decoder.read_exact(out)?;
    match decoder.read(&mut [0])? {
        0 => Ok(()),
        _ => Err(size()),
    }
}

fn lz4(packed: &[u8], out: &mut [u8]) -> io::Result<()> {
    let length = lz4_flex::block::decompress_into(packed, out).map_err(io::Error::other)?;
    (length == out.len()).then_some(()).ok_or_else(size)
}

fn lz4_of_hadoop(mut packed: &[u8], mut out: &mut [u8]) -> io::Result<()> {
    while let Some((sizes, rest)) = packed.split_first_chunk::<8>() {
        let sizes = u64::from_be_bytes(*sizes);
        let whole = (sizes >> 32) as usize;
        let compressed = (sizes & 0xffff_ffff) as usize;
        let (block, rest) = rest.split_at_checked(compressed).ok_or_else(size)?;
        let (filled, left) = out.split_at_mut_checked(whole).ok_or_else(size)?;
        lz4(block, filled)?;
        packed = rest;
        out = left;
    }
    let is_whole = packed.is_empty() && out.is_empty();
    is_whole.then_some(()).ok_or_else(size)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn a_page_expands_to_the_size_in_its_header_and_no_further() {
        let values = [7; 1_000];
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(&values).unwrap();
        let block = lz4_flex::block::compress(&values);
        let half = lz4_flex::block::compress(&values[..500]);
        let sizes = ((500 << 32) | half.len() as u64).to_be_bytes();
        for (codec, packed) in [
            (Codec::Gzip, gzip.finish().unwrap()),
            (Codec::Lz4, block.clone()),
            (Codec::Lz4OfHadoop, block),
            (Codec::Lz4OfHadoop, [&sizes[..], &half].concat().repeat(2)),
        ] {
            let page = Bytes::from([&[1, 2], &packed[..]].concat());
            let read = |uncompressed_bytes| {
                let header = PageHeader {
                    uncompressed_bytes,
                    level_bytes: 2,
                    is_compressed: true,
                    ..PageHeader::default()
                };
                codec.decompress(&header, page.clone())
            };
            assert_eq!(read(1_002).unwrap(), [&[1, 2], &values[..]].concat());
            for wrong in [1, 10, 1_001, 1_003] {
                assert!(read(wrong).is_err(), "{codec:?}: {wrong}");
            }
        }
    }
}
