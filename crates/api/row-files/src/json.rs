//! Rows as JSON objects: in a list, one on each line, or as the features of GeoJSON.

mod extended;
mod features;
mod lines;
pub(crate) mod members;

use std::{
    cell::Cell,
    fmt,
    io::{self, BufRead, BufReader},
};

use holdfast_proto::{
    json::{
        read::each_member,
        rows::{JsonRows, RowForm},
    },
    milvus::schema,
    schema::to_wire,
};
use holdfast_types::{CollectionSchema, Failure};
use serde::{
    Deserializer,
    de::{DeserializeSeed, Error, MapAccess, SeqAccess, Visitor},
};
use serde_json::value::RawValue;

use crate::{
    Selection,
    memory::Memory,
    names::shown,
    pieces::{Each, Form, PIECE_BYTES, Piece, rows_max},
    place,
    source::Source,
    stream::Stream,
    text::{Converted, Text},
};

/// Ends the message for an object at the top of a `.json` file that is not a row.
const LAYOUTS: &str = "The file must have a list of rows, an object with that list under \"rows\", or a row on each line: in pandas, to_json(orient=\"records\")";

/// Reads the rows of a file: see [`crate::read`].
pub(crate) fn read(
    source: &Source,
    form: Form,
    schema: &CollectionSchema,
    selection: Selection,
    memory: &mut Memory,
    each: Each<'_>,
) -> Result<u64, Failure> {
    let wire = to_wire(schema, "");
    let mut rows = RowsOfFile::new(source, &wire, rows_max(schema), selection, each);
    each_row(source, form, memory, &mut |row: Row<'_>| {
        rows.line = row.line;
        // With a column map, a survey has already established that the object is a row.
        if !row.is_doubtful || source.columns().is_some() {
            return rows.add(&members::for_fields(source, schema, row.text));
        }
        let added = if names_a_field(row.text, schema) {
            rows.add(row.text)
        } else {
            Err(rows.wrong(0, "it names no field of the collection"))
        };
        added.map_err(|failure| {
            Failure::new(failure.code, format!("{}. {LAYOUTS}", failure.message))
        })
    })?;
    rows.finish()
}

/// A row as a file has it.
#[derive(Clone, Copy)]
pub(crate) struct Row<'r> {
    pub(crate) text: &'r str,
    /// The line on which the row begins, from 1.
    pub(crate) line: u64,
    /// Whether this is the top-level object of a `.json` file, which may not be a row at all.
    pub(crate) is_doubtful: bool,
}

/// Calls `each` with the rows of a file, whatever its layout.
pub(crate) fn each_row(
    source: &Source,
    form: Form,
    memory: &mut Memory,
    each: &mut dyn FnMut(Row<'_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let name = source.name();
    let failure = |error| place::failure(name, &error);
    let (mut stream, end) = Stream::new(source, memory).map_err(failure)?;
    let begin = stream.fill_buf().map_err(failure)?;
    let has_features =
        form == Form::Json && (name.ends_with(".geojson") || features::is_collection(begin));
    let has_lines = !has_features && has_lines(begin, form);
    let mut refused = None;
    let ends = Cell::new(0);
    let text = BufReader::new(Converted::new(stream, nan_as_null()));
    let mut reader = serde_json::Deserializer::from_reader(lines::Counted { text, ends: &ends });
    let mut is_doubtful = has_lines && form == Form::Json;
    let mut add = |row: &RawValue| {
        end.reached();
        let line = lines::first_of(row.get(), &ends);
        let feature = has_features.then(|| features::row_of(row.get()));
        let feature = feature.transpose().map_err(|error| {
            Failure::invalid(format!(
                "file {name}, line {line}: it is not a GeoJSON feature: {error}"
            ))
        })?;
        each(Row {
            text: feature.as_deref().unwrap_or(row.get()),
            line,
            is_doubtful: std::mem::take(&mut is_doubtful),
        })
    };
    let done = if has_lines {
        let mut rows = reader.into_iter::<Box<RawValue>>();
        rows.try_for_each(|row| keep(&mut refused, add(&row?)))
    } else {
        let list = List {
            add: &mut add,
            refused: &mut refused,
        };
        let done = if has_features {
            features::read(&mut reader, list)
        } else {
            reader.deserialize_any(list)
        };
        done.and_then(|()| reader.end())
    };
    refused.map_or_else(|| done.map_err(|error| unreadable(name, &error)), Err)
}

/// Whether a text that begins like this is a sequence of rows rather than a list of them. Programs
/// write both under either extension.
fn has_lines(begin: &[u8], form: Form) -> bool {
    fn after<'t>(text: &'t [u8], word: &str) -> Option<&'t [u8]> {
        text.trim_ascii_start().strip_prefix(word.as_bytes())
    }
    match (form, after(begin, "{")) {
        (Form::Json, Some(members)) => {
            let value = after(members, "\"rows\"").and_then(|rest| after(rest, ":"));
            value.and_then(|value| after(value, "[")).is_none()
        }
        (Form::Json, None) => false,
        _ => after(begin, "[").is_none(),
    }
}

