//! Tells a page's navigation from its content, by the marks of its elements and by their share of links.
//!
//! Extractors of articles, such as Readability, pick the one best part of a page, and so lose the short
//! paragraphs, tables and code of a manual. These rules only remove what they have evidence against.

use ego_tree::{Tree, iter::Edge};

use super::{
    marks::Mark,
    tree::{Element, Node},
};

/// A bar with more letters than this is content, whatever its name.
const BAR_LETTERS_MAX: u32 = 400;
/// A list that has no mark needs this many links to count as navigation. Fewer are rather references.
const LIST_LINKS_MIN: u32 = 10;
/// A text with this many letters outside of links is a sentence. Navigation has none.
const SENTENCE_LETTERS_MIN: u32 = 50;
/// A sidebar or a header has at most this many letters besides its menu, such as a date or a motto.
const SIDEBAR_LETTERS_MAX: u32 = 100;
/// The labels beside the links of a pager, such as "Next:", have at most this many letters.
const LABEL_LETTERS_MAX: u32 = 20;
/// A button with more letters is content, such as a question that unfolds.
const BUTTON_LETTERS_MAX: u32 = 20;

/// What an element has in it, apart from what is hidden or declared to be navigation.
#[derive(Clone, Copy, Default)]
pub(super) struct Content {
    letters: u32,
    /// The letters in links within the site.
    linked_letters: u32,
    /// The letters that are neither in a link nor in a subheading.
    prose_letters: u32,
    links: u32,
    /// Whether it has a part that is declared to be navigation, or is named so and has only links.
    has_menu: bool,
    has_pager_link: bool,
    /// Whether it has a sign by itself that separates the steps of a path.
    has_path_sign: bool,
    has_sentence: bool,
    has_title: bool,
    /// Whether it has more than the signs by which pages offer a link to a heading.
    pub(super) has_text: bool,
    pub(super) has_main: bool,
    pub(super) has_heading: bool,
    pub(super) has_table: bool,
    pub(super) has_code: bool,
    pub(super) has_header_cell: bool,
    /// Whether a row has several cells.
    pub(super) has_columns: bool,
}

/// Where an element is.
#[derive(Clone, Copy)]
pub(super) struct Place {
    /// In the main content, an article or a quotation, which have footers of their own.
    pub(super) is_in_content: bool,
    pub(super) is_in_heading: bool,
}

/// Fills in the content of each element, and returns that of the page.
pub(super) fn measure(tree: &Tree<Node>) -> Content {
    let mut open = vec![Content::default()];
    for edge in tree.root().traverse() {
        let content = match edge {
            Edge::Open(node) => {
                open.extend(node.value().element().map(|_| Content::default()));
                continue;
            }
            Edge::Close(node) => match node.value() {
                Node::Other => continue,
                Node::Text(text) => Content::of_text(text),
                Node::Element(element) => {
                    let mut content = open.pop().expect("it was opened");
                    let cells = || node.children().filter(|it| it.value().element().is_some());
                    content.has_columns |= element.name() == "tr" && cells().nth(1).is_some();
                    element.content.set(content);
                    content.with(element)
                }
            },
        };
        open.last_mut().expect("the page stays open").add(content);
    }
    open[0]
}

/// Whether an element is a control or a sign that says nothing about the page's subject.
pub(super) fn is_control(element: &Element, place: Place) -> bool {
    let content = element.content.get();
    match element.name() {
        "button" => !place.is_in_heading && content.letters <= BUTTON_LETTERS_MAX,
        "a" => element.mark == Mark::Link && !content.has_text,
        _ => false,
    }
}

