//! The values in the payload of a scalar column.

use bytes::Bytes;

use crate::milvus::schema::{ScalarField, scalar_field::Data};

macro_rules! payloads {
    ($($name:ident: $case:ident of $value:ty,)*) => {$(
        #[doc = concat!("The values, if the payload is `", stringify!($case), "`.")]
        #[must_use]
        pub fn $name(data: &Data) -> Option<&[$value]> {
            let Data::$case(values) = data else { return None };
            Some(&values.data)
        }
    )*};
}

payloads! {
    bools: BoolData of bool,
    ints: IntData of i32,
    longs: LongData of i64,
    floats: FloatData of f32,
    doubles: DoubleData of f64,
    strings: StringData of String,
    jsons: JsonData of Bytes,
    times: TimestamptzData of i64,
    wkts: GeometryWktData of String,
    lists: ArrayData of ScalarField,
}
