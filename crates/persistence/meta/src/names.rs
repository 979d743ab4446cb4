//! Which names are allowed for databases, collections, aliases, partitions, fields and indexes.

use std::fmt;

use holdfast_types::{
    Failure, limits::MAX_NAME_LENGTH, name as letters, schema::split_struct_field_name,
};

/// What a name is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameOf {
    /// A database.
    Database,
    /// A collection.
    Collection,
    /// An alias of a collection.
    Alias,
    /// A partition.
    Partition,
    /// A field.
    Field,
    /// An index.
    Index,
    /// A resource group.
    ResourceGroup,
    /// A snapshot of a collection.
    Snapshot,
}

impl fmt::Display for NameOf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Database => "database name",
            Self::Collection => "collection name",
            Self::Alias => "collection alias",
            Self::Partition => "partition name",
            Self::Field => "field name",
            Self::Index => "index name",
            Self::ResourceGroup => "resource group name",
            Self::Snapshot => "snapshot name",
        })
    }
}

/// Refuses a name that does not begin with an ASCII letter or an underscore, contains anything but
/// ASCII letters, digits, underscores and `$`, or is longer than 255 bytes. The name of a partition
/// may also begin with a digit and contain hyphens, so that it can be a UUID. The texts are those
/// that Milvus clients know.
///
/// # Errors
/// `InvalidArgument`.
pub fn check_name(of: NameOf, name: &str) -> Result<(), Failure> {
    // Limits how much of a hostile name gets into the message.
    let refuse = |why: String| {
        let shown: String = name.chars().take(MAX_NAME_LENGTH).collect();
        Err(Failure::invalid(format!("Invalid {of}: {shown}. {why}")))
    };
    let Some(first) = name.chars().next() else {
        return refuse(format!("the {of} should not be empty"));
    };
    if name.len() > MAX_NAME_LENGTH {
        return refuse(format!(
            "the length of a {of} must be less than {MAX_NAME_LENGTH} characters"
        ));
    }
    let is_partition = of == NameOf::Partition;
    if !(letters::begins(first) || is_partition && first.is_ascii_digit()) {
        return refuse(format!(
            "the first character of a {of} must be an underscore or letter"
        ));
    }
    // An index is named after its field by default, which may be `struct[field]`.
    let is_good = |c: char| {
        letters::continues(c)
            || (is_partition && c == '-')
            || (of == NameOf::Index && matches!(c, '[' | ']'))
    };
    if !name.chars().all(is_good) {
        let also = if is_partition {
            "hyphens and $"
        } else {
            "and $ after the first"
        };
        return refuse(format!(
            "{of} can only contain numbers, letters and underscores, {also}"
        ));
    }
    Ok(())
}

/// Refuses a name that refers neither to a field nor, as `struct[field]`, to a field of a struct.
///
/// # Errors
/// `InvalidArgument`.
pub fn check_field_name(name: &str) -> Result<(), Failure> {
    let is_good = |part: &str| check_name(NameOf::Field, part).is_ok();
    match split_struct_field_name(name) {
        Some((parent, child)) if is_good(parent) && is_good(child) => Ok(()),
        _ => check_name(NameOf::Field, name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(of: NameOf, name: &str, expect: &str) {
        let failure = check_name(of, name).unwrap_err();
        assert_eq!(failure.message, expect);
    }

    #[test]
    fn letters_digits_underscores_and_dollars_are_accepted() {
        for name in ["a", "_", "_a1", "Z9_", "a$b", "a$", &"x".repeat(255)] {
            assert_eq!(check_name(NameOf::Collection, name), Ok(()), "{name}");
        }
    }

    #[test]
    fn a_uuid_names_a_partition_and_nothing_else() {
        let uuid = "8c2f6f0e-51f3-4c8b-9d0e-2f6c1c5b7a10";
        assert_eq!(check_name(NameOf::Partition, uuid), Ok(()));
        assert!(check_name(NameOf::Collection, uuid).is_err());
        assert!(check_name(NameOf::Field, "a-b").is_err());
    }

    #[test]
    fn other_names_are_refused_with_the_texts_of_milvus() {
        let first = "the first character of a collection name must be an underscore or letter";
        check(
            NameOf::Collection,
            "1a",
            &format!("Invalid collection name: 1a. {first}"),
        );
        check(
            NameOf::Collection,
            "é",
            &format!("Invalid collection name: é. {first}"),
        );
        check(
            NameOf::Collection,
            "",
            "Invalid collection name: . the collection name should not be empty",
        );
        check(
            NameOf::Alias,
            "a-b",
            "Invalid collection alias: a-b. collection alias can only contain numbers, letters and underscores, and $ after the first",
        );
        check(
            NameOf::Partition,
            "a/b",
            "Invalid partition name: a/b. partition name can only contain numbers, letters and underscores, hyphens and $",
        );
        let long = "x".repeat(256);
        check(
            NameOf::Database,
            &long,
            &format!(
                "Invalid database name: {}. the length of a database name must be less than 255 characters",
                "x".repeat(255)
            ),
        );
    }
}
