//! Fragments of a text with the terms of a query marked, as Milvus cuts them.

use std::{collections::HashSet, convert::Infallible};

use crate::{Analyzer, QueryStopWords, Token, Version, unicode::is_mark};

/// How fragments are cut and marked. The default is that of Milvus.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HighlightStyle {
    /// The tags before a marked word. With several, the first precedes the first word of a
    /// fragment, the second the second, and so on in turn.
    pub pre_tags: Vec<String>,
    /// The tags after a marked word.
    pub post_tags: Vec<String>,
    /// Number of characters in a fragment before its first highlighted word.
    pub fragment_offset: usize,
    /// Length of a fragment in characters. It is exceeded if the highlighted words need more.
    pub fragment_size: usize,
    /// Maximum fragments of a text.
    pub fragments_max: usize,
}

impl Default for HighlightStyle {
    fn default() -> Self {
        Self {
            pre_tags: vec!["<em>".to_owned()],
            post_tags: vec!["</em>".to_owned()],
            fragment_offset: 0,
            fragment_size: 100,
            fragments_max: 5,
        }
    }
}

/// Terms to be marked.
#[derive(Clone, Debug, Default)]
pub struct HighlightTerms(HashSet<String>);

impl HighlightTerms {
    /// Adds the terms of a query.
    pub fn add(&mut self, analyzer: &Analyzer, query: &str) {
        analyzer.analyze_query(query, |token| self.insert(token));
    }

    /// Adds the terms by which BM25 searches for a query.
    pub fn add_searched(&mut self, analyzer: &Analyzer, query: &str, stop_words: QueryStopWords) {
        if !stop_words.for_each_other(analyzer, query, |token| self.insert(token)) {
            self.add(analyzer, query);
        }
    }

    fn insert(&mut self, token: &Token) {
        if !self.0.contains(&token.text) {
            self.0.insert(token.text.clone());
        }
    }

    /// The fragments of `text` that contain one of the terms. Their order is that in the text.
    #[must_use]
    pub fn fragments(
        &self,
        analyzer: &Analyzer,
        text: &str,
        style: &HighlightStyle,
    ) -> Vec<String> {
        let Ok(fragments) = self.try_fragments(analyzer, text, style, |_| Ok::<(), Infallible>(()));
        fragments
    }

    /// Like [`Self::fragments`], but calls `admit` with each fragment's size before building it.
    /// Tags and overlapping fragments can take a thousand times as much memory as the text.
    ///
    /// # Errors
    /// Any error of `admit`.
    pub fn try_fragments<E>(
        &self,
        analyzer: &Analyzer,
        text: &str,
        style: &HighlightStyle,
        mut admit: impl FnMut(usize) -> Result<(), E>,
    ) -> Result<Vec<String>, E> {
        let words = self.words(analyzer, text);
        let mut fragments: Vec<Fragment<'_>> = Vec::new();
        for (at, &(start, end)) in words.iter().enumerate() {
            if let Some(last) = fragments.last_mut().filter(|last| start <= last.end) {
                last.end = last.end.max(end);
                last.words = &words[at - last.words.len()..=at];
                continue;
            }
            if fragments.len() == style.fragments_max {
                break;
            }
            let mut from = back(text, start, style.fragment_offset);
            let mut to = forward(text, from, style.fragment_size);
            // Do not cut between a character and its combining marks.
            if analyzer.version() > Version::One {
                from = start - text[from..start].trim_start_matches(is_mark).len();
                to = text.len() - text[to..].trim_start_matches(is_mark).len();
            }
            fragments.push(Fragment {
                start: from,
                end: to.max(end),
                words: &words[at..=at],
            });
        }
        let mark = |f: &Fragment<'_>| admit(f.bytes(style)).map(|()| f.mark(text, style));
        fragments.iter().map(mark).collect()
    }

    /// Returns the ascending byte ranges at which `text` has the terms. Adjacent ranges are merged.
    fn words(&self, analyzer: &Analyzer, text: &str) -> Vec<(usize, usize)> {
        let mut words: Vec<(usize, usize)> = Vec::new();
        analyzer.analyze(text, |token| {
            let word = (token.start as usize, token.end as usize);
            if self.0.contains(&token.text) && words.last() != Some(&word) {
                words.push(word);
            }
        });
        words.sort_unstable();
        words.dedup_by(|next, last| {
            let touches = next.0 <= last.1;
            if touches {
                last.1 = last.1.max(next.1);
            }
            touches
        });
        words
    }
}

