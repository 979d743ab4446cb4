//! The MinHash signature of a text, bit for bit as Milvus computes it. Signatures are stored, so
//! nothing here may change.
//!
//! A shingle is a run of consecutive tokens, joined without a separator; a text with fewer tokens
//! is one shingle. Each value of a signature is the minimum of one permutation over the hashes of
//! all shingles (Broder, "On the resemblance and containment of documents", 1997).

use holdfast_types::{
    FieldSchema, MinHashFunction,
    minhash::{ShingleHash, TokenLevel},
};
use sha1::{Digest, Sha1};
use xxhash_rust::xxh3::xxh3_64;

use crate::{Analyzer, FieldAnalyzer, InvalidAnalyzer, Version, field::ONE, stop::Stop, version};

/// The Mersenne prime that permutations are taken modulo.
const PRIME: u64 = (1 << 61) - 1;

/// Computes the signatures of one function.
#[derive(Clone, Debug)]
pub struct MinHasher {
    function: MinHashFunction,
    analyzer: Analyzer,
    /// The factor and the addend of each permutation.
    permutations: Vec<(u64, u64)>,
    stop: Stop,
}

impl MinHasher {
    /// The hasher of a function that reads `input`.
    ///
    /// # Errors
    /// The `analyzer_params` of the field are not valid.
    pub fn new(function: MinHashFunction, input: &FieldSchema) -> Result<Self, InvalidAnalyzer> {
        let mut random = MersenneTwister::new(function.seed);
        let permutation = |_| (random.draw() % (PRIME - 1) + 1, random.draw() % PRIME);
        Ok(Self {
            function,
            analyzer: analyzer(input)?,
            permutations: (0..function.hashes).map(permutation).collect(),
            stop: Stop::default(),
        })
    }

    /// Makes the hasher stop soon after `cancelled` returns true. Signatures are then wrong, so the
    /// caller must check `cancelled` afterwards and discard them.
    #[must_use]
    pub fn until(mut self, cancelled: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        self.stop = Stop::when(cancelled);
        self.analyzer.stop = self.stop.clone();
        self
    }

    /// Bytes of a signature.
    #[must_use]
    pub fn signature_bytes(&self) -> usize {
        self.function.hashes * size_of::<u32>()
    }

    /// The values of the signature, little-endian. Without any token, all bits are set.
    #[must_use]
    pub fn signature(&self, text: &str) -> Vec<u8> {
        let minima = match self.function.tokens {
            TokenLevel::Byte => self.minima(text.as_bytes(), text.len(), |token| token),
            TokenLevel::Word => {
                let mut joined = Vec::new();
                let mut starts = vec![0];
                self.analyzer.for_each_token(text, |term, _| {
                    joined.extend_from_slice(term.as_bytes());
                    starts.push(joined.len());
                });
                self.minima(&joined, starts.len() - 1, |token| starts[token])
            }
        };
        minima.into_iter().flat_map(u32::to_le_bytes).collect()
    }

    /// Returns each permutation's minimum hash over all shingles. `start(i)` is the offset of token
    /// `i` in `joined`, and `start(tokens)` is the end of the last token.
    fn minima(&self, joined: &[u8], tokens: usize, start: impl Fn(usize) -> usize) -> Vec<u32> {
        let mut minima = vec![u32::MAX; self.permutations.len()];
        let size = self.function.shingle_size.min(tokens);
        let shingles = if tokens == 0 { 0 } else { tokens - size + 1 };
        for first in (0..shingles).take_while(|_| !self.stop.is_set()) {
            let hash = self.hash(&joined[start(first)..start(first + size)]);
            for (minimum, (factor, addend)) in minima.iter_mut().zip(&self.permutations) {
                // The product wraps before it is reduced, as in Milvus.
                let permuted = factor.wrapping_mul(hash).wrapping_add(*addend) % PRIME;
                *minimum = (*minimum).min(permuted as u32);
            }
        }
        minima
    }

    fn hash(&self, shingle: &[u8]) -> u64 {
        match self.function.hash {
            ShingleHash::Xxh3 => xxh3_64(shingle) & u64::from(u32::MAX),
            ShingleHash::Sha1 => {
                let digest = Sha1::digest(shingle);
                // Milvus reads these bytes as a signed number, and extends its sign.
                let first = i32::from_le_bytes([digest[0], digest[1], digest[2], digest[3]]);
                i64::from(first).cast_unsigned()
            }
        }
    }
}

