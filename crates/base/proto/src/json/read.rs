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
    mut each: impl FnMut(usize, &'a str) -> Result<(), E>,
) -> Result<(), E> {
    let mut refused = None;
    let done = read_items(text, &mut |at, item| goes_on(each(at, item), &mut refused));
    refused.map_or_else(|| Ok(done?), Err)
}

/// The body of [`each_item`]. It is not generic, so that the parser is compiled once, in this crate.
fn read_items<'a>(text: &'a str, each: EachItem<'_, 'a>) -> Result<(), serde_json::Error> {
    let mut reader = serde_json::Deserializer::from_str(text);
    reader.deserialize_seq(Items(each))?;
    reader.end()
}

/// Calls `each` with the members of an object: keys without quotes, values as text.
///
/// # Errors
/// The first error of `each`, or a JSON parse error.
pub fn each_member<'a, E: From<serde_json::Error>>(
    text: &'a str,
    mut each: impl FnMut(Cow<'a, str>, &'a str) -> Result<(), E>,
) -> Result<(), E> {
    let mut refused = None;
    let done = read_members(text, &mut |key, value| {
        goes_on(each(key, value), &mut refused)
    });
    refused.map_or_else(|| Ok(done?), Err)
}

/// The body of [`each_member`], which is not generic either.
fn read_members<'a>(text: &'a str, each: EachMember<'_, 'a>) -> Result<(), serde_json::Error> {
    let mut reader = serde_json::Deserializer::from_str(text);
    reader.deserialize_map(Members(each))?;
    reader.end()
}

/// Adds a list of numbers to `numbers`. Returns how many there were.
///
/// # Errors
/// The text is not a list of finite numbers, or longer than any vector.
pub fn floats(text: &str, numbers: &mut Vec<f32>) -> Result<usize, serde_json::Error> {
    // The standard library parses a long number several times as fast as `serde_json` does.
    let list = text.trim_ascii().strip_prefix('[');
    let list = list.and_then(|it| it.strip_suffix(']'));
    let list = list.ok_or_else(|| no_number(text))?;
    if list.trim_ascii().is_empty() {
        return Ok(0);
    }
    let before = numbers.len();
    for item in list.split(',').map(str::trim_ascii) {
        #[expect(clippy::cast_possible_truncation, reason = "rounds as SDKs do")]
        let number = item.parse::<f64>().map_err(|_| no_number(item))? as f32;
        if numbers.len() - before == MAX_BINARY_DIM as usize {
            return Err(Error::custom("there are more numbers than any vector has"));
        }
        if !number.is_finite() {
            return Err(Error::custom("a number is out of the range of float"));
        }
        numbers.push(number);
    }
    Ok(numbers.len() - before)
}

fn no_number(found: &str) -> serde_json::Error {
    Error::custom(format_args!(
        "expected a list of numbers, but found `{found:.40}`"
    ))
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

/// Takes an element of a list with its position, and returns whether reading goes on.
type EachItem<'f, 'a> = &'f mut dyn FnMut(usize, &'a str) -> bool;
/// Takes a key with its value, and returns whether reading goes on.
type EachMember<'f, 'a> = &'f mut dyn FnMut(Cow<'a, str>, &'a str) -> bool;

struct Items<'f, 'a>(EachItem<'f, 'a>);

impl<'de> Visitor<'de> for Items<'_, 'de> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        let mut position = 0;
        while let Some(item) = list.next_element::<&'de RawValue>()? {
            if !self.0(position, item.get()) {
                return Err(Error::custom("refused"));
            }
            position += 1;
        }
        Ok(())
    }
}

struct Members<'f, 'a>(EachMember<'f, 'a>);

/// A string, which is copied only if it has escapes.
#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de> Visitor<'de> for Members<'_, 'de> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<(), A::Error> {
        while let Some((Text(key), value)) = object.next_entry::<Text<'de>, &'de RawValue>()? {
            if !self.0(key, value.get()) {
                return Err(Error::custom("refused"));
            }
        }
        Ok(())
    }
}

/// Whether a callback has succeeded. Its error is saved in `refused`, because the serde error that aborts
/// the parse can carry only a message.
fn goes_on<E>(done: Result<(), E>, refused: &mut Option<E>) -> bool {
    *refused = done.err();
    refused.is_none()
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
