//! Where sections are cut.

use crate::{Format, Reading, testing::read_with, tokens::exceeds_tokens};

const TOKENS: usize = 64;

fn cut(format: Format, text: &str) -> Vec<String> {
    let passages = read_with(Reading::Second, TOKENS, format, text.as_bytes()).unwrap();
    for passage in &passages {
        assert!(!exceeds_tokens(&passage.text, TOKENS - 8), "{passage:?}");
    }
    passages.into_iter().map(|it| it.text).collect()
}

fn sentences(count: usize) -> Vec<String> {
    let sentence = |it| {
        format!(
            "Ship {it} comes{} home, e.g. at noon.",
            " late".repeat(it * it % 7)
        )
    };
    (0..count).map(sentence).collect()
}

#[test]
fn nothing_is_lost() {
    for text in [
        sentences(50).join(" "),
        "x".repeat(2_000),
        "狼的冬天很长".repeat(100),
        ("word".to_owned() + &" ".repeat(10_000)).repeat(5),
    ] {
        let joined = |text: &str| String::from_iter(text.split_whitespace());
        assert_eq!(joined(&cut(Format::Text, &text).concat()), joined(&text));
    }
}

#[test]
fn wrapped_prose_is_cut_after_sentences() {
    let passages = cut(
        Format::Text,
        &sentences(50).join(" ").replace("comes ", "comes\n"),
    );
    assert!(
        passages.iter().all(|it| it.ends_with("noon.")),
        "{passages:?}"
    );
}

#[test]
fn text_without_spaces_is_cut_between_words() {
    let passages = cut(Format::Text, &"サイドバーを設定".repeat(60));
    let is_whole = |it: &String| {
        it.replace("サイド", "")
            .replace("バー", "")
            .replace("設定", "")
    };
    assert!(
        passages
            .iter()
            .all(|it| is_whole(it).chars().all(|c| c == 'を')),
        "{passages:?}"
    );
}

#[test]
fn code_that_fits_a_passage_is_never_cut() {
    for lines in 1..=7 {
        let code = vec!["  go(a);\n\n  x"; lines].join("\n");
        for before in 0..60 {
            let text = format!("{}\n```\n{code}\n```\nThe end", "word ".repeat(before));
            let passages = cut(Format::Markdown, &text);
            assert!(passages.iter().any(|it| it.contains(&code)), "{passages:?}");
        }
    }
}

#[test]
fn long_code_is_cut_between_lines_and_keeps_its_indentation() {
    let passages = cut(
        Format::Markdown,
        &format!("```\n{}```", "  Go. Stop\n".repeat(100)),
    );
    assert!(
        passages
            .iter()
            .flat_map(|it| it.lines())
            .all(|it| it == "  Go. Stop")
    );
}

#[test]
fn a_table_is_cut_between_rows_and_repeats_its_header() {
    let rows = sentences(20)
        .into_iter()
        .map(|it| format!("One. Two | {it} {it}"));
    let rows = Vec::from_iter(rows);
    for before in 0..60 {
        let table = format!("Name | Use\n-|-\n{}", rows.join("\n"));
        let passages = cut(
            Format::Markdown,
            &format!("{}\n\n{table}", "word ".repeat(before)),
        );
        let parts = passages.iter().filter(|it| it.contains('|'));
        let bodies = parts.map(|it| it.split_once("Name | Use\n").expect("it has the header").1);
        assert_eq!(Vec::from_iter(bodies.flat_map(str::lines)), rows);
    }
}

#[test]
fn each_part_of_an_overlong_row_has_the_header() {
    let passages = cut(
        Format::Markdown,
        &format!("A | B\n-|-\n1 | {}", sentences(20).join(" ")),
    );
    assert!(
        passages.iter().all(|it| it.starts_with("A | B\n")),
        "{passages:?}"
    );
}

#[test]
fn an_edit_changes_only_the_passages_near_it() {
    let mut text = sentences(400);
    let before = cut(Format::Text, &text.join(" "));
    text.insert(3, "A new sentence moves all that follows.".to_owned());
    let after = cut(Format::Text, &text.join(" "));
    assert!(after.iter().filter(|it| !before.contains(it)).count() <= 5);
}
