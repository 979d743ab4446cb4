//! Values for the `{name}` placeholders of a filter.

use std::collections::HashMap;

use bytes::Bytes;
use holdfast_proto::milvus::schema::{
    DataType, FieldSchema, IDs, JsonArray, LongArray, StringArray, TemplateArrayValue,
    TemplateValue, i_ds::IdField, template_array_value::Data, template_value::Val,
};

use crate::{
    json::{self, Raw},
    refusal::Refusal,
    scalar,
};

/// The placeholder for primary keys.
const KEYS: &str = "keys";

/// The values that a request gives as `exprParams`.
pub(super) fn templates(params: &Raw) -> Result<HashMap<String, TemplateValue>, Refusal> {
    let mut values = HashMap::new();
    if let Some(params) = params {
        json::each_member(params.get(), |name, value| {
            let converted = template(value).map_err(|refusal| refusal.within(&name))?;
            values.insert(
                name.into_owned(),
                TemplateValue {
                    val: Some(converted),
                },
            );
            Ok(())
        })
        .map_err(|refusal| refusal.within("exprParams"))?;
    }
    Ok(values)
}

fn template(value: &str) -> Result<Val, Refusal> {
    Ok(match value.as_bytes().first() {
        Some(b'"') => Val::StringVal(json::plain(value)?.into_owned()),
        Some(b'[') => Val::ArrayVal(TemplateArrayValue {
            data: Some(list(value)?),
        }),
        Some(b't' | b'f') => Val::BoolVal(value == "true"),
        Some(b'n' | b'{') | None => {
            return Err(Refusal::invalid(
                "a filter compares with numbers, text, true, false and lists",
            ));
        }
        Some(_) => match value.parse() {
            Ok(number) => Val::Int64Val(number),
            Err(_) => Val::FloatVal(scalar::double(value).map_err(Refusal::invalid)?),
        },
    })
}

/// Converts a list for a filter template. Integers and strings become typed lists, and anything
/// else JSON.
fn list(value: &str) -> Result<Data, Refusal> {
    let mut others = Vec::new();
    if let Ok(data) = serde_json::from_str(value) {
        return Ok(Data::LongData(LongArray { data }));
    }
    if let Ok(data) = serde_json::from_str(value) {
        return Ok(Data::StringData(StringArray { data }));
    }
    json::each_item(value, |_, item| {
        others.push(Bytes::copy_from_slice(item.as_bytes()));
        Ok(())
    })?;
    Ok(Data::JsonData(JsonArray { data: others }))
}

/// A filter for the rows with these primary keys: one key, or a list.
pub(super) fn by_key(
    primary: &FieldSchema,
    keys: &str,
) -> Result<(String, HashMap<String, TemplateValue>), Refusal> {
    let data = match read_keys(primary, keys)?.id_field {
        Some(IdField::IntId(keys)) => Data::LongData(keys),
        Some(IdField::StrId(keys)) => Data::StringData(keys),
        None => return Err(Refusal::key("there is none")),
    };
    let list = Val::ArrayVal(TemplateArrayValue { data: Some(data) });
    let values = HashMap::from([(KEYS.to_owned(), TemplateValue { val: Some(list) })]);
    Ok((format!("{} in {{{KEYS}}}", primary.name), values))
}

/// Parses one primary key, or a list of them.
pub(super) fn read_keys(primary: &FieldSchema, keys: &str) -> Result<IDs, Refusal> {
    fn collect<T>(keys: &str, read: impl Fn(&str) -> Result<T, String>) -> Result<Vec<T>, Refusal> {
        let mut all = Vec::new();
        if !keys.starts_with('[') {
            all.push(read(keys).map_err(Refusal::key)?);
            return Ok(all);
        }
        json::each_item(keys, |_, key| {
            all.push(read(key).map_err(Refusal::key)?);
            Ok(())
        })?;
        Ok(all)
    }
    let keys = if primary.data_type() == DataType::Int64 {
        IdField::IntId(LongArray {
            data: collect(keys, scalar::integer)?,
        })
    } else {
        IdField::StrId(StringArray {
            data: collect(keys, scalar::string)?,
        })
    };
    Ok(IDs {
        id_field: Some(keys),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::value::RawValue;

    use super::*;

    fn read(params: &str) -> Result<HashMap<String, TemplateValue>, Refusal> {
        templates(&Some(RawValue::from_string(params.to_owned()).unwrap()))
    }

    #[test]
    fn values_keep_their_type_and_their_digits() {
        let values = read(r#"{"a": 9007199254740993, "b": 0.5, "c": "x", "d": [1, 2], "e": ["y"], "f": [1, "z"], "g": true}"#).unwrap();
        let value = |name: &str| values[name].val.clone().unwrap();
        assert_eq!(value("a"), Val::Int64Val(9_007_199_254_740_993));
        assert_eq!(value("b"), Val::FloatVal(0.5));
        assert_eq!(value("c"), Val::StringVal("x".into()));
        assert_eq!(value("g"), Val::BoolVal(true));
        let list = |name: &str| match value(name) {
            Val::ArrayVal(list) => list.data.unwrap(),
            other => panic!("{other:?}"),
        };
        assert_eq!(list("d"), Data::LongData(LongArray { data: vec![1, 2] }));
        assert_eq!(
            list("e"),
            Data::StringData(StringArray {
                data: vec!["y".into()]
            })
        );
        let mixed = vec![Bytes::from_static(b"1"), Bytes::from_static(b"\"z\"")];
        assert_eq!(list("f"), Data::JsonData(JsonArray { data: mixed }));
    }

    #[test]
    fn a_value_that_no_filter_can_use_is_refused_by_name() {
        for wrong in [r#"{"a": null}"#, r#"{"a": {}}"#, r#"{"a": 1e999}"#] {
            let refused = read(wrong).unwrap_err();
            assert!(
                refused.message.starts_with("exprParams: a: "),
                "{refused:?}"
            );
        }
    }

    #[test]
    fn keys_are_one_or_a_list_of_the_type_of_the_collection() {
        let field = |data_type: DataType| FieldSchema {
            name: "pk".into(),
            data_type: data_type.into(),
            ..FieldSchema::default()
        };
        let ints = |data: Vec<i64>| IDs {
            id_field: Some(IdField::IntId(LongArray { data })),
        };
        assert_eq!(read_keys(&field(DataType::Int64), "7"), Ok(ints(vec![7])));
        assert_eq!(
            read_keys(&field(DataType::Int64), "[7, \"8\"]"),
            Ok(ints(vec![7, 8]))
        );
        let refused = read_keys(&field(DataType::Int64), "[\"x\"]").unwrap_err();
        assert_eq!(refused.code, 1806);
        let (filter, values) = by_key(&field(DataType::VarChar), "\"a' or 1\"").unwrap();
        assert_eq!(filter, "pk in {keys}");
        assert!(values.contains_key("keys"));
    }
}
