//! Reads the text and the headings of Markdown, without its markup and its front matter.

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use super::{html, outline::Outline};

/// Maximum size of a file. The parser builds a tree, which can take a hundred times as much.
pub(super) const BYTES_MAX: u64 = 4 << 20;

pub(super) fn read(text: &str, outline: &mut Outline) {
    let options = Options::ENABLE_TABLES
        | Options::ENABLE_STRIKETHROUGH
        | Options::ENABLE_TASKLISTS
        | Options::ENABLE_HEADING_ATTRIBUTES
        | Options::ENABLE_YAML_STYLE_METADATA_BLOCKS
        | Options::ENABLE_PLUSES_DELIMITED_METADATA_BLOCKS;
    let mut is_front_matter = false;
    let mut html_block = String::new();
    for (event, range) in Parser::new_ext(text, options).into_offset_iter() {
        match event {
            // Further down, the same lines are two rules with text between them.
            Event::Start(Tag::MetadataBlock(_)) => is_front_matter = range.start == 0,
            Event::End(TagEnd::MetadataBlock(_)) => {
                is_front_matter = false;
                outline.end_paragraph();
            }
            Event::Text(_) if is_front_matter => {}
            Event::Text(text) | Event::Code(text) => outline.add(&text),
            Event::SoftBreak => outline.add(" "),
            Event::InlineHtml(tag) if tag.starts_with("<br") => outline.add(" "),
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
