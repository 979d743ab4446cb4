//! How a text becomes a MinHash signature, and how a binary vector is read as one.

use crate::FieldSchema;

/// The parameters of a MinHash function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MinHashFunction {
    /// Number of values in a signature.
    pub hashes: usize,
    /// Number of consecutive tokens that are hashed together.
    pub shingle_size: usize,
    /// The hash function for shingles.
    pub hash: ShingleHash,
    /// Whether tokens are words or bytes.
    pub tokens: TokenLevel,
    /// Determines the permutations.
    pub seed: u64,
}

/// The hash function for shingles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShingleHash {
    /// XXH3, which clients call `xxhash64`.
    Xxh3,
    /// SHA-1.
    Sha1,
}

/// What a shingle consists of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenLevel {
    /// The terms that the analyzer of the input field finds.
    Word,
    /// The bytes of the text in UTF-8, which clients call characters.
    Byte,
}

impl MinHashFunction {
    /// Bits of each value of a signature.
    pub const VALUE_BITS: u32 = 32;

    /// Reads the parameters of a function that fills `output`. As in Milvus, keys and names may have
    /// any letter case, and other keys are ignored.
    ///
    /// # Errors
    /// Which parameter is wrong, or does not fit the field.
    pub fn of(params: &[(String, String)], output: &FieldSchema) -> Result<Self, String> {
        let name = &output.name;
        let dim = output.dim.unwrap_or(0);
        let mut function = Self {
            hashes: (dim / Self::VALUE_BITS) as usize,
            shingle_size: 3,
            hash: ShingleHash::Xxh3,
            tokens: TokenLevel::Word,
            seed: 1_234,
        };
        for (key, value) in params {
            let key = key.to_ascii_lowercase();
            let shown: String = value.chars().take(64).collect();
            let number = || {
                let number = value.parse::<i64>();
                number.map_err(|_| format!("param {key}:{shown} is not a number"))
            };
            let positive = || {
                let size = usize::try_from(number()?).ok().filter(|size| *size > 0);
                size.ok_or_else(|| format!("param {key}:{shown} must be positive"))
            };
            match (key.as_str(), shown.to_ascii_lowercase().as_str()) {
                ("num_hashes", _) => {
                    let hashes = positive()?;
                    let expected = hashes as u128 * u128::from(Self::VALUE_BITS);
                    if expected != u128::from(dim) {
                        return Err(format!(
                            "minhash function output field '{name}' dim {dim} does not match expected dim {expected} (numHashes {hashes} * one minhash signature size of 32bit)"
                        ));
                    }
                }
                ("shingle_size", _) => function.shingle_size = positive()?,
                ("seed", _) => function.seed = number()?.cast_unsigned(),
                ("hash_function", "xxhash" | "xxhash64") => function.hash = ShingleHash::Xxh3,
                ("hash_function", "sha1") => function.hash = ShingleHash::Sha1,
                ("hash_function", _) => {
                    return Err(format!(
                        "unknown hash function: {shown} (expected 'xxhash64' or 'sha1')"
                    ));
                }
                ("token_level", "word") => function.tokens = TokenLevel::Word,
                ("token_level", "char" | "character") => function.tokens = TokenLevel::Byte,
                ("token_level", _) => {
                    return Err(format!(
                        "unknown token_level: {shown} (expected 'char' or 'word')"
                    ));
                }
                _ => {}
            }
        }
        if dim > 0 && dim.is_multiple_of(Self::VALUE_BITS) {
            Ok(function)
        } else {
            Err(format!(
                "minhash function output field '{name}' dim {dim} is not multiple of 32 (one minhash signature size)"
            ))
        }
    }
}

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
        let bits = self.element_bits as usize;
        let bands = self.bands as usize;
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
