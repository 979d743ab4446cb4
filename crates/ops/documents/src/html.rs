//! Reads the content of HTML: its main part, without navigation and what is hidden.
//!
//! | module      | responsibility                                       |
//! |-------------|------------------------------------------------------|
//! | `parser`    | parses within limits                                 |
//! | `tree`      | the elements and texts of a page                     |
//! | `marks`     | what attributes say about an element                 |
//! | `furniture` | which elements are navigation without saying so      |

mod furniture;
mod marks;
mod parser;
mod tree;

use ego_tree::{NodeId, NodeRef, iter::Edge};

use crate::outline::{Outline, Script};
use furniture::Place;
use marks::Mark;
use tree::{Element, Node};

/// Where HTML comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    /// A page of a site, which has navigation around its content.
    Page,
    /// Markdown, of which all is content that does not say otherwise.
    Markdown,
}

pub(crate) fn read(text: &str, source: Source, outline: &mut Outline) -> anyhow::Result<()> {
    let tree = parser::parse(text)?;
    let page = furniture::measure(&tree);
    let mut reader = Reader {
        outline,
        source,
        reads_only_main: page.has_main && source == Source::Page,
        mains: 0,
        articles: 0,
        headings: 0,
        preformatted: 0,
        tables: Vec::new(),
    };
    if let Some(title) = title(tree.root()) {
        reader.outline.set_title(&title);
    }
    let mut skipped: Option<NodeId> = None;
    for edge in tree.root().traverse() {
        match edge {
            Edge::Open(node) if skipped.is_none() => match node.value() {
                Node::Text(text) if !reader.is_beside_main() => reader.outline.add(text),
                Node::Element(element) if reader.skips(element) => skipped = Some(node.id()),
                Node::Element(element) => reader.open(element),
                Node::Text(_) | Node::Other => {}
            },
            Edge::Close(node) if skipped.is_none() => reader.close(node),
            Edge::Close(node) if skipped == Some(node.id()) => skipped = None,
            Edge::Open(_) | Edge::Close(_) => {}
        }
    }
    Ok(())
}

/// The text of the page's `title` element. A drawing has titles of its own.
fn title(root: NodeRef<'_, Node>) -> Option<String> {
    let is_named = |node: NodeRef<'_, Node>, name: &str| {
        node.value().element().is_some_and(|it| it.name() == name)
    };
    let is_of_page = |parent| is_named(parent, "head") || is_named(parent, "body");
    let mut nodes = root.descendants();
    let title = nodes.find(|it| is_named(*it, "title") && it.parent().is_some_and(is_of_page))?;
    let texts = title.children().filter_map(|it| match it.value() {
        Node::Text(text) => Some(&**text),
        Node::Element(_) | Node::Other => None,
    });
    Some(texts.collect())
}

/// What a table is for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Table {
    /// A table of values, whose rows become lines.
    Data,
    /// A table that arranges the page, whose cells are read as paragraphs.
    Layout,
}

struct Reader<'o> {
    outline: &'o mut Outline,
    source: Source,
    reads_only_main: bool,
    /// How many elements of each kind are open.
    mains: usize,
    articles: usize,
    headings: usize,
    preformatted: usize,
    tables: Vec<Table>,
}

