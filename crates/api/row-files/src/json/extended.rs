//! The Extended JSON of MongoDB, which wraps keys, times and numbers in objects such as `{"$oid": "65a0"}`.

use holdfast_proto::json::read::each_member;
use holdfast_types::Zone;
use serde_json::{Number, Value};

/// The JSON of the value that a wrapper stands for. `None` for anything but a known wrapper.
pub(super) fn scalar(value: &str) -> Option<String> {
    if !value
        .strip_prefix('{')?
        .trim_ascii_start()
        .starts_with("\"$")
    {
        return None;
    }
    let mut members = Vec::new();
    let read = each_member::<serde_json::Error>(value, |key, inner| {
        members.push((key, inner));
        Ok(())
    });
    read.ok()?;
    let [(key, inner)] = &members[..] else {
        return None;
    };
    let text = inner.strip_prefix('"').and_then(|it| it.strip_suffix('"'));
    match (&**key, text) {
        ("$oid" | "$uuid" | "$date", Some(_)) => Some((*inner).to_owned()),
        ("$date", None) => {
            let ms: i64 = scalar(inner).as_deref().unwrap_or(inner).parse().ok()?;
            let time = Zone::UTC.format(Some(ms).filter(|ms| TIMES_MS.contains(ms))? * 1_000);
            Some(Value::from(time).to_string())
        }
        ("$numberInt" | "$numberLong" | "$numberDouble" | "$numberDecimal", Some(digits)) => {
            digits.parse::<Number>().is_ok().then(|| digits.to_owned())
        }
        _ => None,
    }
}

/// The years 1 to 9999, in Unix milliseconds.
const TIMES_MS: std::ops::Range<i64> = -62_135_596_800_000..253_402_300_800_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_wrappers_are_removed() {
        for (wrapped, expected) in [
            (r#"{ "$oid": "65a0" }"#, Some(r#""65a0""#)),
            (
                r#"{"$date": {"$numberLong": "-1000"}}"#,
                Some(r#""1969-12-31T23:59:59Z""#),
            ),
            (r#"{"$date": 9223372036854775807}"#, None),
            (
                r#"{"$numberLong": "9007199254740993"}"#,
                Some("9007199254740993"),
            ),
            (r#"{"$numberDouble": "Infinity"}"#, None),
            (r#"{"$oid": "65a0", "more": 1}"#, None),
            (r#"{"$ref": "other"}"#, None),
        ] {
            assert_eq!(scalar(wrapped).as_deref(), expected, "{wrapped}");
        }
    }
}
