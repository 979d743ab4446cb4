//! Names of collections, partitions, aliases and fields.

use holdfast_types::{Failure, limits::MAX_NAME_LENGTH, name as letters};

/// Keywords of the filter language. A filter could not refer to a field with such a name.
const KEYWORDS: [&str; 15] = [
    "and",
    "or",
    "not",
    "in",
    "like",
    "exists",
    "true",
    "false",
    "json_contains",
    "json_contains_all",
    "json_contains_any",
    "array_contains",
    "array_contains_all",
    "array_contains_any",
    "array_length",
];

/// Checks a name: letters, digits, underscores and `$`, starting with a letter or an underscore.
/// `what` is the noun in the error message: `collection`, `partition`, ...
///
/// # Errors
/// [`holdfast_types::Code::InvalidArgument`], with the broken rule.
pub fn check_name(what: &str, name: &str) -> Result<(), Failure> {
    let invalid = |problem: String| {
        Err(Failure::invalid(format!(
            "Invalid {what} name: {name}. {problem}"
        )))
    };
    if name.is_empty() {
        return Err(Failure::invalid(format!("{what} name should not be empty")));
    }
    if name.len() > MAX_NAME_LENGTH {
        return Err(Failure::invalid(format!(
            "Invalid {what} name: {}. The length of a {what} name must be less than {MAX_NAME_LENGTH} characters.",
            &name[..name.floor_char_boundary(2 * (MAX_NAME_LENGTH + 1))]
        )));
    }
    if !name.starts_with(letters::begins) {
        return invalid(format!(
            "The first character of a {what} name must be an underscore or letter."
        ));
    }
    if !name.chars().all(letters::continues) {
        let (first, rest) = what.split_at(1);
        return invalid(format!(
            "{}{rest} name can only contain numbers, letters, and underscores.",
            first.to_ascii_uppercase()
        ));
    }
    Ok(())
}

/// Like [`check_name`], and also refuses keywords of the filter language.
pub(super) fn check_field_name(name: &str) -> Result<(), Failure> {
    check_name("field", name)?;
    let lower = name.to_ascii_lowercase();
    // Some keywords are case-sensitive, but a name that differs only in case would be a trap.
    if KEYWORDS.contains(&lower.as_str()) {
        return Err(Failure::invalid(format!(
            "Invalid field name: {name}. it is a keyword of the filter language"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_letters_digits_underscores_and_dollars() {
        for good in ["a", "_", "A1_b", "a$b", "a$", &"x".repeat(MAX_NAME_LENGTH)] {
            assert_eq!(check_name("collection", good), Ok(()), "{good}");
            assert_eq!(check_field_name(good), Ok(()), "{good}");
        }
        for bad in [
            "",
            "1a",
            "a-b",
            "a b",
            "ä",
            "$meta",
            "a.b",
            &"x".repeat(MAX_NAME_LENGTH + 1),
        ] {
            assert!(check_name("collection", bad).is_err(), "{bad}");
        }
        for keyword in ["and", "AND", "in", "true", "array_length"] {
            assert!(check_field_name(keyword).is_err(), "{keyword}");
            assert!(check_name("collection", keyword).is_ok(), "{keyword}");
        }
    }
}
