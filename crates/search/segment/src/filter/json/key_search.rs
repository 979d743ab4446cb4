//! Rules out JSON documents by searching their text for keys, which is many times as fast as parsing
//! them. That helps filters on keys that few rows have.

use std::sync::LazyLock;

use holdfast_expr::PathStep;
use memchr::memmem::Finder;

/// With more keys than this, a document is likely to have one, and each search is in vain.
const KEYS_MAX: usize = 4;
/// The start of the escape sequences of all ASCII characters.
static ASCII_ESCAPE: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(r"\u00"));

/// Looks for the last key of each of some paths.
#[derive(Debug)]
pub(super) struct KeySearch {
    /// Each key with its quotes. `None` if no document can be ruled out.
    keys: Option<Vec<Finder<'static>>>,
    /// Whether only a sequence from `\u0020` to `\u007f` can spell one of the keys in another way.
    are_plain: bool,
}

impl Default for KeySearch {
    fn default() -> Self {
        Self {
            keys: Some(Vec::new()),
            are_plain: true,
        }
    }
}

impl KeySearch {
    pub(super) fn add(&mut self, path: &[PathStep]) {
        let last_key = path.iter().rev().find_map(|step| match step {
            PathStep::Key(key) => Some(key),
            PathStep::Index(_) => None,
        });
        match (&mut self.keys, last_key) {
            (Some(keys), Some(key)) if keys.len() < KEYS_MAX => {
                keys.push(Finder::new(&format!("\"{key}\"")).into_owned());
                let is_plain = |c| matches!(c, ' '..='~') && !matches!(c, '"' | '\\' | '/');
                self.are_plain &= key.chars().all(is_plain);
            }
            _ => self.keys = None,
        }
    }

    /// Whether the document certainly has none of the paths.
    pub(super) fn rules_out(&self, document: &str) -> bool {
        let text = document.as_bytes();
        self.keys.as_ref().is_some_and(|keys| {
            keys.iter().all(|key| key.find(text).is_none()) && !self.may_have_escaped_key(text)
        })
    }

    fn may_have_escaped_key(&self, text: &[u8]) -> bool {
        let Some(first_escape) = memchr::memchr(b'\\', text) else {
            return false;
        };
        let text = &text[first_escape..];
        let is_printable = |at: usize| {
            matches!(
                text.get(at + ASCII_ESCAPE.needle().len()),
                Some(b'2'..=b'7')
            )
        };
        !self.are_plain || ASCII_ESCAPE.find_iter(text).any(is_printable)
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::select};

    use super::*;

    fn search_for(keys: &[&str]) -> KeySearch {
        let mut search = KeySearch::default();
        for key in keys {
            search.add(&[PathStep::Key((*key).to_owned()), PathStep::Index(0)]);
        }
        search
    }

    #[test]
    fn documents_without_any_of_the_keys_are_ruled_out() {
        let document = r#"{"sizes":1,"text":"size\n caf\u00e9 \u4e2d"}"#;
        assert!(search_for(&["size", "colour"]).rules_out(document));
        assert!(search_for(&["größe"]).rules_out(r#"{"grün":1}"#));
        assert!(!search_for(&["size", "text"]).rules_out(document));
        assert!(!search_for(&["a", "b", "c", "d", "text"]).rules_out(document));

        let mut with_whole_document = search_for(&["size"]);
        with_whole_document.add(&[]);
        assert!(!with_whole_document.rules_out(document));
    }

    /// Characters as JSON can write them.
    #[rustfmt::skip]
    const SPELLINGS: &[&str] = &[
        "a", r"\u0061", " ", r"\u0020", r"\u007E", "/", r"\/", r#"\""#, r"\\", r"\n", r"\u000a",
        "é", r"\u00e9", r"\ud83d\ude00",
    ];

    proptest! {
        #[test]
        fn no_spelling_of_a_key_is_ruled_out(characters in vec(select(SPELLINGS), 0..3)) {
            let quoted = format!("\"{}\"", characters.concat());
            let key: String = serde_json::from_str(&quoted).unwrap();
            let document = format!("{{{quoted}:[1]}}");
            prop_assert!(!search_for(&[&key, "other"]).rules_out(&document));
        }
    }
}
