//! Filters that look at the characters of a term.

use std::sync::LazyLock;

use deunicode::deunicode_char;
use regex::Regex;

use crate::{
    chain::Filter,
    unicode::{compose, is_mark, to_lowercase},
    version::Rules,
};

/// Lowercases letters one by one: a sigma at the end of a word is the same as elsewhere.
pub(crate) fn lowercase(rules: Rules) -> Filter {
    Filter::change(move |term| {
        if term.is_ascii() {
            term.make_ascii_lowercase();
        } else if rules.is_first() {
            // In the first version, `İ` keeps its dot as a mark.
            let dotted = term.replace('İ', "i\u{307}");
            *term = dotted.chars().map(to_lowercase).collect();
        } else {
            *term = term.chars().map(to_lowercase).collect();
            // Some letters have a composed form only when they are lowercase.
            compose(term);
        }
    })
}

/// Keeps terms with a Chinese character, an English letter or a digit.
pub(crate) fn has_han_or_alphanumeric() -> Filter {
    let counts = |c: char| c.is_ascii_alphanumeric() || is_han(c);
    Filter::keep(move |term| term.chars().any(counts))
}

/// Writes the decimal digits of all scripts as 0 to 9.
pub(crate) fn ascii_digits() -> Filter {
    Filter::change(digits_to_ascii)
}

/// Removes the differences in spelling that Arabic texts often ignore.
pub(crate) fn arabic_letters() -> Filter {
    Filter::change(normalize_arabic)
}

/// Removes the vowel marks from Arabic words, and the elongation character (tatweel).
pub(crate) fn arabic_vowels() -> Filter {
    Filter::change(|term| term.retain(|c| !is_arabic_sign(c) && c != '\u{0670}'))
}

fn is_arabic_sign(c: char) -> bool {
    matches!(c, '\u{0640}' | '\u{064b}'..='\u{065f}')
}

/// Replaces Latin letters, digits and quotation marks with their ASCII equivalents, and removes
/// their marks. In other scripts, marks are vowels or make other letters.
pub(super) fn ascii_letters(rules: Rules) -> Filter {
    Filter::change(move |term| {
        if term.is_ascii() {
            return;
        }
        let mut folded = String::with_capacity(term.len());
        for c in term.chars() {
            match deunicode_char(c).filter(|ascii| has_ascii_form(c) && !ascii.is_empty()) {
                Some(ascii) => folded.push_str(ascii),
                None if !rules.is_first() && is_mark(c) && ends_in_ascii(&folded) => {}
                None => folded.push(c),
            }
        }
        *term = folded;
    })
}

fn ends_in_ascii(text: &str) -> bool {
    text.as_bytes().last().is_some_and(u8::is_ascii)
}

/// Whether a character is a variant of ASCII characters, and not one of another script or a symbol.
fn has_ascii_form(c: char) -> bool {
    match c {
        '×' | '÷' => false,
        'À'..='ʯ' | 'ᴀ'..='ᶿ' | 'Ḁ'..='ỿ' | 'Ⱡ'..='Ɀ' | 'Ꜣ'..='ꟿ' | 'ﬀ'..='ﬆ' => {
            true
        }
        '‐'..='‟' | '′'..='‷' | '⁰'..='ₜ' | '①'..='⓿' | '！'..='～' => true,
        _ => false,
    }
}

/// Whether `c` matches the character class `class`. This is the slow path: callers decide the
/// common characters themselves.
fn is_in(class: &Regex, c: char) -> bool {
    class.is_match(c.encode_utf8(&mut [0; 4]))
}

pub(super) fn is_han(c: char) -> bool {
    static HAN: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"\p{Han}").expect("the class exists"));
    match c {
        '\0'..='\u{2e7f}' => false,
        '\u{4e00}'..='\u{9fff}' => true,
        _ => is_in(&HAN, c),
    }
}

pub(crate) fn is_punctuation_or_space(c: char) -> bool {
    static PUNCTUATION: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"[\p{Punctuation}\s]").expect("the class exists"));
    match c {
        'a'..='z' | 'A'..='Z' | '0'..='9' | '\u{4e00}'..='\u{9fff}' => false,
        ' ' | ',' | '.' | '，' | '。' => true,
        _ => is_in(&PUNCTUATION, c),
    }
}

