//! Structs that no client library would send.

use holdfast_types::DataType;

use super::*;
use crate::{
    field_data::from_column,
    milvus::schema::LongArray,
    schema::struct_to_wire,
    testing::{array_of, nullable},
};

/// A nullable struct `s` of an integer `n` and a vector `v` with 4 dimensions, of at most 3 elements.
fn schema() -> CollectionSchema {
    let member = |id, name: &str, element| FieldSchema {
        id: FieldId(id),
        name: name.to_owned(),
        parent: Some(FieldId(100)),
        ..nullable(array_of(element))
    };
    CollectionSchema {
        description: String::new(),
        fields: vec![
            member(101, "s[n]", DataType::Int64),
            member(102, "s[v]", DataType::FLOAT_VECTOR),
        ],
        structs: vec![StructSchema {
            id: FieldId(100),
            name: "s".to_owned(),
            description: String::new(),
            nullable: true,
            type_params: Vec::new(),
        }],
        functions: Vec::new(),
        enable_dynamic_field: false,
        version: 0,
    }
}

/// Three rows. The first is null, and the others have these numbers of integers and these floats.
fn data(counts: [usize; 2], floats: [Vec<f32>; 2]) -> FieldData {
    let numbers = counts.map(|count| {
        let data = vec![7; count];
        Field::Scalars(ScalarField {
            data: Some(scalar_field::Data::LongData(LongArray { data })),
            valid_data: Vec::new(),
        })
    });
    let vectors = floats.map(|data| {
        Field::Vectors(VectorField {
            data: Some(Data::FloatVector(FloatArray { data })),
            ..VectorField::default()
        })
    });
    let schema = schema();
    let parent = struct_to_wire(&schema.structs[0], &schema);
    let values = vec![numbers.to_vec(), vectors.to_vec()];
    struct_data(&parent, values, &[false, true, true])
}

fn read(data: FieldData) -> Result<Vec<(FieldId, ArrayRef)>, Failure> {
    let schema = schema();
    struct_to_columns(data, &schema.structs[0], &schema, 3)
}

fn good() -> FieldData {
    data([0, 2], [Vec::new(), vec![0.5; 8]])
}

#[track_caller]
fn refused(data: FieldData, expect: &str) {
    let message = read(data).unwrap_err().message;
    assert!(message.contains(expect), "{message}");
}

#[test]
fn null_and_empty_rows_stay_apart_in_both_directions() {
    for ((_, column), field) in read(good()).unwrap().iter().zip(&schema().fields) {
        let lists = column.as_list::<i32>();
        assert_eq!(lists.value_offsets(), [0, 0, 0, 2]);
        assert_eq!([0, 1].map(|row| lists.is_null(row)), [true, false]);
        let sent = from_column(column, field).unwrap();
        assert_eq!(&to_column(sent, field, 3).unwrap(), column);
    }
}

#[test]
fn wrong_vectors_are_refused_with_their_row() {
    let with = |count, floats| data([1, count], [vec![0.5; 4], floats]);
    refused(with(2, vec![0.5; 4]), "at row 2: 'n' has 2, 'v' has 1");
    refused(with(1, vec![0.5; 5]), "not divisible by vector width 4");
    refused(with(3, vec![0.5; 16]), "exceeds max capacity (3)");
    let mut floats = vec![0.5; 12];
    floats[11] = f32::NAN;
    refused(with(3, floats), "[field=s[v]][row number=2]");
}

#[test]
fn the_fields_must_be_those_of_the_struct_and_agree() {
    let changed = |change: fn(&mut Vec<FieldData>)| {
        let mut data = good();
        if let Some(Field::StructArrays(members)) = &mut data.field {
            change(&mut members.fields);
        }
        data
    };
    refused(changed(|all| all.truncate(1)), "length of fields");
    refused(changed(|all| all[1] = all[0].clone()), "duplicated");
    refused(changed(|all| all[1].field_name.push('x')), "not found");
    let other_nulls = changed(|all| all[1].valid_data = vec![true, false, true]);
    refused(other_nulls, "ValidData mismatch in struct 's' at row 0");
}
