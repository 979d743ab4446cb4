//! Single values: numbers, booleans and text.
//!
//! As in Milvus, a number may also be written as text. Clients that read all numbers as doubles
//! send their large integers that way. Callers prepend the value's path to error messages.

use std::{fmt::Display, str::FromStr};

use holdfast_types::DataType;

use super::read;
use crate::milvus::schema::{DataType as Wire, ValueField, value_field::Data};

/// Integers below this value are represented exactly by a double.
const EXACT_MAX: f64 = 9_007_199_254_740_992.0;

/// Parses a boolean.
///
/// # Errors
/// Fails if the value is not a boolean.
pub fn boolean(value: &str) -> Result<bool, String> {
    match &*plain(value)? {
        "true" | "True" | "TRUE" | "t" | "T" | "1" => Ok(true),
        "false" | "False" | "FALSE" | "f" | "F" | "0" => Ok(false),
        _ => Err(unfit(value, "true or false")),
    }
}

/// From this power of ten on, spreadsheets save only the first digits of a number.
const SHORTENED_EXPONENT_MIN: usize = 11;

/// Parses an integer without losing digits. Accepts `1.0` and `1e3`, but not the rounded text that
/// a spreadsheet produces for a long integer.
///
/// # Errors
/// Fails if the value is not an exact 64-bit integer.
pub fn integer(value: &str) -> Result<i64, String> {
    let text = plain(value)?;
    if let Ok(number) = text.parse() {
        return Ok(number);
    }
    let is_long = |(_, exponent)| exponent >= SHORTENED_EXPONENT_MIN;
    if value.starts_with('"') && rounded(&text).is_some_and(is_long) {
        return Err(shortened(value));
    }
    match text.parse::<f64>() {
        Ok(number) if number.fract() == 0.0 && number.abs() < EXACT_MAX => {
            #[expect(clippy::cast_possible_truncation, reason = "it is whole and in range")]
            let number = number as i64;
            Ok(number)
        }
        _ => Err(unfit(value, "a whole number of 64 bits")),
    }
}

/// Refuses a primary key that a spreadsheet has rounded, be it a number or a text: several rows would
/// have the same one, and replace each other.
pub(super) fn check_key(value: &str) -> Result<(), String> {
    match rounded(value.trim_matches('"')) {
        Some((decimals, exponent)) if decimals > 0 || exponent >= SHORTENED_EXPONENT_MIN => {
            Err(shortened(value))
        }
        _ => Ok(()),
    }
}

/// The number of decimals and the exponent of a number like `4.00638E+12`, which does not show all
/// digits before its point.
fn rounded(text: &str) -> Option<(usize, usize)> {
    let (digits, exponent) = text.strip_prefix('-').unwrap_or(text).split_once('+')?;
    let digits = digits.strip_suffix(['E', 'e'])?;
    let (first, decimals) = digits.split_once(['.', ',']).unwrap_or((digits, ""));
    let mut all = first.bytes().chain(decimals.bytes());
    let is_number = first.len() == 1 && all.all(|byte| byte.is_ascii_digit());
    let exponent = exponent.parse().ok()?;
    (is_number && decimals.len() < exponent).then_some((decimals.len(), exponent))
}

fn shortened(value: &str) -> String {
    unfit(
        value,
        "written with all its digits. Spreadsheets round long numbers so: export it again from its source, with the column formatted as text",
    )
}

/// Parses a 32-bit integer.
///
/// # Errors
/// Fails if the value is not an integer, or is out of range.
pub fn int32(value: &str) -> Result<i32, String> {
    let number = integer(value)?;
    i32::try_from(number).map_err(|_| unfit(value, "a whole number of 32 bits"))
}

/// Parses a double.
///
/// # Errors
/// Fails if the value is not a finite number.
pub fn double(value: &str) -> Result<f64, String> {
    finite(value, f64::is_finite)
}

/// Parses a 32-bit float.
///
/// # Errors
/// Fails if the value is not a finite number in the range of `f32`.
pub fn float(value: &str) -> Result<f32, String> {
    finite(value, f32::is_finite)
}

fn finite<T: FromStr + Copy>(value: &str, is_finite: impl Fn(T) -> bool) -> Result<T, String> {
    match plain(value)?.parse::<T>() {
        Ok(number) if is_finite(number) => Ok(number),
        _ => Err(unfit(value, "a finite number in range")),
    }
}

/// Parses a string. A number or boolean is taken as its literal text.
///
/// # Errors
/// Fails if the value is a list, an object, null, or malformed.
pub fn string(value: &str) -> Result<String, String> {
    plain(value).map(String::from)
}

/// The text of a value that is neither a list nor an object nor null.
fn plain(value: &str) -> Result<std::borrow::Cow<'_, str>, String> {
    if value.starts_with(['[', '{']) || value == "null" {
        return Err(unfit(value, "a single value"));
    }
    read::plain(value).map_err(|error| error.to_string())
}

