//! Versions of the rules by which analyzers work, and how the definition of a field keeps its own.
//!
//! Terms are stored, so a field keeps the rules of its creation. Its stored definition is the
//! client's within `{"analyzer_version":2,"definition":…}`. A release that knows no versions treats
//! that as an invalid definition: it refuses to analyze the field's texts, and does not write other
//! terms.

use holdfast_types::FieldSchema;
use serde_json::Value;

use crate::{
    FieldAnalyzer,
    field::{ONE, SEVERAL},
    params::InvalidAnalyzer,
};

/// What a stored definition begins with, unless it has the first version.
const OPENING: &str = r#"{"analyzer_version":"#;
/// What precedes the client's text, if the client sent one.
const DEFINITION: &str = r#","definition":"#;

/// The rules by which a definition turns texts into terms. `docs/analyzers.md` lists the differences.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// That of fields whose stored definition names none.
    One = 1,
    /// Positions count words, synonyms are alternatives, and combining marks belong to their word.
    Two = 2,
}

impl Version {
    /// That of new fields.
    pub const NEWEST: Self = Self::Two;

    /// The version with this number, if this release knows it.
    #[must_use]
    pub fn from_number(number: u64) -> Option<Self> {
        [Self::One, Self::Two]
            .into_iter()
            .find(|version| *version as u64 == number)
    }
}

/// How a definition is read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    pub(crate) version: Version,
    /// Whether the limits on the cost of words and expressions apply. A stored definition without a version was
    /// accepted without them, and has to stay valid.
    pub(crate) limits_cost: bool,
}

impl Rules {
    pub(crate) fn is_first(self) -> bool {
        self.version == Version::One
    }
}

/// The stored form of a new definition.
pub(crate) fn wrap(sent: Option<&str>) -> String {
    wrap_as(Version::NEWEST, sent)
}

pub(crate) fn wrap_as(version: Version, sent: Option<&str>) -> String {
    let number = version as u64;
    match sent {
        Some(sent) => format!("{OPENING}{number}{DEFINITION}{sent}}}"),
        None => format!("{OPENING}{number}}}"),
    }
}

/// The number and the client's text in a result of [`wrap`].
fn split(stored: &str) -> Option<(u64, Option<&str>)> {
    let inside = stored.strip_prefix(OPENING)?.strip_suffix('}')?;
    let (number, sent) = match inside.split_once(DEFINITION) {
        Some((number, sent)) => (number, Some(sent)),
        None => (inside, None),
    };
    Some((number.parse().ok()?, sent))
}

/// The client's text in the stored definition at `path`, and how to read it.
pub(crate) fn read<'a>(stored: &'a str, path: &str) -> Result<(&'a str, Rules), InvalidAnalyzer> {
    let Some((number, sent)) = split(stored) else {
        let first = Rules {
            version: Version::One,
            limits_cost: false,
        };
        return Ok((stored, first));
    };
    let version = Version::from_number(number).ok_or_else(|| {
        let problem = format!("has version {number}, which needs a later release of Holdfast");
        InvalidAnalyzer::new(path, problem)
    })?;
    let rules = Rules {
        version,
        limits_cost: true,
    };
    Ok((sent.unwrap_or_default(), rules))
}

fn is_definition(key: &str) -> bool {
    key == ONE || key == SEVERAL
}

/// Gives the analyzers of a new field the newest version, unless their definition names another.
pub fn assign(field: &mut FieldSchema) {
    assign_as(Version::NEWEST, field);
}

/// Leaves the analyzers of a new field in the form that releases without versions read, which has the first one.
/// Returns that, or the later version that the definition names: then the field can't be stored in this form.
///
/// # Errors
/// The definition is not valid, or exceeds a limit of new definitions.
pub fn assign_first(field: &mut FieldSchema) -> Result<Version, InvalidAnalyzer> {
    let mut checked = field.clone();
    assign_as(Version::One, &mut checked);
    let version = FieldAnalyzer::of(&checked)?.for_name(None).version();
    let params = field.type_params.iter_mut();
    for (_, definition) in params.filter(|(key, _)| is_definition(key)) {
        // Those releases refuse the key.
        if let Ok(Value::Object(mut entries)) = serde_json::from_str(definition)
            && entries.shift_remove("version").is_some()
        {
            *definition = Value::Object(entries).to_string();
        }
    }
    Ok(version)
}

fn assign_as(version: Version, field: &mut FieldSchema) {
    if !field.enables_analyzer() {
        return;
    }
    let params = &mut field.type_params;
    match params.iter_mut().find(|(key, _)| is_definition(key)) {
        Some((_, definition)) => *definition = wrap_as(version, Some(definition)),
        None => params.push((ONE.to_owned(), wrap_as(version, None))),
    }
}

/// Undoes [`assign`]: leaves the type parameters as the client sent them.
pub fn hide(field: &mut FieldSchema) {
    if !field.enables_analyzer() {
        return;
    }
    field.type_params.retain_mut(|(key, value)| {
        match split(value).filter(|_| is_definition(key)) {
            None => {}
            Some((_, None)) => return false,
            Some((_, Some(sent))) => *value = sent.to_owned(),
        }
        true
    });
}

#[cfg(test)]
mod tests;
