//! Reads the text and the headings of Markdown, without its markup and its front matter.

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use super::{html, outline::Outline};

pub(super) fn read(text: &str, outline: &mut Outline) {
    let options = Options::ENABLE_TABLES
        | Options::ENABLE_STRIKETHROUGH
        | Options::ENABLE_TASKLISTS
        | Options::ENABLE_HEADING_ATTRIBUTES;
    let mut html_block = String::new();
    for event in Parser::new_ext(without_front_matter(text), options) {
        match event {
            Event::Text(text) | Event::Code(text) => outline.add(&text),
            Event::SoftBreak => outline.add(" "),
            Event::InlineHtml(tag) if is_line_break(&tag) => outline.add(" "),
            Event::Html(line) => html_block.push_str(&line),
            Event::End(TagEnd::HtmlBlock) => {
                html::read(&std::mem::take(&mut html_block), outline);
                outline.end_paragraph();
            }
            Event::Start(Tag::Heading { level, .. }) => outline.begin_heading(level as u8),
            Event::End(TagEnd::Heading(_)) => outline.end_heading(),
            Event::Start(Tag::TableCell) => outline.begin_cell(),
            Event::HardBreak
            | Event::Start(Tag::Item | Tag::CodeBlock(_))
            | Event::End(TagEnd::TableHead | TagEnd::TableRow) => outline.end_line(),
            Event::Rule
            | Event::End(TagEnd::Paragraph | TagEnd::CodeBlock | TagEnd::List(_) | TagEnd::Table) =>
            {
                outline.end_paragraph();
            }
            _ => {}
        }
    }
}

/// Whether a tag is `<br>`, in any letter case and with any attributes.
fn is_line_break(tag: &str) -> bool {
    let mut words = tag.split(|c: char| !c.is_ascii_alphanumeric());
    words
        .find(|word| !word.is_empty())
        .is_some_and(|name| name.eq_ignore_ascii_case("br"))
}

/// The text after the YAML or TOML that generators of websites put first. The parser's own option for
/// that would also hide the headings between two rules further down.
fn without_front_matter(text: &str) -> &str {
    let after = |fence: &str| {
        // A blank line shows that the first line is a rule.
        let rest = text.strip_prefix(fence)?.strip_prefix('\n');
        let rest = rest.filter(|it| !it.starts_with('\n'))?;
        Some(rest.split_once(&format!("\n{fence}\n"))?.1)
    };
    after("---").or_else(|| after("+++")).unwrap_or(text)
}