fn names_a_field(row: &str, schema: &CollectionSchema) -> bool {
    let mut is_named = false;
    let read = each_member::<serde_json::Error>(row, |key, _| {
        is_named |= schema.field(&key).is_some();
        Ok(())
    });
    read.is_ok() && is_named
}

/// The text of a JSON file as the readers see it: decompressed, in UTF-8, and with `null` for `NaN`.
///
/// # Errors
/// The file can't be read, or is no text.
pub fn json_text(source: &Source) -> io::Result<impl io::Read + use<>> {
    let text = BufReader::new(Text::open(source)?.reader);
    Ok(Converted::new(text, nan_as_null()))
}

/// Writes `null` for each `NaN` outside of strings. Python writes missing values of a data frame
/// that way, although it is not JSON.
fn nan_as_null() -> impl FnMut(&[u8], &mut Vec<u8>) -> io::Result<()> {
    #[derive(Clone, Copy)]
    enum After {
        Other,
        Text,
        Backslash,
        N,
        Na,
    }
    let mut after = After::Other;
    move |piece: &[u8], out: &mut Vec<u8>| {
        for &byte in piece {
            let written;
            (after, written) = match (after, byte) {
                (After::Other, b'"') | (After::Backslash, _) => (After::Text, byte),
                (After::Other, b'N') => (After::N, b'n'),
                (After::Other, _) | (After::Text, b'"') => (After::Other, byte),
                (After::Text, b'\\') => (After::Backslash, byte),
                (After::Text, _) => (After::Text, byte),
                (After::N, b'a') => (After::Na, b'u'),
                (After::Na, b'N') => {
                    out.push(b'l');
                    (After::Other, b'l')
                }
                // Any other word stays invalid.
                (After::N | After::Na, _) => (After::Other, b'N'),
            };
            out.push(written);
        }
        Ok(())
    }
}

fn unreadable(name: &str, error: &serde_json::Error) -> Failure {
    let advice = match error.io_error_kind() {
        Some(kind) => return place::failure(name, &io::Error::new(kind, error.to_string())),
        None if error.is_eof() => ". Its end is missing",
        None if error.is_syntax() => {
            ". JSON is UTF-8, and has no comments, single quotes, None, Infinity or commas before a closing bracket"
        }
        None => "",
    };
    Failure::invalid(format!(
        "file {name}: it is not the JSON of rows: {error}{advice}"
    ))
}

/// Validates a JSON list or object that a file stores as text.
///
/// # Errors
/// Returns the problem, to be appended to an error message.
pub(crate) fn checked(text: &str) -> Result<&str, String> {
    match serde_json::from_str::<&RawValue>(text) {
        Ok(value) => Ok(value.get()),
        Err(error) => Err(format!(
            "{} is not JSON ({error}). Lists and objects have commas and double quotes, like [0.5, 1.5] or [\"a\"]: write them with json.dumps, those of NumPy after tolist()",
            shown(text)
        )),
    }
}

/// Formats a row's problem for the end of an error message. A problem with a single field begins
/// with a dot and the field's name.
pub(crate) fn of_field(mut problem: String) -> String {
    // The JSON reader adds a position within the value, which would pass for one in the file.
    let is_position = |end: &str| {
        end.split(" column ")
            .all(|number| number.parse::<u64>().is_ok())
    };
    if let Some((cause, end)) = problem.rsplit_once(" at line ")
        && is_position(end)
    {
        problem.truncate(cause.len());
    }
    match problem.strip_prefix('.') {
        Some(of_field) => format!("field {of_field}"),
        None => problem,
    }
}

