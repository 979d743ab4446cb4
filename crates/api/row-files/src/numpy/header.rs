//! The header of a NumPy file: a magic string, a version, a length, and a Python dictionary such as
//! `{'descr': '<f4', 'fortran_order': False, 'shape': (1000, 768), }`.

use std::io;

use bytes::Buf;

use crate::{names::shown, pieces::ROW_BYTES_MAX, source::Source};

const MARK: &[u8] = b"\x93NUMPY";
/// The size of the magic string, the version, and the longer form of the header length.
const BEGIN_BYTES: usize = 12;
/// Maximum length of the dictionary. It has about a hundred bytes.
const DICTIONARY_BYTES_MAX: u32 = 1 << 16;

/// What the elements of an array are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Element {
    Bool,
    Signed,
    Unsigned,
    Float,
    /// Text as UTF-8.
    Bytes,
    /// Text with four bytes for each character.
    Text,
}

/// Describes the array in a NumPy file. The file's size matches the array exactly, and a row has 1
/// to [`ROW_BYTES_MAX`] bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) element: Element,
    pub(super) element_bytes: usize,
    pub(super) is_big_endian: bool,
    pub(super) rows: u64,
    /// The second dimension, if there is one.
    pub(super) columns: Option<u64>,
    /// Whether the array is in column-major (Fortran) order.
    pub(super) is_by_column: bool,
    /// The byte offset of the first element.
    pub(super) start: u64,
}

impl Header {
    pub(super) fn read(source: &Source) -> io::Result<Self> {
        let other = || io::Error::other("it is no NumPy file as numpy.save writes it");
        if source.bytes() < BEGIN_BYTES as u64 {
            return Err(other());
        }
        let begin = source.read_at(0, BEGIN_BYTES)?;
        let (start, length) = match begin.strip_prefix(MARK).ok_or_else(other)? {
            [1, _, rest @ ..] => (10, u32::from({ rest }.get_u16_le())),
            [2 | 3, _, rest @ ..] => (12, { rest }.get_u32_le()),
            _ => return Err(other()),
        };
        if length > DICTIONARY_BYTES_MAX {
            return Err(other());
        }
        let dictionary = source.read_at(start, length as usize)?;
        let dictionary = String::from_utf8_lossy(&dictionary);
        let header = parse(&dictionary, start + u64::from(length)).map_err(io::Error::other)?;
        let found = source.bytes() - header.start;
        if header.rows.checked_mul(header.row_bytes()) != Some(found) {
            return Err(io::Error::other(format!(
                "it has {found} bytes for {} rows of {} bytes, so it is cut off, or has more than one array",
                header.rows,
                header.row_bytes()
            )));
        }
        Ok(header)
    }

    /// The number of elements in a row.
    pub(super) fn width(&self) -> u64 {
        self.columns.unwrap_or(1)
    }

    pub(super) fn row_bytes(&self) -> u64 {
        self.width().saturating_mul(self.element_bytes as u64)
    }
}

fn parse(dictionary: &str, start: u64) -> Result<Header, String> {
    let damaged = || format!("its header is damaged: {}", shown(dictionary));
    let dictionary = dictionary.replace('"', "'").replace(' ', "");
    let after = |key: &str| dictionary.split_once(key).map(|(_, after)| after);
    let between = |key: &str, end: char| Some(after(key)?.split_once(end)?.0);
    if after("'descr':[").is_some() {
        return Err("its rows have named parts: save each in a file of its own".to_owned());
    }
    let kind = between("'descr':'", '\'').ok_or_else(damaged)?;
    let (element, element_bytes) = element(kind.trim_start_matches(['<', '>', '|', '=']))?;
    let shape = between("'shape':(", ')').ok_or_else(damaged)?;
    // Python 2 wrote an L after some numbers.
    let lengths = shape.split_terminator(',');
    let lengths = lengths.map(|length| length.trim_end_matches('L').parse().ok());
    let lengths: Vec<u64> = lengths.collect::<Option<_>>().ok_or_else(damaged)?;
    let (rows, columns) = match *lengths {
        [rows] => (rows, None),
        [rows, columns] => (rows, Some(columns)),
        _ => {
            return Err(format!(
                "its array has {} dimensions: it takes one for single values, and two for vectors",
                lengths.len()
            ));
        }
    };
    let header = Header {
        element,
        element_bytes,
        is_big_endian: kind.starts_with('>'),
        rows,
        columns,
        is_by_column: match after("'fortran_order':") {
            Some(order) if order.starts_with("True") => true,
            Some(order) if order.starts_with("False") => false,
            _ => return Err(damaged()),
        },
        start,
    };
    match header.row_bytes() {
        1..=ROW_BYTES_MAX => Ok(header),
        bytes => Err(format!("a row has {bytes} bytes, not 1 to {ROW_BYTES_MAX}")),
    }
}

/// The element of a type such as `f4`, and its size in bytes.
fn element(kind: &str) -> Result<(Element, usize), String> {
    let (letter, size) = kind.split_at_checked(1).unwrap_or_default();
    Ok(match (letter, size.parse::<u32>().map(|n| n as usize)) {
        ("b", Ok(1)) => (Element::Bool, 1),
        ("i", Ok(size @ (1 | 2 | 4 | 8))) => (Element::Signed, size),
        ("u", Ok(size @ (1 | 2 | 4 | 8))) => (Element::Unsigned, size),
        ("f", Ok(size @ (2 | 4 | 8))) => (Element::Float, size),
        ("S", Ok(size)) => (Element::Bytes, size),
        ("U", Ok(size)) => (Element::Text, size * size_of::<char>()),
        ("O", _) => {
            return Err("it holds Python objects, which are never unpickled. NumPy saves None, lists of different lengths and the texts of pandas so: convert the array with astype, or write Parquet".to_owned());
        }
        _ => {
            return Err(format!(
                "its elements have the type {}: convert them to numbers or text with astype",
                shown(kind)
            ));
        }
    })
}
