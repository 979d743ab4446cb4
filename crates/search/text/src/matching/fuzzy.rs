//! Whether two terms are spelled almost alike.

/// A fuzzy query: its terms, and the maximum edit distance.
#[derive(Clone, Debug)]
pub(crate) struct Fuzzy {
    /// The query's terms with their lengths in characters, shortest first.
    terms: Vec<(usize, String)>,
    distance: usize,
}

impl Fuzzy {
    pub(super) fn new(terms: &[&str], distance: usize) -> Self {
        let counted = |term: &&str| (term.chars().count(), (*term).to_owned());
        let mut terms: Vec<_> = terms.iter().map(counted).collect();
        terms.sort_unstable();
        Self { terms, distance }
    }

    /// Whether `term` is within the edit distance of any query term.
    pub(crate) fn is_near(&self, term: &str) -> bool {
        let length = term.chars().count();
        let too_short = |(other, _): &(usize, String)| other + self.distance < length;
        self.terms[self.terms.partition_point(too_short)..]
            .iter()
            .take_while(|(other, _)| *other <= length + self.distance)
            .any(|(_, other)| is_within(term, other, self.distance))
    }
}

/// Whether `a` becomes `b` by at most this many edits, none of which changes what another has
/// changed: the optimal string alignment distance, which Lucene and Tantivy use.
fn is_within(a: &str, b: &str, edits: usize) -> bool {
    if edits == 0 {
        return a == b;
    }
    let same = a.chars().zip(b.chars()).take_while(|(x, y)| x == y);
    let same: usize = same.map(|(x, _)| x.len_utf8()).sum();
    let a = &a[same..];
    let b = &b[same..];
    let (Some((x, after_x)), Some((y, after_y))) = (split_first(a), split_first(b)) else {
        return a.chars().chain(b.chars()).nth(edits).is_none();
    };
    let swapped = after_x.strip_prefix(y).zip(after_y.strip_prefix(x));
    let mut rests = [(after_x, after_y), (after_x, b), (a, after_y)]
        .into_iter()
        .chain(swapped);
    rests.any(|(a, b)| is_within(a, b, edits - 1))
}

fn split_first(text: &str) -> Option<(char, &str)> {
    let mut chars = text.chars();
    Some((chars.next()?, chars.as_str()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{
        Analyzer,
        inverted::{TextIndex, TextIndexBuilder},
        matching::TextQuery,
    };

    /// The distance by its recurrence.
    fn distance(a: &[char], b: &[char]) -> usize {
        let ([x, after_x @ ..], [y, after_y @ ..]) = (a, b) else {
            return a.len() + b.len();
        };
        let replaced = distance(after_x, after_y) + usize::from(x != y);
        let best = replaced.min(1 + distance(after_x, b).min(distance(a, after_y)));
        if after_x.first() == Some(y) && after_y.first() == Some(x) {
            best.min(1 + distance(&a[2..], &b[2..]))
        } else {
            best
        }
    }

    proptest! {
        #[test]
        fn nearness_agrees_with_the_definition(a in "[abé]{0,5}", b in "[abé]{0,5}", edits in 0..3_usize) {
            let chars = |text: &str| text.chars().collect::<Vec<_>>();
            let expected = distance(&chars(&a), &chars(&b)) <= edits;
            prop_assert_eq!(Fuzzy::new(&[&a], edits).is_near(&b), expected);
        }
    }

    #[test]
    fn the_index_finds_what_the_texts_match() {
        let analyzer = Analyzer::new("").unwrap();
        let texts: Vec<String> = (0..500).map(|n| format!("W{n} all")).collect();
        let mut builder = TextIndexBuilder::new();
        for (row, text) in (0..).zip(&texts) {
            builder.add(row, &analyzer, text);
        }
        let index = TextIndex::open(builder.finish(texts.len()).into()).unwrap();
        let query = TextQuery::fuzzy(&analyzer, "w921 ww4999", 1);
        let matching = (0..500_u32).filter(|row| query.matches(&analyzer, &texts[*row as usize]));
        let expected = [21, 91, 92, 121, 221, 291, 321, 421];
        assert_eq!(Vec::<u32>::from_iter(matching), expected);
        assert_eq!(Vec::from_iter(index.rows(&query)), expected);
    }
}
