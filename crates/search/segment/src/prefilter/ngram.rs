//! The n-grams of texts. A text that contains another has all of its n-grams.

use holdfast_expr::Substrings;
use holdfast_index::Cancel;
use holdfast_text::inverted::TextIndex;
use roaring::RoaringBitmap;

/// Number of hash bits that form an n-gram's term. This bounds the term dictionary for any
/// alphabet.
const HASH_BITS: u32 = 18;
/// Maximum characters of the shortest n-grams. Longer ones would rule out hardly any more rows.
const SHORTEST_MAX: usize = 8;
/// Maximum number of different lengths. Each adds an entry for every character of a text.
const LENGTHS_MAX: usize = 3;
/// Maximum number of n-grams looked up per substring, and of substrings per pattern.
const LOOKUPS_MAX: usize = 16;

/// The lengths of the n-grams in an index, in characters.
#[derive(Clone, Copy)]
pub(super) struct Grams {
    shortest: usize,
    longest: usize,
}

impl Grams {
    pub(super) fn new(min_gram: u32, max_gram: u32) -> Self {
        let shortest = (min_gram as usize).clamp(1, SHORTEST_MAX);
        Self {
            shortest,
            longest: (max_gram as usize).clamp(shortest, shortest + LENGTHS_MAX - 1),
        }
    }

    pub(super) fn for_each_term(self, text: &str, each: &mut dyn FnMut(&str)) {
        for length in self.shortest..=self.longest {
            for gram in grams(text, length) {
                with_term(gram, &mut *each);
            }
        }
    }

    /// The rows that may have these substrings. `None` if they are too short to tell.
    pub(super) fn rows(
        self,
        index: &TextIndex,
        substrings: &Substrings,
        cancel: &Cancel,
    ) -> Option<RoaringBitmap> {
        cancel.check().ok()?;
        match substrings {
            Substrings::One(text) => {
                let characters = text.chars().count();
                let length = Some(characters.min(self.longest)).filter(|n| *n >= self.shortest)?;
                let step = (characters - length + 1).div_ceil(LOOKUPS_MAX);
                let chosen = grams(text, length).step_by(step);
                intersection(chosen.map(|gram| with_term(gram, |term| index.rows_with(term))))
            }
            Substrings::IgnoringCase(_) => None,
            Substrings::All(parts) => {
                let each = parts.iter().filter_map(|it| self.rows(index, it, cancel));
                intersection(each.take(LOOKUPS_MAX))
            }
            Substrings::Any(parts) => {
                let mut each = parts.iter().map(|it| self.rows(index, it, cancel));
                each.try_fold(RoaringBitmap::new(), |all, rows| Some(all | rows?))
            }
        }
    }
}

/// The rows that are in all sets. `None` without any set.
pub(super) fn intersection(mut sets: impl Iterator<Item = RoaringBitmap>) -> Option<RoaringBitmap> {
    let mut rows = sets.next()?;
    while !rows.is_empty()
        && let Some(other) = sets.next()
    {
        rows &= other;
    }
    Some(rows)
}

/// All substrings of this many characters.
fn grams(text: &str, length: usize) -> impl Iterator<Item = &str> {
    let starts = text.char_indices().map(|(at, _)| at);
    let ends = starts.clone().chain([text.len()]).skip(length);
    starts.zip(ends).map(|(start, end)| &text[start..end])
}

fn with_term<T>(gram: &str, then: impl FnOnce(&str) -> T) -> T {
    let hash = crc32c::crc32c(gram.as_bytes()) % (1 << HASH_BITS);
    let digits = [16, 12, 8, 4, 0].map(|shift| b"0123456789abcdef"[(hash >> shift) as usize % 16]);
    then(std::str::from_utf8(&digits).expect("digits are ASCII"))
}
