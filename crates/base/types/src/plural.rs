//! A number with its noun, for messages.

use std::fmt::Display;

/// Writes `1 row` or `2 rows`. The plural of `noun` must be formed by adding an s.
pub fn counted(count: impl Display, noun: &str) -> String {
    let count = count.to_string();
    let ending = if count == "1" { "" } else { "s" };
    format!("{count} {noun}{ending}")
}
