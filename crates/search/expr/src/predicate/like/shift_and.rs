//! Finds a piece of a pattern with `_` in one pass over a text, 64 characters of the piece at a time.
//!
//! Baeza-Yates, Gonnet, *A new approach to text searching*, CACM 35(10), 1992.

/// A Shift-And searcher for one piece of a pattern, with one bit per character position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ShiftAnd {
    chars: usize,
    /// The positions that match any character.
    any: Vec<u64>,
    /// The positions of each character, as sorted `(character, word index, bit mask)`. Zero masks
    /// are omitted, so the size grows with the piece's length and not with its alphabet.
    places: Vec<(char, usize, u64)>,
}

impl ShiftAnd {
    /// Builds the searcher for a non-empty piece. `None` matches any character.
    pub(super) fn new(piece: impl Iterator<Item = Option<char>>) -> Self {
        let mut chars = 0;
        let mut any = Vec::new();
        let mut places = Vec::new();
        for wanted in piece {
            let word = chars / 64;
            let bit = 1_u64 << (chars % 64);
            any.resize(word + 1, 0);
            match wanted {
                None => any[word] |= bit,
                Some(wanted) => places.push((wanted, word, bit)),
            }
            chars += 1;
        }
        places.sort_unstable();
        places.dedup_by(|next, kept| {
            let is_same = (next.0, next.1) == (kept.0, kept.1);
            if is_same {
                kept.2 |= next.2;
            }
            is_same
        });
        places.shrink_to_fit();
        Self { chars, any, places }
    }

    /// The rest of `text` after the leftmost match.
    pub(super) fn find<'t>(&self, text: &'t str) -> Option<&'t str> {
        if text.len() < self.chars {
            return None;
        }
        let last_word = (self.chars - 1) / 64;
        let last_bit = 1 << ((self.chars - 1) % 64);
        // Bit i is set if the text so far ends with the first i + 1 characters of the piece.
        let mut state = vec![0_u64; self.any.len()];
        // The words of `state` from index `used` on are zero.
        let mut used = 0;
        let mut rest = text.chars();
        while let Some(found) = rest.next() {
            let mut next = self.places.partition_point(|(c, ..)| *c < found);
            used = state.len().min(used + 1);
            let mut carry = 1;
            for (at, word) in state[..used].iter_mut().enumerate() {
                let mut allowed = self.any[at];
                if let Some(&(c, place, bits)) = self.places.get(next)
                    && c == found
                    && place == at
                {
                    allowed |= bits;
                    next += 1;
                }
                (*word, carry) = (((*word << 1) | carry) & allowed, *word >> 63);
            }
            if state[last_word] & last_bit != 0 {
                return Some(rest.as_str());
            }
            while used > 0 && state[used - 1] == 0 {
                used -= 1;
            }
        }
        None
    }
}
