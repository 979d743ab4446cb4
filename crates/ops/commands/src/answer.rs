//! The output of a command, for people and for programs.

use anyhow::Context;
use holdfast_admin::text::Table;
use holdfast_runtime::escape;
use serde_json::{Value, json};

/// The output of a command, as text and as JSON.
pub struct Answer {
    /// For `--json`.
    pub json: Value,
    /// For people.
    pub text: String,
}

impl Answer {
    /// A listing of objects. Its table has a column for each of the `keys`, or else says `none`.
    pub(crate) fn listing(rows: Vec<Value>, keys: &[&str], none: &str) -> Self {
        let heading = Vec::from_iter(keys.iter().map(|it| it.replace('_', " ").to_uppercase()));
        let mut table = Table::new(&Vec::from_iter(heading.iter().map(String::as_str)));
        for row in &rows {
            table.row(keys.iter().map(|key| match &row[key] {
                Value::Array(items) => Vec::from_iter(items.iter().map(cell)).join(", "),
                value => cell(value),
            }));
        }
        let mut text = String::new();
        table.print(&mut text, none);
        let json = rows.into();
        Self { json, text }
    }

    /// Says that something was done, such as `created` to the `database` of this name.
    pub(crate) fn done(verb: &str, kind: &str, name: &str) -> Self {
        let (first, rest) = verb.split_at(1);
        Self {
            json: json!({ verb: name }),
            text: format!("{}{rest} the {kind} {name}.\n", first.to_uppercase()),
        }
    }

    /// The JSON or the text.
    #[must_use]
    pub fn shown(self, json: bool) -> String {
        if json {
            format!("{:#}\n", self.json)
        } else {
            self.text
        }
    }
}

/// Formats a JSON value for a table cell.
#[must_use]
pub fn cell(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Writes to standard output, without terminal control characters. A reader that has closed the
/// pipe is not an error.
pub fn print(text: &str) -> anyhow::Result<()> {
    let text = escape::lines(text, "\n");
    match std::io::Write::write_all(&mut std::io::stdout(), text.as_bytes()) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            Err(error).context("standard output")
        }
        _ => Ok(()),
    }
}
