//! Collects the text of one document in sections, and notes where its code and its tables are.
//!
//! Every reader writes to an [`Outline`]. Calls that don't match, such as a heading in a table's row,
//! cost structure but never a word.

use std::{mem, ops::Range};

use crate::{passage::PASSAGES_MAX, scripts::wraps_without_space};

/// Deeper headings count as this level.
const LEVEL_MAX: u8 = 6;
/// Maximum number of sections. Those that only have subsections give no passage.
const SECTIONS_MAX: usize = 2 * PASSAGES_MAX;
const CELL_SEPARATOR: &str = "| ";

/// The text between two headings or page breaks.
#[derive(Default)]
pub(crate) struct Section {
    /// The heading with which it begins, if it does.
    pub(crate) heading: Option<Heading>,
    pub(crate) page: Option<u32>,
    pub(crate) text: String,
    /// The code and the rows in the text, in order and without overlap.
    pub(crate) blocks: Vec<Block>,
    /// Whether navigation in it was left out.
    pub(crate) had_navigation: bool,
}

pub(crate) struct Heading {
    /// From 1 for the outermost.
    pub(crate) level: u8,
    pub(crate) text: String,
}

/// A part of a section that should not be cut.
pub(crate) struct Block {
    pub(crate) range: Range<usize>,
    pub(crate) kind: BlockKind,
}

pub(crate) enum BlockKind {
    Code,
    /// A row that names the columns of its table.
    Header,
    Row {
        /// Where the rows are that name the columns.
        header: Option<Range<usize>>,
    },
}

/// Text above or below the line.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Script {
    Raised,
    Lowered,
}

/// What the next text needs before it, so that it does not join the word that came last.
#[derive(Clone, Copy)]
enum Joint {
    Space,
    Script(Script),
}

/// What is being written.
#[derive(Clone, Copy, Default)]
enum Open {
    #[default]
    Prose,
    Heading {
        level: u8,
    },
    Code {
        start: usize,
    },
    Row {
        start: usize,
        cells: usize,
    },
}

/// A document that is being read.
#[derive(Default)]
pub(crate) struct Outline {
    title: Option<String>,
    sections: Vec<Section>,
    section: Section,
    open: Open,
    joint: Option<Joint>,
    /// The header of the table that is being written.
    header: Option<Range<usize>>,
}

impl Outline {
    /// Sets the title that the document states apart from its text. The first one counts.
    pub(crate) fn set_title(&mut self, title: &str) {
        if self.title.is_none() {
            self.title = Some(on_one_line(title)).filter(|it| !it.is_empty());
        }
    }

    pub(crate) fn has_title(&self) -> bool {
        self.title.is_some()
    }

    /// Adds text with its white space.
    pub(crate) fn add_verbatim(&mut self, text: &str) {
        match self.open {
            Open::Prose | Open::Code { .. } => self.push(text),
            Open::Heading { .. } | Open::Row { .. } => self.add(text),
        }
    }

    /// Adds text in which any white space means one space, unless it is code.
    pub(crate) fn add(&mut self, text: &str) {
        if let Open::Code { .. } = self.open {
            return self.push(text);
        }
        let mut rest = text;
        while let Some(end) = rest.find(char::is_whitespace) {
            self.push(&rest[..end]);
            let is_line_end = rest[end..].starts_with('\n');
            rest = rest[end..].trim_start();
            if !(is_line_end && wraps_without_space(&self.section.text, rest)) {
                self.add_space();
            }
        }
        self.push(rest);
    }

    /// Keeps the words before and after this place apart.
    pub(crate) fn separate(&mut self) {
        self.joint = Some(Joint::Space);
    }

    /// Begins an exponent, an index or the mark of a note. [`separate`](Self::separate) ends it.
    pub(crate) fn begin_script(&mut self, script: Script) {
        self.joint = Some(Joint::Script(script));
    }

    pub(crate) fn end_line(&mut self) {
        match self.open {
            Open::Heading { .. } | Open::Row { .. } => self.add_space(),
            Open::Prose | Open::Code { .. } => {
                let text = &mut self.section.text;
                text.truncate(text.trim_end_matches(' ').len());
                if text.ends_with(|c| c != '\n') {
                    text.push('\n');
                }
            }
        }
    }

    pub(crate) fn end_paragraph(&mut self) {
        self.end_line();
        let text = &mut self.section.text;
        if matches!(self.open, Open::Prose) && !text.is_empty() && !text.ends_with("\n\n") {
            text.push('\n');
        }
    }

    /// Begins a section, whose heading follows.
    pub(crate) fn begin_heading(&mut self, level: u8) {
        if let Open::Prose = self.open {
            self.end_section();
            let level = level.clamp(1, LEVEL_MAX);
            self.open = Open::Heading { level };
        }
        self.end_line();
    }

    pub(crate) fn end_heading(&mut self) {
        if let Open::Heading { level } = self.open {
            self.open = Open::Prose;
            let text = on_one_line(&mem::take(&mut self.section.text));
            self.section.heading = (!text.is_empty()).then_some(Heading { level, text });
        }
        self.end_line();
    }

    pub(crate) fn begin_code(&mut self) {
        self.end_paragraph();
        if let Open::Prose = self.open {
            let start = self.section.text.len();
            self.open = Open::Code { start };
        }
    }

