//! Index types for patterns: `NGRAM`, and `FMINDEX`, for which n-grams are indexed too.

use holdfast_meta::IndexKind;
use holdfast_types::{DataType, Failure, FieldSchema};

use super::{ParamMap, json};

pub(super) const NGRAM: &str = "NGRAM";
pub(super) const FMINDEX: &str = "FMINDEX";

/// The index for `NGRAM`.
pub(super) fn kind(field: &FieldSchema, params: &ParamMap) -> Result<IndexKind, Failure> {
    let refuse = |why: &str| Err(Failure::invalid(why));
    if field.data_type == DataType::Json {
        match json::cast_name(params).as_deref() {
            Some("VARCHAR") => {}
            None => return refuse("JSON field with ngram index must specify json_cast_type"),
            Some(other) => {
                return refuse(&format!(
                    "JSON field with ngram index only supports VARCHAR cast type, got: {other}"
                ));
            }
        }
    } else if field.data_type != DataType::VarChar {
        return refuse("ngram index can only be created on VARCHAR or JSON field");
    }
    let lengths = ["min_gram", "max_gram"].map(|key| integer(params, key, "Ngram index"));
    let (min, max) = match lengths {
        [Ok(None), _] | [_, Ok(None)] => {
            return refuse("Ngram index must specify both min_gram and max_gram");
        }
        [Err(failure), _] | [_, Err(failure)] => return Err(failure),
        [Ok(Some(min)), Ok(Some(max))] => (min, max),
    };
    if !(1..=max).contains(&min) {
        return refuse(&format!(
            "invalid min_gram or max_gram value for Ngram index, min_gram: {min}, max_gram: {max}; they ascend from 1"
        ));
    }
    let [min_gram, max_gram] = [min, max].map(|n| u32::try_from(n).unwrap_or(u32::MAX));
    Ok(IndexKind::Ngram { min_gram, max_gram })
}

/// The index for `FMINDEX`. Its parameters are checked, and have no effect.
pub(super) fn kind_for_fm(field: &FieldSchema, params: &ParamMap) -> Result<IndexKind, Failure> {
    let refuse = |why: &str| Err(Failure::invalid(why));
    if field.data_type != DataType::VarChar {
        return refuse("FM-index can only be created on VARCHAR field");
    }
    let rate = integer(params, "fm_sa_sample_rate", "FM-index")?;
    if let Some(rate) = rate.filter(|rate| !(4..=256).contains(rate)) {
        return refuse(&format!(
            "fm_sa_sample_rate for FM-index must be in [4, 256], got: {rate}"
        ));
    }
    let bytes = integer(params, "fm_block_bytes", "FM-index")?;
    if let Some(bytes) = bytes.filter(|bytes| ![8, 16, 32, 64, 128].contains(bytes)) {
        return refuse(&format!(
            "fm_block_bytes for FM-index must be a power of two in [8, 128], got: {bytes}"
        ));
    }
    Ok(IndexKind::Ngram {
        min_gram: 2,
        max_gram: 4,
    })
}

fn integer(params: &ParamMap, key: &str, index: &str) -> Result<Option<i64>, Failure> {
    let parse = |text: &String| {
        text.parse().map_err(|_| {
            let shown: String = text.chars().take(64).collect();
            Failure::invalid(format!(
                "{key} for {index} must be an integer, got: {shown}"
            ))
        })
    };
    params.get(key).map(parse).transpose()
}
