//! Which names and passwords are allowed. The limits are those of Milvus.

use holdfast_types::{Failure, limits::MAX_NAME_LENGTH, name as letters};

/// Maximum length of a user's name.
const USER_NAME_MAX: usize = 32;
/// Allowed lengths of a password, in bytes.
const PASSWORD_BYTES: std::ops::RangeInclusive<usize> = 6..=72;
/// Maximum length of a description, in bytes.
const DESCRIPTION_BYTES_MAX: usize = 1_024;

/// Refuses a user name that is empty, too long, does not begin with a letter, or contains anything
/// but ASCII letters, digits, underscores, dots and hyphens.
///
/// # Errors
/// `InvalidArgument`.
pub fn check_user_name(name: &str) -> Result<(), Failure> {
    let shown = shorten(name);
    if name.is_empty() {
        return Err(Failure::invalid("username must be not empty"));
    }
    if name.len() > USER_NAME_MAX {
        return Err(Failure::invalid(format!(
            "invalid username {shown} with length {}, the length of username must be less than {USER_NAME_MAX}",
            name.len()
        )));
    }
    if !name.starts_with(|c: char| c.is_ascii_alphabetic()) {
        return Err(Failure::invalid(format!(
            "invalid user name {shown}, the first character must be a letter"
        )));
    }
    if !name
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
    {
        return Err(Failure::invalid(format!(
            "invalid user name {shown}, username must contain only numbers, letters, underscores, dots, and hyphens"
        )));
    }
    Ok(())
}

/// Validates the name of a role or an object by the rules for collection names. `what` names it in
/// the error.
///
/// # Errors
/// `InvalidArgument`.
pub fn check_name(what: &str, name: &str) -> Result<(), Failure> {
    let shown = shorten(name);
    if name.is_empty() {
        return Err(Failure::invalid(format!("{what} should be not empty")));
    }
    if name.len() > MAX_NAME_LENGTH {
        return Err(Failure::invalid(format!(
            "the length of {what} must be not greater than limit, {MAX_NAME_LENGTH}: {shown}"
        )));
    }
    if !name.starts_with(letters::begins) {
        return Err(Failure::invalid(format!(
            "the first character of {what} must be an underscore or letter: {shown}"
        )));
    }
    if let Some((at, c)) = name.char_indices().find(|(_, c)| !letters::continues(*c)) {
        return Err(Failure::invalid(format!(
            "{what} can only contain numbers, letters, underscores, and allowed characters ($), found {c} at {at}: {shown}"
        )));
    }
    Ok(())
}

/// Like [`check_name`], with Milvus's error messages for privilege groups.
///
/// # Errors
/// `InvalidArgument`.
pub fn check_group_name(name: &str) -> Result<(), Failure> {
    let what = format!("privilege group name {}", shorten(name));
    Err(Failure::invalid(if name.is_empty() {
        "privilege group name should not be empty".to_owned()
    } else if name.len() > MAX_NAME_LENGTH {
        format!("the length of a {what} must be less than {MAX_NAME_LENGTH} characters")
    } else if !name.starts_with(letters::begins) {
        format!("the first character of a {what} must be an underscore or letter")
    } else if !name.chars().all(letters::continues) {
        format!("{what} can only contain numbers, letters and underscores")
    } else {
        return Ok(());
    }))
}

/// Refuses a password that is too short or too long. Never echoes it.
///
/// # Errors
/// `InvalidArgument`.
pub fn check_password(password: &str) -> Result<(), Failure> {
    if PASSWORD_BYTES.contains(&password.len()) {
        return Ok(());
    }
    Err(Failure::invalid(format!(
        "invalid password length: invalid parameter[{} out of range {} <= value <= {}]",
        password.len(),
        PASSWORD_BYTES.start(),
        PASSWORD_BYTES.end()
    )))
}

/// Refuses a description that is too long.
///
/// # Errors
/// `InvalidArgument`.
pub fn check_description(description: &str) -> Result<(), Failure> {
    if description.len() <= DESCRIPTION_BYTES_MAX {
        return Ok(());
    }
    Err(Failure::invalid(format!(
        "description: {} bytes are more than {DESCRIPTION_BYTES_MAX}",
        description.len()
    )))
}

/// The beginning of a text from a client, short enough for a message.
#[must_use]
pub fn shorten(text: &str) -> &str {
    text.char_indices()
        .nth(MAX_NAME_LENGTH)
        .map_or(text, |(end, _)| &text[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_milvus_refuses_are_refused() {
        for name in ["a", "Bob_7", "a.b-c", &"x".repeat(32)] {
            assert_eq!(check_user_name(name), Ok(()), "{name}");
        }
        for name in ["", "7up", "_a", "a b", "a/b", "é", "a:b", &"x".repeat(33)] {
            assert!(check_user_name(name).is_err(), "{name}");
        }
        assert_eq!(check_name("role name", "_reader$1"), Ok(()));
        for name in ["", "1a", "a-b", "a/b", "*", &"x".repeat(256)] {
            assert!(check_name("role name", name).is_err(), "{name}");
        }
    }

    #[test]
    fn a_refused_password_is_not_repeated() {
        assert_eq!(check_password("123456"), Ok(()));
        let refused = check_password("12345").unwrap_err();
        assert!(!refused.message.contains("12345"), "{refused}");
        assert!(check_password(&"x".repeat(73)).is_err());
    }
}
