//! The text of a file as UTF-8, however it was compressed and encoded. Its first bytes say how.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use bytes::Bytes;
use flate2::read::MultiGzDecoder;

use crate::source::Source;

/// A file is read in pieces of this size.
pub(crate) const CHUNK_BYTES: u64 = 1 << 20;
/// The base-2 logarithm of the largest Zstandard window that a file may ask for. It suffices for
/// all levels except with `--ultra` and `--long`.
const ZSTD_WINDOW_LOG_MAX: u32 = 23;
/// Number of bytes that identify a file's type.
const MARK_BYTES: u64 = 5;

/// The text of a file.
pub(crate) struct Text {
    pub(crate) reader: Box<dyn Read>,
    /// The memory that the reader needs.
    pub(crate) memory_bytes: u64,
}

/// The bytes of a file, decompressed but in their own encoding.
///
/// # Errors
/// The file can't be read.
pub fn decompressed(source: &Source) -> io::Result<Box<dyn Read>> {
    Text::in_own_encoding(source).map(|text| text.reader)
}

impl Text {
    pub(crate) fn open(source: &Source) -> io::Result<Self> {
        let text = Self::in_own_encoding(source)?;
        Ok(Self {
            reader: as_utf8(text.reader)?,
            ..text
        })
    }

    fn in_own_encoding(source: &Source) -> io::Result<Self> {
        let chunks = Chunks {
            source: source.clone(),
            next: 0,
            chunk: Bytes::new(),
        };
        let (mark, file) = peek(Box::new(chunks))?;
        let unpacked = |decoder: Box<dyn Read>| -> Box<dyn Read> {
            Box::new(Unpacked {
                decoder,
                bytes: 0,
                bytes_max: source.unpacked_bytes_max(),
            })
        };
        let (file, window) = match *mark {
            [0x1f, 0x8b, ..] => (unpacked(Box::new(MultiGzDecoder::new(file))), 0),
            [0x28, 0xb5, 0x2f, 0xfd, ..] => {
                let mut decoder = zstd::Decoder::new(file)?;
                decoder.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
                (unpacked(Box::new(decoder)), 1 << ZSTD_WINDOW_LOG_MAX)
            }
            _ => (file, 0),
        };
        Ok(Self {
            reader: file,
            memory_bytes: CHUNK_BYTES + window,
        })
    }
}

/// Returns the first bytes of `reader`, and a reader that still yields everything from the start.
fn peek(mut reader: Box<dyn Read>) -> io::Result<(Vec<u8>, Box<dyn Read>)> {
    let mut mark = Vec::new();
    reader.by_ref().take(MARK_BYTES).read_to_end(&mut mark)?;
    Ok((mark.clone(), Box::new(Cursor::new(mark).chain(reader))))
}

/// The text without its byte order mark. UTF-16 without one is recognised by its first character.
fn as_utf8(file: Box<dyn Read>) -> io::Result<Box<dyn Read>> {
    let (mark, mut file) = peek(file)?;
    let refused = |problem: &str| Err(io::Error::other(problem.to_owned()));
    let (skipped, unit): (usize, Option<Unit>) = match *mark {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
            return refused("it is encoded as UTF-32: save it as UTF-8");
        }
        [b'P', b'K', 3, 4, ..] | [0xd0, 0xcf, 0x11, 0xe0, ..] => {
            return refused("it is a ZIP archive or a workbook: unpack it, or save it as CSV");
        }
        [b'B', b'Z', b'h', b'1'..=b'9', b'1'] | [0xfd, b'7', b'z', b'X', b'Z'] => {
            return refused("it is compressed with bzip2 or xz: use gzip or Zstandard");
        }
        [b'P', b'A', b'R', b'1', 0x15] => {
            return refused("it is Parquet: end its name with .parquet");
        }
        [0xef, 0xbb, 0xbf, ..] => (3, None),
        [0xff, 0xfe, ..] => (2, Some(u16::from_le_bytes)),
        [0xfe, 0xff, ..] => (2, Some(u16::from_be_bytes)),
        [1..=0x7f, 0, ..] => (0, Some(u16::from_le_bytes)),
        [0, 1..=0x7f, ..] => (0, Some(u16::from_be_bytes)),
        _ => (0, None),
    };
    file.read_exact(&mut [0; 3][..skipped])?;
    Ok(match unit {
        None => file,
        Some(unit) => Box::new(Converted::new(BufReader::new(file), from_utf16(unit))),
    })
}

/// Reads a UTF-16 code unit in one byte order.
type Unit = fn([u8; 2]) -> u16;

