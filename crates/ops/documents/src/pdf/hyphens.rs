//! Decides whether a hyphen at the end of a line belongs to its word, by the other words of the document.

use std::collections::HashSet;

use xxhash_rust::xxh3::xxh3_64;

use super::lines::File;

/// The words of a document that no end of a line has divided.
pub(super) struct Vocabulary {
    hashes: HashSet<u64>,
    /// Whether the document divides words that it has in one piece elsewhere.
    divides_words: bool,
}

impl Vocabulary {
    pub(super) fn of(file: &File) -> Self {
        let mut hashes = HashSet::new();
        let mut divided = Vec::new();
        let mut before = "";
        for line in file.lines() {
            let mut text = &*line.text;
            if let Some((start, end)) = halves(before, text) {
                divided.push(hash(&format!("{start}{end}")));
                text = &text[end.len()..];
            }
            before = &line.text;
            if let Some(rest) = text.strip_suffix(HYPHENS) {
                text = rest.trim_end_matches(char::is_alphabetic);
            }
            hashes.extend(
                text.split(|c: char| !c.is_alphabetic() && c != '-')
                    .map(hash),
            );
        }
        Self {
            divides_words: divided.iter().any(|it| hashes.contains(it)),
            hashes,
        }
    }

    /// Appends a line to a text that ends with a hyphen. Returns whether it does.
    pub(super) fn join(&self, text: &mut String, line: &str) -> bool {
        let Some((start, end)) = halves(text, line) else {
            return false;
        };
        let has = |word: &str| self.hashes.contains(&hash(word));
        let is_compound = has(&format!("{start}-{end}"))
            || end.starts_with(char::is_uppercase) && start.ends_with(char::is_lowercase)
            || (has(start) && has(end))
            || !self.divides_words;
        if has(&format!("{start}{end}")) || !is_compound || text.ends_with('\u{ad}') {
            text.pop();
        }
        text.push_str(line);
        true
    }
}

const HYPHENS: [char; 3] = ['-', '\u{2010}', '\u{ad}'];

/// The letters before the hyphen that ends a line, and those with which the next one begins.
fn halves<'l>(line: &'l str, next: &'l str) -> Option<(&'l str, &'l str)> {
    let line = line.strip_suffix(HYPHENS)?;
    let letters = line
        .chars()
        .rev()
        .take(40)
        .take_while(|c| c.is_alphabetic());
    let start = &line[line.len() - letters.map(char::len_utf8).sum::<usize>()..];
    let end = &next[..next.len() - next.trim_start_matches(char::is_alphabetic).len()];
    (!start.is_empty() && !end.is_empty()).then_some((start, end))
}

fn hash(word: &str) -> u64 {
    xxh3_64(word.to_lowercase().as_bytes())
}
