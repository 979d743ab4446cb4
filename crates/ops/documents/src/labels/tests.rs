//! Which title and headings a passage gets.

use crate::{
    Format, Reading,
    testing::{check, read, read_with},
    tokens,
};

#[test]
fn the_first_heading_is_the_title_unless_it_is_one_subheading_of_several() {
    check(
        Format::Markdown,
        "Badge\n# Leave\n## Days\nText\n# Pay\nMore",
        &["[Leave] Badge", "[Leave > Days] Text", "[Leave > Pay] More"],
    );
    check(
        Format::Markdown,
        "## A\nOne\n## B\nTwo",
        &["[A] One", "[B] Two"],
    );
    assert_eq!(&*read(Format::Markdown, "## A\n### B\nText")[0].title, "A");
}

#[test]
fn a_heading_that_the_title_has_is_not_repeated() {
    check(
        Format::Html,
        "<title>Hose | Shop</title><h1>Hose</h1>Long",
        &["[Hose | Shop] Long"],
    );
    check(
        Format::Html,
        "<title>Hoses</title><h1>Hose</h1>Long",
        &["[Hoses > Hose] Long"],
    );
}

#[test]
fn a_heading_with_nothing_under_it_is_a_passage() {
    check(
        Format::Markdown,
        "# T\n## A\n## B\nText",
        &["[T > A] A", "[T > B] Text"],
    );
    check(Format::Markdown, "# T", &["[T] T"]);
    check(Format::Markdown, " \n", &[]);
}

#[test]
fn every_word_is_searched_and_fits_however_long_the_headings_are() {
    let words = |name: &str, count| Vec::from_iter((0..count).map(|it| format!("{name}{it}")));
    for (tokens, length) in [(32, 1), (32, 40), (64, 3), (256, 12), (256, 300)] {
        let parts = ["t", "a", "b", "c"].map(|it| words(it, length));
        let [t, a, b, c] = parts.each_ref().map(|it| it.join(" "));
        let body = words("x", 300);
        let text = format!("# {t}\n## {a}\n### {b}\n#### {c}\n{}", body.join(" "));
        let passages = read_with(Reading::Second, tokens, Format::Markdown, text.as_bytes());
        let searched = passages.unwrap().into_iter();
        let searched = Vec::from_iter(searched.map(|it| format!("{}\n{}", it.context, it.text)));
        for text in &searched {
            assert!(
                !tokens::exceeds_tokens(text, tokens - tokens::RESERVED_TOKENS),
                "{text}"
            );
            assert!(text.starts_with("t0"), "{text}");
        }
        let found = Vec::from_iter(searched.iter().flat_map(|it| it.split_whitespace()));
        for word in parts.iter().flatten().chain(&body) {
            assert!(found.contains(&&**word), "{word} with {tokens} tokens");
        }
    }
}
