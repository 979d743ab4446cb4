//! Cuts a section into passages that a model reads completely.
//!
//! A cut falls on the strongest break in the second half of the allowed length, and never into a block
//! of code or a row that fits a passage. ICU says where sentences and words end.
//!
//! Among equal breaks, a hash of the text before each decides. So after an edit, the cuts soon fall
//! where they fell before, and the rest of a long section keeps its passages. Filling each passage to
//! the limit, as the usual splitters do, would shift them all.

use std::{cell::LazyCell, ops::Range};

use icu_segmenter::{SentenceSegmenter, WordSegmenter};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    outline::{Block, BlockKind, Section},
    tokens::{self, TOKEN_BYTES_MAX, exceeds_tokens, next_word},
};

/// How many bytes before a break decide between equal breaks.
const HASHED_BYTES: usize = 32;

/// What the end of a line means in a document.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lines {
    /// A line break ends an item, a row or a line of code.
    Meant,
    /// A line break may be in the middle of a sentence.
    Wrapped,
}

/// What ends at a position, from the best place for a cut to the worst.
#[derive(Clone, Copy)]
enum Break {
    Paragraph,
    Line,
    Sentence,
    Clause,
    WrappedLine,
    Space,
    /// A word without a space after it, as in Japanese or in an address.
    Word,
}

const BREAKS: [Break; 7] = [
    Break::Paragraph,
    Break::Line,
    Break::Sentence,
    Break::Clause,
    Break::WrappedLine,
    Break::Space,
    Break::Word,
];

/// The end of a word, a number or another character.
#[derive(Clone, Copy)]
struct End {
    position: usize,
    /// The tokens from the start of the passage.
    tokens: usize,
}

/// The texts of a section's passages.
pub(crate) struct Cutter<'s> {
    text: &'s str,
    /// The blocks that end after `start`.
    blocks: &'s [Block],
    start: usize,
    tokens_max: usize,
    lines: Lines,
}

impl<'s> Cutter<'s> {
    pub(crate) fn new(section: &'s Section, tokens_max: usize, lines: Lines) -> Self {
        Self {
            text: section.text.trim_end(),
            blocks: &section.blocks,
            start: 0,
            tokens_max,
            lines,
        }
    }

    /// Moves to the first word, or to the indentation of its line if it is code.
    fn skip_space(&mut self) {
        let rest = &self.text[self.start..];
        let space = &rest[..rest.len() - rest.trim_start().len()];
        let indentation = space.rsplit('\n').next().map_or(0, str::len);
        self.start += space.len();
        let passed = self.blocks.partition_point(|it| it.range.end <= self.start);
        self.blocks = &self.blocks[passed..];
        let is_code = |it: &Block| matches!(it.kind, BlockKind::Code);
        let begins_line = indentation < space.len() || self.start == indentation;
        if self.block().is_some_and(is_code) && begins_line && indentation <= self.tokens_max {
            self.start -= indentation;
        }
    }

