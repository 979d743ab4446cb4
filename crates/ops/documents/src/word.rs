//! Reads a Word file: its body, tables, text boxes and notes, with tracked changes accepted.
//!
//! The XML is read as it is unpacked. The libraries for Word unpack all parts into memory, without a limit.

mod package;
mod styles;

use std::{collections::HashMap, mem};

use anyhow::ensure;

use crate::{
    format::check_text_size,
    outline::{Outline, Script},
};
use package::{Package, Part, Tag};
use styles::{Purpose, Styles};

/// The elements whose content a reader of the document does not see, or sees in another form.
const UNSEEN: [&str; 8] = [
    "del",
    "moveFrom",
    "Fallback",
    "pPrChange",
    "rPrChange",
    "tabs",
    "rt",
    "sdtPr",
];
/// Maximum number of footnotes and endnotes.
const NOTES_MAX: usize = 100_000;

pub(crate) fn read(bytes: &[u8], outline: &mut Outline) -> anyhow::Result<()> {
    let mut package = Package::open(bytes)?;
    let document = package.main_part()?;
    let folder = document.rsplit_once('/').map_or("", |(folder, _)| folder);
    let styles = Styles::read(&mut package, &format!("{folder}/styles.xml"))?;
    let mut body = Body {
        outline,
        styles: &styles,
        notes: HashMap::new(),
        due_notes: Vec::new(),
        text_bytes: 0,
        paragraphs: 0,
        paragraph: Paragraph::default(),
        run: Run::default(),
        script: None,
        tables: 0,
        rows: 0,
        cells: 0,
        is_header: false,
        is_in_code: false,
    };
    for kind in ["footnote", "endnote"] {
        body.read_notes(&mut package, &format!("{folder}/{kind}s.xml"), kind)?;
    }
    let is_there = package.read(&document, &UNSEEN, |part| body.take(part))?;
    ensure!(is_there, package::NOT_WORD);
    body.end_code();
    body.write_notes();
    Ok(())
}

#[derive(Default)]
struct Paragraph {
    purpose: Purpose,
    /// Whether any of its text has been written.
    is_begun: bool,
    /// The text of a title.
    title: String,
}

/// A piece of a paragraph with one format.
#[derive(Default)]
struct Run {
    is_hidden: bool,
    script: Option<Script>,
}

struct Body<'b> {
    outline: &'b mut Outline,
    styles: &'b Styles,
    /// The notes that nothing has referred to yet, by their kind and their id.
    notes: HashMap<(&'static str, String), String>,
    /// The notes to write after the current paragraph or table.
    due_notes: Vec<String>,
    text_bytes: usize,
    /// The open paragraphs. A text box has paragraphs within another.
    paragraphs: usize,
    paragraph: Paragraph,
    run: Run,
    /// The script of the text that was written last. Word divides runs anywhere.
    script: Option<Script>,
    /// The open tables. Only the outermost gives rows.
    tables: usize,
    /// The rows of that table so far, and the cells of its current row.
    rows: usize,
    cells: usize,
    is_header: bool,
    is_in_code: bool,
}

