//! Terms as numbers: the dimensions of the sparse vectors that BM25 compares.

use crate::{Analyzer, QueryStopWords, Token};

/// Number of leading bytes of a term that are hashed. Terms that differ only after them get the
/// same id.
const HASHED_BYTES: usize = 100;

/// The number of a term, the same that Milvus gives it: CRC-32 of its first 100 bytes, and 0
/// instead of the largest number, which is not a valid dimension.
#[must_use]
pub fn term_id(term: &str) -> u32 {
    let hashed = &term.as_bytes()[..term.len().min(HASHED_BYTES)];
    match crc32fast::hash(hashed) {
        u32::MAX => 0,
        id => id,
    }
}

/// How often a text has each of its terms, ascending by term: the sparse vector of a document. A
/// text without tokens has none.
#[must_use]
pub fn term_frequencies(analyzer: &Analyzer, text: &str) -> Vec<(u32, f32)> {
    let mut ids = Vec::new();
    analyzer.for_each_token(text, |term, _| ids.push(term_id(term)));
    frequencies(ids)
}

/// Like [`term_frequencies`], for a query.
#[must_use]
pub fn query_frequencies(
    analyzer: &Analyzer,
    query: &str,
    stop_words: QueryStopWords,
) -> Vec<(u32, f32)> {
    let mut ids = Vec::new();
    let mut add = |token: &Token| ids.push(term_id(&token.text));
    if !stop_words.for_each_other(analyzer, query, &mut add) {
        analyzer.analyze(query, add);
    }
    frequencies(ids)
}

fn frequencies(mut ids: Vec<u32>) -> Vec<(u32, f32)> {
    ids.sort_unstable();
    ids.chunk_by(|a, b| a == b)
        .map(|same| (same[0], same.len() as f32))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_those_of_milvus() {
        // "123456789" is the check value of CRC-32; the last text has the largest CRC-32.
        assert_eq!(term_id("123456789"), 0xcbf4_3926);
        assert_eq!(term_id("bm25-crc-1295crV"), 0);
        assert_eq!(term_id(&"a".repeat(100)), term_id(&"a".repeat(101)));
        assert_ne!(term_id(&"a".repeat(99)), term_id(&"a".repeat(100)));
    }

    #[test]
    fn frequencies_are_sorted_and_complete() {
        let standard = Analyzer::new("").unwrap();
        let mut expected = vec![
            (term_id("to"), 2.0),
            (term_id("be"), 2.0),
            (term_id("or"), 1.0),
        ];
        expected.sort_by_key(|&(id, _)| id);
        assert_eq!(
            term_frequencies(&standard, "To be, or ... to BE!"),
            expected
        );
        assert_eq!(term_frequencies(&standard, " ?! "), []);
    }
}
