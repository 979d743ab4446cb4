//! Turns the sections of a document into passages, and labels each with the title and its headings.

use std::{mem, rc::Rc};

use anyhow::Context;

use crate::{
    Passage,
    cuts::{Cutter, Lines},
    outline::{Heading, Outline, Section},
    passage::PASSAGES_MAX,
    tokens::{self, RESERVED_TOKENS},
};

/// A longer title is shortened where it labels passages.
const TITLE_CHARS_MAX: usize = 240;
/// A longer heading is shortened where it labels passages.
const HEADING_CHARS_MAX: usize = 120;
const SEPARATOR: &str = " > ";

/// The passages of a document, each of which has at most `tokens_max` tokens together with its context.
pub(crate) fn passages(
    outline: Outline,
    tokens_max: usize,
    lines: Lines,
) -> anyhow::Result<Vec<Passage>> {
    let too_many = || format!("it has more than {PASSAGES_MAX} passages: divide it");
    let (stated, mut sections) = outline.finish().with_context(too_many)?;
    let title = Heading {
        level: 0,
        text: take_title(stated, &mut sections),
    };
    let mut writer = Writer {
        title: shortened(&title.text, TITLE_CHARS_MAX).into(),
        above: Vec::new(),
        unwritten: vec![&title],
        tokens_max: tokens_max - RESERVED_TOKENS,
        lines,
        passages: Vec::new(),
    };
    for (number, section) in sections.iter().enumerate() {
        writer.write_section(section, sections.get(number + 1));
    }
    if writer.passages.is_empty() {
        writer.above.clear();
        writer.write_alone(&title.text, sections.first().and_then(|it| it.page));
    }
    let fit = writer.passages.len() <= PASSAGES_MAX;
    fit.then_some(writer.passages).with_context(too_many)
}

/// The title of the document, or an empty one. If that says what the first heading says, the heading
/// is removed.
fn take_title(stated: Option<String>, sections: &mut [Section]) -> String {
    let mut headings = sections.iter_mut().map(|it| &mut it.heading);
    let Some(first) = headings.find(|it| it.is_some()) else {
        return stated.unwrap_or_default();
    };
    let is_title = |it: &mut Heading| match &stated {
        Some(title) => has_phrase(title, &it.text),
        // The first of several subheadings of one level says nothing about the others.
        None => it.level == 1 || headings.flatten().all(|other| other.level > it.level),
    };
    let heading = first.take_if(is_title).map(|it| it.text);
    stated.or(heading).unwrap_or_default()
}

/// Whether a heading is one like "Table of contents", which says nothing without its list.
fn announces_navigation(heading: &str) -> bool {
    let heading = heading.to_lowercase();
    let is_there = |word: &&str| has_phrase(&heading, word);
    ["contents", "navigation", "topics", "menu"]
        .iter()
        .any(is_there)
}

/// Whether a text has a phrase as whole words.
fn has_phrase(text: &str, phrase: &str) -> bool {
    text.match_indices(phrase).any(|(start, _)| {
        !text[..start].ends_with(char::is_alphanumeric)
            && !text[start + phrase.len()..].starts_with(char::is_alphanumeric)
    })
}

struct Writer<'d> {
    title: Rc<str>,
    /// The headings above the current section, from the outermost.
    above: Vec<&'d Heading>,
    /// The title and the headings above the current section that no passage has yet.
    unwritten: Vec<&'d Heading>,
    /// The tokens for context and text together.
    tokens_max: usize,
    lines: Lines,
    passages: Vec<Passage>,
}

impl<'d> Writer<'d> {
    fn write_section(&mut self, section: &'d Section, next: Option<&Section>) {
        if let Some(heading) = &section.heading {
            for headings in [&mut self.above, &mut self.unwritten] {
                headings.retain(|it| it.level < heading.level);
                headings.push(heading);
            }
        }
        if !section.text.trim().is_empty() {
            self.write_unwritten(section.page);
            return self.write(section);
        }
        let Some(heading) = &section.heading else {
            return;
        };
        let is_deeper = |it: &Heading| it.level > heading.level;
        let is_continued = next.is_some_and(|it| it.heading.as_ref().is_none_or(is_deeper));
        if !is_continued {
            self.unwritten.pop();
            if !(section.had_navigation && announces_navigation(&heading.text)) {
                self.write_unwritten(section.page);
                self.write_alone(&heading.text, section.page);
            }
        }
    }

    /// Gives a passage of its own to each new heading that the context does not have in full.
    fn write_unwritten(&mut self, page: Option<u32>) {
        let context = self.context();
        for heading in mem::take(&mut self.unwritten) {
            if !has_phrase(&context, &heading.text) {
                self.write_alone(&heading.text, page);
            }
        }
    }

    fn write_alone(&mut self, text: &str, page: Option<u32>) {
        self.write(&Section {
            text: text.to_owned(),
            page,
            ..Section::default()
        });
    }

    fn write(&mut self, section: &Section) {
        // One passage more than the maximum shows that the document is too long.
        let room = PASSAGES_MAX + 1 - self.passages.len();
        let heading: Rc<str> = self.labels().join(SEPARATOR).into();
        let context: Rc<str> = self.context().into();
        let tokens_max = self.tokens_max - tokens::count(&context, self.tokens_max);
        for text in Cutter::new(section, tokens_max, self.lines).take(room) {
            self.passages.push(Passage {
                title: Rc::clone(&self.title),
                heading: Rc::clone(&heading),
                context: Rc::clone(&context),
                page: section.page,
                text,
            });
        }
    }

    /// The title and the headings above the current section.
    fn labels(&self) -> Vec<&str> {
        let headings = self.above.iter();
        let headings = headings.map(|it| shortened(&it.text, HEADING_CHARS_MAX));
        let mut labels = Vec::from_iter([&*self.title].into_iter().chain(headings));
        labels.retain(|it| !it.is_empty());
        labels.dedup();
        labels
    }

    /// The labels in at most a third of the tokens. The first and the last are the most telling.
    fn context(&self) -> String {
        let tokens_max = self.tokens_max / 3;
        let mut labels = self.labels();
        let are_too_long = |it: &[&str]| tokens::exceeds_tokens(&it.join(SEPARATOR), tokens_max);
        while labels.len() > 2 && are_too_long(&labels) {
            labels.remove(1);
        }
        if let [first, last] = &mut labels[..] {
            let for_last = tokens::count(last, tokens_max).min(tokens_max / 2);
            *first = tokens::first(first, tokens_max - for_last - 1);
        }
        tokens::first(&labels.join(SEPARATOR), tokens_max).to_owned()
    }
}

fn shortened(text: &str, chars_max: usize) -> &str {
    let end = text.char_indices().nth(chars_max);
    end.map_or(text, |(end, _)| text[..end].trim_end())
}

#[cfg(test)]
mod tests;
