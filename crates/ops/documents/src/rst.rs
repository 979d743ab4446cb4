//! Reads reStructuredText, with the directives and roles of Sphinx.
//!
//! No parser in Rust has its tables, or accepts directives that it does not know. Here, the argument and
//! the content of an unknown directive are text. Nothing is included from other files.

mod inline;
mod tables;

use anyhow::ensure;

use crate::{html, outline::Outline};
use inline::Inline;
use tables::Table;

/// What is nested more deeply is read as plain text.
const DEPTH_MAX: usize = 16;
/// Maximum number of lines. Each level of nesting has its own list of them.
const LINES_MAX: usize = 200_000;
const TAB: &str = "        ";

pub(crate) fn read(text: &str, outline: &mut Outline) -> anyhow::Result<()> {
    let tabs = text.matches('\t').count();
    ensure!(
        text.lines().count().max(tabs) <= LINES_MAX,
        "it has more than {LINES_MAX} lines or tabs: divide it"
    );
    let text = text.replace('\t', TAB);
    let lines = Vec::from_iter(text.lines().map(str::trim_end));
    let mut reader = Reader {
        outline,
        inline: Inline::new(&lines),
        styles: Vec::new(),
        depth: 0,
    };
    reader.blocks(&lines)
}

struct Reader<'o, 't> {
    outline: &'o mut Outline,
    inline: Inline<'t>,
    /// The sign of each level of headings, and whether it is above them too.
    styles: Vec<(char, bool)>,
    depth: usize,
}

impl Reader<'_, '_> {
    /// Reads lines whose common indentation is removed.
    fn blocks(&mut self, mut lines: &[&str]) -> anyhow::Result<()> {
        self.depth += 1;
        while let [first, rest @ ..] = lines {
            lines = if first.is_empty() {
                rest
            } else if self.depth > DEPTH_MAX {
                self.outline.add(first);
                self.outline.end_line();
                rest
            } else {
                &lines[self.block(lines)?..]
            };
        }
        self.depth -= 1;
        Ok(())
    }

    /// Reads the block that begins in the first line, and returns the number of its lines.
    fn block(&mut self, lines: &[&str]) -> anyhow::Result<usize> {
        let first = lines[0];
        let below = || &lines[1..=indented(&lines[1..])];
        if first.starts_with(' ') {
            let count = indented(lines);
            self.blocks(&dedented(&lines[..count]))?;
            Ok(count)
        } else if let Some(count) = self.heading(lines) {
            Ok(count)
        } else if let Some((table, count)) = Table::drawn(lines) {
            self.table(&table)?;
            Ok(count)
        } else if adornment(first).is_some() && first.len() >= 4 {
            Ok(1)
        } else if first == ".." || first.starts_with(".. ") {
            self.explicit(first[2..].trim_start(), below())?;
            Ok(1 + below().len())
        } else if first.starts_with("__ ") {
            Ok(1 + below().len())
        } else if first.starts_with(">>>") {
            let count = lines.iter().take_while(|it| !it.is_empty()).count();
            self.code(&lines[..count]);
            Ok(count)
        } else if let Some(text) = after_marker(first) {
            self.blocks(&hanging(text, below(), first.len() - text.len()))?;
            Ok(1 + below().len())
        } else if let Some((name, value)) = field(first) {
            // Fields without a value, such as `:orphan:`, are for the generator.
            if !value.is_empty() || !below().is_empty() {
                self.text(&format!("{name}: "));
                self.blocks(&hanging(value, below(), usize::MAX))?;
            }
            Ok(1 + below().len())
        } else {
            Ok(self.paragraph(lines))
        }
    }

    fn heading(&mut self, lines: &[&str]) -> Option<usize> {
        let is_title = |it: &str| !it.is_empty() && adornment(it).is_none();
        let (title, line, is_overlined) = match *lines {
            [above, title, line, ..] if above == line && is_title(title) => (title, line, true),
            [title, line, ..] if is_title(title) => (title, line, false),
            _ => return None,
        };
        let style = (adornment(line)?, is_overlined);
        if line.len() < title.trim().chars().count().min(4) || line == "::" || line == ".." {
            return None;
        }
        let level = self.styles.iter().position(|it| *it == style);
        let level = level.unwrap_or_else(|| {
            self.styles.push(style);
            self.styles.len() - 1
        });
        self.outline.begin_heading(level as u8 + 1);
        self.text(title);
        self.outline.end_heading();
        Some(2 + usize::from(is_overlined))
    }

