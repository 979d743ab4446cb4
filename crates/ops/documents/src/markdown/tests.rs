//! What is read of Markdown and its front matter.

use crate::{Format, testing};

#[track_caller]
fn check(text: &str, expect: &[&str]) {
    testing::check(Format::Markdown, text, expect);
}

#[test]
fn front_matter_gives_the_title() {
    for matter in [
        "---\ndraft: true\ntitle: \"Leave: rules\"\n---",
        "---\nmenu:\n  title: No\nkind: title\ntitle: >\n  Leave:\n  rules\n--- ",
        "---\ntitle: Leave: rules\n---",
        "+++\ntitle = 'Leave: rules'\n[menu]\ntitle = 'No'\n+++",
    ] {
        check(
            &format!("{matter}\n## Days\nText"),
            &["[Leave: rules > Days] Text"],
        );
    }
    check("---\ntitle: Alone\n---", &["[Alone] Alone"]);
}

#[test]
fn text_between_rules_is_no_front_matter() {
    check("---\n\nNote: this\n\n---\nText", &["Note: this\n\nText"]);
}

#[test]
fn only_an_anchor_is_removed_from_a_heading() {
    check(
        "# GET /users/{account}\nText",
        &["[GET /users/{account}] Text"],
    );
    check("# Users {#users}\nText", &["[Users] Text"]);
}

#[test]
fn no_word_is_joined_or_lost() {
    check("- first\n  > quoted", &["first\n\nquoted"]);
    check(
        "A claim[^1].\n\n[^1]: Zanzibar",
        &["A claim^1.\n\n1\n\nZanzibar"],
    );
    check(
        "one<BR>two![three](a.png)[four](b.md)",
        &["one\ntwo three four"],
    );
    check(
        "A List<String> in <title> or <script>.",
        &["A List<String> in <title> or <script>."],
    );
    check("Paste it:\n\n<your-key>", &["Paste it:\n\n<your-key>"]);
}

#[test]
fn html_has_its_meaning_across_blocks() {
    check(
        "<div hidden>\n\nNo\n\n</div>\n\n2<sup>8</sup><!-- no -->",
        &["2^8"],
    );
}

#[test]
fn a_list_of_links_is_content() {
    check(&"- [a](a.md)\n".repeat(12), &[&["a"; 12].join("\n")]);
}
