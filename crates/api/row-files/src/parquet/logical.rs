//! What the bytes of a column mean, where the decoder does not say: INT96 times, text, UUIDs and geometries.

use std::{collections::HashMap, slice::Iter, sync::Arc};

use ::parquet::{
    basic::{LogicalType, Type},
    file::metadata::FileMetaData,
    schema::types::{ColumnDescPtr, SchemaDescriptor},
};
use arrow_array::{
    Array, ArrayRef, ListArray, MapArray, StringViewArray, StructArray, cast::AsArray,
};
use arrow_schema::{ArrowError, DataType as Arrow, Field, FieldRef, Schema, TimeUnit};
use holdfast_geometry::check_crs;
use serde::Deserialize;
use serde_json::value::RawValue;

/// The leaf columns of a schema, in depth-first order.
type Leaves<'d> = Iter<'d, ColumnDescPtr>;

/// Converts a leaf column.
type Convert<'c> = dyn FnMut(&ArrayRef) -> Result<ArrayRef, ArrowError> + 'c;

/// The types to decode. Text and bytes are not copied out of their pages.
pub(super) fn types(found: &Schema, described: &SchemaDescriptor) -> Schema {
    let mut leaves = described.columns().iter();
    let fields = found.fields().iter().map(|it| decoded(it, &mut leaves));
    Schema::new(fields.collect::<Vec<_>>())
}

fn decoded(field: &Field, leaves: &mut Leaves<'_>) -> FieldRef {
    let data_type = match field.data_type() {
        Arrow::List(item) => Arrow::List(decoded(item, leaves)),
        Arrow::Map(entry, is_sorted) => Arrow::Map(decoded(entry, leaves), *is_sorted),
        Arrow::Struct(members) => {
            Arrow::Struct(members.iter().map(|m| decoded(m, leaves)).collect())
        }
        single => match (single, leaves.next().map(|leaf| leaf.physical_type())) {
            (Arrow::Utf8, _) => Arrow::Utf8View,
            (Arrow::Binary, _) => Arrow::BinaryView,
            // Spark means UTC, and nanoseconds would overflow after the year 2262.
            (Arrow::Timestamp(..), Some(Type::INT96)) => {
                Arrow::Timestamp(TimeUnit::Microsecond, Some("UTC".into()))
            }
            _ => single.clone(),
        },
    };
    with_type(field, data_type)
}

fn with_type(field: &Field, data_type: Arrow) -> FieldRef {
    Arc::new(field.clone().with_data_type(data_type))
}

/// The same column with its bytes as text, which some programs write without declaring it. Fails unless they are UTF-8.
pub(super) fn with_bytes_as_text(column: &ArrayRef) -> Result<ArrayRef, ArrowError> {
    map_leaves(column, &mut |leaf| match leaf.as_binary_view_opt() {
        Some(bytes) => Ok(Arc::new(bytes.clone().to_string_view()?)),
        None => Ok(Arc::clone(leaf)),
    })
}

/// The same columns with each UUID as its usual text.
pub(super) fn with_uuids_as_text(
    columns: &[ArrayRef],
    described: &SchemaDescriptor,
) -> Result<Vec<ArrayRef>, ArrowError> {
    if !described.columns().iter().any(is_uuid) {
        return Ok(columns.to_vec());
    }
    let mut leaves = described.columns().iter();
    let mut as_text = |leaf: &ArrayRef| -> Result<ArrayRef, ArrowError> {
        if !leaves.next().is_some_and(is_uuid) {
            return Ok(Arc::clone(leaf));
        }
        Ok(match leaf.as_fixed_size_binary_opt() {
            Some(uuids) => Arc::new(StringViewArray::from_iter(
                uuids.iter().map(|it| it.map(uuid_text)),
            )),
            None => Arc::clone(leaf),
        })
    };
    columns
        .iter()
        .map(|column| map_leaves(column, &mut as_text))
        .collect()
}

fn is_uuid(leaf: &ColumnDescPtr) -> bool {
    matches!(leaf.logical_type_ref(), Some(LogicalType::Uuid))
}

