//! What is read of a page, and what is left out.

use crate::{Format, testing};

#[track_caller]
fn check(page: impl AsRef<[u8]>, expect: &[&str]) {
    testing::check(Format::Html, page, expect);
}

fn links(count: usize, address: &str) -> String {
    format!("<li><a href='{address}'>Topic</a>").repeat(count)
}

#[test]
fn only_the_main_part_is_read_if_there_is_one() {
    check(
        "Banner<div><p>Side<div role=main>Text</div>After</div>",
        &["Text"],
    );
    check("<nav>Never closed<main>Text</main>", &["Text"]);
    check("<main></main><p>Text", &["Text"]);
    check("<template><main>Draft</main></template><p>Text", &["Text"]);
}

#[test]
fn what_is_hidden_is_left_out_and_joins_no_words() {
    for hidden in [
        "<span hidden>no</span>",
        "<span style='color:red; DISPLAY: none !important'>no</span>",
        "<i aria-hidden=true>no</i>",
        "<b class='a sr-only'>no</b>",
        "<script>if (a < b) write('<h1>no</h1>')</script>",
        "<svg><title>no</title><path/></svg>",
        "<button>Copy</button>",
        "<a href='#here'>¶</a>",
        "<img src=a.png>",
    ] {
        check(format!("one{hidden}two"), &["one two"]);
    }
    check("<p hidden>no<p>Text", &["Text"]);
    check("<div role=tabpanel hidden>Other tab</div>", &["Other tab"]);
    check("<body style='display:none'>Text", &["Text"]);
}

#[test]
fn navigation_is_left_out() {
    for navigation in [
        "<div role=navigation><h3>Previous topic</h3>Files</div>",
        "<footer>Copyright</footer>",
        "<p>Languages: <a rel=alternate href=fr.html>fr</a></p>",
        "<div><a href=/>Home</a> &gt; <a href=/a>Guides</a></div>",
        "<div id=sidebar><nav>Menu</nav><h3>Last update</h3>Today</div>",
        "<div id=footer>Last updated today</div>",
        "<div class=navheader><table><tr><th>Chapter 2<td><a href=a.html><img></a></table></div>",
        "<p>Next: <a rel=next href=b.html>Installing</a></p>",
        &format!(
            "<div class=toc><p>Contents<ul>{}</ul></div>",
            links(3, "#a")
        ),
        &format!("<ul>{}</ul>", links(10, "a.html")),
        &format!(
            "<div><ul id=toc>{}</ul><h3>Help</h3><a href=//a.example>Bugs</a></div>",
            links(3, "#a")
        ),
    ] {
        check(format!("<p>Text</p>{navigation}"), &["Text"]);
    }
}

#[test]
fn content_that_resembles_navigation_stays() {
    check(
        "<div id=navigation><h2>Navigation</h2>Steer by the <a href=s.html>stars</a>.</div>",
        &["[Navigation] Steer by the stars."],
    );
    let intro = "This index has another order than the reference, and shows what is inherited.";
    check(
        format!(
            "<div id=index>{intro}<ul>{}</ul></div>",
            links(30, "a.html")
        ),
        &[intro],
    );
    check("<div class=sidebar>A remark</div>", &["A remark"]);
    check(
        "<blockquote>Words<footer>Ada</footer></blockquote>",
        &["Words\n\nAda"],
    );
    check(
        "<header><h1><a href=/>Post</a></h1></header>Text",
        &["[Post] Text"],
    );
    check(
        format!("<ul>{}</ul>", links(2, "a.html")),
        &["Topic\nTopic"],
    );
    let sources = links(10, "https://example.com");
    check(format!("<ul>{sources}</ul>"), &[&["Topic"; 10].join("\n")]);
}

#[test]
fn a_heading_that_only_announces_navigation_goes_too() {
    check(
        "<h1>Book</h1><h2>Ships</h2><nav>One</nav>",
        &["[Book > Ships] Ships"],
    );
    check(
        "<h1>Book</h1>Text<h2>Contents</h2><nav>One</nav>",
        &["[Book] Text"],
    );
}

#[test]
fn raised_and_lowered_text_changes_no_number() {
    check(
        "2<sup>31</sup>bytes, 10<sup>-3</sup>, 1<sup>st</sup>, H<sub>2</sub>O, 101<sub>2</sub>",
        &["2^31 bytes, 10^-3, 1st, H2O, 101_2"],
    );
}

#[test]
fn markup_within_a_word_does_not_divide_it() {
    check("<b>B</b>old ex&shy;am<wbr>ple", &["Bold example"]);
    check(
        "<ruby>漢<rt>かん</rt>字<rt>じ</rt></ruby>と環境\n変数",
        &["漢字と環境変数"],
    );
}

#[test]
fn xhtml_closes_an_element_in_its_start_tag() {
    check(
        "<head><title/><script src='a.js'/></head><h1><a id='a'/>Chapter</h1><p>One<br/>two</p>",
        &["[Chapter] One\ntwo"],
    );
}

#[test]
fn a_declared_encoding_counts_although_the_page_is_valid_utf8() {
    check(b"<meta charset=iso-2022-jp>\x1b$BF|K\\\x1b(B", &["日本"]);
    check(
        b"<?xml version='1.0' encoding='ISO-8859-1'?><p>Caf\xe9",
        &["Café"],
    );
}

#[test]
fn a_row_is_a_line_and_code_keeps_its_lines() {
    check(
        "<table><tr><th>a<th>b<th>c<tr><td><p>1<p>2<td><td>3<tr><td>4<td></table><pre>  x\n\n  y</pre>",
        &["a | b | c\n1 2 | | 3\n4\n\n  x\n\n  y"],
    );
}

#[test]
fn a_table_that_arranges_the_page_gives_no_rows() {
    check(
        "<table><tr><td><h1>Title</h1><p>One<p>Two<td>Three</table>",
        &["[Title] One\n\nTwo\n\nThree"],
    );
}

#[test]
fn misnested_and_deep_elements_lose_no_text() {
    check("<b>1<p>2<i>3</i><u>4</u>5</b>6</p>7", &["1\n\n23456\n\n7"]);
    check("<table>before<tr><td>a<td>b</table>", &["before\n\na | b"]);
    check(
        "<div>".repeat(2_000) + "one<p>two<script>no</script>",
        &["one two"],
    );
}
