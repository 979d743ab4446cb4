//! Reads JSON piece by piece: lists and objects are never in memory as a whole, and numbers keep all
//! their digits, because they stay text until their type is known.

use std::{borrow::Cow, fmt};

use holdfast_types::limits::MAX_BINARY_DIM;
use serde::{
    Deserialize, Deserializer,
    de::{Error, MapAccess, SeqAccess, Visitor},
};
use serde_json::value::RawValue;

/// Calls `each` with the elements of a list and their positions.
///
/// # Errors
/// The first error of `each`, or a JSON parse error.
pub fn each_item<'a, E: From<serde_json::Error>>(
    text: &'a str,
    each: impl FnMut(usize, &'a str) -> Result<(), E>,
) -> Result<(), E> {
    let mut refused = None;
    let mut reader = serde_json::Deserializer::from_str(text);
    let items = Items {
        each,
        refused: &mut refused,
    };
    let done = reader.deserialize_seq(items).and_then(|()| reader.end());
    refused.map_or_else(|| Ok(done?), Err)
}

/// Calls `each` with the members of an object: keys without quotes, values as text.
///
/// # Errors
/// The first error of `each`, or a JSON parse error.
pub fn each_member<'a, E: From<serde_json::Error>>(
    text: &'a str,
    each: impl FnMut(Cow<'a, str>, &'a str) -> Result<(), E>,
) -> Result<(), E> {
    let mut refused = None;
    let mut reader = serde_json::Deserializer::from_str(text);
    let members = Members {
        each,
        refused: &mut refused,
    };
    let done = reader.deserialize_map(members).and_then(|()| reader.end());
    refused.map_or_else(|| Ok(done?), Err)
}

/// Adds a list of numbers to `numbers`. Returns how many there were.
///
/// # Errors
/// The text is not a list of finite numbers, or longer than any vector.
pub fn floats(text: &str, numbers: &mut Vec<f32>) -> Result<usize, serde_json::Error> {
    let before = numbers.len();
    let mut reader = serde_json::Deserializer::from_str(text);
    reader.deserialize_seq(Floats(numbers))?;
    reader.end()?;
    Ok(numbers.len() - before)
}

/// A string without its quotes, or any other value as it is written.
///
/// # Errors
/// The text begins like a string and is not one.
pub fn plain(value: &str) -> Result<Cow<'_, str>, serde_json::Error> {
    if value.starts_with('"') {
        serde_json::from_str(value).map(|Text(text)| text)
    } else {
        Ok(value.into())
    }
}

/// The value in `{"Data": {"LongData": value}}`, the form in which REST answers have arrays and defaults.
/// Any other value is returned as it is.
#[must_use]
pub fn unwrapped(value: &str) -> &str {
    let typed = only_member(value).filter(|(key, _)| key == "Data");
    let inner = typed.and_then(|(_, typed)| only_member(typed));
    let inner = inner.filter(|(key, _)| key.ends_with("Data"));
    inner.map_or(value, |(_, inner)| inner)
}

/// The list in `{"Data": {"LongData": {"data": list}}}`. Any other value is returned as it is.
#[must_use]
pub fn unwrapped_list(value: &str) -> &str {
    let inner = unwrapped(value);
    match only_member(inner) {
        _ if inner.len() == value.len() => value,
        // Milvus leaves an empty list out.
        Some((key, "null")) if key == "data" => "[]",
        Some((key, list)) if key == "data" => list,
        _ if inner == "{}" => "[]",
        _ => value,
    }
}

/// The member of an object that has exactly one.
fn only_member(value: &str) -> Option<(Cow<'_, str>, &str)> {
    if !value.starts_with('{') {
        return None;
    }
    let mut last = None;
    let mut count = 0;
    let read = each_member::<serde_json::Error>(value, |key, value| {
        last = Some((key, value));
        count += 1;
        Ok(())
    });
    last.filter(|_| read.is_ok() && count == 1)
}

struct Items<'r, F, E> {
    each: F,
    refused: &'r mut Option<E>,
}

impl<'de, E, F: FnMut(usize, &'de str) -> Result<(), E>> Visitor<'de> for Items<'_, F, E> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut list: A) -> Result<(), A::Error> {
        let mut position = 0;
        while let Some(item) = list.next_element::<&'de RawValue>()? {
            let done = (self.each)(position, item.get());
            keep(self.refused, done)?;
            position += 1;
        }
        Ok(())
    }
}

struct Members<'r, F, E> {
    each: F,
    refused: &'r mut Option<E>,
}

/// A string, which is copied only if it has escapes.
#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de, E, F: FnMut(Cow<'de, str>, &'de str) -> Result<(), E>> Visitor<'de>
    for Members<'_, F, E>
{
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut object: A) -> Result<(), A::Error> {
        while let Some((Text(key), value)) = object.next_entry::<Text<'de>, &'de RawValue>()? {
            let done = (self.each)(key, value.get());
            keep(self.refused, done)?;
        }
        Ok(())
    }
}

/// Saves a callback's error in `refused`, because the serde error that aborts the parse can carry
/// only a message.
fn keep<R, E: Error>(refused: &mut Option<R>, done: Result<(), R>) -> Result<(), E> {
    done.map_err(|refusal| {
        *refused = Some(refusal);
        E::custom("refused")
    })
}

struct Floats<'n>(&'n mut Vec<f32>);

impl<'de> Visitor<'de> for Floats<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of numbers")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        let end = self.0.len() + MAX_BINARY_DIM as usize;
        while let Some(number) = list.next_element::<f64>()? {
            #[expect(clippy::cast_possible_truncation, reason = "rounds as SDKs do")]
            let number = number as f32;
            if self.0.len() == end {
                return Err(A::Error::custom(
                    "there are more numbers than any vector has",
                ));
            }
            if !number.is_finite() {
                return Err(A::Error::custom("a number is out of the range of float"));
            }
            self.0.push(number);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_double_between_two_floats_is_rounded_to_the_even_one() {
        let mut numbers = Vec::new();
        floats("[1.0000000596046448]", &mut numbers).unwrap();
        assert_eq!(numbers, [1.0]);
    }

    #[test]
    fn numbers_that_are_no_floats_are_refused() {
        let read = |text| {
            let mut numbers = vec![9.0];
            floats(text, &mut numbers).map(|count| (count, numbers))
        };
        assert_eq!(
            read("[1, -2.5, 1e3]").unwrap(),
            (3, vec![9.0, 1.0, -2.5, 1_000.0])
        );
        for wrong in [
            "[1e39]", "[1e999]", "[null]", "[\"1\"]", "[NaN]", "1", "[1], 2",
        ] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