    pub(crate) fn end_code(&mut self) {
        if let Open::Code { start } = self.open {
            self.end_block(start, BlockKind::Code);
        }
        self.end_paragraph();
    }

    /// Begins or ends a table.
    pub(crate) fn bound_table(&mut self) {
        self.end_paragraph();
        self.header = None;
    }

    pub(crate) fn begin_row(&mut self) {
        self.end_line();
        if let Open::Prose = self.open {
            let start = self.section.text.len();
            self.open = Open::Row { start, cells: 0 };
        }
    }

    pub(crate) fn begin_cell(&mut self) {
        self.end_line();
        if let Open::Row { cells, .. } = &mut self.open {
            if *cells > 0 {
                self.section.text.push_str(CELL_SEPARATOR);
            }
            *cells += 1;
        }
    }

    pub(crate) fn end_row(&mut self) {
        let header = self.header.clone();
        self.end_row_as(BlockKind::Row { header });
    }

    /// Ends a row that names the columns. It extends a header that it follows, or else replaces it.
    pub(crate) fn end_header_row(&mut self) {
        if let Some(row) = self.end_row_as(BlockKind::Header) {
            let above = self.header.take().filter(|it| it.end + 1 == row.start);
            self.header = Some(above.map_or(row.start, |it| it.start)..row.end);
        }
    }

    pub(crate) fn begin_page(&mut self, page: u32) {
        self.end_section();
        self.section.page = Some(page);
    }

    /// Notes that navigation was left out here.
    pub(crate) fn skip_navigation(&mut self) {
        self.section.had_navigation = true;
        self.end_line();
    }

    /// The stated title and the sections. `None` if there are too many.
    pub(crate) fn finish(mut self) -> Option<(Option<String>, Vec<Section>)> {
        self.end_heading();
        self.end_section();
        (self.sections.len() <= SECTIONS_MAX).then_some((self.title, self.sections))
    }

    fn push(&mut self, text: &str) {
        let Some(next) = text.chars().next() else {
            return;
        };
        let written = &mut self.section.text;
        if let Some(joint) = self.joint.take()
            && let Some(last) = written.chars().next_back()
        {
            written.extend(joint.between(last, next, text));
        }
        if text.is_ascii() {
            written.push_str(text);
        } else {
            written.extend(text.chars().filter(|c| !is_invisible(*c)));
        }
    }

    fn add_space(&mut self) {
        if self.section.text.ends_with(|c: char| !c.is_whitespace()) {
            self.section.text.push(' ');
        }
    }

    fn end_row_as(&mut self, kind: BlockKind) -> Option<Range<usize>> {
        let mut row = None;
        if let Open::Row { start, .. } = self.open {
            // Empty cells at its end need no place.
            let text = &mut self.section.text;
            let kept = text[start..].trim_end_matches(CELL_SEPARATOR).len();
            text.truncate(start + kept);
            row = self.end_block(start, kind);
        }
        self.end_line();
        row
    }

    /// Returns where the block is, unless it is empty.
    fn end_block(&mut self, start: usize, kind: BlockKind) -> Option<Range<usize>> {
        self.open = Open::Prose;
        let text = &mut self.section.text;
        let range = start..start + text[start..].trim_end().len();
        text.truncate(range.end);
        (!range.is_empty()).then(|| {
            let block = Block {
                range: range.clone(),
                kind,
            };
            self.section.blocks.push(block);
            range
        })
    }

    fn end_section(&mut self) {
        let next = Section {
            page: self.section.page,
            ..Section::default()
        };
        let section = mem::replace(&mut self.section, next);
        let is_empty = section.heading.is_none() && section.text.trim().is_empty();
        // One section more than the maximum shows that the document is too long.
        if !is_empty && self.sections.len() <= SECTIONS_MAX {
            self.sections.push(section);
        }
        self.open = Open::Prose;
        self.header = None;
    }
}

impl Joint {
    /// The character to put between the `last` one written and a `text` that begins with `next`.
    fn between(self, last: char, next: char, text: &str) -> Option<char> {
        match self {
            Self::Space => (last.is_alphanumeric() && next.is_alphanumeric()).then_some(' '),
            Self::Script(Script::Raised) => {
                let is_ordinal = last.is_numeric() && matches!(text, "st" | "nd" | "rd" | "th");
                let is_exponent = next.is_alphanumeric() || matches!(next, '-' | '−' | '+');
                (is_exponent && !is_ordinal && !last.is_whitespace()).then_some('^')
            }
            // People search for H2O, but an index must not become part of a number.
            Self::Script(Script::Lowered) => {
                (last.is_numeric() && next.is_numeric()).then_some('_')
            }
        }
    }
}

/// Whether a character only says where a word may be broken. A search would not find such a word.
fn is_invisible(c: char) -> bool {
    matches!(c, '\u{ad}' | '\u{200b}' | '\u{2060}' | '\u{feff}')
}

fn on_one_line(text: &str) -> String {
    let mut line = String::new();
    for word in text.split_whitespace() {
        line.extend((!line.is_empty()).then_some(' '));
        line.push_str(word);
    }
    line
}
