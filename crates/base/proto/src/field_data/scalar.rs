//! Scalars, text, times, geometries, JSON and arrays in requests.

use std::{cell::Cell, collections::HashSet, fmt::Display, sync::Arc};

use arrow_array::{
    ArrayRef, BooleanArray, ListArray, PrimitiveArray, StringArray,
    builder::{BinaryBuilder, StringBuilder},
    types::{
        ArrowPrimitiveType, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type,
    },
};
use arrow_buffer::OffsetBuffer;
use arrow_schema::DataType as Arrow;
use holdfast_geometry::Geometry;
use holdfast_types::{
    DataType, Failure, FieldSchema, Value, Zone,
    columns::arrow_type,
    limits::{MAX_JSON_BYTES, MAX_TEXT_BYTES},
    schema::DYNAMIC_FIELD,
    timestamptz::{self, TimeError},
};

use super::{
    MAX_COLUMN_BYTES, bad_row, check_size,
    payload::{bools, doubles, floats, ints, jsons, longs, strings, times, wkts},
    presence::Presence,
    wrong_payload,
};
use crate::milvus::schema::{ScalarField, scalar_field::Data};

/// Converts a scalar payload to an Arrow column. Dynamic keys must not be in `declared`. Times
/// without an offset are read in `zone`.
pub(super) fn to_column(
    data: Option<&Data>,
    presence: &Presence<'_>,
    declared: &HashSet<&str>,
    zone: &Zone,
) -> Result<ArrayRef, Failure> {
    let field = presence.field;
    let reader = Reader { data, presence };
    match &field.data_type {
        DataType::Bool => reader.booleans(),
        DataType::Int8 => reader.numbers::<Int8Type, _>(ints, narrow, Value::as_int),
        DataType::Int16 => reader.numbers::<Int16Type, _>(ints, narrow, Value::as_int),
        DataType::Int32 => reader.numbers::<Int32Type, _>(ints, |x| Ok(*x), Value::as_int),
        DataType::Int64 => reader.numbers::<Int64Type, _>(longs, |x| Ok(*x), Value::as_int),
        DataType::Float => reader.numbers::<Float32Type, _>(floats, finite, as_f32),
        DataType::Double => reader.numbers::<Float64Type, _>(doubles, finite, Value::as_float),
        DataType::VarChar => {
            let max = field.length_limit().unwrap_or(0) as usize;
            reader.texts(strings, |row, text: &String| {
                if text.len() <= max {
                    return Ok(());
                }
                // Scripts look for exactly this text, including the row.
                Err(Failure::invalid(format!(
                    "length of varchar field {} exceeds max length, row number: {row}, length: {}, max length: {max}, in bytes",
                    field.name,
                    text.len()
                )))
            })
        }
        DataType::Text => reader.texts(strings, |row, text: &String| {
            check_text(text).map_err(|problem| bad_row(field, row, problem))
        }),
        DataType::Timestamptz if data.and_then(times).is_some() => {
            reader.numbers::<Int64Type, _>(times, time_in_range, Value::as_int)
        }
        DataType::Timestamptz => {
            reader.numbers::<Int64Type, _>(strings, |text: &String| time(text, zone), Value::as_int)
        }
        DataType::Geometry => reader.geometries(),
        DataType::Json if field.is_dynamic => reader.texts(jsons, |row, text| {
            check_dynamic(text, declared).map_err(|problem| bad_row(field, row, problem))
        }),
        DataType::Json => reader.texts(jsons, |row, text| {
            let checked =
                check_json(text, Some(&field.name)).map_err(|problem| bad_row(field, row, problem));
            checked.map(drop)
        }),
        DataType::Array(element) => reader.arrays(element),
        DataType::Vector(_) => Err(wrong_payload(field)),
    }
}

struct Reader<'a> {
    data: Option<&'a Data>,
    presence: &'a Presence<'a>,
}

