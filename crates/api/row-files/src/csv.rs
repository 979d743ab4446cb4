//! Rows as lines of text with separators. The first line names the fields.
//!
//! | module     | what it knows                         |
//! |------------|---------------------------------------|
//! | `header`   | separator and names without a schema  |
//! | `titles`   | the lines above a header              |
//! | `records`  | where lines and values end            |
//! | `values`   | what the text of a value stands for   |
//! | `literal`  | lists and objects that are not JSON   |
//! | `notation` | numbers and dates of other countries  |

pub(crate) mod header;
pub(crate) mod literal;
pub(crate) mod notation;
mod records;
#[cfg(test)]
mod tests;
mod titles;
mod values;

use std::{
    collections::BTreeMap,
    io::{self, BufRead},
};

use holdfast_proto::schema::to_wire;
use holdfast_types::{CollectionSchema, DataType, Failure, counted};
use serde_json::Value;

use crate::{
    Position, Selection, Visit,
    json::RowsOfFile,
    memory::Memory,
    names::{self, Target, can_be_null, shown},
    pieces::{Each, rows_max},
    place,
    source::Source,
    stream::{RowEnd, Stream},
};
use notation::Notation;
use records::{Cell, Record, Records};
use titles::Title;
use values::Null;

/// The separators that are detected automatically.
const USUAL_SEPARATORS: [u8; 4] = *b",;\t|";
const HEADER_ADVICE: &str = ". Its first line must name the fields, with no title above it, and the option sep names what separates them";
const TITLE_ADVICE: &str = ". If a title stands above the header, name the header's line with --header-line; the option sep names what separates the values";
/// After this many lines with the header's column count, errors stop suggesting that the first line
/// may not be the header.
const TITLE_LINES_MAX: u64 = 10;

/// How CSV files are written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CsvOptions {
    /// The value separator. If it is left at the default, other common separators are detected too.
    pub separator: u8,
    /// The text that stands for null.
    pub null_key: String,
    /// The columns whose numbers or dates are not written in the standard way.
    pub notations: BTreeMap<String, Notation>,
    /// The columns of dynamic keys that are not read as text, each with its type.
    pub key_types: BTreeMap<String, KeyType>,
    /// The line of the header, from 1, if the user has named it.
    pub header_line: Option<u64>,
}

/// The type of the values in the column of a dynamic key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyType {
    /// Any numbers.
    Number,
    /// `true` and `false`.
    Bool,
    /// Lists and objects.
    Json,
}

impl KeyType {
    /// The type of a field for such values.
    #[must_use]
    pub fn data_type(self) -> &'static DataType {
        match self {
            Self::Number => &DataType::Double,
            Self::Bool => &DataType::Bool,
            Self::Json => &DataType::Json,
        }
    }
}

impl Default for CsvOptions {
    fn default() -> Self {
        Self {
            separator: b',',
            null_key: String::new(),
            notations: BTreeMap::new(),
            key_types: BTreeMap::new(),
            header_line: None,
        }
    }
}

impl CsvOptions {
    /// Whether a character can separate values.
    #[must_use]
    pub fn is_separator(byte: u8) -> bool {
        byte.is_ascii() && !b"\"\r\n\0".contains(&byte)
    }
}

