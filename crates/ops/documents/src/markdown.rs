//! Reads Markdown and MDX. They may have HTML anywhere, so they are rendered, and read as that.

use std::borrow::Cow;

use anyhow::ensure;
use pulldown_cmark::{CodeBlockKind, CowStr, Event, Options, Parser, Tag, TagEnd, html::push_html};

use crate::{front_matter, html, mdx, outline::Outline};

const OPTIONS: Options = Options::ENABLE_TABLES
    .union(Options::ENABLE_STRIKETHROUGH)
    .union(Options::ENABLE_FOOTNOTES)
    .union(Options::ENABLE_TASKLISTS)
    .union(Options::ENABLE_GFM);
/// Maximum size of the rendered HTML.
const HTML_BYTES_MAX: usize = 64 << 20;
/// Maximum number of cells in all tables.
const CELLS_MAX: usize = 500_000;
/// What is indented more often than this in MDX is taken for code.
const INDENTATIONS_MAX: usize = 8;
/// The elements that Markdown files use. Any other tag is rather a placeholder, as in `List<String>`.
const ELEMENTS: &str = "a abbr article aside audio b bdi bdo big blockquote br button caption center \
    cite code col colgroup dd del details dfn div dl dt em figcaption figure font footer h1 h2 h3 h4 h5 \
    h6 header hr i img input ins kbd li main mark nav ol p picture pre q rp rt ruby s samp section small \
    source span strike strong sub summary sup table tbody td tfoot th thead tr tt u ul var video wbr";
/// The elements that count only where they begin a block. In a sentence they would hide all that follows.
const BLOCK_ELEMENTS: &str = "base body form head html iframe link meta noscript object script style \
    svg template textarea title";

/// A kind of Markdown.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Dialect {
    /// CommonMark with GitHub's extensions.
    GitHub,
    /// It has components and JavaScript, and indentation does not make code.
    Mdx,
}

pub(crate) fn read(text: &str, dialect: Dialect, outline: &mut Outline) -> anyhow::Result<()> {
    let (title, text) = front_matter::split(text);
    outline.set_title(&title.unwrap_or_default());
    let (text, indentations) = match dialect {
        Dialect::GitHub => (Cow::Borrowed(text), 0),
        Dialect::Mdx => (Cow::Owned(mdx::to_markdown(text)), INDENTATIONS_MAX),
    };
    check_cells(&text)?;
    let mut rendered = String::new();
    render(&text, indentations, &mut rendered);
    ensure!(
        rendered.len() <= HTML_BYTES_MAX,
        "it has more than {} MiB as HTML: divide it",
        HTML_BYTES_MAX >> 20
    );
    html::read(&rendered, html::Source::Markdown, outline)
}

/// Whether a tag of this name is HTML that Markdown files use.
pub(crate) fn is_element(name: &str) -> bool {
    is_listed(name, ELEMENTS)
}

/// Refuses a text whose tables would take the parser too much memory.
pub(crate) fn check_cells(text: &str) -> anyhow::Result<()> {
    ensure!(
        cells(text) <= CELLS_MAX,
        "its tables have more than {CELLS_MAX} cells: divide it"
    );
    Ok(())
}

/// At least as many cells as the tables of a text have. The parser fills each short row with empty ones,
/// so a small file can have billions.
fn cells(text: &str) -> usize {
    let mut columns = 0;
    let mut cells = 0;
    for line in text.lines() {
        if line.trim_matches([' ', '\t']).is_empty() {
            columns = 0;
        } else if line.contains('-') && line.chars().all(|c| "|-:> \t".contains(c)) {
            columns = columns.max(line.split('|').filter(|it| it.contains('-')).count());
        }
        cells += columns;
    }
    cells
}

/// Appends the HTML of a text. Up to `indentations` levels of indented code are read as Markdown.
fn render(text: &str, indentations: usize, to: &mut String) {
    let mut events = Parser::new_ext(text, OPTIONS).peekable();
    let mut is_block_start = false;
    let rewritten = std::iter::from_fn(|| {
        let event = events.next()?;
        let begins_block = is_block_start;
        is_block_start = matches!(event, Event::Start(Tag::HtmlBlock));
        Some(match event {
            Event::Start(Tag::CodeBlock(CodeBlockKind::Indented)) if indentations > 0 => {
                let mut inner = String::new();
                while let Some(Event::Text(line)) = events.next() {
                    inner.push_str(&line);
                }
                let mut rendered = String::new();
                render(&inner, indentations - 1, &mut rendered);
                Event::Html(rendered.into())
            }
            Event::Text(text) if matches!(events.peek(), Some(Event::End(TagEnd::Heading(_)))) => {
                Event::Text(without_anchor(&text).to_owned().into())
            }
            Event::InlineHtml(tag) if is_placeholder(&tag, &[ELEMENTS]) => Event::Text(tag),
            Event::Html(line) if begins_block && is_lone_placeholder(&line) => Event::Text(line),
            // The description of an image is text. Its address and its title are not.
            Event::Start(Tag::Image { .. }) | Event::End(TagEnd::Image) => {
                Event::InlineHtml(CowStr::Borrowed("<img>"))
            }
            Event::Start(Tag::Link { .. }) | Event::End(TagEnd::Link) => {
                Event::Text(CowStr::Borrowed(""))
            }
            other => other,
        })
    });
    push_html(to, rewritten);
}

/// A heading without its `{#id}`. Other braces are text, as in `GET /users/{account}`.
fn without_anchor(heading: &str) -> &str {
    let split = heading.strip_suffix('}').and_then(|it| it.rsplit_once('{'));
    match split {
        Some((before, inside)) if inside.trim_start_matches([':', ' ']).starts_with('#') => before,
        _ => heading,
    }
}

/// Whether a line has only a tag without attributes that is no element, such as `<your-key>`.
fn is_lone_placeholder(line: &str) -> bool {
    !line.contains('=') && is_placeholder(line.trim(), &[ELEMENTS, BLOCK_ELEMENTS])
}

/// Whether a tag has no attribute with a value, and names none of these elements.
fn is_placeholder(tag: &str, elements: &[&str]) -> bool {
    let name = tag.trim_start_matches(['<', '/']);
    let name = name.split(['>', '/', ' ', '\n']).next().unwrap_or_default();
    let is_known = elements.iter().any(|it| is_listed(name, it));
    // An element that hides what follows it is text in any case.
    let has_attributes = tag.contains('=') && !is_listed(name, BLOCK_ELEMENTS);
    name.starts_with(|c: char| c.is_ascii_alphabetic()) && !is_known && !has_attributes
}

fn is_listed(name: &str, list: &str) -> bool {
    list.split(' ').any(|it| it.eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests;
