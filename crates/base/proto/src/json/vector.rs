//! Converts vectors in JSON to their bytes in gRPC requests.
//!
//! Callers prepend the value's path to error messages.

use base64::{Engine, prelude::BASE64_STANDARD};
use half::{bf16, f16};
use holdfast_types::VectorType;

use super::{Problem, read, scalar};

/// Maximum length of the text of one vector, in bytes. That is 64 for each entry of the longest sparse one.
const TEXT_BYTES_MAX: usize = 4 << 20;
/// How much of a text that is no vector an error quotes.
const QUOTED_CHARS_MAX: usize = 80;

/// Encodes one JSON vector as bytes of `data_type`. A list of numbers is converted; a string is
/// decoded as base64. Does not check the dimension.
///
/// # Errors
/// Fails if the value is not a vector of this type.
pub fn encode(data_type: VectorType, value: &str) -> Result<Vec<u8>, String> {
    if value.len() > TEXT_BYTES_MAX {
        return Err(format!(
            "the vector is written in {} bytes, and at most {TEXT_BYTES_MAX} are allowed",
            value.len()
        ));
    }
    match data_type {
        VectorType::Sparse => sparse(value),
        _ if value.starts_with('"') => {
            let text = read::plain(value).map_err(text_of)?;
            let bytes = BASE64_STANDARD.decode(&*text);
            bytes.map_err(|error| {
                let start: String = text.chars().take(QUOTED_CHARS_MAX).collect();
                format!(
                    "a vector is a list of numbers or its bytes in base64, and {start:?} is not \
                     base64: {error}"
                )
            })
        }
        VectorType::Float => numbers(value, f32::to_le_bytes, |_| true),
        VectorType::Binary => serde_json::from_str(value).map_err(text_of),
        VectorType::Int8 => {
            let numbers: Vec<i8> = serde_json::from_str(value).map_err(text_of)?;
            Ok(numbers.into_iter().map(i8::cast_unsigned).collect())
        }
        VectorType::Float16 => numbers(
            value,
            |x| f16::from_f32(x).to_le_bytes(),
            |x| f16::from_le_bytes(x).is_finite(),
        ),
        VectorType::BFloat16 => numbers(
            value,
            |x| bf16::from_f32(x).to_le_bytes(),
            |x| bf16::from_le_bytes(x).is_finite(),
        ),
    }
}

fn numbers<const N: usize>(
    value: &str,
    bytes: impl Fn(f32) -> [u8; N],
    is_finite: impl Fn([u8; N]) -> bool,
) -> Result<Vec<u8>, String> {
    let mut numbers = Vec::new();
    read::floats(value, &mut numbers).map_err(text_of)?;
    let mut encoded = Vec::with_capacity(N * numbers.len());
    for number in numbers {
        let element = bytes(number);
        if !is_finite(element) {
            return Err(format!(
                "{number} is out of the range of the field's numbers"
            ));
        }
        encoded.extend(element);
    }
    Ok(encoded)
}

/// A sparse vector: `{"7": 0.5, …}` or `{"indices": [7, …], "values": [0.5, …]}`.
fn sparse(value: &str) -> Result<Vec<u8>, String> {
    let mut entries: Vec<(u32, f32)> = Vec::new();
    let mut indices = None;
    let mut values = None;
    read::each_member::<Problem>(value, |key, value| {
        match &*key {
            "indices" => indices = Some(serde_json::from_str::<Vec<u32>>(value)?),
            "values" => {
                let mut numbers = Vec::new();
                read::floats(value, &mut numbers)?;
                values = Some(numbers);
            }
            index => {
                let index = index.parse().map_err(|_| {
                    Problem(format!("{index:?} is not an index of a sparse vector"))
                })?;
                let number = scalar::float(value)?;
                entries.push((index, number));
            }
        }
        Ok(())
    })
    .map_err(|Problem(text)| text)?;
    match (indices, values) {
        (None, None) => {}
        (Some(indices), Some(values)) if indices.len() == values.len() && entries.is_empty() => {
            entries = indices.into_iter().zip(values).collect();
        }
        _ => return Err("`indices` and `values` must be lists of the same length".to_owned()),
    }
    entries.sort_by_key(|(index, _)| *index);
    if let Some(twice) = entries.windows(2).find(|pair| pair[0].0 == pair[1].0) {
        return Err(format!("index {} is given twice", twice[0].0));
    }
    let bytes = entries
        .iter()
        .flat_map(|(index, number)| [index.to_le_bytes(), number.to_le_bytes()]);
    Ok(bytes.flatten().collect())
}

fn text_of(error: impl std::fmt::Display) -> String {
    error.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(data_type: VectorType, value: &str, expect: &[u8]) {
        assert_eq!(encode(data_type, value).as_deref(), Ok(expect), "{value}");
    }

    #[test]
    fn numbers_become_elements_of_the_field() {
        check(
            VectorType::Float,
            "[1, -2.5]",
            &[0, 0, 128, 63, 0, 0, 32, 192],
        );
        check(VectorType::Float16, "[1.0]", &f16::ONE.to_le_bytes());
        check(VectorType::BFloat16, "[1.0]", &bf16::ONE.to_le_bytes());
        check(VectorType::Int8, "[-1, 127]", &[255, 127]);
        check(VectorType::Binary, "[255, 0]", &[255, 0]);
    }

    #[test]
    fn text_is_base64() {
        for data_type in [
            VectorType::Binary,
            VectorType::Float,
            VectorType::Float16,
            VectorType::Int8,
        ] {
            check(data_type, "\"AP8=\"", &[0, 255]);
            assert!(encode(data_type, "\"*\"").unwrap_err().contains("base64"));
        }
    }

    #[test]
    fn sparse_vectors_have_two_forms() {
        let expect = [
            [2, 0, 0, 0],
            0.5_f32.to_le_bytes(),
            [9, 0, 0, 0],
            1_f32.to_le_bytes(),
        ]
        .concat();
        check(VectorType::Sparse, r#"{"9": 1, "2": 0.5}"#, &expect);
        check(
            VectorType::Sparse,
            r#"{"indices": [9, 2], "values": [1, 0.5]}"#,
            &expect,
        );
        check(VectorType::Sparse, "{}", &[]);
        for wrong in [
            r#"{"x": 1}"#,
            r#"{"1": 1, "01": 2}"#,
            r#"{"indices": [1]}"#,
            r#"{"-1": 1}"#,
            "[1]",
        ] {
            assert!(encode(VectorType::Sparse, wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn numbers_out_of_range_are_refused() {
        for (data_type, value) in [
            (VectorType::Float16, "[70000]"),
            (VectorType::Int8, "[128]"),
            (VectorType::Binary, "[256]"),
            (VectorType::Float, "[1e40]"),
        ] {
            assert!(encode(data_type, value).is_err(), "{value}");
        }
    }
}