/// Reads the rows of a file: see [`crate::read`].
pub(crate) fn read(
    source: &Source,
    options: &CsvOptions,
    schema: &CollectionSchema,
    selection: Selection,
    memory: &mut Memory,
    each: Each<'_>,
) -> Result<u64, Failure> {
    let expected = source.columns().is_none().then_some(schema);
    let Some((lines, names)) = Lines::open(source, options, expected, memory)? else {
        return Ok(0);
    };
    let notations = Vec::from_iter(names.iter().map(|it| options.notations.get(it)));
    let key_types = Vec::from_iter(names.iter().map(|it| options.key_types.get(it).copied()));
    let mut names: Vec<&str> = names.iter().map(String::as_str).collect();
    let targets = names::targets(source, &mut names, schema, str::is_empty).map_err(|problem| {
        let advice = if names.iter().any(|name| is_field(name, schema)) {
            ""
        } else {
            HEADER_ADVICE
        };
        wrong(source, lines.header_line, &format!("{problem}{advice}"))
    })?;
    let keys = names.iter().map(|name| format!("{}:", Value::from(*name)));
    let keys: Vec<String> = keys.collect();
    let index_columns = names.iter().take_while(|name| name.is_empty()).count();
    let skips_blank = expected.is_none() || targets.iter().any(|target| needs_value(*target));

    let wire = to_wire(schema, "");
    let mut rows = RowsOfFile::new(source, &wire, rows_max(schema), selection, each);
    let null = lines.null;
    let mut row = String::new();
    lines.each(skips_blank, &mut |line, cells| {
        if rows.skip() {
            return Ok(());
        }
        rows.line = line;
        row.clear();
        row.push('{');
        for (at, target) in targets.iter().enumerate() {
            let cell = cells.get(at).copied().unwrap_or_default();
            if *target == Target::Nothing {
                if names[at].is_empty() {
                    let checked = check_unnamed(cell.text.trim(), at, at < index_columns);
                    checked.map_err(|problem| wrong(source, line, &problem))?;
                }
                continue;
            }
            if row.len() > 1 {
                row.push(',');
            }
            row.push_str(&keys[at]);
            let data_type = match target {
                Target::Field(field) => Some(&field.data_type),
                _ => key_types[at].map(KeyType::data_type),
            };
            let notation = notations[at]
                .filter(|it| data_type.is_some_and(|of| it.suits(of)) && !null.is(cell));
            let standard = notation.and_then(|it| it.standard(cell.text));
            let cell = Cell {
                text: standard.as_deref().unwrap_or(cell.text),
                ..cell
            };
            let written = values::write(&mut row, (*target, key_types[at]), cell, null);
            written.map_err(|problem| rows.wrong_value(names[at], &problem))?;
        }
        row.push('}');
        rows.add(&row)
    })?;
    rows.finish()
}

/// See [`crate::survey()`].
pub(crate) fn survey(
    source: &Source,
    options: &CsvOptions,
    memory: &mut Memory,
    visit: Visit<'_>,
) -> Result<u64, Failure> {
    let Some((lines, names)) = Lines::open(source, options, None, memory)? else {
        return Ok(0);
    };
    let null = lines.null;
    let mut row = 0;
    lines.each(true, &mut |line, cells| {
        for (at, name) in names.iter().enumerate() {
            let cell = match cells.get(at) {
                None => crate::Cell::Omitted,
                Some(cell) if null.is(*cell) || source.field_for(name).is_none() => {
                    crate::Cell::Null
                }
                Some(cell) => crate::Cell::Untyped(cell.text),
            };
            visit(
                Position {
                    row,
                    line: Some(line),
                },
                name,
                cell,
            )?;
        }
        row += 1;
        Ok(())
    })?;
    Ok(row)
}

/// The line of a CSV file's header, if [`crate::survey()`] skips lines above it.
///
/// # Errors
/// The header can't be read.
pub fn header_below_title(
    source: &Source,
    options: &CsvOptions,
    memory: &mut Memory,
) -> Result<Option<u64>, Failure> {
    let lines = Lines::open(source, options, None, memory)?.map(|(lines, _)| lines);
    Ok(lines.filter(|it| it.has_title).map(|it| it.header_line))
}

/// A file whose header was read.
struct Lines<'a> {
    source: &'a Source,
    records: Records<Stream<'a>>,
    end: RowEnd,
    separator: u8,
    null: Null<'a>,
    header_line: u64,
    /// Whether lines above the header were skipped.
    has_title: bool,
    columns: usize,
}

