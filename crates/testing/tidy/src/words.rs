//! Words that the project replaced by those of the field. They are refused in names, comments and
//! pages, so that one thing keeps one word. `docs/reference/glossary.md` has the current ones.

use crate::sources::Source;

/// Words that are not used any more, each with the current one. Plurals count as well.
pub const RETIRED: &[(&str, &str)] = &[
    ("beat", "heartbeat"),
    ("duty", "role"),
    ("greeting", "handshake"),
    ("heal", "re-replicate"),
    ("keeper", "maintenance"),
    ("lookout", "writer monitor"),
    ("mend", "repair"),
    ("preside", "active"),
    ("seat", "candidate"),
    ("seating", "placement"),
    ("stamp", "timestamp"),
    ("standpoint", "channel role"),
    ("wish", "operator override"),
];

/// Finds retired words in a Rust file or a page. Strings and code spans may contain them: they quote
/// what is stored or shown.
#[must_use]
pub fn check(source: Source<'_>) -> Vec<String> {
    let Source { path, text } = source;
    let mut findings = Vec::new();
    for (number, line) in text.lines().enumerate() {
        let mut plain = without_quoted(line, '`');
        if path.ends_with(".rs") {
            // Milvus's protocol spells one field like this.
            plain = without_quoted(&plain, '"').replace("time_stamp", "timestamp");
        }
        for word in words(&plain) {
            if let Some((retired, current)) = RETIRED.iter().find(|(w, _)| is_form_of(&word, w)) {
                findings.push(format!(
                    "{path}:{}: {retired:?} is not a word of the project any more; write {current:?}",
                    number + 1
                ));
            }
        }
    }
    findings
}

/// The line without what stands between two quotes. A quote without a partner quotes nothing.
fn without_quoted(line: &str, quote: char) -> String {
    let parts: Vec<&str> = line.split(quote).collect();
    let last = parts.len() - 1;
    let open = |(place, _): &(usize, &&str)| place % 2 == 0 || *place == last;
    let kept = parts.iter().enumerate().filter(open);
    kept.map(|(_, part)| *part).collect::<Vec<_>>().join(" ")
}

/// The words of a line in lower case. `SeatMap`, `seat_map` and `seat map` all have two.
fn words(line: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut was_lower = false;
    for c in line.chars() {
        let begins = c.is_uppercase() && was_lower;
        if begins || !c.is_alphabetic() {
            words.push(String::new());
        }
        if c.is_alphabetic() {
            words
                .last_mut()
                .expect("it begins with one")
                .extend(c.to_lowercase());
        }
        was_lower = c.is_lowercase();
    }
    words.retain(|word| !word.is_empty());
    words
}

fn is_form_of(word: &str, retired: &str) -> bool {
    let plural = |ending: &str, stem: &str| word.strip_suffix(ending) == Some(stem);
    word == retired
        || plural("s", retired)
        || plural("es", retired)
        || retired
            .strip_suffix('y')
            .is_some_and(|stem| plural("ies", stem))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check_line(path: &str, line: &str, expect: &[&str]) {
        let findings = check(Source { path, text: line });
        assert_eq!(findings.len(), expect.len(), "{findings:?}");
        for (finding, expect) in findings.iter().zip(expect) {
            assert!(finding.contains(expect), "{finding}");
        }
    }

    #[test]
    fn retired_words_are_found_in_names_and_comments() {
        check_line("a.rs", "struct SeatMap;", &["candidate"]);
        check_line(
            "a.rs",
            "fn member_duties() {} // a wish",
            &["role", "override"],
        );
        check_line(
            "a.md",
            "A log-keeper has two duties.",
            &["maintenance", "role"],
        );
    }

    #[test]
    fn other_words_and_what_is_quoted_are_not() {
        check_line("a.rs", "fn timestamp(heartbeat: Health) {}", &[]);
        check_line("a.rs", "request.time_stamp != 0", &[]);
        check_line(
            "a.rs",
            r#"const KEY: &str = "wish/drain"; // `wish/drain`"#,
            &[],
        );
        check_line("a.md", "The key `wish/drain` is old.", &[]);
        check_line("a.rs", "let quote = '\"'; // a seat", &["candidate"]);
    }
}