fn from_utf16(unit: Unit) -> impl FnMut(&[u8], &mut Vec<u8>) -> io::Result<()> {
    let damaged = || io::Error::other("it begins as UTF-16, but is damaged or cut off");
    // The bytes of a character that continues in the next piece.
    let mut rest = Vec::new();
    move |piece: &[u8], out: &mut Vec<u8>| {
        if piece.is_empty() && !rest.is_empty() {
            return Err(damaged());
        }
        rest.extend_from_slice(piece);
        let (mut pairs, _) = rest.as_chunks::<2>();
        if let Some((last, before)) = pairs.split_last()
            && (0xd800..0xdc00).contains(&unit(*last))
        {
            pairs = before;
        }
        for character in char::decode_utf16(pairs.iter().map(|pair| unit(*pair))) {
            let character = character.map_err(|_| damaged())?;
            out.extend(character.encode_utf8(&mut [0; 4]).as_bytes());
        }
        let used = 2 * pairs.len();
        rest.drain(..used);
        Ok(())
    }
}

/// A reader that transforms another reader's bytes piece by piece. An empty piece marks the end.
pub(crate) struct Converted<R, F> {
    input: R,
    convert: F,
    out: Cursor<Vec<u8>>,
}

impl<R: BufRead, F: FnMut(&[u8], &mut Vec<u8>) -> io::Result<()>> Converted<R, F> {
    pub(crate) fn new(input: R, convert: F) -> Self {
        Self {
            input,
            convert,
            out: Cursor::default(),
        }
    }
}

impl<R: BufRead, F: FnMut(&[u8], &mut Vec<u8>) -> io::Result<()>> Read for Converted<R, F> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        const PIECE_BYTES: usize = 8 << 10;
        while self.out.fill_buf()?.is_empty() {
            self.out.set_position(0);
            self.out.get_mut().clear();
            let piece = self.input.fill_buf()?;
            let length = piece.len().min(PIECE_BYTES);
            (self.convert)(&piece[..length], self.out.get_mut())?;
            self.input.consume(length);
            if length == 0 {
                break;
            }
        }
        self.out.read(out)
    }
}

/// The bytes of a file in order.
struct Chunks {
    source: Source,
    next: u64,
    chunk: Bytes,
}

impl Read for Chunks {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.chunk.is_empty() {
            let length = CHUNK_BYTES.min(self.source.bytes() - self.next);
            let length = usize::try_from(length).expect("at most a chunk");
            self.chunk = self.source.read_at(self.next, length)?;
            self.next += length as u64;
        }
        let length = out.len().min(self.chunk.len());
        out[..length].copy_from_slice(&self.chunk.split_to(length));
        Ok(length)
    }
}

/// The decompressed content of a file, limited to the maximum file size.
struct Unpacked {
    decoder: Box<dyn Read>,
    bytes: u64,
    bytes_max: u64,
}

impl Read for Unpacked {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        // The kind is preserved: it distinguishes an unresponsive bucket from a damaged file.
        let length = self.decoder.read(out).map_err(|error| {
            let problem = format!("it can't be decompressed: {error}");
            io::Error::new(error.kind(), problem)
        })?;
        self.bytes += length as u64;
        if self.bytes > self.bytes_max {
            return Err(io::Error::other(format!(
                "decompressed, it has more than the {} bytes of import.file_bytes_max: divide it",
                self.bytes_max
            )));
        }
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::{Compression, write::GzEncoder};

    use crate::testing::{check_refused, read_all};

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn compression_and_encoding_change_no_row() {
        // Surrogate pairs straddle the boundaries of pieces.
        let lines = (0..400).map(|id| format!("{id},é{}\n", "🦀".repeat(20)));
        let text = format!("id,text\n{}", lines.collect::<String>());
        let marked = format!("\u{feff}{text}");
        let expect = read_all("a.csv", text.as_bytes());
        let (begin, end) = text.as_bytes().split_at(1_001);
        for (name, content) in [
            ("a.csv", marked.clone().into_bytes()),
            ("a.csv", utf16(&marked, u16::to_le_bytes)),
            ("a.csv", utf16(&marked, u16::to_be_bytes)),
            ("a.csv", utf16(&text, u16::to_le_bytes)),
            ("a.csv.gz", gzip(&utf16(&marked, u16::to_le_bytes))),
            ("a.csv", [gzip(begin), gzip(end)].concat()),
            ("a.CSV.zst", zstd::encode_all(text.as_bytes(), 3).unwrap()),
        ] {
            assert!(read_all(name, &content) == expect, "{:?}", &content[..4]);
        }
    }

    #[test]
    fn a_file_that_is_cut_off_or_no_text_is_refused() {
        let text = b"id\n1\n2\n";
        for whole in [gzip(text), zstd::encode_all(&text[..], 3).unwrap()] {
            for end in 4..whole.len() {
                check_refused("a.csv.gz", &whole[..end], "can't be decompressed");
            }
        }
        check_refused("a.csv", b"\xff\xfei\0d\0\n\x001", "UTF-16");
        check_refused("a.csv", b"\xff\xfei\0d\0\n\0\x3e\xd8", "UTF-16");
        check_refused("a.csv", b"PK\x03\x04rest", "save it as CSV");
    }

    #[test]
    fn a_small_file_can_not_unpack_to_a_row_of_any_size() {
        let endless = [gzip(b"id,text\n1,"), gzip(&[b'x'; 1 << 20]).repeat(200)];
        check_refused("a.csv.gz", &endless.concat(), "a row has more than");
    }
}