/// Returns the error message for a value that is not what was `expected`. A long value is
/// shortened.
fn unfit(value: &str, expected: impl Display) -> String {
    const CHARS_MAX: usize = 40;
    let end = value.char_indices().nth(CHARS_MAX).map(|(end, _)| end);
    let (shown, more) = end.map_or((value, ""), |end| (&value[..end], "…"));
    format!("{shown}{more} is not {expected}")
}

/// Parses the default value of a field of the type `given`.
///
/// # Errors
/// Fails if the value is not a valid default for the type.
pub fn default_value(given: Wire, value: &str) -> Result<ValueField, String> {
    let refused = || {
        format!(
            "a field of type {} can't have a default",
            given.as_str_name()
        )
    };
    let data_type = match DataType::from_wire(given.into(), 0) {
        Some(data_type) => data_type,
        // The proxy rejects this type later, with an explanation.
        None if given == Wire::String => DataType::VarChar,
        None => return Err(refused()),
    };
    let data = match data_type {
        DataType::Bool => Data::BoolData(boolean(value)?),
        DataType::Int8 | DataType::Int16 | DataType::Int32 => Data::IntData(int32(value)?),
        DataType::Int64 => Data::LongData(integer(value)?),
        DataType::Float => Data::FloatData(float(value)?),
        DataType::Double => Data::DoubleData(double(value)?),
        DataType::VarChar | DataType::Text | DataType::Timestamptz | DataType::Geometry => {
            Data::StringData(string(value)?)
        }
        DataType::Json | DataType::Array(_) | DataType::Vector(_) => return Err(refused()),
    };
    Ok(ValueField { data: Some(data) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_keep_all_digits() {
        assert_eq!(integer("9223372036854775807"), Ok(i64::MAX));
        assert_eq!(integer("\"-9223372036854775808\""), Ok(i64::MIN));
        assert_eq!(integer("1e3"), Ok(1_000));
        assert_eq!(integer("2.0"), Ok(2));
        for wrong in [
            "9223372036854775808",
            "1.5",
            "1e19",
            "9007199254740993.0",
            "\"\"",
            "true",
            "[1]",
            "null",
        ] {
            assert!(integer(wrong).is_err(), "{wrong}");
        }
        assert!(int32("3000000000").is_err());
    }

    #[test]
    fn numbers_that_a_spreadsheet_rounded_are_refused() {
        for rounded in ["\"4.00638E+12\"", "\"-1E+11\"", "\"4,00638E+12\""] {
            assert!(integer(rounded).unwrap_err().contains("all its digits"));
            assert!(check_key(rounded).is_err(), "{rounded}");
        }
        assert_eq!(integer("\"4.006381333931E+12\""), Ok(4_006_381_333_931));
        assert_eq!(integer("\"1.5E+03\""), Ok(1_500));
        // Programs write JSON numbers this way without loss.
        assert_eq!(integer("1.7E+12"), Ok(1_700_000_000_000));
        assert!(check_key("1.23E+05").is_err());
        for key in ["7", "1e+05", "1.5E+01", "\"12e34\"", "\"c++\"", "\"ae+12\""] {
            assert_eq!(check_key(key), Ok(()), "{key}");
        }
    }

    #[test]
    fn numbers_are_finite() {
        assert_eq!(double("0.1"), Ok(0.1));
        assert_eq!(float("\"-2.5\""), Ok(-2.5));
        for wrong in ["\"NaN\"", "\"inf\"", "\"-Infinity\"", "1e999", "{}"] {
            assert!(double(wrong).is_err(), "{wrong}");
        }
        assert!(float("1e39").is_err());
    }

    #[test]
    fn text_and_truth_values_are_read_as_milvus_reads_them() {
        assert_eq!(string("\"a\\n\""), Ok("a\n".to_owned()));
        assert_eq!(
            string("12345678901234567890123"),
            Ok("12345678901234567890123".to_owned())
        );
        assert_eq!(boolean("true"), Ok(true));
        assert_eq!(boolean("\"False\""), Ok(false));
        assert!(boolean("2").unwrap_err().contains("2 is not true or false"));
    }

    #[test]
    fn a_long_value_is_cut_in_its_message() {
        let message = integer(&format!("\"{}\"", "ü".repeat(500))).unwrap_err();
        assert!(message.len() < 150, "{message}");
    }

    #[test]
    fn default_values_have_the_type_of_their_field() {
        let data = |data_type, value| default_value(data_type, value).map(|v| v.data.unwrap());
        assert_eq!(
            data(Wire::Int64, "9007199254740993"),
            Ok(Data::LongData(9_007_199_254_740_993))
        );
        assert_eq!(
            data(Wire::VarChar, "\"x\""),
            Ok(Data::StringData("x".into()))
        );
        assert!(
            data(Wire::FloatVector, "[1]")
                .unwrap_err()
                .contains("FloatVector")
        );
    }
}
