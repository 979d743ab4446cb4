//! The type parameter by which a `FloatVector` field is stored in 16 bits.

use holdfast_types::{
    DataType, Failure,
    stored_as::{FLOAT16, STORED_AS},
};

use crate::{kv, milvus::common::KeyValuePair};

/// The type in which a field is stored that a client declares with this type and these parameters.
pub(super) fn stored_type(
    name: &str,
    declared: DataType,
    params: &[KeyValuePair],
) -> Result<DataType, Failure> {
    let Some(value) = kv::get(params, STORED_AS) else {
        return Ok(declared);
    };
    if declared.is_vector_array() {
        return Err(in_struct(name));
    }
    if declared != DataType::FLOAT_VECTOR {
        return Err(Failure::invalid(format!(
            "field {name}: {STORED_AS} is for FloatVector, not for {declared}: leave it out"
        )));
    }
    if value != FLOAT16 {
        return Err(Failure::invalid(format!(
            "field {name}: {STORED_AS} must be `{FLOAT16}`, not {value:?}: leave it out to store 32 bits"
        )));
    }
    Ok(DataType::FLOAT16_VECTOR)
}

/// The refusal of the parameter in a struct, or in one of its fields.
pub(super) fn in_struct(name: &str) -> Failure {
    Failure::invalid(format!(
        "field {name}: {STORED_AS} is not for the vectors of a struct: declare them as Float16Vector, which also takes 32-bit floats"
    ))
}
