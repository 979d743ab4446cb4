//! An array of structs in an answer, as a list of objects.

use holdfast_proto::milvus::schema::{
    FieldData, StructArrayField, VectorField, field_data::Field, scalar_field::Data as Scalars,
    vector_field::Data as Vectors,
};

use super::cell::{Cells, put};
use crate::caller::Int64;

/// Writes row `at` as JSON, moving its values out of `payload`. `None` if there is no such row.
pub(super) fn write(out: &mut Vec<u8>, payload: &mut StructArrayField, at: usize) -> Option<()> {
    let members = payload.fields.iter_mut();
    let members = members.map(|member| Some((Elements::take(member, at)?, &member.field_name)));
    let mut members: Vec<(Elements, &String)> = members.collect::<Option<_>>()?;
    let count = members.first()?.0.len();
    out.push(b'[');
    for element in 0..count {
        if element > 0 {
            out.push(b',');
        }
        for (member, (elements, name)) in members.iter_mut().enumerate() {
            out.push(if member == 0 { b'{' } else { b',' });
            put(out, name.as_str());
            out.push(b':');
            elements.write_next(out);
        }
        out.push(b'}');
    }
    out.push(b']');
    Some(())
}

/// The values that one row has in one field of a struct.
enum Elements {
    Cells(Box<Cells>),
    /// Within structs, Milvus writes these vectors as numbers, not in base64.
    Int8Vectors(std::vec::IntoIter<Vec<i8>>),
}

impl Elements {
    fn take(member: &mut FieldData, at: usize) -> Option<Self> {
        let (element_type, values) = match member.field.as_mut()? {
            Field::Scalars(values) => {
                let Scalars::ArrayData(lists) = values.data.as_mut()? else {
                    return None;
                };
                let list = std::mem::take(lists.data.get_mut(at)?);
                (lists.element_type, Field::Scalars(list))
            }
            Field::Vectors(values) => {
                let Vectors::VectorArray(lists) = values.data.as_mut()? else {
                    return None;
                };
                let list = std::mem::take(lists.data.get_mut(at)?);
                if let Some(vectors) = int8_vectors(&list) {
                    return Some(Self::Int8Vectors(vectors.into_iter()));
                }
                (lists.element_type, Field::Vectors(list))
            }
            Field::StructArrays(_) => return None,
        };
        Some(Self::Cells(Box::new(Cells::new(FieldData {
            r#type: element_type,
            field: Some(values),
            ..FieldData::default()
        }))))
    }

    fn len(&self) -> usize {
        match self {
            Self::Cells(cells) => cells.rows(),
            Self::Int8Vectors(vectors) => vectors.len(),
        }
    }

    fn write_next(&mut self, out: &mut Vec<u8>) {
        match self {
            // As in other arrays, integers are numbers for every client.
            Self::Cells(cells) => cells.write_next(out, Int64::Number),
            Self::Int8Vectors(vectors) => put(out, &vectors.next()),
        }
    }
}

fn int8_vectors(list: &VectorField) -> Option<Vec<Vec<i8>>> {
    let Some(Vectors::Int8Vector(all)) = &list.data else {
        return None;
    };
    let dim = usize::try_from(list.dim).ok().filter(|dim| *dim > 0)?;
    Some(all.chunks(dim).map(holdfast_proto::elements::i8s).collect())
}
