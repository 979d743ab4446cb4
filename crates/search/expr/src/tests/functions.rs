//! Regular expressions, operations on bits, and the functions that are conditions.

use std::sync::Arc;

use holdfast_types::Zone;

use super::{accepted, parsed, refused, schema};
use crate::{Blobs, MAX_REGEXES, Sample, parse_in};

#[test]
fn a_regular_expression_keeps_its_escapes() {
    accepted::check(&[
        (r#"s =~ "\bx\.\d""#, r#"s =~ "\\bx\\.\\d""#),
        (r#"s =~ '\\bit\'s "'"#, r#"s =~ "\\bit's \"""#),
        (r#"s =~ r"a\\b""#, r#"s =~ "a\\\\b""#),
        ("words[0] !~ {name}", r#"not (words[0] =~ "it's")"#),
        (r#"s =~ 'a' and s == '\t'"#, r#"s =~ "a" and s == "\t""#),
    ]);
    let many = ["s =~ 'a'"; MAX_REGEXES + 1].join(" or ");
    refused::check(&[
        ("i64 =~ 'a'", 0, "regex match on non-string"),
        ("words =~ 'a'", 0, "regex match on non-string"),
        ("s =~ {n}", 5, "should be a string"),
        ("s !~ '(a'", 5, "invalid regex pattern: missing closing )"),
        (&many, many.len() - 6, "more than 128 regular expressions"),
    ]);
}

#[test]
fn costly_regular_expressions_are_refused_before_any_is_compiled() {
    // The first condition is wrong, which shows only if the filter is within the limit.
    let filter = |more: usize| r"i64 =~ '\pL{40}'".to_owned() + &r" or s =~ '\pL{40}'".repeat(more);
    let most = filter(24);
    let too_many = filter(25);
    let with_template = format!("{most} or s =~ {{name}}");
    let folded = format!("s =~ '(?i){}'", r"\p{Any}".repeat(100));
    refused::check(&[
        (&most, 0, "regex match on non-string"),
        (&too_many, most.len() + 6, "cost more than 250000"),
        (&with_template, most.len() + 6, "cost more than 250000"),
        (&folded, 2, "cost more than 250000"),
    ]);
}

#[test]
fn bits_are_those_of_integers() {
    accepted::check(&[
        ("(i64 & 6 | 1) == 3", "((i64 & 6) | 1) == 3"),
        ("i64 << 1 + 1 > 3", "(i64 << 2) > 3"),
        ("~json['a'] == 0", "(json[\"a\"] ^ -1) == 0"),
        ("i64 == (1 << 63) >> 62", "i64 == -2"),
        ("i64 == (~5 ^ 1)", "i64 == -5"),
        ("d == 0x1.8p3", "d == 12.0"),
        ("d == 0X.1P-1", "d == 0.03125"),
    ]);
    refused::check(&[
        ("i64 & 1 == 1", 4, "write `(a & 1) == 1`"),
        ("(d | 1) == 1", 3, "`|` needs integers"),
        ("i64 >> 64 == 1", 4, "must be in range [0, 64)"),
        ("i64 == 1 << -1", 9, "must be in range [0, 64)"),
        ("d == 0x1p9999", 5, "does not fit"),
    ]);
}

#[test]
fn functions_of_texts() {
    accepted::check(&[
        ("not EmPty(s)", "not (s == \"\")"),
        ("starts_with(s, '5%')", "s like \"5\\\\%%\""),
        ("starts_with('ab', s,)", "starts_with(\"ab\", s)"),
        (
            "TEXT_MATCH_FUZZY(body, {name}, Max_Edit_Distance=2)",
            "text_match_fuzzy(body, \"it's\", max_edit_distance=2)",
        ),
    ]);
    refused::check(&[
        ("empty(i64)", 6, "empty needs a VarChar field"),
        ("starts_with(s)", 0, "exactly 2 arguments, got 1"),
        ("text_match_fuzzy(body, 'a')", 26, "max_edit_distance="),
        (
            "text_match_fuzzy(body, 'a', max_edit_distance=3)",
            46,
            "should be in [0, 2]",
        ),
    ]);
}

#[test]
fn a_sample_is_the_last_conjunct() {
    let filter = parsed("b and (b2 and RANDOM_SAMPLE(0.25))");
    let share = 0.25;
    let seed = 0;
    assert_eq!(filter.sample(), Some(Sample { share, seed }));
    let other = Sample { share, seed: 7 };
    assert_eq!(filter.with_sample(other).sample(), Some(other));
    refused::check(&[
        ("random_sample(0.5) and b", 0, "can only be the last"),
        ("b or b2 and random_sample(0.5)", 12, "can only be the last"),
        ("b or random_sample(0.5)", 5, "cannot be used in"),
        ("not random_sample(0.5)", 4, "unary expression"),
        ("random_sample(1)", 14, "between 0 and 1"),
        ("random_sample(d)", 14, "const float expression"),
    ]);
}

#[test]
fn a_bloom_filter_is_checked_against_its_field() {
    let mut integers = vec![0; 64];
    integers[..8].copy_from_slice(b"MBF1\x01\0\x01\0");
    integers[24] = 1;
    integers[28] = 1;
    let blobs = Blobs::from([
        ("short".to_owned(), Arc::from(&integers[..63])),
        ("ints".to_owned(), Arc::from(integers)),
    ]);
    let parse = |text| parse_in(text, &schema(), &Default::default(), &blobs, &Zone::UTC);
    let filter = parse("b or not bloom_match(json['a'], {ints})").unwrap();
    assert!(filter.is_approximate());
    for (text, problem) in [
        ("bloom_match(s, {ints})", "requires the utf8 domain"),
        ("bloom_match(d, {ints})", "only supports"),
        ("bloom_match(i8, {short})", "body length 31"),
        ("bloom_match(i8, [1])", "must be a {template}"),
        (
            "membership_match(s, {ints}, type=bloom)",
            "requires the utf8 domain",
        ),
        (
            "membership_match(i8, {ints}, type=roaring)",
            "is not supported",
        ),
        ("s == {ints}", "second argument of bloom_match"),
    ] {
        let found = parse(text).expect_err(text).message;
        assert!(found.contains(problem), "{text}: {found}");
    }
}
