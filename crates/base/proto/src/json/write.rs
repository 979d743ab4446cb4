//! Writes values as JSON, for REST, exports and the change stream alike.

use std::io;

use serde::{Serialize, Serializer as _};
use serde_json::ser::{CompactFormatter, Formatter, Serializer};

/// The bits of 7.038531e-26, the only `f32` whose shortest text becomes a neighbouring value when
/// it is rounded to 64 bits and then to 32, as most JSON readers do.
const ROUNDED_TWICE: u32 = 0x15ae_43fd;

/// Writes a number, a string or a list of them as JSON. A float gets the shortest text that parses
/// back to the same value.
pub fn put<T: Serialize + ?Sized>(out: &mut Vec<u8>, value: &T) {
    let written = value.serialize(&mut Serializer::with_formatter(out, ExactFloats));
    written.expect("numbers, text and lists of them are always JSON");
}

/// Writes the bytes of a sparse vector as `{"7":0.5}`.
pub fn put_sparse(out: &mut Vec<u8>, vector: &[u8]) {
    let entries = vector.as_chunks::<8>().0.iter();
    let entries = entries.map(|&[a, b, c, d, value @ ..]| {
        (u32::from_le_bytes([a, b, c, d]), f32::from_le_bytes(value))
    });
    let written = Serializer::with_formatter(out, ExactFloats).collect_map(entries);
    written.expect("integers can be keys");
}

struct ExactFloats;

impl Formatter for ExactFloats {
    fn write_f32<W: io::Write + ?Sized>(&mut self, out: &mut W, number: f32) -> io::Result<()> {
        if number.abs().to_bits() == ROUNDED_TWICE {
            CompactFormatter.write_f64(out, number.into())
        } else {
            CompactFormatter.write_f32(out, number)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_float_that_rounding_twice_would_change_gets_all_digits() {
        let mut text = Vec::new();
        put(&mut text, &[0.1_f32, -7.038_531e-26]);
        assert_eq!(text, b"[0.1,-7.038530691851209e-26]");
    }
}
