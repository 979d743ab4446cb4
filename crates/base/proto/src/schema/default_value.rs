//! Default values of fields.

use holdfast_geometry::wkt_to_wkb;
use holdfast_types::{
    DataType, Failure, FieldSchema, Value, Zone,
    limits::MAX_VARCHAR_LENGTH,
    timestamptz::{self, TimeError},
};

use crate::milvus::schema::{FieldSchema as WireField, ValueField, value_field::Data};

/// Interprets the default of a `Timestamptz` field in its collection's time zone. Without this
/// call, a default that has no offset is in UTC.
///
/// # Errors
/// `InvalidArgument` if the default is not a valid time.
pub fn read_default_in(field: &mut WireField, zone: &Zone) -> Result<(), Failure> {
    let name = field.name.clone();
    if let Some(data) = default_time(field)
        && let Data::StringData(text) = data
    {
        *data = Data::TimestamptzData(time(text, zone, &name)?);
    }
    Ok(())
}

/// Shows the default of a `Timestamptz` field in the zone of its collection instead of UTC.
pub fn show_default_in(field: &mut WireField, zone: &Zone) {
    if let Some(Data::StringData(text)) = default_time(field)
        && let Ok(micros) = Zone::UTC.parse(text)
    {
        *text = zone.format(micros);
    }
}

fn default_time(field: &mut WireField) -> Option<&mut Data> {
    let is_time = field.data_type == DataType::Timestamptz.wire_number();
    field
        .default_value
        .as_mut()
        .filter(|_| is_time)?
        .data
        .as_mut()
}

fn time(text: &str, zone: &Zone, field: &str) -> Result<i64, Failure> {
    zone.parse(text).map_err(|error| {
        Failure::invalid(format!(
            "default value of field {field}: {}",
            error.about(text)
        ))
    })
}

/// Converts a default value, and checks it against the rest of the field.
pub(super) fn to_domain(wire: &ValueField, field: &FieldSchema) -> Result<Option<Value>, Failure> {
    let Some(data) = &wire.data else {
        return Ok(None);
    };
    let name = &field.name;
    let refused = |why: &str| {
        Err(Failure::invalid(format!(
            "default value of field {name}: {why}"
        )))
    };
    if field.is_primary {
        return refused("primary field not support default_value");
    }
    let mismatch = || {
        refused(&format!(
            "type ({}) of field ({name}) is not equal to the type(DataType_{}) of default_value",
            field.data_type,
            kind(data)
        ))
    };
    let integer = |min: i64, max: i64| {
        // pymilvus derives the type from the Python value, so it sends every integer as a long.
        let value = match data {
            Data::IntData(i) => i64::from(*i),
            Data::LongData(i) => *i,
            _ => return mismatch(),
        };
        if (min..=max).contains(&value) {
            Ok(Some(Value::Int(value)))
        } else {
            refused(&format!("{value} is out of range: [{min}, {max}]"))
        }
    };
    let float = |value: f64| {
        if value.is_finite() {
            Ok(Some(Value::Float(value)))
        } else {
            refused(&format!("{value} is not a number or infinity"))
        }
    };
    match (&field.data_type, data) {
        (DataType::Bool, Data::BoolData(b)) => Ok(Some(Value::Bool(*b))),
        (DataType::Int8, _) => integer(i8::MIN.into(), i8::MAX.into()),
        (DataType::Int16, _) => integer(i16::MIN.into(), i16::MAX.into()),
        (DataType::Int32, _) => integer(i32::MIN.into(), i32::MAX.into()),
        (DataType::Int64, _) => integer(i64::MIN, i64::MAX),
        (DataType::Float | DataType::Double, Data::FloatData(x)) => float(f64::from(*x)),
        (DataType::Double, Data::DoubleData(x)) => float(*x),
        (DataType::VarChar, Data::StringData(text)) => {
            let max = field.max_length.unwrap_or(0) as usize;
            if text.len() > max {
                return refused(&format!(
                    "the length ({}) of string exceeds max length ({max}), in bytes",
                    text.len()
                ));
            }
            Ok(Some(Value::Str(text.clone())))
        }
        (DataType::Timestamptz, Data::StringData(text)) => {
            Ok(Some(Value::Int(time(text, &Zone::UTC, name)?)))
        }
        (DataType::Timestamptz, Data::TimestamptzData(micros)) => {
            if timestamptz::RANGE.contains(micros) {
                Ok(Some(Value::Int(*micros)))
            } else {
                refused(&TimeError::Range.to_string())
            }
        }
        (DataType::Geometry, Data::StringData(text)) => match wkt_to_wkb(text) {
            // Every row older than the field gets a copy of the default, so it is limited like a
            // VarChar.
            Ok(bytes) if bytes.len().max(text.len()) > MAX_VARCHAR_LENGTH as usize => refused(
                &format!("a default geometry may have {MAX_VARCHAR_LENGTH} bytes"),
            ),
            Ok(_) => Ok(Some(Value::Str(text.clone()))),
            Err(error) => refused(&format!(
                "invalid default value for geometry field: {error}"
            )),
        },
        (DataType::Text, _) => mismatch().map_err(|failure| {
            Failure::invalid(format!(
                "{}: a Text field has no default, make it nullable or a VarChar",
                failure.message
            ))
        }),
        (
            DataType::Bool
            | DataType::Float
            | DataType::Double
            | DataType::VarChar
            | DataType::Timestamptz
            | DataType::Geometry,
            _,
        ) => mismatch(),
        (DataType::Json | DataType::Array(_) | DataType::Vector(_), _) => refused(&format!(
            "type not support default_value, type:{}, name:{name}",
            field.data_type
        )),
    }
}

/// Converts a default value to protobuf.
pub(super) fn to_wire(value: &Value, data_type: &DataType) -> Option<ValueField> {
    let data = match data_type {
        DataType::Bool => Data::BoolData(value.as_bool()?),
        DataType::Int8 | DataType::Int16 | DataType::Int32 => Data::IntData(value.as_int()?),
        DataType::Int64 => Data::LongData(value.as_int()?),
        #[expect(clippy::cast_possible_truncation, reason = "it was widened from f32")]
        DataType::Float => Data::FloatData(value.as_float()? as f32),
        DataType::Double => Data::DoubleData(value.as_float()?),
        DataType::VarChar | DataType::Text | DataType::Geometry | DataType::Json => {
            Data::StringData(value.as_str()?.to_owned())
        }
        DataType::Timestamptz => Data::StringData(Zone::UTC.format(value.as_int()?)),
        DataType::Array(_) | DataType::Vector(_) => return None,
    };
    Some(ValueField { data: Some(data) })
}

fn kind(data: &Data) -> &'static str {
    match data {
        Data::BoolData(_) => "Bool",
        Data::IntData(_) => "Int32",
        Data::LongData(_) => "Int64",
        Data::FloatData(_) => "Float",
        Data::DoubleData(_) => "Double",
        Data::StringData(_) => "VarChar",
        Data::BytesData(_) => "Bytes",
        Data::TimestamptzData(_) => "Timestamptz",
        Data::DateData(_) => "Date",
        Data::TimeData(_) => "Time",
    }
}
