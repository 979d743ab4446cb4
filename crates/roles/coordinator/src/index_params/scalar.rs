//! Index types of scalars, arrays and JSON paths.

use holdfast_meta::IndexKind;
use holdfast_types::{Category, CollectionSchema, DataType, Failure, FieldSchema};

use super::{
    AUTOINDEX, ParamMap, ResolvedIndex, json,
    ngram::{self, FMINDEX, NGRAM},
    unknown_type, unsupported, vector, wrong_field,
};

/// Index types that Holdfast builds for scalars.
const BUILT: [&str; 9] = [
    NGRAM, FMINDEX, AUTOINDEX, "RTREE", "INVERTED", "BITMAP", "STL_SORT", "Trie", "TRIE",
];
/// Index types of other engines for scalars that Holdfast does not build.
const UNSUPPORTED: [&str; 1] = ["HYBRID"];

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
    if index_type == "RTREE" && field.data_type != DataType::Geometry {
        return Err(Failure::invalid(format!(
            "RTREE index can only be built on geometry field, got {}",
            field.data_type
        )));
    }
    let is_json = field.data_type == DataType::Json;
    let kind = match index_type {
        NGRAM => ngram::kind(field, params)?,
        FMINDEX => ngram::kind_for_fm(field, params)?,
        // An inverted index answers everything that sorted values and bitmaps do.
        _ if is_json => IndexKind::Inverted,
        _ => kind(field, schema, index_type)?,
    };
    let path = is_json.then(|| json::path(field, schema, index_type, params));
    let (json_path, suffix) = path.transpose()?.unzip();
    Ok(ResolvedIndex {
        kind,
        metric: None,
        json_path,
        asked: Vec::new(),
        suffix: suffix.unwrap_or_default(),
    })
}

fn kind(
    field: &FieldSchema,
    schema: &CollectionSchema,
    index_type: &str,
) -> Result<IndexKind, Failure> {
    let data_type = &field.data_type;
    let refuse = |why: &str| Err(Failure::invalid(why));
    let is_time = *data_type == DataType::Timestamptz;
    let is_time_or_shape = is_time || *data_type == DataType::Geometry;
    match index_type {
        AUTOINDEX => Ok(match data_type.category() {
            Category::Bool => IndexKind::Bitmap,
            Category::Integer | Category::Floating | Category::Timestamp => IndexKind::StlSort,
            Category::Text | Category::Json | Category::Array => IndexKind::Inverted,
            Category::Geometry => IndexKind::RTree,
            Category::Vector => return Err(wrong_field(field, index_type)),
        }),
        "RTREE" => Ok(IndexKind::RTree),
        "INVERTED" if is_time_or_shape => {
            refuse(&format!("INVERTED are not supported on {data_type} field"))
        }
        "INVERTED" => Ok(IndexKind::Inverted),
        "BITMAP" => {
            if field.is_primary
                || (schema.has_namespaces() && field.id == schema.client_primary().id)
            {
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
