//! Reads a PDF file, which has only words at places. Its structure is inferred from those.
//!
//! | module    | responsibility                                    |
//! |-----------|---------------------------------------------------|
//! | `lines`   | the lines of each page, from `pdftotext`          |
//! | `seams`   | divides lines that run across two columns         |
//! | `margins` | removes repeated headers and footers              |
//! | `rows`    | the order of reading, and the rows of tables      |
//! | `hyphens` | joins the words that the end of a line divides    |

mod hyphens;
mod lines;
mod margins;
mod rows;
mod seams;

use std::collections::BTreeMap;

use crate::{
    outline::Outline,
    pdftotext,
    scripts::{is_right_to_left, wraps_without_space},
};
use hyphens::Vocabulary;
use lines::{File, Line};
use rows::Row;

/// How much larger than the body's type that of a heading is at least.
const HEADING_SCALE: f32 = 1.15;
const HEADING_BYTES_MAX: usize = 200;
/// How many dotted lines make a page a table of contents.
const CONTENTS_LINES_MIN: usize = 3;

/// Returns the number of pages without text.
pub(crate) fn read(pdf: &[u8], outline: &mut Outline) -> anyhow::Result<usize> {
    let file = File::read(pdf)?;
    let empty_pages = file.pages.iter().filter(|it| it.lines.is_empty()).count();
    if is_title(&file.title) && empty_pages < file.pages.len() {
        outline.set_title(&file.title);
    }
    let reversed = file.lines().filter(|it| it.text.contains(is_right_to_left));
    if 20 * reversed.count() > file.lines().count() {
        // With their places, `pdftotext` gives such words backwards.
        for (number, page) in (1..).zip(pdftotext::text(pdf)?.split_terminator('\x0c')) {
            outline.begin_page(number);
            outline.add_verbatim(page);
        }
    } else {
        write(file, outline);
    }
    Ok(empty_pages)
}

fn write(mut file: File, outline: &mut Outline) {
    let heading_size_min = HEADING_SCALE * body_size(&file);
    margins::remove_repeated(&mut file.pages, heading_size_min);
    // A page on which code or a figure fills a column does not show that it has columns.
    let in_columns = file
        .pages
        .iter()
        .filter(|it| !rows::gutters(it).is_empty())
        .count();
    let is_in_columns = 3 * in_columns > file.pages.len();
    let mut writer = Writer {
        outline,
        vocabulary: Vocabulary::of(&file),
        heading_size_min,
    };
    for (number, page) in (1..).zip(&file.pages) {
        writer.outline.begin_page(number);
        let gutters = rows::gutters(page);
        let mut rows = if is_in_columns && gutters.is_empty() {
            rows::as_given(page)
        } else {
            rows::in_order(page, &gutters)
        };
        if is_contents(&rows, file.pages.len()) {
            remove_contents(&mut rows);
            writer.outline.skip_navigation();
        }
        writer.write_page(&rows);
    }
}

/// Whether the title among the properties is one. Programs often put the name of a file there.
fn is_title(title: &str) -> bool {
    let title = title.to_lowercase();
    let ending = title.rsplit_once('.').map(|(_, ending)| ending);
    let is_ending = |it: &str| (2..=4).contains(&it.len()) && it.chars().all(char::is_alphabetic);
    let defaults = [
        "untitled",
        "(anonymous)",
        "microsoft ",
        "powerpoint ",
        "about:blank",
    ];
    !ending.is_some_and(is_ending) && !defaults.iter().any(|it| title.starts_with(it))
}

/// The size that four fifths of the text do not exceed.
fn body_size(file: &File) -> f32 {
    let mut bytes = BTreeMap::<u32, usize>::new();
    for line in file.lines() {
        *bytes.entry((line.size * 10.0).ceil() as u32).or_default() += line.text.len();
    }
    let mut left = bytes.values().sum::<usize>() / 5;
    let body = bytes.iter().rev().find(|(_, bytes)| {
        let is_reached = **bytes > left;
        left = left.saturating_sub(**bytes);
        is_reached
    });
    body.map_or(0.0, |(size, _)| *size as f32 / 10.0)
}

