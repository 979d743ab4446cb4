//! Rows as lines of text with separators. The first line names the fields.
//!
//! | module    | what it knows                         |
//! |-----------|---------------------------------------|
//! | `records` | where lines and values end            |
//! | `values`  | what the text of a value stands for   |
//! | `literal` | lists and objects that are not JSON   |

pub(crate) mod literal;
mod records;
#[cfg(test)]
mod tests;
mod values;

use std::io::{self, BufRead};

use holdfast_proto::schema::to_wire;
use holdfast_types::{CollectionSchema, Failure};
use serde_json::Value;

use crate::{
    Selection,
    json::RowsOfFile,
    memory::Memory,
    names::{self, Target, can_be_null, shown},
    pieces::{Each, rows_max},
    place,
    source::Source,
    stream::Stream,
};
use records::{Cell, Record, Records};
use values::Null;

/// The separators that are found without an option.
const USUAL_SEPARATORS: [u8; 4] = *b",;\t|";

/// How CSV files are written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CsvOptions {
    /// What separates the values. With the default, a file may have another usual one.
    pub separator: u8,
    /// The text that stands for null.
    pub null_key: String,
}

impl Default for CsvOptions {
    fn default() -> Self {
        Self {
            separator: b',',
            null_key: String::new(),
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
    let unreadable = |error: io::Error| place::failure(source.name(), &error);
    let wrong = |line: u64, problem: String| {
        Failure::invalid(format!("file {}, line {line}: {problem}", source.name()))
    };
    let (mut stream, end) = Stream::new(source, memory).map_err(unreadable)?;
    let separator = separator(&mut stream, options.separator, schema).map_err(unreadable)?;
    let key = &*options.null_key;
    let begin = stream.fill_buf().map_err(unreadable)?;
    let null = Null {
        key,
        quotes_make_text: has_bare_nulls(begin, separator, key).unwrap_or(false),
    };
    let mut records = Records::new(stream, separator);
    let mut first = Record::default();
    if !records.read(&mut first).map_err(unreadable)? {
        return Ok(0);
    }
    let header = first.cells().map_err(unreadable)?;
    let names: Vec<&str> = header.iter().map(|cell| cell.text.trim()).collect();
    let targets = names::targets(&names, schema, str::is_empty).map_err(|problem| {
        let advice = match names.iter().any(|name| is_field(name, schema)) {
            true => "",
            false => ". Its first line must name the fields, with no title above it, and the option sep names what separates them",
        };
        wrong(first.line, format!("{problem}{advice}"))
    })?;
    // A file whose names have spaces after the separators has them before its values too.
    records.skips_spaces = first.is_spaced;
    let keys = names.iter().map(|name| format!("{}:", Value::from(*name)));
    let keys: Vec<String> = keys.collect();
    let index_columns = names.iter().take_while(|name| name.is_empty()).count();
    let needs_value = targets.iter().any(|target| needs_value(*target));

    let wire = to_wire(schema, "");
    let mut rows = RowsOfFile::new(source, &wire, rows_max(schema), selection, each);
    let (mut record, mut row) = (Record::default(), String::new());
    while records.read(&mut record).map_err(unreadable)? {
        end.reached();
        let cells = record.cells().map_err(unreadable)?;
        // Spreadsheets save the empty rows between and below others as bare separators.
        let is_blank = |cell: &Cell| cell.text.trim().is_empty();
        if (needs_value || cells.len() != names.len()) && cells.iter().all(is_blank) {
            continue;
        }
        if cells.len() != names.len() {
            let problem = format!(
                "it has {} values, and the header names {} columns. Put values that contain {:?} in quotes",
                cells.len(),
                names.len(),
                char::from(separator)
            );
            return Err(wrong(record.line, problem));
        }
        if rows.skip() {
            continue;
        }
        rows.line = record.line;
        row.clear();
        row.push('{');
        for (at, (cell, target)) in cells.iter().zip(&targets).enumerate() {
            if *target == Target::Nothing {
                let checked = check_unnamed(cell.text.trim(), at, at < index_columns);
                checked.map_err(|problem| wrong(record.line, problem))?;
                continue;
            }
            if row.len() > 1 {
                row.push(',');
            }
            row.push_str(&keys[at]);
            let written = values::write(&mut row, *target, *cell, null);
            written.map_err(|problem| rows.wrong_value(names[at], &problem))?;
        }
        row.push('}');
        rows.add(&row)?;
    }
    rows.finish()
}

/// Whether a line without any value can't be a row, because of this column.
fn needs_value(target: Target<'_>) -> bool {
    match target {
        Target::Field(field) => {
            field.is_primary || !(can_be_null(field) || field.data_type.is_text())
        }
        Target::Struct(parent, _) => !parent.nullable,
        Target::DynamicKey | Target::Nothing => false,
    }
}

/// A column without a name is left out if nothing is lost by that: it is empty, or it comes first
/// and numbers the rows, as pandas and R write it.
fn check_unnamed(text: &str, column: usize, is_first: bool) -> Result<(), String> {
    match text.is_empty() || (is_first && text.parse::<u64>().is_ok()) {
        true => Ok(()),
        false => Err(format!(
            "column {} has no name, but the value {}. Name it, or write the file without it: in pandas, index=False",
            column + 1,
            shown(text)
        )),
    }
}

fn is_field(name: &str, schema: &CollectionSchema) -> bool {
    let mut fields = schema.fields.iter();
    fields.any(|field| field.top_name().eq_ignore_ascii_case(name.trim()))
}

/// The separator of a text. Leaves the text positioned at its header.
fn separator(text: &mut impl BufRead, given: u8, schema: &CollectionSchema) -> io::Result<u8> {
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
    let found = named.unwrap_or_else(|| best_separator(begin, given, schema));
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

/// Whether a file that begins like this writes null without quotes: its header has none, or one of
/// its first rows shows it. A program that puts quotes around everything may do so for null too.
fn has_bare_nulls(begin: &[u8], separator: u8, key: &str) -> io::Result<bool> {
    // The last line may be incomplete.
    let end = begin.iter().rposition(|byte| b"\r\n".contains(byte));
    let mut records = Records::new(&begin[..end.unwrap_or(0)], separator);
    let (mut first, mut record) = (Record::default(), Record::default());
    records.read(&mut first)?;
    let header = first.cells()?;
    // Alone in a line an empty value needs quotes, and so does a key with these characters.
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