impl<'a> Reader<'a> {
    fn field(&self) -> &'a FieldSchema {
        self.presence.field
    }

    /// The payload, if it has the expected type. No payload counts as an empty one.
    fn payload<T>(&self, pick: fn(&Data) -> Option<&[T]>) -> Result<&'a [T], Failure> {
        match self.data {
            None => Ok(&[]),
            Some(data) => pick(data).ok_or_else(|| wrong_payload(self.field())),
        }
    }

    fn booleans(&self) -> Result<ArrayRef, Failure> {
        let values = self.payload(bools)?;
        let layout = self.presence.layout(values.len())?;
        let fill = self.field().default.as_ref().and_then(Value::as_bool);
        let column: BooleanArray = layout
            .iter()
            .map(|position| position.map_or(fill, |p| Some(values[p])))
            .collect();
        Ok(Arc::new(column))
    }

    fn numbers<T: ArrowPrimitiveType, W>(
        &self,
        pick: fn(&Data) -> Option<&[W]>,
        convert: impl Fn(&W) -> Result<T::Native, String>,
        default: fn(&Value) -> Option<T::Native>,
    ) -> Result<ArrayRef, Failure> {
        let field = self.field();
        let values = self.payload(pick)?;
        let layout = self.presence.layout(values.len())?;
        check_size(field, self.presence.rows, size_of::<T::Native>())?;
        let fill = field.default.as_ref().and_then(default);
        let mut column = Vec::with_capacity(self.presence.rows);
        for (row, position) in layout.iter().enumerate() {
            column.push(match position {
                Some(p) => convert(&values[p]).map_err(|problem| bad_row(field, row, problem))?,
                None => fill.unwrap_or_default(),
            });
        }
        let nulls = match fill {
            Some(_) => None,
            None => self.presence.nulls(),
        };
        Ok(Arc::new(PrimitiveArray::<T>::new(column.into(), nulls)))
    }

    fn texts<W: AsRef<[u8]>>(
        &self,
        pick: fn(&Data) -> Option<&[W]>,
        check: impl Fn(usize, &W) -> Result<(), Failure>,
    ) -> Result<ArrayRef, Failure> {
        let field = self.field();
        // Some clients send null in a JSON field as an empty value, which is not valid JSON.
        let empty_is_null = field.data_type == DataType::Json && field.nullable;
        let values = self.payload(pick)?;
        let layout = self.presence.layout(values.len())?;
        let fill = field.default.as_ref().and_then(Value::as_str);
        let rows = self.presence.rows;
        // Offsets are 32-bit. The size limit also keeps them from overflowing.
        let mut bytes: usize = values.iter().map(|v| v.as_ref().len()).sum();
        let empty = values.iter().filter(|v| v.as_ref().is_empty()).count();
        let absent = rows - self.presence.present() + if empty_is_null { empty } else { 0 };
        let filled = absent.checked_mul(fill.map_or(0, str::len));
        bytes = filled
            .and_then(|f| f.checked_add(bytes))
            .unwrap_or(usize::MAX);
        check_size(field, 1, bytes)?;
        check_size(field, rows, size_of::<i32>())?;

        let mut column = StringBuilder::with_capacity(rows, bytes);
        for (row, position) in layout.iter().enumerate() {
            let Some(position) = position else {
                column.append_option(fill);
                continue;
            };
            let value = &values[position];
            if empty_is_null && value.as_ref().is_empty() {
                column.append_option(fill);
                continue;
            }
            check(row, value)?;
            let text = std::str::from_utf8(value.as_ref())
                .map_err(|_| bad_row(field, row, "text is not UTF-8"))?;
            column.append_value(text);
        }
        Ok(Arc::new(column.finish()))
    }

    /// Reads texts into a column of WKB.
    fn geometries(&self) -> Result<ArrayRef, Failure> {
        let field = self.field();
        let values = self.payload(wkts)?;
        let layout = self.presence.layout(values.len())?;
        check_size(field, self.presence.rows, size_of::<i32>())?;
        let read = |row: usize, text: &str| {
            Geometry::from_text(text)
                .map(|read| read.to_wkb())
                .map_err(|error| {
                    let problem =
                        format!("invalid Geometry data, transform to wkb failed: {error}");
                    bad_row(field, row, problem)
                })
        };
        let fill = field.default.as_ref().and_then(Value::as_str);
        let fill = fill.map(|text| read(0, text)).transpose()?;
        let mut column = BinaryBuilder::with_capacity(self.presence.rows, 0);
        for (row, position) in layout.iter().enumerate() {
            match position {
                Some(position) => column.append_value(read(row, &values[position])?),
                None => column.append_option(fill.as_deref()),
            }
            // WKB may be several times as large as its text.
            check_size(field, 1, column.values_slice().len())?;
        }
        Ok(Arc::new(column.finish()))
    }

    fn arrays(&self, element: &DataType) -> Result<ArrayRef, Failure> {
        let field = self.field();
        let values: &[ScalarField] = match self.data {
            None => &[],
            Some(Data::ArrayData(arrays)) => {
                let element = element.wire_number();
                if arrays.element_type != 0 && arrays.element_type != element {
                    return Err(Failure::invalid(format!(
                        "field {}: element type mismatch[expected={element}][actual={}]",
                        field.name, arrays.element_type
                    )));
                }
                &arrays.data
            }
            Some(_) => return Err(wrong_payload(field)),
        };
        let layout = self.presence.layout(values.len())?;
        check_size(field, self.presence.rows, size_of::<i32>())?;
        let rows: Vec<Option<&ScalarField>> =
            layout.iter().map(|p| p.map(|p| &values[p])).collect();
        let lists = Lists {
            presence: self.presence,
            rows: &rows,
        };
        match element {
            DataType::Bool => lists.column(bools, |x| Ok(*x), |v| Arc::new(BooleanArray::from(v))),
            DataType::Int8 => lists.numbers::<Int8Type, _>(ints, narrow),
            DataType::Int16 => lists.numbers::<Int16Type, _>(ints, narrow),
            DataType::Int32 => lists.numbers::<Int32Type, _>(ints, |x| Ok(*x)),
            DataType::Int64 => lists.numbers::<Int64Type, _>(longs, |x| Ok(*x)),
            DataType::Float => lists.numbers::<Float32Type, _>(floats, finite),
            DataType::Double => lists.numbers::<Float64Type, _>(doubles, finite),
            DataType::VarChar => {
                let max = field.length_limit().unwrap_or(0) as usize;
                let total = Cell::new(0_usize);
                lists.column(
                    strings,
                    |text: &'a String| {
                        total.set(total.get().saturating_add(text.len()));
                        if total.get() > MAX_COLUMN_BYTES {
                            return Err(format!(
                                "more than {MAX_COLUMN_BYTES} bytes in one request"
                            ));
                        }
                        check_length(&field.name, text, max).map(|()| text.as_str())
                    },
                    |v: Vec<&'a str>| Arc::new(StringArray::from(v)),
                )
            }
            DataType::Text
            | DataType::Timestamptz
            | DataType::Geometry
            | DataType::Json
            | DataType::Array(_)
            | DataType::Vector(_) => Err(wrong_payload(field)),
        }
    }
}