/// Whether an element seems to be navigation, although it is not declared to be.
pub(super) fn seems_navigation(element: &Element, place: Place) -> bool {
    let content = element.content.get();
    let is_linked = |percent: u64| {
        content.links > 0
            && u64::from(content.linked_letters) * 100 >= u64::from(content.letters) * percent
    };
    let is_short = content.letters <= BAR_LETTERS_MAX && !content.has_heading;
    let is_list = match element.name() {
        "ul" | "ol" | "dl" | "menu" => true,
        "table" => !content.has_header_cell,
        _ => false,
    };
    let is_pager = content.has_pager_link && matches!(element.name(), "div" | "p" | "table" | "ul");
    let is_breadcrumbs = content.has_path_sign
        && content.links >= 2
        && is_short
        && content.prose_letters == 0
        && matches!(element.name(), "div" | "p")
        && !place.is_in_content;
    let is_sidebar = content.has_menu
        && content.prose_letters <= SIDEBAR_LETTERS_MAX
        && !content.has_title
        && !place.is_in_content;
    match element.mark {
        _ if content.has_main || content.has_code => false,
        Mark::Bar if !place.is_in_content && (is_short || element.name() == "footer") => true,
        _ if content.has_sentence => false,
        Mark::Suspect if is_sidebar => true,
        // The heading of an article is often a link in a header.
        Mark::Suspect if content.has_heading && content.links < 3 => false,
        Mark::Bar | Mark::Suspect => is_linked(50),
        // A sidebar without a name has only links besides its menu.
        _ if is_sidebar && content.prose_letters == 0 && element.name() == "div" => true,
        _ if is_breadcrumbs => true,
        _ if is_pager && is_short => is_linked(50) || content.prose_letters <= LABEL_LETTERS_MAX,
        _ => is_list && content.links >= LIST_LINKS_MIN && is_linked(100),
    }
}

impl Content {
    fn of_text(text: &str) -> Self {
        let is_sign = |c: char| {
            c.is_whitespace()
                || matches!(c, '¶' | '#' | '§' | '🔗' | '↩' | '\u{200b}')
                // The icons of a font.
                || ('\u{e000}'..='\u{f8ff}').contains(&c)
        };
        let letters = text.chars().filter(|c| c.is_alphabetic()).count() as u32;
        Self {
            letters,
            prose_letters: letters,
            has_path_sign: matches!(text.trim(), ">" | "»" | "›"),
            has_sentence: letters >= SENTENCE_LETTERS_MIN,
            has_text: !text.chars().all(is_sign),
            ..Self::default()
        }
    }

    /// What an element with this content adds to its parent.
    fn with(mut self, element: &Element) -> Self {
        match element.mark {
            Mark::Hidden => return Self::default(),
            // An element that was never closed has the rest of the page in it.
            Mark::Navigation if !self.has_main => {
                return Self {
                    has_menu: true,
                    ..Self::default()
                };
            }
            Mark::Main => self.has_main |= self.letters > 0,
            Mark::Link | Mark::PagerLink => {
                self.links += 1;
                self.linked_letters = self.letters;
                self.has_pager_link |= element.mark == Mark::PagerLink;
            }
            Mark::None
            | Mark::ForeignLink
            | Mark::Navigation
            | Mark::Bar
            | Mark::Suspect
            | Mark::Layout => {}
        }
        let is_link = matches!(
            element.mark,
            Mark::Link | Mark::PagerLink | Mark::ForeignLink
        );
        if is_link || element.heading_level().is_some_and(|it| it > 1) {
            self.prose_letters = 0;
            self.has_sentence = false;
        }
        self.has_menu |= element.mark == Mark::Suspect && self.links > 0 && self.prose_letters == 0;
        self.has_heading |= element.heading_level().is_some();
        self.has_title |= element.name() == "h1";
        self.has_table |= element.name() == "table";
        self.has_code |= element.name() == "pre";
        self.has_header_cell |= element.name() == "th";
        self
    }

    fn add(&mut self, other: Self) {
        self.letters += other.letters;
        self.linked_letters += other.linked_letters;
        self.prose_letters += other.prose_letters;
        self.links += other.links;
        self.has_menu |= other.has_menu;
        self.has_pager_link |= other.has_pager_link;
        self.has_sentence |= other.has_sentence;
        self.has_title |= other.has_title;
        self.has_path_sign |= other.has_path_sign;
        self.has_text |= other.has_text;
        self.has_main |= other.has_main;
        self.has_heading |= other.has_heading;
        self.has_table |= other.has_table;
        self.has_code |= other.has_code;
        self.has_header_cell |= other.has_header_cell;
        self.has_columns |= other.has_columns;
    }
}