impl Body<'_> {
    fn read_notes(
        &mut self,
        package: &mut Package<'_>,
        name: &str,
        kind: &'static str,
    ) -> anyhow::Result<()> {
        let mut id = String::new();
        let mut note = String::new();
        package.read(name, &UNSEEN, |part| {
            match part {
                Part::Start(tag) if tag.name() == kind => {
                    id = tag.attribute("id").unwrap_or_default();
                }
                Part::End(name) if name == kind => {
                    ensure!(
                        self.notes.len() < NOTES_MAX,
                        "it has more than {NOTES_MAX} notes: divide it"
                    );
                    self.notes
                        .insert((kind, mem::take(&mut id)), mem::take(&mut note));
                }
                Part::End("p" | "tab" | "br") => note.push(' '),
                Part::Text(text) => {
                    self.count(text)?;
                    note.push_str(text);
                }
                Part::Start(_) | Part::End(_) => {}
            }
            Ok(())
        })?;
        Ok(())
    }

    fn take(&mut self, part: Part<'_>) -> anyhow::Result<()> {
        match part {
            Part::Start(tag) => self.start(&tag),
            Part::End(name) => {
                // These give text too.
                if matches!(name, "p" | "tc" | "br" | "tab") {
                    self.count(" ")?;
                }
                self.end(name);
            }
            Part::Text(text) => {
                self.count(text)?;
                self.write(text);
            }
        }
        Ok(())
    }

    fn count(&mut self, text: &str) -> anyhow::Result<()> {
        self.text_bytes += text.len();
        check_text_size(self.text_bytes)
    }

    fn start(&mut self, tag: &Tag<'_>) {
        let value = || tag.attribute("val").unwrap_or_default();
        let sets_purpose = self.paragraphs == 1 && !self.paragraph.is_begun;
        match tag.name() {
            "p" => {
                self.paragraphs += 1;
                if self.paragraphs > 1 {
                    self.outline.end_line();
                }
            }
            "pStyle" if sets_purpose => self.paragraph.purpose = self.styles.purpose(&value()),
            "outlineLvl" if sets_purpose => self.paragraph.purpose = Purpose::of_level(&value()),
            "r" => self.run = Run::default(),
            "rStyle" => self.run.is_hidden = self.styles.purpose(&value()) == Purpose::Hidden,
            "vanish" => self.run.is_hidden = tag.is_on(),
            "vertAlign" => {
                self.run.script = match &*value() {
                    "superscript" => Some(Script::Raised),
                    "subscript" => Some(Script::Lowered),
                    _ => None,
                };
            }
            "tab" | "ptab" => self.write("\t"),
            "br" | "cr" if self.is_in_code => self.write("\n"),
            "br" | "cr" if self.paragraph.purpose == Purpose::Title => self.write(" "),
            "br" | "cr" => self.outline.end_line(),
            "noBreakHyphen" => self.write("-"),
            "footnoteReference" => self.refer_to("footnote", tag),
            "endnoteReference" => self.refer_to("endnote", tag),
            // The parts of a formula.
            "sup" => self.outline.begin_script(Script::Raised),
            "drawing" | "pict" | "object" | "sym" | "sub" | "num" | "den" => {
                self.outline.separate();
            }
            "tbl" => {
                self.tables += 1;
                if self.tables == 1 {
                    self.end_code();
                    self.outline.bound_table();
                    self.rows = 0;
                }
            }
            "tr" if self.tables == 1 => {
                self.outline.begin_row();
                self.is_header = false;
                self.cells = 0;
            }
            "tblHeader" if self.tables == 1 => self.is_header = tag.is_on(),
            "tc" if self.tables == 1 => {
                self.outline.begin_cell();
                self.cells += 1;
            }
            _ => {}
        }
    }

    fn end(&mut self, name: &str) {
        match name {
            "p" => {
                self.paragraphs -= 1;
                if self.paragraphs == 0 {
                    self.end_paragraph();
                } else {
                    self.outline.end_line();
                }
            }
            "sup" | "oMath" => self.outline.separate(),
            "tr" if self.tables == 1 => {
                // Few authors mark the header, and Word formats the first row as one.
                if self.is_header || (self.rows == 0 && self.cells > 1) {
                    self.outline.end_header_row();
                } else {
                    self.outline.end_row();
                }
                self.rows += 1;
            }
            "tbl" => {
                self.tables -= 1;
                if self.tables == 0 {
                    self.outline.bound_table();
                    self.write_notes();
                }
            }
            _ => {}
        }
    }

    fn write(&mut self, text: &str) {
        if self.run.is_hidden {
            return self.outline.separate();
        }
        if !mem::replace(&mut self.paragraph.is_begun, true) {
            self.begin_paragraph();
        }
        match self.paragraph.purpose {
            Purpose::Contents | Purpose::Hidden => {}
            Purpose::Title if self.paragraphs == 1 => self.paragraph.title.push_str(text),
            Purpose::Title | Purpose::Prose | Purpose::Heading(_) | Purpose::Code => {
                self.change_script();
                self.outline.add(text);
            }
        }
    }

    fn change_script(&mut self) {
        let before = mem::replace(&mut self.script, self.run.script);
        match self.script {
            Some(script) if before != self.script => self.outline.begin_script(script),
            None if before == Some(Script::Raised) => self.outline.separate(),
            Some(_) | None => {}
        }
    }

    /// Acts on the purpose of a paragraph, which is known when its text begins.
    fn begin_paragraph(&mut self) {
        let purpose = &mut self.paragraph.purpose;
        if *purpose == Purpose::Title && (self.outline.has_title() || self.tables > 0) {
            *purpose = Purpose::Heading(1);
        }
        match *purpose {
            Purpose::Code if !self.is_in_code && self.tables == 0 => {
                self.is_in_code = true;
                self.outline.begin_code();
            }
            Purpose::Code => {}
            Purpose::Heading(level) => {
                self.end_code();
                self.outline.begin_heading(level);
            }
            Purpose::Contents => self.outline.skip_navigation(),
            Purpose::Prose | Purpose::Title | Purpose::Hidden => self.end_code(),
        }
    }

    fn end_paragraph(&mut self) {
        let paragraph = mem::take(&mut self.paragraph);
        self.script = None;
        if self.is_in_code {
            // Each line of code is often a paragraph.
            return self.outline.add("\n");
        }
        self.outline.set_title(&paragraph.title);
        self.outline.end_heading();
        self.outline.end_paragraph();
        if self.tables == 0 {
            self.write_notes();
        }
    }

    fn end_code(&mut self) {
        if mem::take(&mut self.is_in_code) {
            self.outline.end_code();
        }
    }

    fn refer_to(&mut self, kind: &'static str, tag: &Tag<'_>) {
        let id = tag.attribute("id").unwrap_or_default();
        self.due_notes.extend(self.notes.remove(&(kind, id)));
        self.outline.separate();
    }

    fn write_notes(&mut self) {
        for note in self.due_notes.drain(..) {
            self.outline.add(&note);
            self.outline.end_paragraph();
        }
    }
}

#[cfg(test)]
mod tests;