/// The rows of a file, as pieces.
pub(crate) struct RowsOfFile<'a> {
    name: &'a str,
    schema: &'a schema::CollectionSchema,
    selection: Selection,
    /// The number of the next row.
    next: u64,
    /// The line in which the next row begins.
    pub(crate) line: u64,
    piece: JsonRows<'a>,
    /// The line of each row of the piece.
    lines: Vec<u64>,
    /// Maximum rows of a piece.
    rows_max: usize,
    each: Each<'a>,
}

impl<'a> RowsOfFile<'a> {
    pub(crate) fn new(
        source: &'a Source,
        schema: &'a schema::CollectionSchema,
        rows_max: usize,
        selection: Selection,
        each: Each<'a>,
    ) -> Self {
        Self {
            name: source.name(),
            schema,
            selection: selection.for_file(None),
            next: 0,
            line: 1,
            piece: JsonRows::new(schema, RowForm::File),
            lines: Vec::new(),
            rows_max,
            each,
        }
    }

    /// Skips the next row if it is not selected, and returns whether it was skipped.
    pub(crate) fn skip(&mut self) -> bool {
        let is_skipped = self.next < self.selection.next_rows(self.next).start;
        self.next += u64::from(is_skipped);
        is_skipped
    }

    /// Adds the next row.
    pub(crate) fn add(&mut self, row: &str) -> Result<(), Failure> {
        let number = self.next;
        self.next += 1;
        let selected = self.selection.next_rows(number);
        if number < selected.start {
            return Ok(());
        }
        let added = self.piece.add(self.lines.len(), row);
        self.lines.push(self.line);
        added.map_err(|problem| self.wrong_in_piece(&of_field(problem)))?;
        if self.piece.bytes() >= PIECE_BYTES
            || self.lines.len() == self.rows_max
            || self.next == selected.end
        {
            self.end_piece()?;
        }
        Ok(())
    }

    /// The failure of a value of the next row.
    pub(crate) fn wrong_value(&self, field: &str, problem: &str) -> Failure {
        self.wrong(self.next, &format!("field {field}: {problem}"))
    }

    fn wrong(&self, row: u64, problem: &str) -> Failure {
        self.wrong_at(self.line, row, problem)
    }

    /// Builds the failure for the last row of the piece. The problem may name an earlier row,
    /// because a missing field is noticed only when a later row has it, or at the end.
    fn wrong_in_piece(&self, problem: &str) -> Failure {
        let earlier = problem
            .strip_suffix(" leaves it out, and others have it")
            .and_then(|start| {
                let (field, at) = start.rsplit_once(": row ")?;
                let at = at
                    .parse::<usize>()
                    .ok()
                    .filter(|at| *at < self.lines.len())?;
                Some((
                    at,
                    format!("{field}: it is required, and the row leaves it out"),
                ))
            });
        let (at, problem) = earlier.unwrap_or_else(|| (self.lines.len() - 1, problem.to_owned()));
        self.wrong_at(
            self.lines[at],
            self.next - (self.lines.len() - at) as u64,
            &problem,
        )
    }

    fn wrong_at(&self, line: u64, row: u64, problem: &str) -> Failure {
        Failure::invalid(format!(
            "file {}, line {line}, row {row}: {problem}",
            self.name
        ))
    }

    /// Returns how many rows the file has.
    pub(crate) fn finish(mut self) -> Result<u64, Failure> {
        if !self.lines.is_empty() {
            self.end_piece()?;
        }
        Ok(self.next)
    }

    fn end_piece(&mut self) -> Result<(), Failure> {
        let rows = self.lines.len();
        let piece = JsonRows::new(self.schema, RowForm::File);
        let piece = std::mem::replace(&mut self.piece, piece);
        let first = self.next - rows as u64;
        let columns = piece
            .finish(rows)
            .map_err(|problem| self.wrong_in_piece(&format!("field {problem}")))?;
        (self.each)(Piece {
            first,
            rows: u32::try_from(rows).expect("a piece has few rows"),
            columns,
            lines: std::mem::take(&mut self.lines),
        })
    }
}

