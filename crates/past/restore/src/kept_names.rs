//! The names under which a collection is kept when another takes its place.

use holdfast_types::{Timestamp, limits::MAX_NAME_LENGTH};

/// Builds the name under which a replaced collection is kept: its name, `what`, and the time.
pub(crate) fn name_of_state(collection: &str, what: &str, now: Timestamp) -> String {
    let time = now.to_utc();
    let digits: String = time.chars().filter(char::is_ascii_digit).collect();
    let suffix = match now.0 - Timestamp::from_unix_ms(now.unix_ms()).0 {
        0 => format!("_{what}_{digits}"),
        // Add the counter if this is not the first timestamp of its millisecond.
        more => format!("_{what}_{digits}_{more}"),
    };
    let kept = collection.floor_char_boundary(MAX_NAME_LENGTH - suffix.len());
    format!("{}{suffix}", &collection[..kept])
}

/// Whether a restore, a replacement or an undo gives this name to the `collection` whose place it takes.
#[must_use]
pub fn is_name_of_state(name: &str, collection: &str) -> bool {
    let mut marks = name
        .match_indices("_before_")
        .chain(name.match_indices("_undone_"));
    marks.any(|(at, mark)| {
        let stem = &name[..at];
        let is_shortened = name.len() == MAX_NAME_LENGTH && collection.starts_with(stem);
        let time = name[at + mark.len()..]
            .split('_')
            .next()
            .unwrap_or_default();
        // A time has more digits than the date that a user might append.
        (stem == collection || is_shortened)
            && time.len() >= "YYYYMMDDhhmmssSSS".len()
            && time.bytes().all(|c| c.is_ascii_digit())
    })
}

/// The name under which a collection is kept when another takes its place.
#[must_use]
pub fn previous_name(collection: &str, now: Timestamp) -> String {
    name_of_state(collection, "before", now)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kept_name_is_recognized_but_one_that_a_user_has_dated_is_not() {
        let now = Timestamp::from_unix_ms(1_700_000_000_123);
        let longest = "n".repeat(MAX_NAME_LENGTH);
        assert_eq!(
            previous_name("items", now),
            "items_before_20231114221320123"
        );
        assert_eq!(previous_name(&longest, now).len(), MAX_NAME_LENGTH);
        for name in ["items", &longest] {
            for ts in [now, Timestamp(now.0 + 1)] {
                assert!(is_name_of_state(&previous_name(name, ts), name));
            }
        }
        assert!(!is_name_of_state(&previous_name("item", now), "items"));
        assert!(!is_name_of_state("items_before_20231114", "items"));
    }
}
