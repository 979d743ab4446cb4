//! The lines of a PDF file with their places, from the XHTML that `pdftotext -bbox-layout` prints.

use anyhow::ensure;
use quick_xml::escape::unescape;

use super::seams::{self, Seam};
use crate::{format::check_text_size, pdftotext};

/// Maximum number of lines and pages.
const LINES_MAX: usize = 1_000_000;
/// How much text a line of prose has at least.
pub(super) const LONG_LINE_BYTES: usize = 25;

/// A rectangle in points, from the top left of the page.
#[derive(Clone, Copy, Default)]
pub(super) struct Area {
    pub(super) left: f32,
    pub(super) top: f32,
    pub(super) right: f32,
    pub(super) bottom: f32,
}

impl Area {
    pub(super) fn around<'l>(lines: impl IntoIterator<Item = &'l Line>) -> Self {
        let areas = lines.into_iter().map(|it| it.area);
        areas.reduce(Self::with).unwrap_or_default()
    }

    pub(super) fn with(self, other: Self) -> Self {
        Self {
            left: self.left.min(other.left),
            top: self.top.min(other.top),
            right: self.right.max(other.right),
            bottom: self.bottom.max(other.bottom),
        }
    }

    pub(super) fn width(self) -> f32 {
        self.right - self.left
    }

    pub(super) fn height(self) -> f32 {
        self.bottom - self.top
    }

    pub(super) fn shares_columns(self, other: Self) -> bool {
        self.left < other.right && other.left < self.right
    }

    /// Whether the areas are side by side.
    pub(super) fn is_beside(self, other: Self) -> bool {
        let shared = self.bottom.min(other.bottom) - self.top.max(other.top);
        !self.shares_columns(other) && shared > 0.2 * self.height().min(other.height())
    }
}

/// Words that follow each other closely. Each cell of a table has lines of its own.
pub(super) struct Line {
    pub(super) area: Area,
    /// The height of its smallest word.
    pub(super) size: f32,
    /// The number of the block of lines to which it belongs.
    pub(super) block: usize,
    pub(super) text: String,
}

impl Line {
    /// Whether the text runs up or down.
    pub(super) fn is_turned(&self) -> bool {
        self.text.chars().nth(3).is_some() && self.area.height() > 1.5 * self.area.width()
    }
}

pub(super) struct Page {
    pub(super) height: f32,
    /// In the order in which `pdftotext` would read them.
    pub(super) lines: Vec<Line>,
}

#[derive(Default)]
pub(super) struct File {
    /// The title among the properties.
    pub(super) title: String,
    pub(super) pages: Vec<Page>,
}

impl File {
    pub(super) fn read(pdf: &[u8]) -> anyhow::Result<Self> {
        let mut parser = Parser::default();
        let complaint = pdftotext::run(pdf, &["-bbox-layout"], &mut |it| parser.take(it.trim()))?;
        pdftotext::refuse(complaint.filter(|_| parser.text_bytes == 0))?;
        Ok(parser.file)
    }

    #[cfg(test)]
    pub(super) fn parse(output: &str) -> Self {
        let mut parser = Parser::default();
        output.lines().for_each(|it| parser.take(it).unwrap());
        parser.file
    }

    pub(super) fn lines(&self) -> impl Iterator<Item = &Line> {
        self.pages.iter().flat_map(|it| &it.lines)
    }
}

/// The program prints each tag on a line of its own.
#[derive(Default)]
struct Parser {
    file: File,
    block: usize,
    line: Option<Line>,
    last_word: Area,
    /// The wide gaps on the current page.
    seams: Vec<Seam>,
    lines: usize,
    text_bytes: usize,
}

impl Parser {
    fn take(&mut self, tag: &str) -> anyhow::Result<()> {
        let mut numbers = tag.split('"').skip(1).step_by(2).map(|it| {
            let number = it.parse().ok().filter(|it: &f32| it.is_finite());
            number.unwrap_or_default()
        });
        let mut number = || numbers.next().unwrap_or_default();
        if tag.starts_with("<word ") {
            let area = Area {
                left: number(),
                top: number(),
                right: number(),
                bottom: number(),
            };
            self.add_word(area, &content(tag));
        } else if tag == "</line>" {
            if let Some(page) = self.file.pages.last_mut() {
                page.lines.extend(self.line.take());
            }
            self.lines += 1;
        } else if tag == "</block>" {
            self.block += 2;
        } else if tag == "</page>" {
            if let Some(page) = self.file.pages.last_mut() {
                seams::divide(&mut page.lines, &self.seams);
            }
            self.seams.clear();
        } else if tag.starts_with("<page ") {
            let _width = number();
            self.file.pages.push(Page {
                height: number(),
                lines: Vec::new(),
            });
            self.lines += 1;
        } else if tag.starts_with("<title>") {
            self.file.title = content(tag);
        }
        ensure!(
            self.lines <= LINES_MAX,
            "it has more than {LINES_MAX} lines: divide it"
        );
        check_text_size(self.text_bytes)
    }

    fn add_word(&mut self, area: Area, word: &str) {
        if word.is_empty() {
            return;
        }
        self.text_bytes += word.len() + 1;
        let before = std::mem::replace(&mut self.last_word, area);
        let line = self.line.get_or_insert_with(|| Line {
            area,
            size: area.height(),
            block: self.block,
            text: String::new(),
        });
        if !line.text.is_empty() {
            // A change of font ends a word too.
            let is_touching = (area.left - before.right).abs() < 0.08 * before.height();
            let is_raised = before.bottom - area.bottom > 0.25 * before.height()
                && area.height() < 0.9 * before.height();
            let joins_words = line.text.ends_with(char::is_alphanumeric)
                && word.starts_with(char::is_alphanumeric);
            let changes_size = (area.height() / before.height() - 1.0).abs() > 0.25;
            if is_touching && is_raised && joins_words {
                line.text.push('^');
            } else if !is_touching || (joins_words && changes_size && word.is_ascii()) {
                if area.left - before.right > 0.6 * before.height() {
                    self.seams.push(Seam {
                        line: self.file.pages.last().map_or(0, |it| it.lines.len()),
                        byte: line.text.len(),
                        left: before.right,
                        right: area.left,
                    });
                }
                line.text.push(' ');
            }
        }
        line.text.push_str(word);
        line.area = line.area.with(area);
        line.size = line.size.min(area.height());
    }
}

/// The text between the start tag and the end tag, with the letters of its ligatures.
fn content(element: &str) -> String {
    let inside = element.split(['>', '<']).nth(2).unwrap_or_default();
    let inside = unescape(inside).unwrap_or(inside.into());
    let mut text = String::new();
    for c in inside.chars() {
        match c {
            'ﬀ' => text.push_str("ff"),
            'ﬁ' => text.push_str("fi"),
            'ﬂ' => text.push_str("fl"),
            'ﬃ' => text.push_str("ffi"),
            'ﬄ' => text.push_str("ffl"),
            _ if c.is_control() => {}
            _ => text.push(c),
        }
    }
    text
}