/// Whether dotted lines lead to rising numbers of pages. Those of a price list lead to others.
fn is_contents(rows: &[Row<'_>], pages: usize) -> bool {
    let dotted = rows.iter().filter(|it| is_dotted(it));
    let numbers = Vec::from_iter(dotted.filter_map(final_number));
    let rising = numbers
        .windows(2)
        .filter(|it| it[0] <= it[1] && it[1] <= pages);
    numbers.len() >= CONTENTS_LINES_MIN && 10 * (rising.count() + 1) >= 9 * numbers.len()
}

/// Removes the rows from the first dotted one to the last, and the entries without dots next to them.
fn remove_contents(rows: &mut Vec<Row<'_>>) {
    let is_entry = |it: &Row<'_>| final_number(it).is_some();
    let is_dotted_entry = |it: &Row<'_>| is_dotted(it) && is_entry(it);
    let first = rows.iter().position(is_dotted_entry).unwrap_or(0);
    let last = rows.iter().rposition(is_dotted_entry).unwrap_or(0);
    let start = first
        - rows[..first]
            .iter()
            .rev()
            .take_while(|it| is_entry(it))
            .count();
    let end = last + rows[last..].iter().take_while(|it| is_entry(it)).count();
    rows.drain(start..end);
}

fn is_dotted(row: &Row<'_>) -> bool {
    row.lines()
        .any(|it| it.text.contains("....") || it.text.contains(". . . ."))
}

/// The number of a page with which a row ends. A Roman one counts as 0.
fn final_number(row: &Row<'_>) -> Option<usize> {
    let last = row.lines().last()?.text.rsplit([' ', '.']).next()?;
    last.parse()
        .ok()
        .or_else(|| margins::roman(last).map(|_| 0))
}

struct Writer<'o> {
    outline: &'o mut Outline,
    vocabulary: Vocabulary,
    heading_size_min: f32,
}

/// What a row belongs to.
#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Heading { level: u8 },
    Table,
    Paragraph { block: usize },
}

impl Writer<'_> {
    fn write_page(&mut self, rows: &[Row<'_>]) {
        let mut kinds = Vec::from_iter(rows.iter().map(|it| (self.kind_of(it), it)));
        // A smaller line such as "Chapter 2" belongs to the heading below it.
        if let [
            (Kind::Heading { level }, _),
            (Kind::Heading { level: below }, _),
            ..,
        ] = &mut kinds[..]
        {
            *level = (*level).min(*below);
        }
        for group in kinds.chunk_by(|one, other| one.0 == other.0) {
            let lines = group.iter().flat_map(|(_, row)| row.lines());
            match group[0].0 {
                Kind::Heading { level } if group.len() <= 3 => {
                    self.outline.begin_heading(level);
                    self.outline.add(&self.joined(lines));
                    self.outline.end_heading();
                }
                Kind::Table if group.len() > 1 => self.write_table(group),
                Kind::Table => self.outline.add(&self.joined(lines)),
                Kind::Heading { .. } | Kind::Paragraph { .. } => {
                    self.outline.add_verbatim(&self.joined(lines));
                }
            }
            self.outline.end_paragraph();
        }
    }

    fn kind_of(&self, row: &Row<'_>) -> Kind {
        let size = row.lines().map(|it| it.size).fold(f32::MAX, f32::min);
        let bytes: usize = row.lines().map(|it| it.text.len()).sum();
        let has_word = row
            .lines()
            .any(|it| it.text.matches(char::is_alphabetic).count() > 1);
        let is_bullet = |cell: &[&Line]| matches!(&*cell[0].text, "•" | "◦" | "▪" | "●");
        if size >= self.heading_size_min
            && bytes <= HEADING_BYTES_MAX
            && row.cells.len() <= 2
            && has_word
            && !row.lines().any(Line::is_turned)
        {
            // Each level is about a sixth smaller than the one above it.
            let steps = (size / self.heading_size_min).log(HEADING_SCALE) as u8;
            Kind::Heading {
                level: 6 - steps.min(5),
            }
        } else if row.cells.len() > 1 && !is_bullet(&row.cells[0]) {
            Kind::Table
        } else {
            let block = row.lines().last().map_or(0, |it| it.block);
            Kind::Paragraph { block }
        }
    }

    fn write_table(&mut self, rows: &[(Kind, &Row<'_>)]) {
        self.outline.bound_table();
        for (number, (_, row)) in rows.iter().enumerate() {
            self.outline.begin_row();
            for cell in &row.cells {
                self.outline.begin_cell();
                self.outline.add(&self.joined(cell.iter().copied()));
            }
            if number == 0 {
                self.outline.end_header_row();
            } else {
                self.outline.end_row();
            }
        }
        self.outline.bound_table();
    }

    /// The text of some lines, in which no word is divided and no line is dotted.
    fn joined<'l>(&self, lines: impl Iterator<Item = &'l Line>) -> String {
        let mut text = String::new();
        let mut last: Option<&Line> = None;
        for line in lines {
            let words = without_dots(&line.text);
            match last.replace(line) {
                Some(last) if last.area.is_beside(line.area) => text.push(' '),
                Some(_) if self.vocabulary.join(&mut text, &words) => continue,
                Some(_) if !wraps_without_space(&text, &words) => text.push('\n'),
                Some(_) | None => {}
            }
            text.push_str(&words);
        }
        text
    }
}

/// A text in which each row of more than five dots is an ellipsis.
fn without_dots(text: &str) -> String {
    let mut shortened = String::new();
    let mut rest = text;
    while let Some(start) = rest.find('.') {
        let after = rest[start..].trim_start_matches(['.', ' ']);
        let dots = &rest[start..rest.len() - after.len()];
        shortened.push_str(&rest[..start]);
        shortened.push_str(if dots.matches('.').count() > 5 {
            "… "
        } else {
            dots
        });
        rest = after;
    }
    shortened + rest
}

#[cfg(test)]
mod tests;