/// The zero digit of every script. Each is followed in Unicode by the other nine digits.
const ZEROS: &str = "\
    \u{660}\u{6f0}\u{7c0}\u{966}\u{9e6}\u{a66}\u{ae6}\u{b66}\u{be6}\u{c66}\
    \u{ce6}\u{d66}\u{de6}\u{e50}\u{ed0}\u{f20}\u{1040}\u{1090}\u{17e0}\u{1810}\
    \u{1946}\u{19d0}\u{1a80}\u{1a90}\u{1b50}\u{1bb0}\u{1c40}\u{1c50}\u{a620}\u{a8d0}\
    \u{a900}\u{a9d0}\u{a9f0}\u{aa50}\u{abf0}\u{ff10}\u{104a0}\u{10d30}\u{10d40}\u{11066}\
    \u{110f0}\u{11136}\u{111d0}\u{112f0}\u{11450}\u{114d0}\u{11650}\u{116c0}\u{116d0}\u{116da}\
    \u{11730}\u{118e0}\u{11950}\u{11bf0}\u{11c50}\u{11d50}\u{11da0}\u{11f50}\u{16130}\u{16a60}\
    \u{16ac0}\u{16b50}\u{16d70}\u{1ccf0}\u{1d7ce}\u{1d7d8}\u{1d7e2}\u{1d7ec}\u{1d7f6}\u{1e140}\
    \u{1e2f0}\u{1e4f0}\u{1e5f1}\u{1e950}\u{1fbf0}";

fn digits_to_ascii(term: &mut String) {
    if term.is_ascii() {
        return;
    }
    let ascii = |c: char| {
        let zero = ZEROS.chars().take_while(|&zero| zero <= c).last();
        let digit = zero.map(|zero| u32::from(c) - u32::from(zero));
        digit
            .and_then(|digit| char::from_digit(digit, 10))
            .unwrap_or(c)
    };
    *term = term.chars().map(ascii).collect();
}

/// Unifies the variants of Arabic letters, and removes vowel marks and the elongation character
/// (tatweel).
pub(super) fn normalize_arabic(term: &mut String) {
    if !term.chars().any(|c| ('\u{0622}'..='\u{065f}').contains(&c)) {
        return;
    }
    let normal = |c| match c {
        'آ' | 'أ' | 'إ' => Some('ا'),
        'ة' => Some('ه'),
        'ى' => Some('ي'),
        sign if is_arabic_sign(sign) => None,
        other => Some(other),
    };
    *term = term.chars().filter_map(normal).collect();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digits_of_all_scripts_become_ascii() {
        let digit = Regex::new(r"^\p{Nd}$").unwrap();
        for c in '\0'..='\u{1ffff}' {
            let mut term = c.to_string();
            let is_digit = digit.is_match(&term);
            digits_to_ascii(&mut term);
            if is_digit {
                assert!(term.parse::<u8>().is_ok(), "{c} became {term}");
            } else {
                assert_eq!(term, c.to_string());
            }
        }
    }

    #[test]
    fn shortcuts_agree_with_the_classes() {
        let han = Regex::new(r"^\p{Han}$").unwrap();
        let punctuation = Regex::new(r"^[\p{Punctuation}\s]$").unwrap();
        for c in '\0'..='\u{1ffff}' {
            let text = c.to_string();
            assert_eq!(is_han(c), han.is_match(&text), "{c:?}");
            assert_eq!(
                is_punctuation_or_space(c),
                punctuation.is_match(&text),
                "{c:?}"
            );
        }
    }

    #[test]
    fn arabic_spellings_become_one() {
        for (written, expected) in [
            ("أحمد", "احمد"),
            ("مدرسة", "مدرسه"),
            ("كِتَابٌ", "كتاب"),
            ("عـــربي", "عربي"),
        ] {
            let mut term = written.to_owned();
            normalize_arabic(&mut term);
            assert_eq!(term, expected);
        }
    }
}