/// Returns a field's analyzer, even if the field does not enable one. If it has several, returns
/// the default.
fn analyzer(input: &FieldSchema) -> Result<Analyzer, InvalidAnalyzer> {
    if input.enables_analyzer() {
        return Ok(FieldAnalyzer::of(input)?.for_name(None).clone());
    }
    // A field that enables no analyzer is stored without a version, so it keeps version 1.
    let sent = input.type_params.iter().find(|(key, _)| key == ONE);
    let sent = sent.map(|(_, definition)| definition.as_str());
    Analyzer::stored(&version::wrap_as(
        Version::One,
        sent,
        &crate::files::Contents::new(),
    ))
}

/// MT19937-64 (Nishimura, "Tables of 64-bit Mersenne Twisters", 2000): C++'s `std::mt19937_64`.
struct MersenneTwister {
    state: [u64; Self::WORDS],
    at: usize,
}

impl MersenneTwister {
    const WORDS: usize = 312;

    fn new(seed: u64) -> Self {
        let mut state = [seed; Self::WORDS];
        for at in 1..Self::WORDS {
            let before = state[at - 1];
            let mixed = (before ^ (before >> 62)).wrapping_mul(6_364_136_223_846_793_005);
            state[at] = mixed.wrapping_add(at as u64);
        }
        Self { state, at: 0 }
    }

    fn draw(&mut self) -> u64 {
        const LOWER: u64 = (1 << 31) - 1;
        let word = |ahead: usize| self.state[(self.at + ahead) % Self::WORDS];
        let joined = (word(0) & !LOWER) | (word(1) & LOWER);
        let mut value = word(156) ^ (joined >> 1) ^ ((joined & 1) * 0xb502_6f5a_a966_19e9);
        self.state[self.at] = value;
        self.at = (self.at + 1) % Self::WORDS;
        value ^= (value >> 29) & 0x5555_5555_5555_5555;
        value ^= (value << 17) & 0x71d6_7fff_eda6_0000;
        value ^= (value << 37) & 0xfff7_eee0_0000_0000;
        value ^ (value >> 43)
    }
}

#[cfg(test)]
mod tests {
    use holdfast_types::{DataType, FieldId};

    use super::*;

    fn signature(params: &[(&str, &str)], text: &str) -> [u32; 2] {
        let input = FieldSchema::plain(FieldId(101), "text", DataType::VarChar);
        let output = FieldSchema {
            dim: Some(64),
            ..FieldSchema::plain(FieldId(102), "signature", DataType::BINARY_VECTOR)
        };
        let params: Vec<(String, String)> =
            params.iter().map(|&(k, v)| (k.into(), v.into())).collect();
        let function = MinHashFunction::of(&params, &output).unwrap();
        let bytes = MinHasher::new(function, &input).unwrap().signature(text);
        [0, 4].map(|at| u32::from_le_bytes(bytes[at..at + 4].try_into().unwrap()))
    }

    #[test]
    fn the_generator_gives_the_value_that_the_standard_of_cpp_requires() {
        let mut random = MersenneTwister::new(5_489);
        let last = (0..10_000).map(|_| random.draw()).fold(0, |_, value| value);
        assert_eq!(last, 9_981_545_732_273_789_042);
    }

    #[test]
    fn signatures_never_change() {
        let text = "The quick brown fox, naïve as ever";
        let bytes = ("token_level", "char");
        let sha1 = ("hash_function", "SHA1");
        assert_eq!(signature(&[], text), [534_354_451, 61_252_675]);
        assert_eq!(
            signature(&[bytes, ("seed", "-1")], text),
            [76_621_896, 328_009_276]
        );
        assert_eq!(
            signature(&[sha1, ("shingle_size", "1")], text),
            [1_005_908_013, 165_616_184]
        );
    }

    #[test]
    fn a_short_text_is_one_shingle_and_an_empty_one_has_none() {
        let one_word = signature(&[("shingle_size", "1")], "twowords");
        assert_eq!(signature(&[], "Two words"), one_word);
        assert_eq!(signature(&[], " ?! "), [u32::MAX; 2]);
        assert_eq!(signature(&[("token_level", "char")], ""), [u32::MAX; 2]);
    }
}