struct Fragment<'a> {
    start: usize,
    end: usize,
    words: &'a [(usize, usize)],
}

impl Fragment<'_> {
    fn bytes(&self, style: &HighlightStyle) -> usize {
        let both = |i| [in_turn(&style.pre_tags, i), in_turn(&style.post_tags, i)];
        let tags = (0..self.words.len()).flat_map(both).flatten();
        self.end - self.start + tags.map(str::len).sum::<usize>()
    }

    fn mark(&self, text: &str, style: &HighlightStyle) -> String {
        let mut marked = String::with_capacity(self.bytes(style));
        let mut at = self.start;
        for (i, &(start, end)) in self.words.iter().enumerate() {
            marked.push_str(&text[at..start]);
            marked.extend(in_turn(&style.pre_tags, i));
            marked.push_str(&text[start..end]);
            marked.extend(in_turn(&style.post_tags, i));
            at = end;
        }
        marked.push_str(&text[at..self.end]);
        marked
    }
}

fn in_turn(tags: &[String], i: usize) -> Option<&str> {
    Some(&tags[i.checked_rem(tags.len())?])
}

/// The offset `characters` before `at`.
fn back(text: &str, at: usize, characters: usize) -> usize {
    let Some(last) = characters.checked_sub(1) else {
        return at;
    };
    let before = text[..at].char_indices().rev().nth(last);
    before.map_or(0, |(offset, _)| offset)
}

/// The offset `characters` after `at`.
fn forward(text: &str, at: usize, characters: usize) -> usize {
    let after = text[at..].char_indices().nth(characters);
    after.map_or(text.len(), |(offset, _)| at + offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(query: &str, text: &str, style: &HighlightStyle, expect: &[&str]) {
        let analyzer = Analyzer::new("").unwrap();
        let mut terms = HighlightTerms::default();
        terms.add(&analyzer, query);
        assert_eq!(terms.fragments(&analyzer, text, style), expect);
    }

    fn style(offset: usize, size: usize, max: usize) -> HighlightStyle {
        HighlightStyle {
            pre_tags: vec!["{".to_owned(), "[".to_owned()],
            post_tags: vec!["}".to_owned(), "]".to_owned()],
            fragment_offset: offset,
            fragment_size: size,
            fragments_max: max,
        }
    }

    #[test]
    fn words_are_marked_where_they_stand() {
        let text = "Milvus supports full text search. Use BM25 for keyword relevance.";
        let marked = "<em>text</em> <em>search</em>. Use BM25 for keyword relevance.";
        check("search TEXT", text, &HighlightStyle::default(), &[marked]);
        check("nothing", text, &HighlightStyle::default(), &[]);
        check("text", "", &HighlightStyle::default(), &[]);
    }

    #[test]
    fn fragments_are_cut_by_characters() {
        let text = "Größe äöü größe, und viel später noch einmal: GRÖSSE größe";
        check(
            "größe",
            text,
            &style(0, 8, 5),
            &["{Größe} äö", "{größe}, u", "{größe}"],
        );
        check(
            "größe",
            text,
            &style(4, 10, 2),
            &["{Größe} äöü [größe]", "SSE {größe}"],
        );
        check(
            "größe",
            text,
            &style(0, 100, 5),
            &["{Größe} äöü [größe], und viel später noch einmal: GRÖSSE {größe}"],
        );
        check("größe", text, &style(0, 100, 0), &[]);
    }

    #[test]
    fn a_fragment_is_admitted_before_it_is_made() {
        let analyzer = Analyzer::new("").unwrap();
        let mut terms = HighlightTerms::default();
        terms.add(&analyzer, "a");
        let refused = terms.try_fragments(&analyzer, "a b a", &HighlightStyle::default(), Err);
        assert_eq!(refused, Err("<em>a</em> b <em>a</em>".len()));
    }

    #[test]
    fn a_fragment_is_as_long_as_its_words() {
        check("größe", "die größe", &style(0, 1, 5), &["{größe}"]);
    }
}
