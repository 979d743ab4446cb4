//! Versions of the analysis rules, and how a field's stored definition records its version.
//!
//! Terms are stored, so a field keeps the rules with which it was created. The client's definition
//! is stored wrapped in `{"analyzer_version":2,"definition":…}`. A release that knows no versions
//! finds that invalid, and refuses to analyze the field's texts rather than write different terms.
//! The contents of the [files](crate::files) that a definition names are stored with it.

use holdfast_types::FieldSchema;
use serde_json::Value;

use crate::{
    FieldAnalyzer,
    field::{ONE, SEVERAL},
    files::Contents,
    params::InvalidAnalyzer,
};

/// What a stored definition begins with, unless it has the first version.
const OPENING: &str = r#"{"analyzer_version":"#;
/// What precedes the names and contents of files, if there are any.
const FILES: &str = r#","files":"#;
/// What precedes the client's text, if the client sent one.
const DEFINITION: &str = r#","definition":"#;

/// The rules by which a definition turns texts into terms. `docs/reference/analyzers.md` lists the differences.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// The original rules, for fields whose stored definition names no version.
    One = 1,
    /// Positions count words, synonyms are alternatives, and combining marks belong to their word.
    Two = 2,
}

impl Version {
    /// The version that new fields get.
    pub const NEWEST: Self = Self::Two;

    /// The version with this number, if this release knows it.
    #[must_use]
    pub fn from_number(number: u64) -> Option<Self> {
        [Self::One, Self::Two]
            .into_iter()
            .find(|version| *version as u64 == number)
    }
}

/// The version and limits with which a definition is parsed.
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
pub(crate) fn wrap(sent: Option<&str>, files: &Contents) -> String {
    wrap_as(Version::NEWEST, sent, files)
}

pub(crate) fn wrap_as(version: Version, sent: Option<&str>, files: &Contents) -> String {
    let number = version as u64;
    // Lists have no keys, so `DEFINITION` does not occur in them.
    let pairs = files
        .iter()
        .map(|(name, content)| vec![name.as_str(), content.as_str()]);
    let files = if files.is_empty() {
        String::new()
    } else {
        format!("{FILES}{}", Value::from_iter(pairs))
    };
    match sent {
        Some(sent) => format!("{OPENING}{number}{files}{DEFINITION}{sent}}}"),
        None => format!("{OPENING}{number}}}"),
    }
}

/// Splits a result of [`wrap`] into the version number, the client's definition, and the list of
/// files.
fn split(stored: &str) -> Option<(u64, Option<&str>, &str)> {
    let inside = stored.strip_prefix(OPENING)?.strip_suffix('}')?;
    let (head, sent) = match inside.split_once(DEFINITION) {
        Some((head, sent)) => (head, Some(sent)),
        None => (inside, None),
    };
    let (number, files) = head.split_once(FILES).unwrap_or((head, "[]"));
    Some((number.parse().ok()?, sent, files))
}

/// The files in the stored definition at `path`.
pub(crate) fn files(stored: &str, path: &str) -> Result<Contents, InvalidAnalyzer> {
    let list = split(stored).map_or("[]", |(_, _, files)| files);
    let pairs = serde_json::from_str::<Vec<(String, String)>>(list);
    let pairs = pairs.map_err(|e| InvalidAnalyzer::new(path, format!("has damaged files: {e}")))?;
    Ok(pairs.into_iter().collect())
}

/// Returns a field's analyzer definition as the client sent it, unwrapping the stored form if
/// needed.
pub(crate) fn as_sent(field: &FieldSchema) -> Option<&str> {
    let mut params = field.type_params.iter();
    let (_, text) = params.find(|(key, _)| is_definition(key) && field.enables_analyzer())?;
    split(text).map_or(Some(text.as_str()), |(_, sent, _)| sent)
}

/// The client's text in the stored definition at `path`, and how to read it.
pub(crate) fn read<'a>(stored: &'a str, path: &str) -> Result<(&'a str, Rules), InvalidAnalyzer> {
    let Some((number, sent, _)) = split(stored) else {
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
    assign_with_files(field, &Contents::new());
}

/// Like [`assign`], and stores the files that the definition names with it.
pub fn assign_with_files(field: &mut FieldSchema, files: &Contents) {
    assign_as(Version::NEWEST, field, files);
}

/// Puts a new field's analyzers into the unversioned form that older releases read, which means
/// version 1. Returns version 1, or the later version that the definition asks for, in which case
/// the field can't be stored in this form.
///
/// # Errors
/// The definition is not valid, or exceeds a limit of new definitions.
pub fn assign_first(field: &mut FieldSchema) -> Result<Version, InvalidAnalyzer> {
    let mut checked = field.clone();
    assign_as(Version::One, &mut checked, &Contents::new());
    let version = FieldAnalyzer::of(&checked)?.for_name(None).version();
    let params = field.type_params.iter_mut();
    for (_, definition) in params.filter(|(key, _)| is_definition(key)) {
        // Releases without analyzer versions refuse the `version` key.
        if let Ok(Value::Object(mut entries)) = serde_json::from_str(definition)
            && entries.shift_remove("version").is_some()
        {
            *definition = Value::Object(entries).to_string();
        }
    }
    Ok(version)
}

fn assign_as(version: Version, field: &mut FieldSchema, files: &Contents) {
    if !field.enables_analyzer() {
        return;
    }
    let params = &mut field.type_params;
    match params.iter_mut().find(|(key, _)| is_definition(key)) {
        Some((_, definition)) => *definition = wrap_as(version, Some(definition), files),
        None => params.push((ONE.to_owned(), wrap_as(version, None, files))),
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
            Some((_, None, _)) => return false,
            Some((_, Some(sent), _)) => *value = sent.to_owned(),
        }
        true
    });
}

#[cfg(test)]
mod tests;