/// The rows of an array field.
struct Lists<'a, 'p> {
    presence: &'p Presence<'p>,
    rows: &'p [Option<&'a ScalarField>],
}

impl<'a> Lists<'a, '_> {
    fn numbers<T: ArrowPrimitiveType, W>(
        &self,
        pick: fn(&Data) -> Option<&[W]>,
        convert: impl Fn(&W) -> Result<T::Native, String>,
    ) -> Result<ArrayRef, Failure> {
        self.column(pick, convert, |values| {
            Arc::new(PrimitiveArray::<T>::new(values.into(), None))
        })
    }

    fn column<W: 'a, N>(
        &self,
        pick: fn(&Data) -> Option<&[W]>,
        convert: impl Fn(&'a W) -> Result<N, String>,
        finish: impl FnOnce(Vec<N>) -> ArrayRef,
    ) -> Result<ArrayRef, Failure> {
        let field = self.presence.field;
        let max = field.max_capacity.unwrap_or(0) as usize;
        let mut elements = Vec::new();
        let mut lengths = Vec::with_capacity(self.rows.len());
        for (row, list) in self.rows.iter().enumerate() {
            let list: &[W] = match list.and_then(|list| list.data.as_ref()) {
                None => &[],
                Some(data) => {
                    pick(data).ok_or_else(|| bad_row(field, row, "array element type mismatch"))?
                }
            };
            if list.len() > max {
                let problem = format!(
                    "the length ({}) of {row}th array exceeds max capacity ({max})",
                    list.len()
                );
                return Err(bad_row(field, row, problem));
            }
            for element in list {
                elements.push(convert(element).map_err(|problem| bad_row(field, row, problem))?);
            }
            lengths.push(list.len());
        }
        // Offsets are 32-bit. The size limit also keeps them from overflowing.
        check_size(field, 1, elements.len())?;
        let Arrow::List(item) = arrow_type(field) else {
            return Err(wrong_payload(field));
        };
        let column = ListArray::try_new(
            item,
            OffsetBuffer::from_lengths(lengths),
            finish(elements),
            self.presence.nulls(),
        );
        column
            .map(|column| Arc::new(column) as ArrayRef)
            .map_err(|e| Failure::internal(format!("field {}: {e}", field.name)))
    }
}

