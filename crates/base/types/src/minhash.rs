//! How a binary vector is read as a MinHash signature.

/// The parameters of a `MINHASH_LSH` index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MinHashParams {
    /// Bits of each hash value of a signature.
    pub element_bits: u32,
    /// Number of equal parts that a signature is divided into. A row is found if one of its bands
    /// equals that of the query.
    pub bands: u32,
}

impl MinHashParams {
    /// Bytes of a band of signatures with `dim` bits. Values that are left over belong to no band.
    ///
    /// # Errors
    /// Which parameter does not fit such signatures.
    pub fn band_bytes(self, dim: usize) -> Result<usize, String> {
        let (bits, bands) = (self.element_bits as usize, self.bands as usize);
        if !matches!(bits, 8 | 16 | 32 | 64) || !dim.is_multiple_of(bits) {
            return Err(format!(
                "mh_element_bit_width: {bits} must be 8, 16, 32 or 64, and divide the dimension, {dim}"
            ));
        }
        let elements = dim / bits;
        if !(1..=elements).contains(&bands) {
            return Err(format!(
                "mh_lsh_band: {bands} must be between 1 and the number of values in a signature, {elements}"
            ));
        }
        Ok(elements / bands * bits / 8)
    }
}
