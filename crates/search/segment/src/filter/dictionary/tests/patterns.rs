//! Tests that signatures rule out most texts and no match, and take only spare memory.

use super::*;
use crate::filter::dictionary::signatures::Signatures;

/// Few letters, so that patterns match. Some have a case of another length, or two lower cases.
fn text(length: std::ops::Range<usize>) -> impl Strategy<Value = String> {
    let letters: Vec<char> = "aaaAAkk\u{212a}sſßẞσςΣİ语 ".chars().collect();
    vec(select(letters), length).prop_map(String::from_iter)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(6))]

    #[test]
    fn patterns_give_the_answers_of_the_rows(
        texts in vec(text(0..20), 800),
        filters in vec((
            select(&[
                r#"like "%X%""#, r#"like "%X""#, r#"like "%X_Y%""#, r#"like "X%Y""#, r#"=~ "X|Y""#,
                r#"=~ "(?i)X""#, r#"=~ "(?i)X.*Y""#, r#"=~ "(?i:X)Y?""#, r#"=~ "X[ak]Y""#, r#"=~ "(X)*Y$""#,
            ][..]),
            text(1..5),
            text(1..4),
        ), 40),
    ) {
        let others = ["null", "1", r#"["aaa"]"#].map(str::to_owned);
        let values = texts.iter().map(|text| format!(r#""{text}""#)).chain(others);
        let (table, dictionary) = Table::of_values(values);
        let cancel = &Cancel::new();
        dictionary.signatures.build(0, cancel, || Signatures::build(&dictionary.values, cancel));
        for (form, x, y) in filters {
            let pattern = form.replace('X', &x).replace('Y', &y);
            let filter = predicate(&table.schema, &format!(r#"j["a"] {pattern}"#));
            table.check_with(&filter, &|_| Some(dictionary.clone()));
        }
    }
}

#[test]
fn repeated_patterns_get_signatures_from_spare_memory() {
    let name = |row| {
        if row % 100 == 0 {
            "Résumé"
        } else {
            "invoice"
        }
    };
    let paths = (0..1_024).map(|row| format!(r#""/{row}/{}.pdf""#, name(row)));
    let (table, dictionary) = Table::of_values(paths);
    let filter = predicate(&table.schema, r#"j["a"] =~ "(?i)RÉSUMÉ""#);
    let lookup = plan::lookup(&filter, true, &|_| Some(dictionary.clone())).unwrap();
    let (memory, cancel) = spare(0);
    let read = |times| {
        for _ in 0..times {
            let mut rows = BitSet::full(1_024);
            lookup.retain(&mut rows, &cancel).unwrap();
            assert!(rows.ones().eq((0..1_024).step_by(100)));
        }
    };
    read(10);
    assert_eq!(memory.refusals.load(Relaxed), 1);

    // A cancelled build is tried again.
    let cancelled = Cancel::new();
    cancelled.cancel();
    let build = || Signatures::build(&dictionary.values, &cancelled);
    dictionary.signatures.build(0, &cancelled, build);
    memory.limit.store(u64::MAX, Relaxed);
    read(10);
    assert_eq!(memory.used.load(Relaxed), 32 * 1_024);
    let Predicate::Like { pattern, .. } = &*filter else {
        panic!("not a pattern");
    };
    let signatures = dictionary.signatures.get().unwrap();
    assert_eq!(
        signatures
            .candidates(&pattern.substrings(), &cancel)
            .count(),
        11
    );

    drop((lookup, dictionary));
    assert_eq!(memory.used.load(Relaxed), 0);
}
