//! Puts values into printed commands, so that a shell and the parser of `holdfast` return them
//! unchanged.

/// Returns a flag with its value, such as `--to /backups`.
pub(crate) fn option(flag: &str, value: &str) -> String {
    // As a word of its own, such a value would be taken for another flag.
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    format!("{flag}{separator}{}", quoted(value))
}

/// Returns a value that has no flag. It must come after all flags of the command.
pub(crate) fn operand(value: &str) -> String {
    let end_of_flags = if value.starts_with('-') { "-- " } else { "" };
    format!("{end_of_flags}{}", quoted(value))
}

fn quoted(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/:._-".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_one_word_and_never_a_flag() {
        assert_eq!(option("--to", "s3://a/b"), "--to s3://a/b");
        assert_eq!(option("--to", "/it's here"), r"--to '/it'\''s here'");
        assert_eq!(option("--to", "-far"), "--to=-far");
        assert_eq!(operand("west"), "west");
        assert_eq!(operand("-a b"), "-- '-a b'");
        assert_eq!(operand(""), "''");
    }
}
