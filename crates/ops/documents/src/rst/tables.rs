//! Finds the cells in the four kinds of tables that reStructuredText has.

use super::{after_marker, dedented, hanging, indented};
use crate::scripts::is_wide;

/// Further columns of a drawn table share a cell.
const COLUMNS_MAX: usize = 30;

#[derive(Default)]
pub(super) struct Table {
    /// The source of each cell, which may have several lines.
    pub(super) rows: Vec<Vec<String>>,
    pub(super) header_rows: usize,
}

impl Table {
    /// The grid or the simple table with which these lines begin, and the number of its lines.
    pub(super) fn drawn(lines: &[&str]) -> Option<(Self, usize)> {
        let first = lines[0];
        if first.starts_with("+-") && is_made_of(first, "+-") {
            Some(Self::grid(lines))
        } else if is_border(first) && first.contains(' ') {
            Some(Self::simple(lines))
        } else {
            None
        }
    }

    /// The table of a list of rows, each of which is a list of cells.
    pub(super) fn listed(lines: &[&str], header_rows: usize) -> Self {
        let cells = |row: Vec<&str>| Vec::from_iter(items(&row).map(|it| it.join("\n")));
        Self {
            rows: items(&dedented(lines)).map(cells).collect(),
            header_rows,
        }
    }

    pub(super) fn csv(header: Option<String>, lines: &[&str], header_rows: usize) -> Self {
        let mut table = Self::default();
        table.add_csv(&header.unwrap_or_default());
        table.header_rows = header_rows.saturating_add(table.rows.len());
        table.add_csv(&lines.join("\n"));
        table
    }

    fn grid(lines: &[&str]) -> (Self, usize) {
        let count = lines
            .iter()
            .take_while(|it| it.starts_with(['+', '|']))
            .count();
        let mut table = Self::default();
        let mut row = Vec::new();
        // A bar elsewhere in a line is text.
        let edges = Vec::from_iter(placed(lines[0]).filter(|it| it.2 == '+').map(|it| it.0));
        for line in &lines[..count] {
            let has_border = line.contains("+--") || line.contains("+==") || line.starts_with('+');
            let is_edge = |(place, _, c): &(usize, usize, char)| {
                (*c == '|' && edges.binary_search(place).is_ok()) || (has_border && *c == '+')
            };
            let inner = line[1..]
                .strip_suffix('|')
                .map_or(*line, |it| &line[..=it.len()]);
            let ends = placed(inner).skip(1).filter(is_edge).map(|it| it.1);
            let mut start = 1;
            for (column, end) in ends.chain([inner.len()]).enumerate() {
                let text = inner.get(start..end).unwrap_or_default();
                if !(has_border && is_made_of(text, "-=")) {
                    cell(&mut row, column.min(COLUMNS_MAX)).extend([text, "\n"]);
                }
                start = end + 1;
            }
            if has_border {
                table.end_row(&mut row);
            }
            if line.starts_with("+=") {
                table.header_rows = table.rows.len();
            }
        }
        table.end_row(&mut row);
        (table, count)
    }

    fn simple(lines: &[&str]) -> (Self, usize) {
        let starts = Vec::from_iter(words(lines[0]).map(|(start, _)| start));
        let mut table = Self::default();
        let mut row = Vec::new();
        let mut count = 1;
        while let Some(line) = lines.get(count) {
            count += 1;
            if is_border(line) {
                table.end_row(&mut row);
                if lines.get(count).is_none_or(|it| it.is_empty()) {
                    break;
                }
                table.header_rows = table.rows.len();
            } else if !(is_made_of(line, "- ") && line.starts_with("--")) {
                let mut words = words(line).peekable();
                // A line with nothing in the first column continues its row.
                if words.peek().is_some_and(|(start, _)| *start < starts[1]) {
                    table.end_row(&mut row);
                }
                for (start, word) in words {
                    let column = starts.partition_point(|it| *it <= start) - 1;
                    cell(&mut row, column.min(COLUMNS_MAX)).extend([word, " "]);
                }
            }
        }
        table.end_row(&mut row);
        (table, count)
    }

    fn add_csv(&mut self, text: &str) {
        let mut row = vec![String::new()];
        let mut is_quoted = false;
        for c in text.chars().chain(['\n']) {
            match c {
                '"' => is_quoted = !is_quoted,
                ',' if !is_quoted => row.push(String::new()),
                '\n' if !is_quoted => {
                    self.end_row(&mut row);
                    row.push(String::new());
                }
                _ => row.last_mut().expect("a row has a cell").push(c),
            }
        }
        self.end_row(&mut row);
    }

    fn end_row(&mut self, row: &mut Vec<String>) {
        let row = std::mem::take(row);
        if row.iter().any(|it| !it.trim().is_empty()) {
            self.rows.push(row);
        }
    }
}

fn cell(row: &mut Vec<String>, column: usize) -> &mut String {
    if row.len() <= column {
        row.resize(column + 1, String::new());
    }
    &mut row[column]
}

/// The items of a list, each as its lines. What is no item counts as one.
fn items<'l, 't>(mut lines: &'l [&'t str]) -> impl Iterator<Item = Vec<&'t str>> + 'l {
    std::iter::from_fn(move || {
        let start = lines.iter().position(|it| !it.is_empty())?;
        let (first, rest) = (lines[start], &lines[start + 1..]);
        let below;
        (below, lines) = rest.split_at(indented(rest));
        let text = after_marker(first).unwrap_or(first);
        Some(hanging(text, below, usize::MAX))
    })
}

/// The characters of a line, each after its column and its byte.
fn placed(line: &str) -> impl Iterator<Item = (usize, usize, char)> {
    line.char_indices().scan(0, |column, (byte, c)| {
        let start = *column;
        *column += 1 + usize::from(is_wide(c));
        Some((start, byte, c))
    })
}

/// The words of a line, each with the column in which it begins.
fn words(line: &str) -> impl Iterator<Item = (usize, &str)> {
    let placed = line.split(' ').scan(0, |column, word| {
        let start = *column;
        *column += 1 + word
            .chars()
            .map(|c| 1 + usize::from(is_wide(c)))
            .sum::<usize>();
        Some((start, word))
    });
    placed.filter(|(_, word)| !word.is_empty())
}

fn is_border(line: &str) -> bool {
    line.starts_with('=') && is_made_of(line, "= ")
}

fn is_made_of(text: &str, signs: &str) -> bool {
    text.chars().all(|c| signs.contains(c))
}
