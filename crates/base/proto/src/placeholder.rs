//! The query vectors of a search.

use bytes::Bytes;
use holdfast_types::{
    Code, Failure, FieldSchema, QueryVector, VectorType,
    limits::{MAX_NQ, MAX_VARCHAR_LENGTH},
};
use prost::Message;

use crate::{
    elements,
    milvus::common::{PlaceholderGroup, PlaceholderType, PlaceholderValue},
};

/// Decodes the query vectors for a search of `field` from a serialized `PlaceholderGroup`.
///
/// f32 queries on a field that stores 16 bits are narrowed. There is no other conversion.
///
/// # Errors
/// [`Code::InvalidArgument`]: the bytes are no such message, there are no or too many queries, the
/// type or dimension differs from the field's, or an element is NaN or infinite.
/// [`Code::Unsupported`]: integers.
pub fn decode(bytes: &Bytes, field: &FieldSchema) -> Result<Vec<QueryVector>, Failure> {
    let (number, values) = queries(bytes)?;
    vectors(number, &values, field)
}

/// The queries of a search in the vectors of an array of structs.
#[derive(Clone, Debug, PartialEq)]
pub struct ArrayQueries {
    /// One entry per query. A query that is a list has its vectors concatenated.
    pub queries: Vec<QueryVector>,
    /// Whether each query is a list of vectors.
    pub are_lists: bool,
}

/// Decodes vectors or lists of them for a search in arrays of vectors. `element` describes one vector.
///
/// # Errors
/// As for [`decode`]; also for a list without vectors, or with too many.
pub fn vectors_or_lists(bytes: &Bytes, element: &FieldSchema) -> Result<ArrayQueries, Failure> {
    let (number, values) = queries(bytes)?;
    let of_lists = list_type(number);
    let queries = match of_lists {
        Some(given) => lists(given, &values, element)?,
        None => vectors(number, &values, element)?,
    };
    Ok(ArrayQueries {
        queries,
        are_lists: of_lists.is_some(),
    })
}

fn lists(
    given: VectorType,
    values: &[Bytes],
    element: &FieldSchema,
) -> Result<Vec<QueryVector>, Failure> {
    let wanted = searched_type(given, element)?;
    let each = given.bytes(element.dim.unwrap_or(0)).unwrap_or(0).max(1);
    let list = |value: &Bytes| match value.len() {
        len if !len.is_multiple_of(each) => Err(format!(
            "vector dimension mismatch, expected a multiple of the vector size(byte) {each}, actual {len}"
        )),
        len if len == 0 || len / each > MAX_NQ => Err(format!(
            "an embedding list has 1 to {MAX_NQ} vectors, not {}",
            len / each
        )),
        _ => query(value, given, wanted, element),
    };
    let lists = values.iter().enumerate().map(|(i, value)| {
        list(value).map_err(|problem| {
            Failure::invalid(format!("{problem}[field={}][query={i}]", element.name))
        })
    });
    lists.collect()
}

/// Returns the vector type if `number` is the placeholder type of a list of vectors.
fn list_type(number: i32) -> Option<VectorType> {
    let types = [
        (PlaceholderType::EmbListFloatVector, VectorType::Float),
        (PlaceholderType::EmbListFloat16Vector, VectorType::Float16),
        (PlaceholderType::EmbListBFloat16Vector, VectorType::BFloat16),
        (PlaceholderType::EmbListInt8Vector, VectorType::Int8),
        (PlaceholderType::EmbListBinaryVector, VectorType::Binary),
        (
            PlaceholderType::EmbListSparseFloatVector,
            VectorType::Sparse,
        ),
    ];
    let mut types = types.into_iter();
    types.find_map(|(list, vector)| (i32::from(list) == number).then_some(vector))
}

/// The declared type of the field's vectors, if it can be searched by vectors of the given type.
fn searched_type(given: VectorType, field: &FieldSchema) -> Result<VectorType, Failure> {
    let wanted = field.declared_type().vector();
    let wanted = wanted.filter(|t| *t == given || (given == VectorType::Float && t.is_half()));
    wanted.ok_or_else(|| {
        Failure::invalid(format!(
            "vector type must be the same, field {} - type {}, search info type {given}",
            field.name,
            field.declared_type()
        ))
    })
}

