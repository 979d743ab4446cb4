//! Keeps untrusted text on one line, so that it can neither forge a log line nor control a
//! terminal.

use std::{borrow::Cow, fmt::Write};

/// The text with an escape sequence for each character that ends a line, controls a terminal or
/// reverses the direction of writing.
///
/// The sequences are those of JSON, so a line of JSON keeps its meaning.
#[must_use]
pub fn one_line(text: &str) -> Cow<'_, str> {
    if !text.contains(is_special) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len() + 8);
    for c in text.chars() {
        match c {
            '\n' => escaped.push_str("\\n"),
            '\r' => escaped.push_str("\\r"),
            c if is_special(c) => {
                write!(escaped, "\\u{:04x}", u32::from(c)).expect("a String takes any text");
            }
            c => escaped.push(c),
        }
    }
    Cow::Owned(escaped)
}

/// Like [`one_line`] for a text of several lines, which are joined with `separator`.
#[must_use]
pub fn lines(text: &str, separator: &str) -> String {
    let lines: Vec<_> = text.split('\n').map(one_line).collect();
    lines.join(separator)
}

fn is_special(c: char) -> bool {
    // Separators of lines and paragraphs; embeddings, overrides and isolates of direction.
    c.is_control() && c != '\t' || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_ends_a_line_or_controls_a_terminal_is_escaped() {
        for (text, expect) in [
            ("Zoë\t清华 \\ \"", "Zoë\t清华 \\ \""),
            ("a\r\nb", "a\\r\\nb"),
            (
                "\0\x0b\x0c\x1b[2J\x7f",
                r"\u0000\u000b\u000c\u001b[2J\u007f",
            ),
            ("\u{85}\u{9b}", r"\u0085\u009b"),
            ("\u{2028}\u{2029}\u{202e}", r"\u2028\u2029\u202e"),
        ] {
            assert_eq!(one_line(text), expect);
        }
        assert_eq!(lines("a\x07\nb\r\n", "\n "), "a\\u0007\n b\\r\n ");
    }
}
