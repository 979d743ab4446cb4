//! Messages as JSON. Unlike in protobuf's own mapping, keys are the names of the fields, counts are
//! numbers, times can be written as text, and an unknown key is refused.

use holdfast_meta::DEFAULT_DATABASE;
use holdfast_types::Timestamp;
use prost_reflect::{
    DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, ReflectMessage, Value,
};
use serde::{
    Serialize, Serializer,
    ser::{Error, SerializeMap},
};
use serde_json::{Value as Json, value::RawValue};

use super::calls::option;

/// Suffix of the JSON key that shows a timestamp as a UTC date.
pub(super) const UTC: &str = "_utc";

pub(super) fn key(field: &FieldDescriptor) -> String {
    match option(&field.options(), "json_key") {
        Some(Value::String(key)) => key,
        _ => field.name().to_owned(),
    }
}

pub(super) fn is_required(field: &FieldDescriptor) -> bool {
    option(&field.options(), "required").is_some()
}

pub(super) fn is_timestamp(field: &FieldDescriptor) -> bool {
    field.kind() == Kind::Fixed64 || field.name() == "timestamp"
}

/// If `message` only wraps a JSON document, returns its single field.
pub(super) fn document(message: &MessageDescriptor) -> Option<FieldDescriptor> {
    let field = message.get_field_by_name("json");
    field.filter(|_| message.fields().len() == 1)
}

/// Parses JSON into a message of type `of`. An error begins with the path of the offending key.
pub(super) fn read(
    of: &MessageDescriptor,
    json: Json,
    now_ms: u64,
) -> Result<DynamicMessage, String> {
    let mut message = DynamicMessage::new(of.clone());
    if let Some(field) = document(of) {
        message.set_field(&field, Value::String(json.to_string()));
        return Ok(message);
    }
    let Json::Object(mut object) = json else {
        return Err("it must be an object".to_owned());
    };
    let keys = Vec::from_iter(of.fields().map(|field| key(&field)));
    if let Some(unknown) = object.keys().find(|it| !keys.contains(it)) {
        return Err(format!("{unknown}: unknown key; there are {keys:?}"));
    }
    // Unless the request says otherwise, a collection is in the default database, and its copy goes
    // to the same database as the collection.
    let database = object.get("database").filter(|it| !it.is_null()).cloned();
    let database = database.unwrap_or(DEFAULT_DATABASE.into());
    let names_collection = object.get("collection").is_some_and(Json::is_string);
    for (field, key) in of.fields().zip(keys) {
        let json = match object.remove(&key).filter(|it| !it.is_null()) {
            Some(json) => json,
            None if names_collection && key.ends_with("database") => database.clone(),
            None if is_required(&field) => return Err(format!("{key}: it is missing")),
            None => continue,
        };
        if let Some(choice) = field.containing_oneof()
            && let Some(other) = choice.fields().find(|it| message.has_field(it))
        {
            return Err(format!("{key}: it excludes {}", other.name()));
        }
        let one = |json| read_value(&field, json, now_ms);
        let value = match json {
            json if !field.is_list() => one(json),
            Json::Array(list) => Result::from_iter(list.into_iter().map(one)).map(Value::List),
            _ => Err("it must be an array".to_owned()),
        };
        message.set_field(&field, value.map_err(|why| format!("{key}: {why}"))?);
    }
    Ok(message)
}

/// Parses the JSON value of one field. Numbers and booleans may be strings, as they are in a URL.
fn read_value(field: &FieldDescriptor, json: Json, now_ms: u64) -> Result<Value, String> {
    let text = json
        .as_str()
        .map_or_else(|| json.to_string(), str::to_owned);
    let (value, expected) = match field.kind() {
        Kind::Message(inner) => return read(&inner, json, now_ms).map(Value::Message),
        _ if is_timestamp(field) => {
            let time = Timestamp::parse(&text, now_ms).ok().map(|at| at.0);
            let expected =
                "a time with its zone, such as 2027-01-05T10:31:07.250Z or '10 minutes ago'";
            (text.parse().ok().or(time).map(Value::U64), expected)
        }
        Kind::String => (json.is_string().then_some(Value::String(text)), "a string"),
        Kind::Bool => (text.parse().ok().map(Value::Bool), "true or false"),
        Kind::Uint32 => (
            text.parse().ok().map(Value::U32),
            "an integer from 0 to 2^32-1",
        ),
        Kind::Uint64 => (text.parse().ok().map(Value::U64), "an integer from 0 on"),
        Kind::Int64 => (text.parse().ok().map(Value::I64), "an integer"),
        _ => (None, "sent over gRPC"),
    };
    value.ok_or_else(|| format!("it must be {expected}"))
}

/// Serializes a message as JSON. Optional fields that are not set are left out.
pub(crate) struct Shown<'m>(pub(crate) &'m DynamicMessage);

impl Serialize for Shown<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let message = self.0;
        let of = self.0.descriptor();
        if let Some(field) = document(&of) {
            return Field(&field, &message.get_field(&field)).serialize(out);
        }
        let mut map = out.serialize_map(None)?;
        let is_there = |it: &FieldDescriptor| !it.supports_presence() || message.has_field(it);
        for field in of.fields().filter(is_there) {
            let key = key(&field);
            let value = message.get_field(&field);
            map.serialize_entry(&key, &Field(&field, &value))?;
            if let Some(ts) = value.as_u64().filter(|ts| *ts > 0 && is_timestamp(&field)) {
                map.serialize_entry(&(key + UTC), &Timestamp(ts).to_utc())?;
            }
        }
        map.end()
    }
}

struct Field<'m>(&'m FieldDescriptor, &'m Value);

impl Serialize for Field<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let Self(field, value) = *self;
        match (value, field.kind()) {
            (Value::List(list), _) => out.collect_seq(list.iter().map(|it| Field(field, it))),
            (Value::Message(message), _) => Shown(message).serialize(out),
            (Value::String(text), _) if field.name() != "json" => text.serialize(out),
            (Value::String(json), _) if json.is_empty() => out.serialize_none(),
            (Value::String(json), _) => {
                let raw = serde_json::from_str::<&RawValue>(json);
                raw.map_err(S::Error::custom)?.serialize(out)
            }
            (Value::EnumNumber(number), Kind::Enum(names)) => {
                let name = names.get_value(*number).map(|it| it.name().to_lowercase());
                name.serialize(out)
            }
            // Many readers of JSON round large numbers.
            (Value::U64(ts), _) if is_timestamp(field) => out.collect_str(ts),
            (Value::U64(number), _) => number.serialize(out),
            (Value::U32(number), _) => number.serialize(out),
            (Value::I64(number), _) => number.serialize(out),
            (Value::Bool(value), _) => value.serialize(out),
            (_, kind) => Err(S::Error::custom(format!("{kind:?} has no form in JSON"))),
        }
    }
}
