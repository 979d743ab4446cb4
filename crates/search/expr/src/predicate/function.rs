//! Functions that are conditions: `starts_with`, `bloom_match` and `random_sample`.

use std::{fmt, sync::Arc};

use xxhash_rust::{xxh3::xxh3_64_with_seed, xxh64::xxh64};

use super::Predicate;

/// Maximum size of all Bloom filters of a filter, in bytes: 64 MiB of bits, and headers.
pub const MAX_BLOOM_BYTES: usize = (64 << 20) + (4 << 10);

/// A boolean function. Its result is unknown if any argument is null.
#[derive(Clone, Debug, PartialEq)]
pub enum Function {
    /// The first argument starts with the second. Both are strings.
    StartsWith,
    /// The Bloom filter may contain the integer or string argument. Unknown for JSON values of
    /// other types.
    BloomMatch(BloomFilter),
    /// The primary key is in the sample.
    RandomSample(Sample),
}

impl Function {
    /// Number of arguments.
    #[must_use]
    pub fn arity(&self) -> usize {
        match self {
            Self::StartsWith => 2,
            Self::BloomMatch(_) | Self::RandomSample(_) => 1,
        }
    }
}

/// A random sample of primary keys. The seed gives each key a rank from 0 to 1, the same on every
/// node. Keys that rank below `share` are in the sample.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sample {
    /// The fraction of keys to sample, from 0 to 1.
    pub share: f64,
    /// The random seed. It is 0 after parsing; the caller that runs the filter chooses it.
    pub seed: u64,
}

impl Sample {
    /// The pseudo-random rank of an integer key, from 0 to 1.
    #[must_use]
    pub fn rank_of_int(&self, key: i64) -> f64 {
        self.rank(&key.to_le_bytes())
    }

    /// The pseudo-random rank of a string key, from 0 to 1.
    #[must_use]
    pub fn rank_of_text(&self, key: &str) -> f64 {
        self.rank(key.as_bytes())
    }

    fn rank(&self, key: &[u8]) -> f64 {
        (xxh3_64_with_seed(key, self.seed) >> 11) as f64 / (1_u64 << 53) as f64
    }
}

impl Predicate {
    /// Returns the filter's `random_sample`, if any. [`crate::parse`] accepts it only as the last
    /// conjunct.
    #[must_use]
    pub fn sample(&self) -> Option<Sample> {
        match self.conjuncts().last()? {
            Self::Call {
                function: Function::RandomSample(sample),
                ..
            } => Some(*sample),
            _ => None,
        }
    }

    /// Replaces the filter's `random_sample` with `sample`. A filter without one is unchanged.
    #[must_use]
    pub fn with_sample(mut self, sample: Sample) -> Self {
        let last = match &mut self {
            Self::And(children) => children.last_mut(),
            other => Some(other),
        };
        if let Some(Self::Call {
            function: Function::RandomSample(old),
            ..
        }) = last
        {
            *old = sample;
        }
        self
    }

    /// Whether the predicate may be cached. It must have no random sample, which differs each time,
    /// and no regular expression or Bloom filter, which take far more memory than their text.
    #[must_use]
    pub fn is_cacheable(&self) -> bool {
        !self.has(&|part| match part {
            Self::Like { pattern, .. } => pattern.is_regex(),
            Self::Call { function, .. } => *function != Function::StartsWith,
            _ => false,
        })
    }

    /// Whether the predicate uses `bloom_match`, which has false positives.
    #[must_use]
    pub fn is_approximate(&self) -> bool {
        self.has(&|part| {
            matches!(
                part,
                Self::Call {
                    function: Function::BloomMatch(_),
                    ..
                }
            )
        })
    }
}

const HEADER_BYTES: usize = 32;
const BLOCK_BYTES: usize = 32;
/// Header offset of the flags that say whether the Bloom filter holds integers or strings.
const DOMAINS: usize = 28;
const INTEGERS: u8 = 1;
const TEXTS: u8 = 2;
/// The constants of Parquet's specification, one for each word of a block.
const SALT: [u32; 8] = [
    0x47b6_137b,
    0x4497_4d91,
    0x8824_ad5b,
    0xa2b7_289d,
    0x7054_95c7,
    0x2df1_424b,
    0x9efc_4947,
    0x5c6b_fb31,
];

/// A Bloom filter as Milvus's clients build it: a header, followed by Parquet's split-block Bloom
/// filter.
#[derive(Clone, PartialEq, Eq)]
pub struct BloomFilter(Arc<[u8]>);

impl fmt::Debug for BloomFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BloomFilter({} bytes)", self.0.len())
    }
}

impl BloomFilter {
    /// Validates and wraps a serialized Bloom filter.
    ///
    /// # Errors
    /// A message that says why the bytes are invalid.
    pub fn new(bytes: Arc<[u8]>) -> Result<Self, String> {
        let Some((header, body)) = bytes.split_first_chunk::<HEADER_BYTES>() else {
            return Err(format!(
                "too short: {} bytes, need at least {HEADER_BYTES}",
                bytes.len()
            ));
        };
        let number = |at: usize| u16::from_le_bytes([header[at], header[at + 1]]);
        let blocks = usize::from(number(24)) | usize::from(number(26)) << 16;
        let problem = if !header.starts_with(b"MBF1") {
            "invalid magic, expected \"MBF1\"".to_owned()
        } else if number(4) != 1 {
            format!("unsupported bloom filter version {}, expected 1", number(4))
        } else if number(6) != 1 {
            format!("unsupported bloom filter algo {}, expected 1", number(6))
        } else if header[DOMAINS] & !(INTEGERS | TEXTS) != 0 {
            format!("unknown value domains {:#04x}", header[DOMAINS])
        } else if header[DOMAINS + 1..].iter().any(|byte| *byte != 0) {
            "the reserved field must be 0".to_owned()
        } else if !blocks.is_power_of_two() {
            format!("num_blocks {blocks} is not a power of two")
        } else if Some(body.len()) != blocks.checked_mul(BLOCK_BYTES) {
            let length = body.len();
            format!("body length {length} does not match num_blocks {blocks}")
        } else {
            return Ok(Self(bytes));
        };
        Err(problem)
    }

    /// The serialized Bloom filter.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Whether the set has integers.
    pub(crate) fn has_integers(&self) -> bool {
        self.0[DOMAINS] & INTEGERS != 0
    }

    /// Whether the set has texts.
    pub(crate) fn has_texts(&self) -> bool {
        self.0[DOMAINS] & TEXTS != 0
    }

    /// Whether the integer may be in the set.
    #[must_use]
    pub fn may_have_int(&self, value: i64) -> bool {
        self.has_integers() && self.may_have(&value.to_le_bytes())
    }

    /// Whether the text may be in the set.
    #[must_use]
    pub fn may_have_text(&self, value: &str) -> bool {
        self.has_texts() && self.may_have(value.as_bytes())
    }

    fn may_have(&self, value: &[u8]) -> bool {
        let hash = xxh64(value, 0);
        let (blocks, _) = self.0[HEADER_BYTES..].as_chunks::<BLOCK_BYTES>();
        let block = &blocks[(((hash >> 32) * blocks.len() as u64) >> 32) as usize];
        let (words, _) = block.as_chunks::<4>();
        words.iter().zip(SALT).all(|(word, salt)| {
            let bit = (hash as u32).wrapping_mul(salt) >> 27;
            u32::from_le_bytes(*word) >> bit & 1 == 1
        })
    }
}
