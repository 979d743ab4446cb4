//! Reads vectors from a NumPy file.

use std::{fs, path::Path};

use half::f16;

/// The elements of a two-dimensional little-endian array of float16 or float32, and the length of a row.
pub(crate) fn read(path: &Path) -> (Vec<f32>, usize) {
    let bytes = fs::read(path).expect("the file can be read");
    assert_eq!(&bytes[..6], b"\x93NUMPY", "not an npy file");
    assert_eq!(bytes[6], 1, "npy version 1");
    let header_end = 10 + usize::from(u16::from_le_bytes([bytes[8], bytes[9]]));
    let header = std::str::from_utf8(&bytes[10..header_end]).expect("the header is text");
    let shape = header
        .split('(')
        .nth(1)
        .and_then(|s| s.split(')').next())
        .expect("the header has a shape");
    let dim = shape
        .split(',')
        .nth(1)
        .expect("the array has two dimensions")
        .trim()
        .parse()
        .expect("the dimension is a number");
    let body = &bytes[header_end..];
    let data: Vec<f32> = if header.contains("<f2") {
        body.as_chunks::<2>()
            .0
            .iter()
            .map(|b| f16::from_le_bytes(*b).to_f32())
            .collect()
    } else {
        assert!(header.contains("<f4"), "float16 or float32");
        body.as_chunks::<4>()
            .0
            .iter()
            .map(|b| f32::from_le_bytes(*b))
            .collect()
    };
    (data, dim)
}
