//! Where RE2 differs from other engines, and the limits.

use super::*;

#[test]
fn expressions_mean_what_they_do_in_re2() {
    for (pattern, matching, other) in [
        ("b.d", "ab\nde", "bd"),
        ("(?-s)b.d", "b✅d", "b\nd"),
        ("^b$", "b", "b\n"),
        ("(?m)^b$", "a\nb\nc", "ab"),
        (r"^\d$", "7", "٧"),
        (r"^\w+$", "a_1", "é"),
        (r"^[\W]$", "é", "a"),
        (r"\s", " ", "\u{a0}\u{b}"),
        (r"\bé", "aé", " é"),
        (r"a\Bb", "ab", "a b"),
        (r"^\p{Han}\PL\p{^Greek}$", "中1a", "中1α"),
        ("(?ii)ÄB(?-i)c", "äbc", "äbC"),
        ("^a{,2}x{$", "a{,2}x{", "aax{"),
        ("^a{2,3}?$", "aaa", "aaaa"),
        ("^a{02}$", "a{02}", "aa"),
        ("^[]a[&&-]+$", "]a[&-", "b"),
        ("^[^[:^alpha:]b-d]$", "a", "c"),
        (r"\Q.*\E+$", "a.**", "ab"),
        (r"^\101\x42\x{43}\0\<\_$", "ABC\0<_", "ABC"),
        ("^(?P<a>x)(?<b>y)(?i:z)(|w)$", "xyZ", "XyZ"),
    ] {
        let regex = Regex::new(pattern).unwrap_or_else(|e| panic!("{pattern}: {e}"));
        assert!(regex.matches(matching), "{pattern} and {matching:?}");
        assert!(!regex.matches(other), "{pattern} and {other:?}");
    }
    assert!(Regex::new("").unwrap().matches(""));
}

#[test]
fn mistakes_and_large_expressions_are_refused() {
    for (pattern, problem) in [
        ("(a", "missing closing )"),
        ("a)", "unexpected )"),
        ("[a", "missing closing ]"),
        ("[]", "missing closing ]"),
        ("[z-a]", "invalid character class range"),
        ("[[:word :]]", "invalid character class range"),
        (r"\p{Klingon}", "not found"),
        ("*a", "missing argument"),
        ("a*+", "invalid nested repetition"),
        ("a{1001}", "invalid repeat count"),
        ("a{2,1}", "invalid repeat count"),
        ("(a{100}){100}", "invalid repeat count"),
        (r"(a)\1", "invalid escape sequence"),
        (r"\u0041", "invalid escape sequence"),
        ("a\\", "trailing backslash"),
        ("(?<=a)b", "unsupported Perl syntax"),
        ("(?>a)", "unsupported Perl syntax"),
        ("(?x)a", "unsupported Perl syntax"),
        ("(?P<>a)", "invalid named capture"),
        ("(".repeat(51).as_str(), "more than 50 levels"),
        ("a{1000}".repeat(17).as_str(), "more than 16384 characters"),
        ("a".repeat(MAX_REGEX_BYTES + 1).as_str(), "at most 16384"),
        (r"\pL{1000}", "takes more than"),
    ] {
        let found = Regex::new(pattern).expect_err(pattern);
        assert!(found.contains(problem), "{pattern}: {found}");
    }
}

#[test]
fn the_cost_follows_counts_classes_and_ignored_case() {
    for (pattern, cost) in [
        ("(?i)abc", 7),
        ("(a|b){100}", 300),
        (r".{10}\d{10}[a-z]{10}", 130),
        (r"\pL{40}", 10_000),
        (r"[\pL\PN]+", 500),
        (r"(?-i)\pL", 250),
        (r"(?i)\p{Any}{2}", 3_000),
        (r"(?i)[\W_]", 2_509),
        (r"(?i)[\x00-\x{10ffff}]", 2_521),
    ] {
        assert_eq!(Regex::cost(pattern), cost, "{pattern}");
    }
}

/// An engine that backtracks would never finish.
#[test]
fn nested_repetitions_take_one_pass() {
    let text = "a".repeat(10_000) + "!";
    assert!(!Regex::new("^(a+)+$").unwrap().matches(&text));
}

#[test]
fn only_what_every_match_has_is_a_substring() {
    let one = |text: &str| Substrings::One(text.to_owned());
    let nothing = Substrings::All(Vec::new());
    assert_eq!(
        *Regex::new("a(b)c?(de|fg)+").unwrap().substrings(),
        Substrings::All(vec![
            one("ab"),
            nothing,
            Substrings::Any(vec![one("de"), one("fg")])
        ])
    );
}