/// The queries of a search in a field that takes both vectors and texts.
#[derive(Clone, Debug, PartialEq)]
pub enum Queries {
    /// Vectors, as [`decode`] returns them.
    Vectors(Vec<QueryVector>),
    /// Texts, as [`texts`] returns them.
    Texts(Vec<String>),
}

/// Decodes vectors or texts for a search of `field`, the output of a TextEmbedding function.
///
/// # Errors
/// As for [`decode`] and [`texts`].
pub fn vectors_or_texts(bytes: &Bytes, field: &FieldSchema) -> Result<Queries, Failure> {
    let (number, values) = queries(bytes)?;
    match PlaceholderType::try_from(number) {
        Ok(PlaceholderType::VarChar) => to_texts(values, field).map(Queries::Texts),
        _ => vectors(number, &values, field).map(Queries::Vectors),
    }
}

fn vectors(
    number: i32,
    values: &[Bytes],
    field: &FieldSchema,
) -> Result<Vec<QueryVector>, Failure> {
    let given = vector_type(number, field)?;
    let wanted = searched_type(given, field)?;
    let expected = given.bytes(field.dim.unwrap_or(0));
    values
        .iter()
        .enumerate()
        .map(|(i, value)| {
            if let Some(expected) = expected
                && value.len() != expected
            {
                return Err(Failure::invalid(format!(
                    "vector dimension mismatch, expected vector size(byte) {expected}, actual {}[field={}][query={i}]",
                    value.len(),
                    field.name
                )));
            }
            query(value, given, wanted, field).map_err(|problem| {
                Failure::invalid(format!("{problem}[field={}][query={i}]", field.name))
            })
        })
        .collect()
}

/// Decodes the texts for a search of `field`, the output of a local function, from a serialized
/// `PlaceholderGroup`.
///
/// # Errors
/// [`Code::InvalidArgument`]: the bytes are no such message, there are no or too many queries, or
/// they are not texts, or longer than those of a field.
pub fn texts(bytes: &Bytes, field: &FieldSchema) -> Result<Vec<String>, Failure> {
    let (number, values) = queries(bytes)?;
    if PlaceholderType::try_from(number) != Ok(PlaceholderType::VarChar) {
        let given = vector_type(number, field)?;
        let kind = if field.data_type.vector() == Some(VectorType::Binary) {
            "MinHash"
        } else {
            "BM25"
        };
        return Err(Failure::invalid(format!(
            "please provide text for a search of field {}, the output of a {kind} function, not a {given} (please provide varchar/text for {kind} Function based search)",
            field.name
        )));
    }
    to_texts(values, field)
}

fn to_texts(values: Vec<Bytes>, field: &FieldSchema) -> Result<Vec<String>, Failure> {
    let texts = values.into_iter().enumerate().map(|(i, value)| {
        if value.len() > MAX_VARCHAR_LENGTH as usize {
            return Err(Failure::invalid(format!(
                "the text has {} bytes, and at most {MAX_VARCHAR_LENGTH} are allowed[field={}][query={i}]",
                value.len(),
                field.name
            )));
        }
        String::from_utf8(value.into()).map_err(|e| {
            Failure::invalid(format!(
                "the text is not UTF-8: {e}[field={}][query={i}]",
                field.name
            ))
        })
    });
    texts.collect()
}

