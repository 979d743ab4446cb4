//! Tests of text queries.

use proptest::prelude::*;

use super::{
    slop::{Slot, fits},
    *,
};

fn phrase_slop(analyzer: &Analyzer, query: &str, text: &str) -> Result<Option<u32>, PhraseTooLong> {
    Ok(TextQuery::phrase(analyzer, query, 0)?.slop_of(analyzer, text))
}

fn standard() -> Analyzer {
    Analyzer::new("{}").unwrap()
}

#[test]
fn any_of_counts_the_words_of_the_query() {
    #[track_caller]
    fn check(query: &str, minimum: u32, text: &str, expect: bool) {
        let query = TextQuery::any_of(&standard(), query, minimum);
        assert_eq!(query.matches(&standard(), text), expect);
    }
    check("vector database", 0, "A Database.", true);
    check("vector database", 1, "A Database.", true);
    check("vector database", 2, "A database, a database", false);
    check("vector database", 2, "The database of vector fields", true);
    check("vector database", 3, "vector database", false);
    check("vector vector database", 2, "vector", true);
    check("", 0, "text", false);
    check("?!", 0, "?!", false);
    check("text", 1, "", false);
}

#[test]
fn slop_is_the_distance_from_the_places_in_the_phrase() {
    #[track_caller]
    fn check(query: &str, text: &str, expect: Option<u32>) {
        let analyzer = standard();
        assert_eq!(phrase_slop(&analyzer, query, text), Ok(expect));
        for slop in 0..20 {
            let phrase = TextQuery::phrase(&analyzer, query, slop).unwrap();
            let matches = expect.is_some_and(|needed| needed <= slop);
            assert_eq!(phrase.matches(&analyzer, text), matches, "with slop {slop}");
        }
    }
    check("data privacy", "Ensure data privacy!", Some(0));
    check("data privacy", "data and privacy", Some(1));
    check("data privacy", "privacy data", Some(2));
    check("a b", "a c d e b f g a b", Some(0));
    check("a b a", "a b a", Some(0));
    check("data privacy", "data", None);
    let text = format!(
        "{}Skiing and swimming are sports that I like.",
        "x ".repeat(10)
    );
    check("I like swimming and skiing", &text, Some(10));
}

#[test]
fn the_empty_phrase_is_in_every_text_but_finds_none() {
    let analyzer = standard();
    assert_eq!(phrase_slop(&analyzer, "", "text"), Ok(Some(0)));
    let phrase = TextQuery::phrase(&analyzer, "", 5).unwrap();
    assert!(!phrase.matches(&analyzer, "text"));
}

#[test]
fn long_phrases_are_refused() {
    let words = "word ".repeat(PHRASE_WORDS_MAX + 1);
    let refused = PhraseTooLong(PHRASE_WORDS_MAX + 1);
    assert_eq!(phrase_slop(&standard(), &words, ""), Err(refused));
}

/// Computes the slop by brute force, trying every choice of one position per word.
fn slop_of_all_choices(slots: &[Slot<'_>], distinct: bool, chosen: &mut Vec<u32>) -> Option<u32> {
    let Some((positions, _)) = slots.get(chosen.len()) else {
        let shifts = chosen.iter().zip(slots).map(|(p, slot)| p + 100 - slot.1);
        return Some(shifts.clone().max()? - shifts.min()?);
    };
    let each = positions.iter().filter_map(|position| {
        if distinct && chosen.contains(position) {
            return None;
        }
        chosen.push(*position);
        let slop = slop_of_all_choices(slots, distinct, chosen);
        chosen.pop();
        slop
    });
    each.min()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn the_best_choice_is_found(
        positions in prop::collection::vec(prop::collection::btree_set(0_u32..9, 0..6), 1..4),
        words in prop::collection::vec((0_usize..3, 1_u32..3), 1..6),
        distinct: bool,
    ) {
        let positions: Vec<Vec<u32>> = positions.into_iter().map(|set| set.into_iter().collect()).collect();
        let mut offset = 0;
        let slot = |(term, further): (usize, u32)| {
            offset += further;
            (&positions[term % positions.len()][..], offset)
        };
        let slots: Vec<Slot<'_>> = words.into_iter().map(slot).collect();
        let found = (0..25).find(|&slop| fits(&slots, slop, distinct, &Stop::default()));
        prop_assert_eq!(found, slop_of_all_choices(&slots, distinct, &mut Vec::new()));
    }
}