    /// The block in which the passage begins.
    fn block(&self) -> Option<&'s Block> {
        self.blocks
            .first()
            .filter(|it| it.range.start <= self.start)
    }

    /// The header to repeat, if the passage begins in a table. It gives way to a row that fits without it.
    fn header(&self) -> Option<&'s str> {
        let Block {
            range,
            kind: BlockKind::Row { header },
        } = self.block()?
        else {
            return None;
        };
        let header = &self.text[header.clone()?];
        let header_tokens = tokens::count(header, self.tokens_max);
        let row_tokens = tokens::count(&self.text[range.clone()], self.tokens_max);
        let would_cut_row =
            row_tokens <= self.tokens_max && row_tokens + header_tokens > self.tokens_max;
        (header_tokens <= self.tokens_max / 2 && !would_cut_row).then_some(header)
    }

    /// Where the passage ends if it may have this many tokens.
    fn end(&self, tokens_max: usize) -> usize {
        // The last passage gets at least this many tokens, because a few words say too little.
        let tail = tokens_max / 4;
        let mut last = End {
            position: self.start,
            tokens: 0,
        };
        let mut ends = Vec::new();
        while last.tokens <= tokens_max + tail
            && let Some((bytes, tokens)) = next_word(&self.text[last.position..])
        {
            last.position += bytes;
            last.tokens += tokens;
            ends.push(last);
        }
        if last.tokens <= tokens_max {
            return last.position;
        }
        let fitting = ends.partition_point(|it| it.tokens <= tokens_max).max(1);
        ends.truncate(fitting);
        let anywhere = ends[fitting - 1].position;
        self.remove_protected(&mut ends);

        let window = self.start..last.position;
        let sentences = LazyCell::new(|| self.sentence_ends(window.clone()));
        let words = LazyCell::new(|| self.word_ends(window.clone()));
        let is_break = |kind: Break, position: usize| {
            let (before, after) = self.text.split_at(position);
            let space = &after[..after.len() - after.trim_start().len()];
            let lines = space.bytes().filter(|byte| *byte == b'\n').count();
            match kind {
                Break::Paragraph => lines > 1,
                Break::Line => lines == 1 && self.lines == Lines::Meant,
                // The question mark in an address ends no sentence.
                Break::Sentence => {
                    (!space.is_empty() || before.ends_with(|c: char| !c.is_ascii()))
                        && sentences.binary_search(&position).is_ok()
                }
                Break::Clause => !space.is_empty() && before.ends_with(['.', ';', ':']),
                Break::WrappedLine => lines == 1,
                Break::Space => !space.is_empty(),
                Break::Word => words.binary_search(&position).is_ok(),
            }
        };
        let preferred = tokens_max / 2..=tokens_max.min(last.tokens - tail);
        let best = BREAKS.into_iter().find_map(|kind| {
            let candidates = ends.iter().filter(|it| preferred.contains(&it.tokens));
            let breaks = candidates.filter(|it| is_break(kind, it.position));
            breaks.max_by_key(|it| self.hash_before(it.position))
        });
        let latest = || ends.iter().rfind(|it| is_break(Break::Space, it.position));
        best.or_else(latest).map_or(anywhere, |it| it.position)
    }

    /// Removes the ends in a block that fits a passage, and between a header and a row that fits with it.
    fn remove_protected(&self, ends: &mut Vec<End>) {
        let last = ends.last().map_or(0, |it| it.position);
        // The first test spares reading the same long run of white space for every passage.
        let fits = |it: &Range<usize>| {
            it.len() <= TOKEN_BYTES_MAX * self.tokens_max
                && !exceeds_tokens(&self.text[it.clone()], self.tokens_max)
        };
        let mut protected = Vec::new();
        for block in self
            .blocks
            .iter()
            .take_while(|it| it.range.start <= last + 1)
        {
            protected.extend(Some(block.range.clone()).filter(fits));
            if let BlockKind::Row {
                header: Some(header),
            } = &block.kind
                && header.end + 1 == block.range.start
            {
                protected.extend(Some(header.start..block.range.end).filter(fits));
            }
        }
        for range in protected {
            let from = ends.partition_point(|it| it.position <= range.start);
            let to = ends.partition_point(|it| it.position < range.end);
            ends.drain(from..to);
        }
    }

    fn sentence_ends(&self, window: Range<usize>) -> Vec<usize> {
        // For ICU, every line ends a sentence.
        let text = self.text[window.clone()].replace('\n', " ");
        let starts = SentenceSegmenter::new(<_>::default()).segment_str(&text);
        Vec::from_iter(starts.map(|it| window.start + text[..it].trim_end().len()))
    }

    fn word_ends(&self, window: Range<usize>) -> Vec<usize> {
        let segmenter = WordSegmenter::new_dictionary(<_>::default());
        let ends = segmenter.segment_str(&self.text[window.clone()]);
        Vec::from_iter(ends.map(|it| window.start + it))
    }

    fn hash_before(&self, position: usize) -> u64 {
        xxh3_64(&self.text.as_bytes()[position.saturating_sub(HASHED_BYTES)..position])
    }
}

impl Iterator for Cutter<'_> {
    type Item = String;

    fn next(&mut self) -> Option<String> {
        self.skip_space();
        if self.start == self.text.len() {
            return None;
        }
        let mut passage = self
            .header()
            .map_or_else(String::new, |it| format!("{it}\n"));
        let end = self.end(self.tokens_max - tokens::count(&passage, self.tokens_max));
        passage.push_str(&self.text[self.start..end]);
        self.start = end;
        Some(passage)
    }
}

#[cfg(test)]
mod tests;