/// Decodes a `PlaceholderGroup` into its placeholder type number and the bytes of each query, which
/// are not copied.
fn queries(bytes: &Bytes) -> Result<(i32, Vec<Bytes>), Failure> {
    let mut group = PlaceholderGroup::decode(bytes.clone()).map_err(|e| {
        Failure::invalid(format!(
            "placeholder_group: not a PlaceholderGroup message: {e}"
        ))
    })?;
    let placeholders = group.placeholders.len();
    let (Some(placeholder), 1) = (group.placeholders.pop(), placeholders) else {
        return Err(Failure::invalid(format!(
            "placeholder_group: {placeholders} placeholders, but please provide one"
        )));
    };
    let PlaceholderValue {
        tag: _,
        r#type,
        values,
        // Redundant: the field and the type of the queries already imply it.
        element_level: _,
    } = placeholder;
    if values.is_empty() || values.len() > MAX_NQ {
        return Err(Failure::invalid(format!(
            "nq [{0}] is invalid, nq (number of search vector per search request) should be in range [1, {MAX_NQ}], but got {0}",
            values.len()
        )));
    }
    Ok((r#type, values))
}

/// The query that searches a `FloatVector` field for this vector.
///
/// # Errors
/// The field is rounded, and the vector does not fit. The caller prepends the field's path to the message.
pub fn float_query(vector: Vec<f32>, field: &FieldSchema) -> Result<QueryVector, String> {
    if field.is_rounded() {
        elements::rounded(&vector, vector.len().max(1)).map(QueryVector::F16)
    } else {
        Ok(QueryVector::F32(vector))
    }
}

fn query(
    value: &[u8],
    given: VectorType,
    wanted: VectorType,
    field: &FieldSchema,
) -> Result<QueryVector, String> {
    Ok(match wanted {
        VectorType::Float16 if given == VectorType::Float => {
            QueryVector::F16(elements::to_f16s(&elements::f32s(value)?)?)
        }
        VectorType::BFloat16 if given == VectorType::Float => {
            QueryVector::Bf16(elements::to_bf16s(&elements::f32s(value)?)?)
        }
        VectorType::Float => float_query(elements::f32s(value)?, field)?,
        VectorType::Float16 => QueryVector::F16(elements::f16s(value)?),
        VectorType::BFloat16 => QueryVector::Bf16(elements::bf16s(value)?),
        VectorType::Int8 => QueryVector::I8(elements::i8s(value)),
        VectorType::Binary => QueryVector::Binary(value.to_vec()),
        VectorType::Sparse => QueryVector::Sparse(elements::sparse(value)?),
    })
}

fn vector_type(number: i32, field: &FieldSchema) -> Result<VectorType, Failure> {
    match PlaceholderType::try_from(number) {
        Ok(PlaceholderType::FloatVector) => Ok(VectorType::Float),
        Ok(PlaceholderType::Float16Vector) => Ok(VectorType::Float16),
        Ok(PlaceholderType::BFloat16Vector) => Ok(VectorType::BFloat16),
        Ok(PlaceholderType::Int8Vector) => Ok(VectorType::Int8),
        Ok(PlaceholderType::BinaryVector) => Ok(VectorType::Binary),
        Ok(PlaceholderType::SparseFloatVector) => Ok(VectorType::Sparse),
        Ok(PlaceholderType::VarChar) => Err(Failure::invalid(format!(
            "field {} is searched by vectors: only the output of a function is searched by text",
            field.name
        ))),
        Ok(PlaceholderType::Int64) => Err(unsupported("search by integers")),
        Ok(
            PlaceholderType::EmbListBinaryVector
            | PlaceholderType::EmbListFloatVector
            | PlaceholderType::EmbListFloat16Vector
            | PlaceholderType::EmbListBFloat16Vector
            | PlaceholderType::EmbListSparseFloatVector
            | PlaceholderType::EmbListInt8Vector,
        ) => Err(Failure::invalid(format!(
            "vector type must be the same, field {} - type {}, search info type embedding list: only the vectors of an array of structs are searched by lists",
            field.name,
            field.declared_type()
        ))),
        Ok(PlaceholderType::None) | Err(_) => Err(Failure::invalid(format!(
            "placeholder_group: {number} is not a placeholder type"
        ))),
    }
}

fn unsupported(what: &str) -> Failure {
    Failure::new(Code::Unsupported, format!("{what} is not built"))
}

#[cfg(test)]
mod tests {
    use half::{bf16, f16};
    use holdfast_types::DataType;
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;
    use crate::testing::field;

    fn group(number: i32, values: Vec<Vec<u8>>) -> Bytes {
        PlaceholderGroup {
            placeholders: vec![PlaceholderValue {
                tag: "$0".to_owned(),
                r#type: number,
                values: values.into_iter().map(Bytes::from).collect(),
                element_level: false,
            }],
        }
        .encode_to_vec()
        .into()
    }

    fn f32_bytes(values: &[f32]) -> Vec<u8> {
        values.iter().flat_map(|x| x.to_le_bytes()).collect()
    }

    #[track_caller]
    fn refused(bytes: &[u8], data_type: DataType, code: Code, expect: &str) {
        let bytes = Bytes::copy_from_slice(bytes);
        let failure = decode(&bytes, &field(data_type)).expect_err("refused");
        assert_eq!(failure.code, code, "{failure}");
        assert!(failure.message.contains(expect), "{failure}");
    }

    #[test]
    fn every_vector_type_is_read_exactly() {
        let x = [1.0_f32, -2.0, 0.5, 4.0];
        let float16s = x.map(f16::from_f32);
        let bfloat16s = x.map(bf16::from_f32);
        let float16_bytes = || {
            float16s
                .iter()
                .flat_map(|h| h.to_le_bytes())
                .collect::<Vec<u8>>()
        };
        let bfloat16_bytes = || {
            bfloat16s
                .iter()
                .flat_map(|h| h.to_le_bytes())
                .collect::<Vec<u8>>()
        };
        let sparse_bytes = [3_u32.to_le_bytes(), 0.5_f32.to_le_bytes()].concat();
        let cases = [
            (
                101,
                DataType::FLOAT_VECTOR,
                f32_bytes(&x),
                QueryVector::F32(x.into()),
            ),
            (
                102,
                DataType::FLOAT16_VECTOR,
                float16_bytes(),
                QueryVector::F16(float16s.into()),
            ),
            (
                103,
                DataType::BFLOAT16_VECTOR,
                bfloat16_bytes(),
                QueryVector::Bf16(bfloat16s.into()),
            ),
            (
                101,
                DataType::FLOAT16_VECTOR,
                f32_bytes(&x),
                QueryVector::F16(float16s.into()),
            ),
            (
                101,
                DataType::BFLOAT16_VECTOR,
                f32_bytes(&x),
                QueryVector::Bf16(bfloat16s.into()),
            ),
            (
                105,
                DataType::INT8_VECTOR,
                vec![1, 255, 128, 127],
                QueryVector::I8(vec![1, -1, -128, 127]),
            ),
            (
                100,
                DataType::BINARY_VECTOR,
                vec![0xff, 1],
                QueryVector::Binary(vec![0xff, 1]),
            ),
            (
                104,
                DataType::SPARSE_VECTOR,
                sparse_bytes,
                QueryVector::Sparse(vec![(3, 0.5)]),
            ),
            (
                104,
                DataType::SPARSE_VECTOR,
                vec![],
                QueryVector::Sparse(vec![]),
            ),
        ];
        for (number, data_type, bytes, expect) in cases {
            let field = field(data_type);
            let decoded = decode(&group(number, vec![bytes.clone(), bytes]), &field);
            assert_eq!(decoded, Ok(vec![expect.clone(), expect]), "{field:?}");
        }
    }

    #[test]
    fn wrong_queries_are_refused() {
        use Code::InvalidArgument;
        const FLOAT: DataType = DataType::FLOAT_VECTOR;
        let good = || f32_bytes(&[1.0; 4]);
        refused(
            &group(101, vec![good(), f32_bytes(&[1.0; 3])]),
            FLOAT,
            InvalidArgument,
            "vector dimension mismatch, expected vector size(byte) 16, actual 12[field=f][query=1]",
        );
        refused(
            &group(101, vec![vec![0; 15]]),
            FLOAT,
            InvalidArgument,
            "dimension mismatch",
        );
        refused(
            &group(101, vec![vec![]]),
            FLOAT,
            InvalidArgument,
            "dimension mismatch",
        );
        refused(
            &group(100, vec![vec![0; 3]]),
            DataType::BINARY_VECTOR,
            InvalidArgument,
            "dimension mismatch",
        );
        let nan = f32_bytes(&[0.0, f32::NAN, 0.0, 0.0]);
        refused(
            &group(101, vec![nan]),
            FLOAT,
            InvalidArgument,
            "not a number or infinity[field=f][query=0]",
        );
        let large = f32_bytes(&[1e9, 0.0, 0.0, 0.0]);
        refused(
            &group(101, vec![large]),
            DataType::FLOAT16_VECTOR,
            InvalidArgument,
            "out of the range",
        );
        refused(
            &group(100, vec![good()]),
            FLOAT,
            InvalidArgument,
            "vector type must be the same",
        );
        refused(
            &group(102, vec![vec![0; 8]]),
            FLOAT,
            InvalidArgument,
            "vector type must be the same",
        );
        refused(
            &group(104, vec![vec![0; 7]]),
            DataType::SPARSE_VECTOR,
            InvalidArgument,
            "data length",
        );
        refused(
            &group(101, vec![]),
            FLOAT,
            InvalidArgument,
            "nq [0] is invalid",
        );
        refused(
            &group(101, vec![good(); MAX_NQ + 1]),
            FLOAT,
            InvalidArgument,
            "nq [16385]",
        );
        refused(
            &group(9, vec![good()]),
            FLOAT,
            InvalidArgument,
            "9 is not a placeholder type",
        );
        refused(&[], FLOAT, InvalidArgument, "0 placeholders");
        refused(&[0xff], FLOAT, InvalidArgument, "not a PlaceholderGroup");
        refused(
            &group(21, vec![good()]),
            FLOAT,
            InvalidArgument,
            "searched by vectors",
        );
        refused(
            &group(5, vec![good()]),
            FLOAT,
            Code::Unsupported,
            "not built",
        );
        for number in [300, 305] {
            refused(
                &group(number, vec![good()]),
                FLOAT,
                InvalidArgument,
                "array of structs",
            );
        }
    }

    #[test]
    fn a_list_has_whole_vectors_and_at_least_one() {
        let element = field(DataType::FLOAT16_VECTOR);
        let read = |number, elements: usize| {
            vectors_or_lists(
                &group(number, vec![f32_bytes(&vec![0.5; elements])]),
                &element,
            )
        };
        let lists = read(301, 12).unwrap();
        let vector = QueryVector::F16(vec![f16::from_f32(0.5); 4]);
        assert!(lists.are_lists);
        assert_eq!(lists.queries[0].split(4), vec![vector; 3]);
        assert!(!read(101, 4).unwrap().are_lists);
        for (number, elements, expect) in [
            (301, 6, "dimension mismatch"),
            (101, 8, "dimension mismatch"),
            (301, 0, "vectors, not 0"),
            (301, 4 * (MAX_NQ + 1), "vectors, not 16385"),
            (305, 4, "vector type must be the same"),
        ] {
            let failure = read(number, elements).unwrap_err();
            assert!(failure.message.contains(expect), "{failure}");
        }
    }

    #[test]
    fn texts_are_read_for_the_output_of_a_function_only() {
        let sparse = field(DataType::SPARSE_VECTOR);
        let given = ["two words", "", "\u{4e2d}\u{6587}"];
        let bytes = group(21, given.map(|text| text.as_bytes().to_vec()).into());
        assert_eq!(texts(&bytes, &sparse).unwrap(), given);
        for (bytes, expect) in [
            (group(21, vec![vec![0xff]]), "not UTF-8"),
            (group(21, vec![vec![b'a'; 65_536]]), "at most 65535"),
            (group(21, vec![]), "nq [0]"),
            (group(104, vec![vec![]]), "please provide text"),
            (group(9, vec![vec![]]), "not a placeholder type"),
        ] {
            let failure = texts(&bytes, &sparse).unwrap_err();
            assert_eq!(failure.code, Code::InvalidArgument);
            assert!(failure.message.contains(expect), "{failure}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(7), ..ProptestConfig::default() })]

        #[test]
        fn random_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200), number in 0..320, each in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 0..3)) {
            for data_type in DataType::all() {
                drop(decode(&bytes.clone().into(), &field(data_type.clone())));
                drop(vectors_or_lists(&group(number, each.clone()), &field(data_type.clone())));
                drop(decode(&group(number, each.clone()), &field(data_type)));
            }
        }
    }
}
