//! Vectors, as the bytes that gRPC requests have.
//!
//! Problems are the end of an error message.

use base64::{Engine, prelude::BASE64_STANDARD};
use half::{bf16, f16};

use super::{Problem, read, scalar};
use crate::milvus::schema::DataType;

/// Maximum length of the text of one vector, in bytes. That is 64 for each entry of the longest sparse one.
const TEXT_BYTES_MAX: usize = 4 << 20;

/// The bytes of one vector of this type. A list of numbers is converted to the type; text is the
/// bytes in base64. Nobody checks the number of dimensions here.
///
/// # Errors
/// The end of an error message.
pub fn encode(data_type: DataType, value: &str) -> Result<Vec<u8>, String> {
    if value.len() > TEXT_BYTES_MAX {
        return Err(format!(
            "the vector is written in {} bytes, and at most {TEXT_BYTES_MAX} are allowed",
            value.len()
        ));
    }
    if data_type == DataType::SparseFloatVector {
        return sparse(value);
    }
    if data_type != DataType::FloatVector && value.starts_with('"') {
        let text = read::plain(value).map_err(text_of)?;
        let bytes = BASE64_STANDARD.decode(&*text);
        return bytes.map_err(|error| format!("the text is not base64: {error}"));
    }
    match data_type {
        DataType::BinaryVector => serde_json::from_str(value).map_err(text_of),
        DataType::Int8Vector => {
            let numbers: Vec<i8> = serde_json::from_str(value).map_err(text_of)?;
            Ok(numbers.into_iter().map(i8::cast_unsigned).collect())
        }
        DataType::Float16Vector => numbers(
            value,
            |x| f16::from_f32(x).to_le_bytes(),
            |x| f16::from_le_bytes(x).is_finite(),
        ),
        DataType::BFloat16Vector => numbers(
            value,
            |x| bf16::from_f32(x).to_le_bytes(),
            |x| bf16::from_le_bytes(x).is_finite(),
        ),
        DataType::FloatVector => numbers(value, f32::to_le_bytes, |_| true),
        other => Err(format!("{} is not a type of vectors", other.as_str_name())),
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
    let (mut indices, mut values) = (None, None);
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
    fn check(data_type: DataType, value: &str, expect: &[u8]) {
        assert_eq!(encode(data_type, value).as_deref(), Ok(expect), "{value}");
    }

    #[test]
    fn numbers_become_elements_of_the_field() {
        check(
            DataType::FloatVector,
            "[1, -2.5]",
            &[0, 0, 128, 63, 0, 0, 32, 192],
        );
        check(DataType::Float16Vector, "[1.0]", &f16::ONE.to_le_bytes());
        check(DataType::BFloat16Vector, "[1.0]", &bf16::ONE.to_le_bytes());
        check(DataType::Int8Vector, "[-1, 127]", &[255, 127]);
        check(DataType::BinaryVector, "[255, 0]", &[255, 0]);
    }

    #[test]
    fn text_is_base64() {
        for data_type in [
            DataType::BinaryVector,
            DataType::Float16Vector,
            DataType::Int8Vector,
        ] {
            check(data_type, "\"AP8=\"", &[0, 255]);
            assert!(encode(data_type, "\"*\"").unwrap_err().contains("base64"));
        }
        assert!(encode(DataType::FloatVector, "\"AP8=\"").is_err());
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
        check(
            DataType::SparseFloatVector,
            r#"{"9": 1, "2": 0.5}"#,
            &expect,
        );
        check(
            DataType::SparseFloatVector,
            r#"{"indices": [9, 2], "values": [1, 0.5]}"#,
            &expect,
        );
        check(DataType::SparseFloatVector, "{}", &[]);
        for wrong in [
            r#"{"x": 1}"#,
            r#"{"1": 1, "01": 2}"#,
            r#"{"indices": [1]}"#,
            r#"{"-1": 1}"#,
            "[1]",
        ] {
            assert!(
                encode(DataType::SparseFloatVector, wrong).is_err(),
                "{wrong}"
            );
        }
    }

    #[test]
    fn numbers_out_of_range_are_refused() {
        for (data_type, value) in [
            (DataType::Float16Vector, "[70000]"),
            (DataType::Int8Vector, "[128]"),
            (DataType::BinaryVector, "[256]"),
            (DataType::FloatVector, "[1e40]"),
        ] {
            assert!(encode(data_type, value).is_err(), "{value}");
        }
    }
}