    /// Reads a paragraph, and the code that it announces with `::`.
    fn paragraph(&mut self, lines: &[&str]) -> usize {
        let continues = |it: &&&str| !it.is_empty() && !it.starts_with(' ');
        let count = 1 + lines[1..].iter().take_while(continues).count();
        let text = lines[..count].join("\n");
        let Some(before) = text.strip_suffix("::") else {
            self.text(&text);
            self.outline.end_paragraph();
            return count;
        };
        let keeps_colon = before.ends_with(|c: char| !c.is_whitespace());
        self.text(&text[..before.len() + usize::from(keeps_colon)]);
        let code = &lines[count..count + indented(&lines[count..])];
        self.code(&dedented(code));
        count + code.len()
    }

    /// Reads what begins with `..`: a directive, a note, a target, a substitution or a comment.
    fn explicit(&mut self, first: &str, below: &[&str]) -> anyhow::Result<()> {
        if let Some((label, text)) = first.strip_prefix('[').and_then(|it| it.split_once(']')) {
            self.outline.add(&format!("[{label}] "));
            self.blocks(&hanging(text.trim_start(), below, usize::MAX))
        } else if let Some((name, argument)) = first.split_once("::")
            && !name.trim_end().contains(' ')
            && !name.starts_with(['_', '|'])
        {
            let name = name.trim_end().to_ascii_lowercase();
            self.directive(&name, argument.trim_start(), &dedented(below))
        } else {
            Ok(())
        }
    }

    fn directive(&mut self, name: &str, argument: &str, below: &[&str]) -> anyhow::Result<()> {
        let head = below.iter().take_while(|it| !it.is_empty()).count();
        let options_start = below[..head].iter().position(|it| field(it).is_some());
        let (continued, options, content) = match options_start {
            Some(start) => (&below[..start], &below[start..head], &below[head..]),
            None if argument.is_empty() => (&[][..], &[][..], below),
            None => (&below[..head], &[][..], &below[head..]),
        };
        let option = |key: &str| {
            let start = options
                .iter()
                .position(|it| field(it).is_some_and(|it| it.0 == key))?;
            let more = &options[start + 1..][..indented(&options[start + 1..])];
            Some(hanging(field(options[start])?.1, more, usize::MAX).join("\n"))
        };
        match name {
            "toctree" | "contents" => {
                self.outline.skip_navigation();
                return Ok(());
            }
            "index" | "meta" | "role" | "default-role" | "highlight" | "tabularcolumns"
            | "currentmodule" | "testsetup" | "testcleanup" | "include" | "sectionauthor"
            | "moduleauthor" | "codeauthor" | "default-domain" | "program" => return Ok(()),
            "title" => self.outline.set_title(argument),
            // The argument is a language, a file or a condition.
            "code" | "code-block" | "sourcecode" | "doctest" | "testcode" | "testoutput"
            | "literalinclude" | "image" | "figure" | "only" | "ifconfig" | "raw" | "container"
            | "rst-class" | "cssclass" => {}
            "note" | "warning" | "tip" | "hint" | "important" | "caution" | "attention"
            | "danger" | "error" | "seealso" | "impl-detail" => {
                return self.blocks(&[&[argument], continued, content].concat());
            }
            "versionadded" | "versionchanged" | "versionremoved" | "deprecated" => {
                let change = name.trim_start_matches("version");
                self.outline.add(&format!("{change} in version "));
                return self.blocks(&[&[argument], continued, content].concat());
            }
            "math" | "productionlist" | "parsed-literal" => {
                self.code(&[&[argument], continued, content].concat());
                return Ok(());
            }
            // Signatures, one in each line, or a title.
            _ => {
                for line in [&[argument], continued].concat() {
                    self.text(line);
                    self.outline.end_line();
                }
            }
        }
        for text in ["caption", "synopsis", "alt"]
            .into_iter()
            .filter_map(option)
        {
            self.text(&text);
            self.outline.end_paragraph();
        }
        let header_rows = option("header-rows").and_then(|it| it.trim().parse().ok());
        let header_rows = header_rows.unwrap_or(0);
        match name {
            "code" | "code-block" | "sourcecode" | "doctest" | "testcode" | "testoutput" => {
                self.code(&dedented(&[continued, content].concat()));
            }
            "raw" if argument == "html" => {
                html::read(&content.join("\n"), html::Source::Markdown, self.outline)?;
            }
            "raw" => {}
            "list-table" => self.table(&Table::listed(content, header_rows))?,
            "csv-table" => self.table(&Table::csv(option("header"), content, header_rows))?,
            _ => self.blocks(content)?,
        }
        self.outline.end_paragraph();
        Ok(())
    }

