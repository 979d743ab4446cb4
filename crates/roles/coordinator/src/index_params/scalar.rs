//! Index types of scalars, arrays and JSON paths.

use std::fmt::Write;

use holdfast_expr::{PathStep, qualified_path};
use holdfast_meta::{IndexKind, JsonPathMeta};
use holdfast_types::{Category, Code, CollectionSchema, DataType, Failure, FieldSchema};

use super::{
    AUTOINDEX, JSON_CAST_TYPE, JSON_PATH, ParamMap, ResolvedIndex, unknown_type, unsupported,
    vector, wrong_field,
};

/// Index types that Holdfast builds for scalars.
const BUILT: [&str; 6] = [AUTOINDEX, "INVERTED", "BITMAP", "STL_SORT", "Trie", "TRIE"];
/// Index types of other engines for scalars that Holdfast does not build.
const UNSUPPORTED: [&str; 3] = ["NGRAM", "RTREE", "HYBRID"];
/// Casts of other engines that Holdfast does not support.
const CASTS_UNSUPPORTED: [&str; 4] = ["ARRAY_BOOL", "ARRAY_DOUBLE", "ARRAY_VARCHAR", "JSON"];

/// Whether this is an index type of scalars.
pub(super) fn is_known(index_type: &str) -> bool {
    BUILT.contains(&index_type) || UNSUPPORTED.contains(&index_type)
}

pub(super) fn resolve(
    field: &FieldSchema,
    schema: &CollectionSchema,
    index_type: &str,
    params: &ParamMap,
) -> Result<ResolvedIndex, Failure> {
    if field.data_type == DataType::Text {
        return Err(Failure::invalid(
            "TEXT field does not support user-created scalar index: enable_match gives it a text index",
        ));
    }
    if UNSUPPORTED.contains(&index_type) {
        return Err(unsupported(index_type));
    }
    if !BUILT.contains(&index_type) {
        return Err(if vector::is_known(index_type) {
            wrong_field(field, index_type)
        } else {
            unknown_type(index_type)
        });
    }
    let (kind, json_path, suffix) = match field.data_type == DataType::Json {
        true => {
            let (path, suffix) = json_path(field, schema, params)?;
            check_cast(index_type, &path.cast)?;
            // The kind is the same for every index type, because an inverted index answers
            // everything that sorted values and bitmaps do.
            (IndexKind::Inverted, Some(path), suffix)
        }
        false => (kind(field, index_type)?, None, String::new()),
    };
    Ok(ResolvedIndex {
        kind,
        metric: None,
        json_path,
        asked: Vec::new(),
        suffix,
    })
}

fn kind(field: &FieldSchema, index_type: &str) -> Result<IndexKind, Failure> {
    let data_type = &field.data_type;
    let refuse = |why: &str| Err(Failure::invalid(why));
    let is_time = *data_type == DataType::Timestamptz;
    let is_time_or_shape = is_time || *data_type == DataType::Geometry;
    match index_type {
        AUTOINDEX => Ok(match data_type.category() {
            Category::Bool => IndexKind::Bitmap,
            Category::Integer | Category::Floating | Category::Timestamp => IndexKind::StlSort,
            Category::Text | Category::Json | Category::Array => IndexKind::Inverted,
            Category::Geometry | Category::Vector => return Err(wrong_field(field, index_type)),
        }),
        "INVERTED" if is_time_or_shape => {
            refuse(&format!("INVERTED are not supported on {data_type} field"))
        }
        "INVERTED" => Ok(IndexKind::Inverted),
        "BITMAP" => {
            if field.is_primary {
                return refuse("create bitmap index on primary key not supported");
            }
            if data_type.element_or_self().is_floating() || is_time_or_shape {
                return refuse(if data_type.is_array() {
                    "bitmap index are only supported on bool, int, string for array field"
                } else {
                    "bitmap index are only supported on bool, int, string and array field"
                });
            }
            Ok(IndexKind::Bitmap)
        }
        "STL_SORT" => {
            let data_type = match field.parent {
                Some(_) => data_type.element_or_self(),
                None => data_type,
            };
            if !data_type.is_numeric() && !data_type.is_text() && !is_time {
                return refuse(&format!(
                    "STL_SORT are only supported on numeric, varchar or timestamptz field, got {data_type}"
                ));
            }
            Ok(IndexKind::StlSort)
        }
        // The only other supported type is Trie.
        _ => {
            if !data_type.is_text() {
                return refuse("TRIE are only supported on varchar field");
            }
            Ok(IndexKind::Inverted)
        }
    }
}

/// Refuses an index type that values of this type do not support.
fn check_cast(index_type: &str, cast: &DataType) -> Result<(), Failure> {
    let has = match index_type {
        "BITMAP" => *cast != DataType::Double,
        "STL_SORT" => *cast != DataType::Bool,
        "Trie" | "TRIE" => false,
        _ => true,
    };
    if has {
        return Ok(());
    }
    Err(Failure::invalid(format!(
        "index type {index_type} is not supported on a JSON path with {JSON_CAST_TYPE} {}, use INVERTED",
        cast.to_string().to_ascii_uppercase()
    )))
}

/// The path into a JSON field, and the same path as a pointer such as `/a/0`.
fn json_path(
    field: &FieldSchema,
    schema: &CollectionSchema,
    params: &ParamMap,
) -> Result<(JsonPathMeta, String), Failure> {
    let refuse = |why: String| Err(Failure::invalid(why));
    let given = |key: &str| params.get(key).filter(|text| !text.is_empty());
    let Some(cast) = given(JSON_CAST_TYPE) else {
        return refuse(format!(
            "json index must specify cast type: {JSON_CAST_TYPE} is missing"
        ));
    };
    let cast = match cast.to_ascii_uppercase().as_str() {
        "BOOL" => DataType::Bool,
        "DOUBLE" => DataType::Double,
        "VARCHAR" => DataType::VarChar,
        other if CASTS_UNSUPPORTED.contains(&other) => {
            return Err(Failure::new(
                Code::Unsupported,
                format!("{JSON_CAST_TYPE} {other} is not supported by this server"),
            ));
        }
        other => {
            let shown: String = other.chars().take(64).collect();
            return refuse(format!("{JSON_CAST_TYPE} {shown} is not supported"));
        }
    };
    if let Some(function) = given("json_cast_function") {
        return Err(Failure::new(
            Code::Unsupported,
            format!("json_cast_function {function} is not supported by this server"),
        ));
    }
    let Some(path) = given(JSON_PATH) else {
        return refuse(format!(
            "json index must specify the path: {JSON_PATH} is missing"
        ));
    };
    let access = holdfast_expr::parse_json_path(path, schema)
        .map_err(|e| Failure::invalid(format!("invalid {JSON_PATH} {path}: {e}")))?;
    if access.field != field.id {
        return refuse(format!(
            "invalid {JSON_PATH} {path}: it is not a path into field {}",
            field.name
        ));
    }
    let mut pointer = String::new();
    for step in &access.path {
        let written = match step {
            PathStep::Key(key) => write!(pointer, "/{key}"),
            PathStep::Index(index) => write!(pointer, "/{index}"),
        };
        written.expect("a String takes all text");
    }
    let path = JsonPathMeta {
        path: qualified_path(path, schema),
        cast,
    };
    Ok((path, pointer))
}