/// The same column with each of its leaf columns converted, in depth-first order.
fn map_leaves(column: &ArrayRef, convert: &mut Convert<'_>) -> Result<ArrayRef, ArrowError> {
    let nulls = column.nulls().cloned();
    Ok(match column.data_type() {
        Arrow::List(item) => {
            let list = column.as_list::<i32>();
            let items = map_leaves(list.values(), convert)?;
            let item = with_type(item, items.data_type().clone());
            Arc::new(ListArray::try_new(
                item,
                list.offsets().clone(),
                items,
                nulls,
            )?)
        }
        Arrow::Map(entry, is_sorted) => {
            let map = column.as_map();
            let entries = map_members(map.entries(), convert)?;
            let entry = with_type(entry, entries.data_type().clone());
            Arc::new(MapArray::try_new(
                entry,
                map.offsets().clone(),
                entries,
                nulls,
                *is_sorted,
            )?)
        }
        Arrow::Struct(_) => Arc::new(map_members(column.as_struct(), convert)?),
        _ => convert(column)?,
    })
}

fn map_members(
    structs: &StructArray,
    convert: &mut Convert<'_>,
) -> Result<StructArray, ArrowError> {
    let members = structs
        .columns()
        .iter()
        .map(|member| map_leaves(member, convert));
    let members: Vec<ArrayRef> = members.collect::<Result<_, _>>()?;
    let fields = structs.fields().iter().zip(&members);
    let fields = fields
        .map(|(field, member)| with_type(field, member.data_type().clone()))
        .collect();
    StructArray::try_new(fields, members, structs.nulls().cloned())
}

fn uuid_text(bytes: &[u8]) -> String {
    let number = bytes
        .iter()
        .fold(0, |all, byte| (all << 8) | u128::from(*byte));
    let mut text = format!("{number:032x}");
    for at in [20, 16, 12, 8] {
        text.insert(at, '-');
    }
    text
}

/// Whether a column has a `VARIANT`, whose encoded bytes could pass for text.
pub(super) fn has_variant(column: &::parquet::schema::types::Type) -> bool {
    matches!(
        column.get_basic_info().logical_type_ref(),
        Some(LogicalType::Variant(_))
    ) || (column.is_group() && column.get_fields().iter().any(|inner| has_variant(inner)))
}

/// The columns that a file declares as geometries, by their type or in GeoParquet metadata. An
/// `Err` says why a `Geometry` field can't take the column.
pub(super) fn geometries(file: &FileMetaData) -> HashMap<String, Result<(), String>> {
    #[derive(Default, Deserialize)]
    struct Geo {
        columns: HashMap<String, GeoColumn>,
    }
    #[derive(Deserialize)]
    struct GeoColumn {
        encoding: String,
        crs: Option<Box<RawValue>>,
    }
    let geo = note(file, "geo").and_then(|text| serde_json::from_str::<Geo>(text).ok());
    let mut found = HashMap::new();
    for (name, column) in geo.unwrap_or_default().columns {
        let checked = if column.encoding.eq_ignore_ascii_case("WKB") {
            column.crs.map_or(Ok(()), |crs| check_system(crs.get()))
        } else {
            Err("its geometries are encoded as GeoArrow: write them as WKB".to_owned())
        };
        found.insert(name, checked);
    }
    for column in file.schema().get_fields() {
        let crs = match column.get_basic_info().logical_type_ref() {
            Some(LogicalType::Geometry(geometry)) => geometry.crs.as_deref(),
            Some(LogicalType::Geography(_)) => None,
            _ => continue,
        };
        let checked = crs.filter(|crs| !crs.is_empty()).map_or(Ok(()), |crs| {
            let elsewhere = crs
                .strip_prefix("projjson:")
                .and_then(|key| note(file, key));
            check_system(elsewhere.unwrap_or(crs))
        });
        found.entry(column.name().to_owned()).or_insert(checked);
    }
    found
}

/// Refuses a coordinate system, as PROJJSON or by its name, that is not longitude and latitude.
fn check_system(crs: &str) -> Result<(), String> {
    #[derive(Deserialize)]
    struct ProjJson {
        r#type: String,
        name: String,
    }
    let checked = match serde_json::from_str::<ProjJson>(crs) {
        Ok(system) if system.r#type == "GeographicCRS" => Ok(()),
        Ok(system) => check_crs(&system.name),
        Err(_) => check_crs(crs.trim_matches('"')),
    };
    checked.map_err(|error| error.to_string())
}

/// A value of the file's key-value metadata.
pub(super) fn note<'f>(file: &'f FileMetaData, key: &str) -> Option<&'f str> {
    let mut notes = file.key_value_metadata()?.iter();
    notes.find(|note| note.key == key)?.value.as_deref()
}
