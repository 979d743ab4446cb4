//! The substrings that a text must have to match a pattern. Indexes of n-grams look them up.

use regex_syntax::hir::{Class, Hir, HirKind};

/// The substrings that every match of a pattern must contain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Substrings {
    /// A match contains this string.
    One(String),
    /// A match contains a string that is equal to this one once [`fold_case`] is applied to both.
    IgnoringCase(String),
    /// A match meets all of these requirements. An empty list requires nothing.
    All(Vec<Substrings>),
    /// A match meets at least one of these requirements.
    Any(Vec<Substrings>),
}

impl Substrings {
    /// The substrings of a regular expression. The limit on group nesting bounds the recursion.
    pub(super) fn of_regex(tree: &Hir) -> Self {
        match tree.kind() {
            HirKind::Literal(literal) => match std::str::from_utf8(&literal.0) {
                Ok(text) => Self::One(text.to_owned()),
                Err(_) => Self::All(Vec::new()),
            },
            HirKind::Concat(parts) => {
                let texts: Vec<_> = parts.iter().map(text_ignoring_case).collect();
                let runs = texts.split(Option::is_none).filter(|run| run.len() > 1);
                let runs =
                    runs.map(|run| Self::IgnoringCase(run.iter().flatten().cloned().collect()));
                Self::All(runs.chain(parts.iter().map(Self::of_regex)).collect())
            }
            HirKind::Alternation(parts) => Self::Any(parts.iter().map(Self::of_regex).collect()),
            HirKind::Repetition(repeated) if repeated.min > 0 => Self::of_regex(&repeated.sub),
            HirKind::Capture(group) => Self::of_regex(&group.sub),
            HirKind::Repetition(_) | HirKind::Empty | HirKind::Class(_) | HirKind::Look(_) => {
                Self::All(Vec::new())
            }
        }
    }
}

/// The one text that a part of a regular expression matches, apart from case. With `(?i)`, each letter
/// is a class such as `[Aa]`.
fn text_ignoring_case(part: &Hir) -> Option<String> {
    match part.kind() {
        HirKind::Literal(literal) => String::from_utf8(literal.0.to_vec()).ok(),
        HirKind::Class(Class::Unicode(class)) => {
            let mut members = class.iter().flat_map(|range| range.start()..=range.end());
            let first = members.next()?;
            let is_one_letter = members.all(|other| fold_char(other) == fold_char(first));
            is_one_letter.then(|| first.into())
        }
        _ => None,
    }
}

/// Gives the upper and lower case of each letter the same form. Unlike [`str::to_lowercase`], it ignores
/// the neighbours of a letter, so a folded text contains each of its substrings in folded form.
#[must_use]
pub fn fold_case(text: &str) -> String {
    if text.is_ascii() {
        text.to_ascii_lowercase()
    } else {
        text.chars().map(fold_char).collect()
    }
}

fn fold_char(c: char) -> char {
    if c.is_ascii() {
        return c.to_ascii_lowercase();
    }
    // Some letters have two lower cases, such as σ and ς.
    let upper = c.to_uppercase().next().unwrap_or(c);
    upper.to_lowercase().next().unwrap_or(upper)
}