impl Reader<'_> {
    fn is_beside_main(&self) -> bool {
        self.reads_only_main && self.mains == 0
    }

    /// Whether an element is left out. The words around it then stay apart.
    fn skips(&mut self, element: &Element) -> bool {
        let has_main = element.mark == Mark::Main || element.content.get().has_main;
        let place = Place {
            is_in_content: self.mains + self.articles > 0,
            is_in_heading: self.headings > 0,
        };
        if matches!(element.name(), "rt" | "rp") {
            // A pronunciation stands in the middle of its word.
        } else if element.mark == Mark::Hidden || furniture::is_control(element, place) {
            self.outline.separate();
        } else if !has_main && (self.is_beside_main() || element.mark == Mark::Navigation)
            || self.source == Source::Page && furniture::seems_navigation(element, place)
        {
            self.outline.skip_navigation();
        } else {
            return false;
        }
        true
    }

    fn open(&mut self, element: &Element) {
        self.mains += usize::from(element.mark == Mark::Main);
        self.articles += usize::from(is_article(element));
        if let Some(level) = element.heading_level() {
            self.headings += 1;
            return self.outline.begin_heading(level);
        }
        match element.name() {
            "pre" | "listing" | "xmp" => {
                self.preformatted += 1;
                self.outline.begin_code();
            }
            "table" => {
                if self.data_tables() == 0 {
                    self.outline.bound_table();
                }
                self.tables.push(Table::of(element));
            }
            "tr" if self.is_in_rows() => self.outline.begin_row(),
            "td" | "th" if self.is_in_rows() => self.outline.begin_cell(),
            "br" if self.preformatted > 0 => self.outline.add("\n"),
            "sup" => self.outline.begin_script(Script::Raised),
            "sub" => self.outline.begin_script(Script::Lowered),
            name => self.separate(name),
        }
    }

    fn close(&mut self, node: NodeRef<'_, Node>) {
        let Some(element) = node.value().element() else {
            return;
        };
        self.mains -= usize::from(element.mark == Mark::Main);
        self.articles -= usize::from(is_article(element));
        if element.heading_level().is_some() {
            self.headings -= 1;
            return self.outline.end_heading();
        }
        let is_link =
            |it: NodeRef<'_, Node>| it.value().element().is_some_and(|it| it.name() == "a");
        match element.name() {
            "pre" | "listing" | "xmp" => {
                self.preformatted -= 1;
                self.outline.end_code();
            }
            "table" => {
                self.tables.pop();
                if self.data_tables() == 0 {
                    self.outline.bound_table();
                }
            }
            "tr" if self.is_in_rows() && is_header(node) => self.outline.end_header_row(),
            "tr" if self.is_in_rows() => self.outline.end_row(),
            "sup" => self.outline.separate(),
            "a" if node.next_sibling().is_some_and(is_link) => self.outline.separate(),
            "br" => {}
            name => self.separate(name),
        }
    }

    /// The number of open tables of data.
    fn data_tables(&self) -> usize {
        self.tables.iter().filter(|it| **it == Table::Data).count()
    }

    /// Whether the innermost table gives rows. One in a cell of such a table gives only its words.
    fn is_in_rows(&self) -> bool {
        self.tables.last() == Some(&Table::Data) && self.data_tables() == 1
    }

    /// Ends the word, the line or the paragraph, if an element of this name has its own.
    fn separate(&mut self, name: &str) {
        match name {
            "img" | "input" | "button" | "label" | "textarea" | "object" | "q" | "mi" | "mn"
            | "mtext" => self.outline.separate(),
            "br" | "li" | "dt" | "dd" | "div" | "option" | "summary" | "caption" | "figcaption"
            | "address" | "legend" | "td" | "th" | "center" => self.outline.end_line(),
            "p" | "blockquote" | "ul" | "ol" | "dl" | "menu" | "dir" | "tr" | "hr" | "section"
            | "article" | "main" | "aside" | "header" | "footer" | "figure" | "details"
            | "form" | "fieldset" | "hgroup" | "nav" => self.outline.end_paragraph(),
            _ => {}
        }
    }
}

impl Table {
    fn of(table: &Element) -> Self {
        let content = table.content.get();
        let holds_blocks = (content.has_table || content.has_code) && !content.has_header_cell;
        let is_layout = table.mark == Mark::Layout
            || !content.has_columns
            || content.has_heading
            || holds_blocks;
        if is_layout { Self::Layout } else { Self::Data }
    }
}

fn is_article(element: &Element) -> bool {
    matches!(element.name(), "article" | "blockquote" | "figure")
}

/// Whether a row names the columns. One with a single cell only names a group of rows.
fn is_header(row: NodeRef<'_, Node>) -> bool {
    let parent = row.parent().and_then(|it| it.value().element());
    let cells = || row.children().filter_map(|it| it.value().element());
    let is_header_cell = |it: &&Element| it.name() == "th";
    let mut others = cells().filter(|it| !is_header_cell(it));
    parent.is_some_and(|it| it.name() == "thead")
        || (cells().filter(is_header_cell).count() > 1
            && others.all(|it| !it.content.get().has_text))
}

#[cfg(test)]
mod tests;
