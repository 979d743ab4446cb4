//! Rows and columns that are nested in JSON, as in the saved answers of other stores. Values keep their text,
//! so no number is rounded.

use std::{
    borrow::Cow,
    io::{BufReader, Read, Write},
};

use anyhow::{Context, ensure};
use holdfast_proto::json::read::{each_item, each_member};
use serde_json::{Value, value::RawValue};

use crate::Conversions;

/// The members of an object, or the elements of a list under their numbers. Any other value has none.
pub(crate) fn children(value: &str) -> Vec<(Cow<'_, str>, &str)> {
    let mut found = Vec::new();
    let read: Result<(), serde_json::Error> = if value.starts_with('[') {
        each_item(value, |number, item| {
            found.push((number.to_string().into(), item));
            Ok(())
        })
    } else {
        each_member(value, |key, member| {
            found.push((key, member));
            Ok(())
        })
    };
    read.map(|()| found).unwrap_or_default()
}

fn steps(path: &str) -> Vec<&str> {
    path.split('.').filter(|step| !step.is_empty()).collect()
}

fn value_at<'v>(value: &'v str, path: &str) -> Option<&'v str> {
    steps(path).into_iter().try_fold(value, |value, step| {
        Some(children(value).into_iter().find(|(key, _)| key == step)?.1)
    })
}

fn member(key: &str, value: &str) -> String {
    format!("{}:{value}", Value::from(key))
}

/// Writes a row on each line. One JSON value of the input is in memory at a time.
pub(crate) fn write_rows(
    from: impl Read,
    to: &mut impl Write,
    wanted: &Conversions,
) -> anyhow::Result<()> {
    let paths = Vec::from_iter(wanted.columns.iter().map(|(_, path)| steps(path)));
    let paths = Vec::from_iter(paths.iter().map(Vec::as_slice));
    let mut is_found = vec![false; paths.len()];
    for document in
        serde_json::Deserializer::from_reader(BufReader::new(from)).into_iter::<Box<RawValue>>()
    {
        let document = document?;
        let rows = match &wanted.rows {
            Some(path) => value_at(document.get(), path)
                .context("there is nothing at this path")
                .and_then(rows_in)
                .with_context(|| format!("--rows {path}"))?,
            None if document.get().starts_with('[') => rows_in(document.get())?,
            None => vec![document.get().into()],
        };
        for row in rows {
            ensure!(
                row.starts_with('{'),
                "a row must be an object: correct --rows"
            );
            let mut members = without(&row, &paths);
            for ((name, path), is_found) in wanted.columns.iter().zip(&mut is_found) {
                ensure!(
                    members.iter().all(|it| !it.starts_with(&member(name, ""))),
                    "--column: there is a column {name:?} already, so choose another name"
                );
                if let Some(value) = value_at(&row, path) {
                    members.push(member(name, value));
                    *is_found = true;
                }
            }
            // A line break in JSON is never within a string.
            writeln!(to, "{{{}}}", members.join(",").replace(['\n', '\r'], " "))?;
        }
    }
    for ((_, path), is_found) in wanted.columns.iter().zip(is_found) {
        ensure!(is_found, "--column: no row has a value at {path}");
    }
    Ok(())
}

/// The rows in a list, in an object that keeps them by their keys, or in an object with a list for each column.
fn rows_in(value: &str) -> anyhow::Result<Vec<Cow<'_, str>>> {
    ensure!(
        value.starts_with(['[', '{']),
        "it is neither a list nor an object"
    );
    let parts = children(value);
    if value.starts_with('[') {
        return Ok(parts.into_iter().map(|(_, row)| row.into()).collect());
    }
    if parts.iter().all(|(_, part)| part.starts_with('{')) {
        return Ok(parts
            .iter()
            .map(|(key, row)| {
                let mut members = without(row, &[]);
                let key = Value::from(&**key).to_string();
                if value_at(row, "id") != Some(&key) {
                    members.insert(0, member("_key", &key));
                }
                format!("{{{}}}", members.join(",")).into()
            })
            .collect());
    }
    // Chroma lists the names of its columns under `included`.
    let lists = parts
        .iter()
        .filter(|(name, part)| part.starts_with('[') && name != "included");
    let columns = Vec::from_iter(lists.map(|(name, list)| (name, children(list))));
    let (first, values) = columns.first().context("it has neither rows nor columns")?;
    for (name, others) in &columns {
        ensure!(
            others.len() == values.len(),
            "the column {name:?} has {} values, and {first:?} has {}",
            others.len(),
            values.len()
        );
    }
    let row = |number: usize| {
        let members = Vec::from_iter(
            columns
                .iter()
                .map(|(name, values)| member(name, values[number].1)),
        );
        format!("{{{}}}", members.join(",")).into()
    };
    Ok((0..values.len()).map(row).collect())
}

/// The members or elements of a value as JSON, without those at these paths and without what that leaves empty.
fn without(value: &str, paths: &[&[&str]]) -> Vec<String> {
    let mut kept = Vec::new();
    for (key, child) in children(value) {
        let below: Vec<&[&str]> = paths
            .iter()
            .filter(|path| path.first() == Some(&&*key))
            .map(|path| &path[1..])
            .collect();
        if below.iter().any(|path| path.is_empty()) {
            continue;
        }
        let text = if below.is_empty() || !child.starts_with(['[', '{']) {
            child.to_owned()
        } else {
            match without(child, &below).join(",") {
                rest if rest.is_empty() => continue,
                rest if child.starts_with('[') => format!("[{rest}]"),
                rest => format!("{{{rest}}}"),
            }
        };
        kept.push(if value.starts_with('[') {
            text
        } else {
            member(&key, &text)
        });
    }
    kept
}
