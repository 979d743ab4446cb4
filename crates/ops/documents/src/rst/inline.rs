//! Removes the markup within a paragraph of reStructuredText.

use std::collections::HashMap;

use crate::outline::{Outline, Script};

/// How many bytes substitutions may add to a document. Later ones give their names.
const SUBSTITUTED_BYTES_MAX: usize = 1 << 20;
/// The longer of two that begin alike comes first.
const DELIMITERS: [&str; 5] = ["``", "**", "`", "*", "|"];
const ROLE_BYTES_MAX: usize = 40;

pub(super) struct Inline<'t> {
    substitutions: HashMap<&'t str, &'t str>,
    substituted_bytes: usize,
}

impl<'t> Inline<'t> {
    /// Takes the substitutions from the lines of a document.
    pub(super) fn new(lines: &[&'t str]) -> Self {
        let definition = |line: &&'t str| line.strip_prefix(".. |")?.split_once("| replace:: ");
        Self {
            substitutions: lines.iter().filter_map(definition).collect(),
            substituted_bytes: 0,
        }
    }

    pub(super) fn write(&mut self, text: &str, outline: &mut Outline) {
        // A delimiter that is not closed once is not closed later either.
        let mut unclosed = Vec::new();
        let mut written = 0;
        let mut position = 0;
        while let Some(found) = text[position..].find(['\\', '`', '*', '|', '_']) {
            position += found;
            let (before, rest) = (&text[written..position], &text[position..]);
            if let Some(escaped) = rest.strip_prefix('\\') {
                outline.add(before);
                let next = escaped.chars().next();
                written = position + 1 + usize::from(matches!(next, Some(' ' | '\n')));
                position += 1 + next.map_or(0, char::len_utf8);
            } else if let Some(after) = rest.strip_prefix('_') {
                position += 1;
                if is_reference(&text[..position - 1], after) {
                    outline.add(before);
                    written = position;
                }
            } else if let Some((delimiter, inside)) = span(text, position, &mut unclosed) {
                let (before, role) = split_role(before, delimiter);
                outline.add(before);
                self.write_span(delimiter, role, inside, outline);
                position += inside.len() + 2 * delimiter.len();
                position = text.len() - text[position..].trim_start_matches('_').len();
                written = position;
            } else {
                position += 1;
            }
        }
        outline.add(&text[written..]);
    }

    fn write_span(&mut self, delimiter: &str, role: &str, inside: &str, outline: &mut Outline) {
        match (delimiter, role) {
            ("``", _) | (_, "math") => outline.add(inside),
            ("|", _) => {
                let replacement = self.substitutions.get(inside).copied();
                self.substituted_bytes += replacement.map_or(0, str::len);
                match replacement.filter(|_| self.substituted_bytes <= SUBSTITUTED_BYTES_MAX) {
                    // A substitution within another is not expanded.
                    Some(text) => Inline::new(&[]).write(text, outline),
                    None => outline.add(inside),
                }
            }
            (_, "sup" | "superscript") => {
                outline.begin_script(Script::Raised);
                outline.add(inside);
                outline.separate();
            }
            (_, "sub" | "subscript") => {
                outline.begin_script(Script::Lowered);
                outline.add(inside);
            }
            (_, "pep" | "rfc") if !inside.ends_with('>') => {
                outline.add(&format!("{} {inside}", role.to_uppercase()));
            }
            ("`", _) => outline.add(&unescaped(label(inside))),
            _ => outline.add(&unescaped(inside)),
        }
    }
}

/// The delimiter and the content of the markup that begins at a position, if any does.
fn span<'t>(
    text: &'t str,
    position: usize,
    unclosed: &mut Vec<&'static str>,
) -> Option<(&'static str, &'t str)> {
    let (before, rest) = text.split_at(position);
    let delimiter = DELIMITERS.into_iter().find(|it| rest.starts_with(it))?;
    let rest = &rest[delimiter.len()..];
    let is_quoted = before.ends_with(['(', '"', '\'']) && rest.starts_with([')', '"', '\'']);
    if before.ends_with(|c: char| c.is_ascii_alphanumeric() || c == '*')
        || !rest.starts_with(|c: char| !c.is_whitespace())
        || (delimiter == "*" && (is_quoted || rest.starts_with(',')))
        || unclosed.contains(&delimiter)
    {
        return None;
    }
    let closes = |end: &usize| {
        let (inside, after) = (&rest[..*end], &rest[*end..]);
        let after = after.strip_prefix(delimiter);
        let is_escaped = delimiter != "``" && inside.ends_with('\\') && !inside.ends_with("\\\\");
        inside.ends_with(|c: char| !c.is_whitespace())
            && !is_escaped
            && after
                .is_some_and(|it| !it.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '`'))
    };
    let end = rest
        .match_indices(&delimiter[..1])
        .map(|(end, _)| end)
        .find(closes);
    unclosed.extend(end.is_none().then_some(delimiter));
    Some((delimiter, &rest[..end?]))
}

/// Splits the role, such as `:py:func:`, off the text before a delimiter.
fn split_role<'t>(before: &'t str, delimiter: &str) -> (&'t str, &'t str) {
    let Some(rest) = before.strip_suffix(':').filter(|_| delimiter == "`") else {
        return (before, "");
    };
    let is_in_name = |byte: &u8| byte.is_ascii_alphanumeric() || b":-_+".contains(byte);
    let bytes = rest
        .bytes()
        .rev()
        .take(ROLE_BYTES_MAX)
        .take_while(is_in_name)
        .count();
    let start = rest.len() - bytes;
    match rest[start..].find(':') {
        Some(colon) => (&rest[..start + colon], &rest[start + colon + 1..]),
        None => (before, ""),
    }
}

/// Whether an underscore between these texts ends the name of a link or a note, as in `Python_.`
fn is_reference(before: &str, after: &str) -> bool {
    before.ends_with(|c: char| c.is_alphanumeric() || c == ']')
        && !after.starts_with(|c: char| c.is_alphanumeric() || matches!(c, '_' | '*'))
}

/// What a link or a cross-reference shows.
fn label(inside: &str) -> &str {
    let target = inside.strip_suffix('>').and_then(|it| it.rsplit_once('<'));
    match target {
        Some(("", address)) => address,
        Some((label, _)) => label.trim_end(),
        None if inside.len() > 2 => inside.trim_start_matches(['~', '!']),
        None => inside,
    }
}

fn unescaped(text: &str) -> String {
    Vec::from_iter(text.split("\\\\").map(|it| it.replace('\\', ""))).join("\\")
}
