//! The passages of release 0.6.0, with their flaws.

use crate::{
    Format, Reading,
    testing::{read_with, shown},
};

#[track_caller]
fn check(format: Format, text: &str, expect: &[&str]) {
    let passages = read_with(Reading::First, 32, format, text.as_bytes()).unwrap();
    assert_eq!(shown(&passages), expect);
}

#[test]
fn passages_stay_as_they_were() {
    check(
        Format::Markdown,
        "---\ntitle: Lost\n---\n# A\n## GET /{id}\n- one\n  > two",
        &["[A > GET /] GET /\n\nonetwo"],
    );
    check(
        Format::Html,
        "<title>T</title><p role=navigation>Next<h1>H</h1>2<sup>8</sup>",
        &["[T] T\n\nNext", "[T > H] H\n\n28"],
    );
}

#[test]
fn a_later_format_is_read_by_a_later_reading() {
    check(Format::Rst, "T\n=\nText", &["[T] Text"]);
}

#[test]
fn a_small_file_with_very_many_cells_is_refused() {
    let rows = "a\n".repeat(1_000);
    let table = format!("{}\n{}\n{rows}", "|a".repeat(500), "|-".repeat(500));
    let read = read_with(Reading::First, 32, Format::Markdown, table.as_bytes());
    assert!(read.unwrap_err().to_string().contains("500000 cells"));
}