#[expect(clippy::cast_possible_truncation, reason = "it was widened from f32")]
fn as_f32(default: &Value) -> Option<f32> {
    Some(default.as_float()? as f32)
}

/// The value as a narrower signed integer.
fn narrow<T: TryFrom<i32>>(value: &i32) -> Result<T, String> {
    let max = (1_i32 << (8 * size_of::<T>() - 1)) - 1;
    T::try_from(*value).map_err(|_| format!("value {value} out of range: [{}, {max}]", -max - 1))
}

fn finite<T: Copy + Into<f64> + Display>(value: &T) -> Result<T, String> {
    if (*value).into().is_finite() {
        Ok(*value)
    } else {
        Err(format!("value '{value}' is not a number or infinity"))
    }
}

fn time(text: &str, zone: &Zone) -> Result<i64, String> {
    zone.parse(text).map_err(|error| {
        let text = timestamptz::shortened(text);
        format!("got invalid timestamptz string '{text}': {error}")
    })
}

fn time_in_range(micros: &i64) -> Result<i64, String> {
    if timestamptz::RANGE.contains(micros) {
        Ok(*micros)
    } else {
        Err(format!("the time {micros}: {}", TimeError::Range))
    }
}

fn check_text(text: &str) -> Result<(), String> {
    if text.len() > MAX_TEXT_BYTES {
        return Err(format!(
            "the length ({}) of text exceeds max length ({MAX_TEXT_BYTES}), in bytes: divide it among several rows",
            text.len()
        ));
    }
    Ok(())
}

/// Checks the length of an array element.
fn check_length(field: &str, text: &str, max: usize) -> Result<(), String> {
    if text.len() > max {
        return Err(format!(
            "length of varchar field {field} exceeds max length, length: {}, max length: {max}, in bytes",
            text.len()
        ));
    }
    Ok(())
}

/// Checks JSON text, which is stored unchanged. It must be complete, and not nested deeper than
/// later readers accept.
fn check_json(text: &bytes::Bytes, field: Option<&str>) -> Result<serde_json::Value, String> {
    if text.len() > MAX_JSON_BYTES {
        let what = field.map_or("dynamic field".to_owned(), |name| {
            format!("json field ({name})")
        });
        return Err(format!(
            "the length ({}) of {what} exceeds max length ({MAX_JSON_BYTES})",
            text.len()
        ));
    }
    serde_json::from_slice(text).map_err(|e| format!("json is invalid: {e}"))
}

fn check_dynamic(text: &bytes::Bytes, declared: &HashSet<&str>) -> Result<(), String> {
    let serde_json::Value::Object(members) = check_json(text, None)? else {
        return Err("invalid dynamic field data, only json map is supported: it should only contain JSON objects".to_owned());
    };
    for key in members.keys() {
        if key == DYNAMIC_FIELD {
            return Err(format!("cannot set json key to: {DYNAMIC_FIELD}"));
        }
        if declared.contains(key.as_str()) {
            return Err(format!(
                "dynamic field name cannot include the static field name: {key}"
            ));
        }
    }
    Ok(())
}
