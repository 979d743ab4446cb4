//! Puts values into printed commands, so that a shell and the parser of `holdfast` return them
//! unchanged. Even the name of a collection needs this, because it may contain a `$`.

/// Returns a flag with its value, such as `--to /backups`.
#[must_use]
pub fn option(flag: &str, value: &str) -> String {
    // As a word of its own, such a value would be taken for another flag.
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    format!("{flag}{separator}{}", quoted(value))
}

/// Returns a value that has no flag. If it may begin with a dash, it must come after all flags of the
/// command.
#[must_use]
pub fn operand(value: &str) -> String {
    let end_of_flags = if value.starts_with('-') { "-- " } else { "" };
    format!("{end_of_flags}{}", quoted(value))
}

fn quoted(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/:._-=".contains(c);
    // Zsh replaces a word that begins with `=`.
    if !text.is_empty() && !text.starts_with('=') && text.chars().all(is_plain) {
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
        assert_eq!(option("--type", "-a=json"), "--type=-a=json");
        assert_eq!(operand("west"), "west");
        assert_eq!(operand("shop.a$b"), "'shop.a$b'");
        assert_eq!(operand("-a b"), "-- '-a b'");
        assert_eq!(operand("=ls"), "'=ls'");
        assert_eq!(operand(""), "''");
    }
}