/// Receives the values of a row, with the line in which it begins. Its last empty values may be missing.
type EachLine<'e> = &'e mut dyn FnMut(u64, &[Cell<'_>]) -> Result<(), Failure>;

impl<'a> Lines<'a> {
    /// Opens a CSV file, reads its header, and returns the column names too. `expected` has the
    /// fields that the header should name.
    fn open(
        source: &'a Source,
        options: &'a CsvOptions,
        expected: Option<&CollectionSchema>,
        memory: &'a mut Memory,
    ) -> Result<Option<(Self, Vec<String>)>, Failure> {
        let unreadable = |error: io::Error| place::failure(source.name(), &error);
        let (mut stream, end) = Stream::new(source, memory).map_err(unreadable)?;
        // A bulk import has no notes, so it could not say that it has skipped a title.
        let mut title = Title::default();
        if expected.is_none() {
            title = Title::find(stream.fill_buf().map_err(unreadable)?, options);
            stream.consume(title.bytes);
        }
        let separator = separator(&mut stream, options.separator, expected).map_err(unreadable)?;
        let key = &*options.null_key;
        let begin = stream.fill_buf().map_err(unreadable)?;
        let null = Null {
            key,
            quotes_make_text: has_bare_nulls(begin, separator, key).unwrap_or(false),
        };
        let mut records = Records::new(stream, separator);
        records.line += title.lines;
        let mut first = Record::default();
        if !records.read(&mut first).map_err(unreadable)? {
            return Ok(None);
        }
        let cells = first.cells().map_err(unreadable)?;
        let mut names: Vec<String> = cells
            .iter()
            .map(|cell| cell.text.trim().to_owned())
            .collect();
        if expected.is_none() {
            header::make_distinct(&mut names);
        }
        // If the header has spaces after its separators, so do the rows.
        records.skips_spaces = first.is_spaced;
        let lines = Self {
            source,
            records,
            end,
            separator,
            null,
            header_line: first.line,
            has_title: title.lines > 0,
            columns: names.len(),
        };
        Ok(Some((lines, names)))
    }

    /// Calls `each` for every row. With `skips_blank`, lines without any value are skipped.
    fn each(mut self, skips_blank: bool, each: EachLine<'_>) -> Result<(), Failure> {
        let unreadable = |error: io::Error| place::failure(self.source.name(), &error);
        let mut record = Record::default();
        let mut advice = match self.source.columns() {
            Some(_) => TITLE_ADVICE,
            None => HEADER_ADVICE,
        };
        let mut has_short_lines = false;
        while self.records.read(&mut record).map_err(unreadable)? {
            self.end.reached();
            let cells = record.cells().map_err(unreadable)?;
            // Spreadsheets save the empty rows between and below others as bare separators.
            let is_blank = |cell: &Cell| cell.text.trim().is_empty();
            if (skips_blank || cells.len() != self.columns) && cells.iter().all(is_blank) {
                continue;
            }
            if let Some(remedy) = self.check_width(&cells, record.is_ended || has_short_lines) {
                let problem = format!(
                    "it has {}, and the header names {}. {remedy}{advice}",
                    counted(cells.len() as u64, "value"),
                    counted(self.columns as u64, "column")
                );
                return Err(wrong(self.source, record.line, &problem));
            }
            has_short_lines |= cells.len() < self.columns;
            each(record.line, &cells)?;
            if record.line > TITLE_LINES_MAX {
                advice = "";
            }
        }
        Ok(())
    }

    /// Returns the remedy, if a line with these values is no row. `is_whole` says that nothing
    /// suggests that the file was cut off within the line.
    fn check_width(&self, cells: &[Cell<'_>], is_whole: bool) -> Option<String> {
        if cells.len() == self.columns {
            return None;
        }
        let separator = char::from(self.separator);
        if cells.len() > self.columns {
            return Some(format!("Put values that contain {separator:?} in quotes"));
        }
        let fill = format!("add a {separator:?} for each empty value at its end");
        // A bulk import has no notes, so it could not say that it has filled up a line.
        if self.source.columns().is_none() {
            return Some(format!("Put values with line breaks in quotes, and {fill}"));
        }
        if !is_whole {
            return Some(format!(
                "The file seems to be cut off. If it is not, {fill}"
            ));
        }
        let is_remark = |text: &str| {
            let has_separator = text.bytes().any(|it| USUAL_SEPARATORS.contains(&it));
            has_separator || (self.columns > 2 && text.trim().parse::<f64>().is_err())
        };
        matches!(cells, [only] if is_remark(only.text))
            .then(|| format!("If it is a remark, remove it. If it is a row, {fill}"))
    }
}

fn wrong(source: &Source, line: u64, problem: &str) -> Failure {
    Failure::invalid(format!("file {}, line {line}: {problem}", source.name()))
}

/// Whether this column requires a value, so that a blank line can't be a row.
fn needs_value(target: Target<'_>) -> bool {
    match target {
        Target::Field(field) => {
            field.is_primary || !(can_be_null(field) || field.data_type.is_text())
        }
        Target::Struct(parent, _) => !parent.nullable,
        Target::DynamicKey | Target::Nothing => false,
    }
}

/// Checks that an unnamed column can be dropped without loss: it is empty, or it is a leading row
/// index as pandas and R write it.
fn check_unnamed(text: &str, column: usize, is_first: bool) -> Result<(), String> {
    if text.is_empty() || (is_first && text.parse::<u64>().is_ok()) {
        Ok(())
    } else {
        Err(format!(
            "column {} has no name, but the value {}. Name it, or write the file without it: in pandas, index=False",
            column + 1,
            shown(text)
        ))
    }
}

fn is_field(name: &str, schema: &CollectionSchema) -> bool {
    let mut fields = schema.fields.iter();
    fields.any(|field| field.top_name().eq_ignore_ascii_case(name.trim()))
}

/// Determines the separator of a CSV text, and leaves the reader at the header.
fn separator(
    text: &mut impl BufRead,
    given: u8,
    expected: Option<&CollectionSchema>,
) -> io::Result<u8> {
    let begin = text.fill_buf()?;
    // A line such as `sep=;` tells Excel the separator.
    let named = match *begin {
        [
            b's' | b'S',
            b'e' | b'E',
            b'p' | b'P',
            b'=',
            named,
            b'\r' | b'\n',
            ..,
        ] => Some(named),
        _ => None,
    };
    let named = named.filter(|named| CsvOptions::is_separator(*named));
    let found = named.unwrap_or_else(|| match expected {
        Some(schema) => best_separator(begin, given, schema),
        None => header::likely_separator(begin, given),
    });
    if found != given && given != CsvOptions::default().separator {
        return Err(io::Error::other(format!(
            "the option sep is {:?}, but the file separates its values by {:?}",
            char::from(given),
            char::from(found)
        )));
    }
    if named.is_some() {
        text.consume("sep=;".len());
    }
    Ok(found)
}

/// Whether a file with this beginning writes nulls without quotes: its header is unquoted, or an
/// early row has an unquoted null. A program that quotes everything may quote nulls too.
fn has_bare_nulls(begin: &[u8], separator: u8, key: &str) -> io::Result<bool> {
    // The last line may be incomplete.
    let end = begin.iter().rposition(|byte| b"\r\n".contains(byte));
    let mut records = Records::new(&begin[..end.unwrap_or(0)], separator);
    let mut first = Record::default();
    let mut record = Record::default();
    records.read(&mut first)?;
    let header = first.cells()?;
    // An empty value needs quotes if it is alone on its line, and so does a null key that contains
    // these characters.
    if header.len() < 2 || key.contains(['"', char::from(separator)]) {
        return Ok(false);
    }
    let is_named = |name: &Cell| !name.text.is_empty();
    let mut is_bare = !header.iter().any(|name| is_named(name) && name.is_quoted);
    while !is_bare && records.read(&mut record)? {
        let cells = record.cells()?;
        let mut named = cells.iter().zip(&header).filter(|(_, name)| is_named(name));
        is_bare = cells.iter().any(|cell| cell.is_quoted)
            && named.any(|(cell, _)| cell.text == key && !cell.is_quoted);
    }
    Ok(is_bare)
}

/// The separator with which the header names the most fields. The given one wins a tie.
fn best_separator(begin: &[u8], given: u8, schema: &CollectionSchema) -> u8 {
    let fields_named = |separator: &u8| {
        let mut header = Record::default();
        let read = Records::new(begin, *separator).read(&mut header);
        let cells = read.and_then(|_| header.cells()).unwrap_or_default();
        let fields = cells.iter().filter(|cell| is_field(cell.text, schema));
        fields.count()
    };
    let all = USUAL_SEPARATORS.into_iter().chain([given]);
    all.max_by_key(fields_named).unwrap_or(given)
}
