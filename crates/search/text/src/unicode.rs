//! Letters, case, combining marks, and the composed form (NFC) in which texts are analyzed.
//!
//! Terms are stored, so all of this follows Unicode 17, from a pinned version of ICU4X. Methods such as
//! [`char::is_alphanumeric`] follow the Unicode of the compiler, and would change the terms with it.

use std::{borrow::Cow, ops::Range};

use icu_casemap::CaseMapper;
use icu_normalizer::ComposingNormalizerBorrowed;
use icu_properties::{
    CodePointMapData, CodePointSetData,
    props::{Alphabetic, GeneralCategory, GeneralCategoryGroup},
};

/// Whether a character is a letter or a number.
#[inline]
pub(crate) fn is_alphanumeric(c: char) -> bool {
    if c.is_ascii() {
        c.is_ascii_alphanumeric()
    } else {
        is_alphanumeric_outside_ascii(c)
    }
}

fn is_alphanumeric_outside_ascii(c: char) -> bool {
    let category = CodePointMapData::<GeneralCategory>::new().get(c);
    // Some marks and symbols are alphabetic too. Searching that set is slower than looking up the category.
    GeneralCategoryGroup::Letter.contains(category)
        || GeneralCategoryGroup::Number.contains(category)
        || CodePointSetData::new::<Alphabetic>().contains(c)
}

/// The lowercase form of a character, whatever its neighbours are. `İ` becomes a plain `i`.
pub(crate) fn to_lowercase(c: char) -> char {
    CaseMapper::new().simple_lowercase(c)
}

/// Whether a character is written over, under or beside the one before it. The frame that makes an emoji of a digit
/// does not count.
pub(crate) fn is_mark(c: char) -> bool {
    let category = || CodePointMapData::<GeneralCategory>::new().get(c);
    c >= '\u{300}' && c != '\u{20e3}' && GeneralCategoryGroup::Mark.contains(category())
}

/// Whether a character only says how the letters around it are joined, or where a line may end between them.
pub(crate) fn is_joiner(c: char) -> bool {
    matches!(c, '\u{ad}' | '\u{200c}' | '\u{200d}' | '\u{2060}')
}

/// Whether a character is not part of the spelling of a word: a soft hyphen, a word joiner, or a
/// variation selector.
pub(crate) fn is_typographic(c: char) -> bool {
    matches!(c, '\u{ad}' | '\u{2060}' | '\u{fe00}'..='\u{fe0f}' | '\u{e0100}'..='\u{e01ef}')
}

/// The composed form of a text.
pub(crate) fn composed(text: &str) -> Cow<'_, str> {
    if text.is_ascii() || text.chars().all(is_always_composed) {
        Cow::Borrowed(text)
    } else {
        ComposingNormalizerBorrowed::new_nfc().normalize(text)
    }
}

/// Replaces a text by its composed form.
pub(crate) fn compose(text: &mut String) {
    if let Cow::Owned(changed) = composed(text) {
        *text = changed;
    }
}

/// A fast check for common characters that NFC never changes.
fn is_always_composed(c: char) -> bool {
    matches!(c, '\0'..='\u{2ff}' | '\u{3000}'..='\u{3029}' | '\u{4e00}'..='\u{9fff}' | '！'..='～')
}

/// Whether composing can change a character together with the one before it: marks, and the vowels of Korean and of
/// Kirat Rai.
fn can_combine(c: char) -> bool {
    is_mark(c) || matches!(c, '\u{1160}'..='\u{11ff}' | '\u{16d67}' | '\u{16d68}')
}

/// A text in composed form, which knows the offsets of the original.
pub(crate) struct Composed<'a> {
    pub(crate) text: Cow<'a, str>,
    /// The spans that NFC changed, in order: each span's byte range in `text`, and in the original.
    changes: Vec<(Range<usize>, Range<usize>)>,
}

impl<'a> Composed<'a> {
    pub(crate) fn new(original: &'a str) -> Self {
        let mut changes = Vec::new();
        if composed(original) == original {
            let text = Cow::Borrowed(original);
            return Self { text, changes };
        }
        let mut text = String::with_capacity(original.len());
        let starts = original.char_indices().filter(|&(_, c)| !can_combine(c));
        let mut start = 0;
        for end in starts.map(|(at, _)| at).chain([original.len()]) {
            let piece = &original[start..end];
            let at = text.len();
            text.push_str(&composed(piece));
            if text[at..] != *piece {
                changes.push((at..text.len(), start..end));
            }
            start = end;
        }
        let text = Cow::Owned(text);
        Self { text, changes }
    }

    /// Where these bytes of the composed text are in the original. A changed character is not divided.
    pub(crate) fn in_original(&self, start: u32, end: u32) -> (u32, u32) {
        let original = |at: u32, is_end: bool| {
            let before = self
                .changes
                .partition_point(|(here, _)| here.start < at as usize);
            let Some((here, there)) = self.changes[..before].last() else {
                return at;
            };
            let offset = match (at as usize).checked_sub(here.end) {
                Some(after) => there.end + after,
                None if is_end => there.end,
                None => there.start,
            };
            u32::try_from(offset).unwrap_or(u32::MAX)
        };
        (original(start, false), original(end, true))
    }
}

#[cfg(test)]
mod tests {
    use icu_normalizer::DecomposingNormalizerBorrowed;

    use super::*;

    #[test]
    fn letters_and_case_are_those_of_the_stored_terms() {
        let all = || '\0'..=char::MAX;
        let letters = String::from_iter(all().filter(|&c| is_alphanumeric(c)));
        let lowered = String::from_iter(all().map(to_lowercase));
        // The checksums of the same texts from the standard library of Rust 1.95, which has Unicode 17.
        assert_eq!(crc32fast::hash(letters.as_bytes()), 0x6083_fc5a);
        assert_eq!(crc32fast::hash(lowered.as_bytes()), 0xafc9_0c65);
    }

    #[test]
    fn composing_by_pieces_is_composing_the_whole() {
        let nfc = ComposingNormalizerBorrowed::new_nfc();
        let all: String = ('\0'..='\u{1ffff}').collect();
        let decomposed = DecomposingNormalizerBorrowed::new_nfd().normalize(&all);
        for text in [&all, &*decomposed] {
            assert!(Composed::new(text).text == nfc.normalize(text));
        }
        let shortcut: String = all.chars().filter(|&c| is_always_composed(c)).collect();
        assert!(nfc.is_normalized(&shortcut));
    }
}
