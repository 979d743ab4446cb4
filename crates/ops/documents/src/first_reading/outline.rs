//! Collects the text of one document under its headings, and cuts each section into passages.

use std::rc::Rc;

use anyhow::ensure;

use super::cuts;
use crate::{Passage, passage::PASSAGES_MAX};

/// A longer heading is shortened where it labels passages.
const TITLE_CHARS_MAX: usize = 120;

/// A document that is being read. No passage reaches across a heading or a page break.
pub(super) struct Outline {
    tokens_max: usize,
    /// The level and the title of each heading above the current section.
    headings: Vec<(u8, String)>,
    /// The level of the heading whose text is being read.
    open_heading: Option<u8>,
    page: Option<u32>,
    /// The text of the current section, which begins with its heading.
    section: String,
    passages: Vec<Passage>,
}

impl Outline {
    pub(super) fn new(tokens_max: usize) -> Self {
        Self {
            tokens_max,
            headings: Vec::new(),
            open_heading: None,
            page: None,
            section: String::new(),
            passages: Vec::new(),
        }
    }

    /// Adds text as it is.
    pub(super) fn add(&mut self, text: &str) {
        self.section.push_str(text);
    }

    /// Adds text in which any white space means one space.
    pub(super) fn add_words(&mut self, text: &str) {
        for (number, word) in text.split(char::is_whitespace).enumerate() {
            if number > 0 && self.section.ends_with(|c: char| !c.is_whitespace()) {
                self.section.push(' ');
            }
            self.section.push_str(word);
        }
    }

    /// Separates a cell of a table from the one before it in its row.
    pub(super) fn begin_cell(&mut self) {
        if self.section.ends_with(|c| c != '\n') {
            self.add_words(" | ");
        }
    }

    pub(super) fn end_line(&mut self) {
        let kept = self.section.trim_end_matches(' ').len();
        self.section.truncate(kept);
        if self.section.ends_with(|c| c != '\n') {
            self.section.push('\n');
        }
    }

    pub(super) fn end_paragraph(&mut self) {
        self.end_line();
        if !self.section.is_empty() && !self.section.ends_with("\n\n") {
            self.section.push('\n');
        }
    }

    /// Begins a section with a heading of this level, or with the title of the document at level 0. Its text follows.
    pub(super) fn begin_heading(&mut self, level: u8) {
        // A heading without text of its own appears in the passages of its subsections.
        let is_only_parent = |(above, title): &(u8, String)| {
            *above < level && title.split_whitespace().eq(self.section.split_whitespace())
        };
        if self.headings.last().is_some_and(is_only_parent) {
            self.section.clear();
        }
        self.end_section();
        self.headings.retain(|(above, _)| *above < level);
        self.open_heading = Some(level);
    }

    pub(super) fn end_heading(&mut self) {
        if let Some(level) = self.open_heading.take() {
            let words = self.section.split_whitespace();
            let spaced = words.flat_map(|word| word.chars().chain([' ']));
            let title: String = spaced.take(TITLE_CHARS_MAX).collect();
            if !title.is_empty() {
                self.headings.push((level, title.trim_end().to_owned()));
            }
        }
        self.end_paragraph();
    }

    pub(super) fn begin_page(&mut self, page: u32) {
        self.end_section();
        self.page = Some(page);
    }

    pub(super) fn finish(mut self) -> anyhow::Result<Vec<Passage>> {
        self.end_section();
        ensure!(
            self.passages.len() <= PASSAGES_MAX,
            "it has more than {PASSAGES_MAX} passages: divide it"
        );
        Ok(self.passages)
    }

    fn end_section(&mut self) {
        // One passage more than the maximum shows that the document is too long.
        let room = PASSAGES_MAX + 1 - self.passages.len();
        if room > 0 && !self.section.is_empty() {
            let mut titles = Vec::from_iter(self.headings.iter().map(|(_, title)| title.as_str()));
            // The first heading of a document often repeats its title.
            titles.dedup();
            let heading: Rc<str> = titles.join(" > ").into();
            for text in cuts::passages(&self.section, self.tokens_max).take(room) {
                self.passages.push(Passage {
                    title: Rc::default(),
                    heading: Rc::clone(&heading),
                    context: Rc::default(),
                    page: self.page,
                    text: text.to_owned(),
                });
            }
        }
        self.section.clear();
    }
}
