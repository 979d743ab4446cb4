//! The features of a GeoJSON file as rows.

use std::fmt;

use holdfast_geometry::check_geojson_crs;
use holdfast_proto::json::read::each_member;
use serde::{
    Deserialize, Deserializer,
    de::{DeserializeSeed, Error, IgnoredAny, MapAccess, Visitor},
};
use serde_json::{Value, value::RawValue};

/// Whether a text begins with a `FeatureCollection`.
pub(super) fn is_collection(begin: &[u8]) -> bool {
    let mut is_collection = false;
    // The text may be cut off, so only the members before the error count.
    drop(each_member::<serde_json::Error>(
        &String::from_utf8_lossy(begin),
        |key, value| {
            is_collection |= key == "type" && value == "\"FeatureCollection\"";
            Ok(())
        },
    ));
    is_collection
}

/// Reads a `FeatureCollection`, and gives its list of features to `list`.
pub(super) fn read<'de, D: Deserializer<'de>>(
    reader: D,
    list: impl DeserializeSeed<'de, Value = ()>,
) -> Result<(), D::Error> {
    reader.deserialize_map(Collection(list))
}

struct Collection<L>(L);

impl<'de, L: DeserializeSeed<'de, Value = ()>> Visitor<'de> for Collection<L> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a FeatureCollection")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<(), A::Error> {
        let mut list = Some(self.0);
        while let Some(key) = object.next_key::<String>()? {
            match &*key {
                "features" => {
                    let list = list
                        .take()
                        .ok_or_else(|| A::Error::duplicate_field("features"))?;
                    object.next_value_seed(list)?;
                }
                "crs" => {
                    let crs: Box<RawValue> = object.next_value()?;
                    check_geojson_crs(crs.get()).map_err(A::Error::custom)?;
                }
                _ => {
                    object.next_value::<IgnoredAny>()?;
                }
            }
        }
        list.map_or(Ok(()), |_| Err(A::Error::missing_field("features")))
    }
}

/// Builds a row from a feature's properties, its `geometry`, and its `id` unless a property has
/// that name.
pub(super) fn row_of(feature: &str) -> Result<String, serde_json::Error> {
    #[derive(Deserialize)]
    struct Feature<'a> {
        #[serde(borrow)]
        id: Option<&'a RawValue>,
        #[serde(borrow)]
        properties: Option<&'a RawValue>,
        #[serde(borrow)]
        geometry: &'a RawValue,
    }
    let Feature {
        mut id,
        properties,
        geometry,
    } = serde_json::from_str(feature)?;
    let mut row = "{".to_owned();
    each_member::<serde_json::Error>(properties.map_or("{}", RawValue::get), |key, value| {
        id = id.filter(|_| key != "id");
        row.extend([&*Value::from(key).to_string(), ":", value, ","]);
        Ok(())
    })?;
    if let Some(id) = id {
        row.extend(["\"id\":", id.get(), ","]);
    }
    row.extend(["\"geometry\":", geometry.get(), "}"]);
    Ok(row)
}