/// Deserializes a list of rows, or an object that contains such a list.
struct List<'l> {
    add: &'l mut dyn FnMut(&RawValue) -> Result<(), Failure>,
    refused: &'l mut Option<Failure>,
}

impl<'de> Visitor<'de> for List<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of rows, or an object with that list under \"rows\"")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        while let Some(row) = list.next_element::<Box<RawValue>>()? {
            keep(self.refused, (self.add)(&row))?;
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<(), A::Error> {
        let Self { add, refused } = self;
        let mut is_found = false;
        while let Some(key) = object.next_key::<String>()? {
            if key != "rows" || std::mem::replace(&mut is_found, true) {
                return Err(A::Error::custom(
                    "expected an object with one member, \"rows\"",
                ));
            }
            object.next_value_seed(List {
                add: &mut *add,
                refused: &mut *refused,
            })?;
        }
        if is_found {
            Ok(())
        } else {
            Err(A::Error::missing_field("rows"))
        }
    }
}

impl<'de> DeserializeSeed<'de> for List<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, reader: D) -> Result<(), D::Error> {
        reader.deserialize_seq(self)
    }
}

/// Keeps a failure alongside the error that aborts the read, which carries only a message.
fn keep<E: Error>(refused: &mut Option<Failure>, done: Result<(), Failure>) -> Result<(), E> {
    done.map_err(|failure| {
        *refused = Some(failure);
        E::custom("refused")
    })
}

#[cfg(test)]
mod tests {
    use crate::testing::{check_refused, read_all, rows_of};

    const ROWS: &str = r#"{"id": 1, "vector": [0.5, 2], "text": "a"}, {"id": 2, "vector": [1, 2]}"#;

    #[test]
    fn rows_stand_in_a_list_or_on_lines() {
        let expect = read_all("rows.json", format!("[{ROWS}]").as_bytes());
        assert_eq!(rows_of(&expect), [(0, 2)]);
        let named = format!("{{\"rows\": [{ROWS}]}}");
        assert_eq!(read_all("named.json", named.as_bytes()), expect);
        let lines = ROWS.replace("}, {", "}\n{") + "\n";
        assert_eq!(read_all("lines.jsonl", lines.as_bytes()), expect);
        assert_eq!(read_all("lines.json", lines.as_bytes()), expect);
        let marked = format!("\u{feff} [{ROWS}]");
        assert_eq!(read_all("list.jsonl", marked.as_bytes()), expect);
    }

    #[test]
    fn nan_is_null_and_text_stays_text() {
        let gap = r#"[{"id": 1, "text": "\"NaN\\", "flag": NaN}]"#;
        let null = r#"[{"id": 1, "text": "\"\u004eaN\\", "flag": null}]"#;
        let expect = read_all("a.json", null.as_bytes());
        assert_eq!(read_all("a.json", gap.as_bytes()), expect);
        for wrong in ["None", "Null", "Nall", "Infinity"] {
            let rows = gap.replace("NaN}", &format!("{wrong}}}"));
            check_refused("a.json", rows.as_bytes(), "no comments");
        }
    }

    #[test]
    fn damage_is_reported_with_its_place() {
        check_refused(
            "a.json",
            b"[{\"id\": 1}, {\"id\": \"x\"}]",
            "file a.json, line 1, row 1: field id: ",
        );
        check_refused("a.json", b"[{\"id\": 1}, {\"id\"", "file a.json: ");
        check_refused("a.json", b"{\"columns\": []}", "\"rows\"");
        check_refused("a.json", br#"{"id": {"0": 1}}"#, "orient=");
        check_refused("a.json", br#"[{"id": 4.00638E+12}]"#, "all its digits");
        check_refused("a.json", b"7", "a list of rows");
        check_refused("a.json", b"[1]", "row 0: ");
        check_refused(
            "a.json",
            b"[{\"id\": 1, \"vector\": [1, 2, 3]}]",
            "field vector: the vector has 3",
        );
        check_refused("a.jsonl", b"{\"id\": 1}\n{\"id\"", "file a.jsonl: ");
        let endless = [b"[{\"text\": \"".as_slice(), &vec![b'x'; 70 << 20]].concat();
        check_refused("a.json", &endless, "a row has more than");
    }
}
