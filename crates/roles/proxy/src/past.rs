//! Names of a collection as it was at a moment, such as `books@2027-01-05T10:31:07.250Z`.
//!
//! They let any client search and query the past. Privileges are those for the collection itself.

use std::sync::Arc;

use holdfast_meta::{CollectionMeta, FormatLevel};
use holdfast_types::{Failure, Timestamp};

use crate::{Proxy, resolve, session::Caller};

/// The collection in a name, and what should be a time. Only what begins like a date counts as one, so
/// that any other name with an `@` is just invalid.
pub(crate) fn split(name: &str) -> (&str, Option<&str>) {
    let is_date = |time: &str| matches!(time.as_bytes().first_chunk::<5>(), Some([year @ .., b'-']) if year.iter().all(u8::is_ascii_digit));
    match name.split_once('@') {
        Some((collection, time)) if is_date(time) => (collection, Some(time)),
        _ => (name, None),
    }
}

/// The collection that a read names, and the timestamp of the past at which it is read: that in the
/// name, or else `travel_timestamp`, which is 0 for none.
pub(crate) fn collection(
    proxy: &Proxy,
    caller: &Caller,
    database: &str,
    name: &str,
    travel_timestamp: u64,
) -> Result<(Arc<CollectionMeta>, u64), Failure> {
    let (name, time) = split(name);
    let meta = resolve::collection(proxy, caller, database, name)?;
    let Some(time) = time else {
        return Ok((meta, travel_timestamp));
    };
    if travel_timestamp != 0 {
        return Err(Failure::invalid(
            "travel_timestamp: the name of the collection has a time already",
        ));
    }
    let at = Timestamp::from_rfc3339(time).ok_or_else(|| {
        Failure::invalid(format!(
            "collection_name: the time after {name}@ is not in RFC 3339, like 2027-01-05T10:31:07.250Z"
        ))
    })?;
    let now = Timestamp::end_of_unix_ms(proxy.clock.unix_ms());
    if at > now {
        return Err(Failure::invalid(format!(
            "collection_name: {} is in the future: the server's time is {}",
            at.to_utc(),
            now.to_utc()
        )));
    }
    // Earlier releases do not record when a partition is dropped.
    proxy
        .snapshot()
        .require_level(FormatLevel::V2, "going back to a moment")?;
    meta.check_moment(at)?;
    Ok((meta, at.0))
}

/// Refuses a name of the past in a call that is not a read.
pub(crate) fn refuse(name: &str) -> Result<(), Failure> {
    match split(name) {
        (_, None) => Ok(()),
        (_, Some(_)) => Err(Failure::invalid(
            "collection_name: a collection of the past can only be searched, queried and described: leave out the @ and the time, or make a collection of it with `holdfast branch --at`",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_date_after_the_name_is_a_time() {
        assert_eq!(split("books@2027-01"), ("books", Some("2027-01")));
        for name in [
            "books",
            "books@",
            "a@b",
            "a@2027",
            "a@20x7-01",
            "\u{e9}@\u{e9}\u{e9}-",
        ] {
            assert_eq!(split(name), (name, None));
        }
    }
}