    fn table(&mut self, table: &Table) -> anyhow::Result<()> {
        self.outline.bound_table();
        for (number, row) in table.rows.iter().enumerate() {
            self.outline.begin_row();
            for cell in row {
                self.outline.begin_cell();
                self.blocks(&dedented(&Vec::from_iter(cell.lines().map(str::trim_end))))?;
            }
            if number < table.header_rows {
                self.outline.end_header_row();
            } else {
                self.outline.end_row();
            }
        }
        self.outline.bound_table();
        Ok(())
    }

    fn code(&mut self, lines: &[&str]) {
        self.outline.begin_code();
        self.outline.add(lines.join("\n").trim_start_matches('\n'));
        self.outline.end_code();
    }

    fn text(&mut self, text: &str) {
        self.inline.write(text, self.outline);
    }
}

/// How many of the first lines are indented, with the blank ones between them.
fn indented(lines: &[&str]) -> usize {
    let inside = |it: &&&str| it.is_empty() || it.starts_with(' ');
    let count = lines.iter().take_while(inside).count();
    let last = lines[..count].iter().rposition(|it| !it.is_empty());
    last.map_or(0, |it| it + 1)
}

fn indentation(line: &str) -> usize {
    line.len() - line.trim_start_matches(' ').len()
}

fn dedented<'t>(lines: &[&'t str]) -> Vec<&'t str> {
    dedented_by(lines, usize::MAX)
}

fn dedented_by<'t>(lines: &[&'t str], spaces_max: usize) -> Vec<&'t str> {
    let filled = lines.iter().filter(|it| !it.is_empty());
    let common = filled
        .map(|it| indentation(it))
        .fold(spaces_max, usize::min);
    Vec::from_iter(lines.iter().map(|it| it.get(common..).unwrap_or_default()))
}

/// The lines of an item whose text begins after a marker of this width, and goes on below it.
fn hanging<'t>(first: &'t str, below: &[&'t str], width: usize) -> Vec<&'t str> {
    let mut lines = dedented_by(below, width);
    lines.insert(0, first);
    lines
}

/// The sign that a line repeats, if it has nothing else.
fn adornment(line: &str) -> Option<char> {
    let sign = line.chars().next().filter(char::is_ascii_punctuation)?;
    line.chars().all(|c| c == sign).then_some(sign)
}

/// The text of a list's item, or of a line in a block of lines.
fn after_marker(line: &str) -> Option<&str> {
    let (marker, text) = line.split_once(' ').unwrap_or((line, ""));
    let number = marker
        .strip_suffix(['.', ')'])
        .map(|it| it.trim_start_matches('('));
    let is_number = |it: &str| it == "#" || (it.len() <= 2 && it.parse::<u8>().is_ok());
    let is_marker = matches!(marker, "-" | "*" | "+" | "•" | "|")
        || (!text.is_empty() && number.is_some_and(is_number));
    is_marker.then(|| text.trim_start())
}

/// The name and the value in a line such as `:param x: the value`.
fn field(line: &str) -> Option<(&str, &str)> {
    let rest = line.strip_prefix(':')?;
    let (name, value) = rest
        .split_once(": ")
        .or_else(|| Some((rest.strip_suffix(':')?, "")))?;
    // A role begins alike.
    let is_name = name.starts_with(char::is_alphanumeric) && !name.contains('`');
    is_name.then(|| (name, value.trim_start()))
}

#[cfg(test)]
mod tests;
