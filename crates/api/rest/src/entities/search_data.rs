//! Turns the `data` of a search, which has vectors, lists of vectors or texts, into its gRPC form.

use holdfast_proto::{
    kv::get,
    milvus::{
        common::{PlaceholderGroup, PlaceholderType, PlaceholderValue},
        schema::{CollectionSchema, FieldSchema, FunctionType},
    },
};
use holdfast_types::{VectorType, schema::struct_field_name, shadow::DEFAULT_ANNS_FIELD};
use prost::Message;

use crate::{json, memory::Memory, parser::Span, refusal::Refusal, scalar, vector};

/// The overhead of a query vector beyond its bytes.
const ENTRY_BYTES: usize = 64;
/// A query vector is in memory twice: by itself, and in the request that has all of them.
const COPIES: usize = 2;

/// Returns the kind of query that the named vector field accepts. An empty name selects the only
/// vector field.
pub(super) fn queries_of(schema: &CollectionSchema, name: &str) -> Result<Queries, Refusal> {
    let plain = schema.fields.iter();
    let plain = plain.filter(|field| VectorType::from_wire(field.data_type).is_some());
    let plain = plain.map(|field| (field.name.clone(), Queries::of(schema, field)));
    let in_structs = schema.struct_array_fields.iter().flat_map(|parent| {
        parent.fields.iter().filter_map(|field| {
            let vector = VectorType::from_wire(field.element_type)?;
            let dim = get(&field.type_params, "dim").and_then(|dim| dim.parse().ok());
            let queries = Queries::VectorsOrLists(vector, vector.bytes(dim?)?);
            Some((struct_field_name(&parent.name, &field.name), queries))
        })
    });
    let mut vectors = plain.chain(in_structs);
    if !name.is_empty() {
        let found = vectors.find_map(|(own, queries)| (own == name).then_some(queries));
        return found.ok_or_else(|| {
            Refusal::invalid(format!(
                "annsField: cannot find a vector field named: {name}"
            ))
        });
    }
    let is_default =
        |field: &&FieldSchema| get(&field.type_params, DEFAULT_ANNS_FIELD) == Some("true");
    let default = schema
        .fields
        .iter()
        .find(is_default)
        .map(|it| it.name.clone());
    let default = default.or_else(|| {
        schema.struct_array_fields.iter().find_map(|parent| {
            let field = parent.fields.iter().find(is_default)?;
            Some(struct_field_name(&parent.name, &field.name))
        })
    });
    match (vectors.next(), vectors.next(), default) {
        (Some((_, only)), None, _) => Ok(only),
        (_, _, Some(default)) => queries_of(schema, &default),
        _ => Err(Refusal::missing(
            "annsField: the collection has several vector fields, and one",
        )),
    }
}

/// The kind of query that a field accepts.
#[derive(Clone, Copy)]
pub(super) enum Queries {
    Texts,
    Vectors(VectorType),
    /// Vectors of this type, or texts that a model turns into them.
    VectorsOrTexts(VectorType),
    /// Vectors of this type and this many bytes, or lists of them.
    VectorsOrLists(VectorType, usize),
}

impl Queries {
    fn of(schema: &CollectionSchema, field: &FieldSchema) -> Self {
        let mut functions = schema.functions.iter();
        let function = functions.find(|f| f.output_field_names.contains(&field.name));
        match (
            function.map(|f| f.r#type()),
            VectorType::from_wire(field.data_type),
        ) {
            (Some(FunctionType::Bm25 | FunctionType::MinHash), _) | (_, None) => Self::Texts,
            (Some(FunctionType::TextEmbedding), Some(vector)) => Self::VectorsOrTexts(vector),
            (_, Some(vector)) => Self::Vectors(vector),
        }
    }

    /// The type of the vectors in a list of queries. `None` if it has texts.
    fn vector_type(self, data: &str) -> Option<VectorType> {
        match self {
            Self::Texts => None,
            Self::VectorsOrTexts(_) if has_strings(data) => None,
            Self::Vectors(vector)
            | Self::VectorsOrTexts(vector)
            | Self::VectorsOrLists(vector, _) => Some(vector),
        }
    }

    /// The type and the size of the vectors, if each query is a list of them.
    fn of_lists(self, data: &str) -> Option<(VectorType, usize)> {
        let Self::VectorsOrLists(vector, bytes) = self else {
            return None;
        };
        let query = data.trim_start().strip_prefix('[')?.trim_start();
        let first = query.strip_prefix('[')?.trim_start();
        first.starts_with(['[', '"']).then_some((vector, bytes))
    }
}

/// Whether a list of queries begins with a string.
pub(super) fn has_strings(data: &str) -> bool {
    let first = data.trim_start().strip_prefix('[').unwrap_or("");
    first.trim_start().starts_with('"')
}

/// Whether the queries are lists of numbers, some of them with a decimal point. Only a field of floats takes those,
/// and the proxy rounds them to its type. So they are read without the schema.
pub(super) fn are_floats(data: &str) -> bool {
    let starts = data.bytes().filter(|byte| !byte.is_ascii_whitespace());
    starts.take_while(|byte| *byte == b'[').take(3).count() == 2
        && data.contains('.')
        && !data.contains('"')
}

/// Calls `each` with the queries and their positions. The syntax of `data` has been checked with its request.
fn each_query<'a>(
    data: &'a str,
    mut each: impl FnMut(usize, &'a str) -> Result<(), Refusal>,
) -> Result<(), Refusal> {
    if !are_floats(data) {
        return json::each_item(data, each);
    }
    // A parser would take as long to find the end of a list of numbers as to read them.
    let lists = data[1..data.len() - 1].trim_ascii().split_inclusive(']');
    let lists = lists.map(|list| list.trim_ascii().trim_start_matches(',').trim_ascii());
    lists.enumerate().try_for_each(|(i, list)| each(i, list))
}

/// The query vectors of each search in a hybrid search.
pub(super) fn part_vectors(
    parts: &[(Queries, Span)],
    request: &[u8],
    memory: &Memory,
) -> Result<Vec<bytes::Bytes>, Refusal> {
    let mut used = request.len();
    let vectors = parts.iter().enumerate().map(|(i, (queries, data))| {
        let group = placeholders(*queries, data.text(request)?, memory, &mut used);
        group.map_err(|refusal| refusal.within(format_args!("search[{i}]")))
    });
    vectors.collect()
}

/// Query vectors in gRPC form. Adds their size to `used`, as far as the memory of the request
/// allows.
pub(super) fn placeholders(
    queries: Queries,
    data: &str,
    memory: &Memory,
    used: &mut usize,
) -> Result<bytes::Bytes, Refusal> {
    let vector_type = queries.vector_type(data);
    let of_lists = queries.of_lists(data);
    let kind = match vector_type {
        Some(VectorType::Float) if of_lists.is_some() => PlaceholderType::EmbListFloatVector,
        Some(VectorType::Binary) if of_lists.is_some() => PlaceholderType::EmbListBinaryVector,
        Some(VectorType::Float16) if of_lists.is_some() => PlaceholderType::EmbListFloat16Vector,
        Some(VectorType::BFloat16) if of_lists.is_some() => PlaceholderType::EmbListBFloat16Vector,
        Some(VectorType::Int8) if of_lists.is_some() => PlaceholderType::EmbListInt8Vector,
        Some(VectorType::Float) => PlaceholderType::FloatVector,
        Some(VectorType::Binary) => PlaceholderType::BinaryVector,
        Some(VectorType::Float16) => PlaceholderType::Float16Vector,
        Some(VectorType::BFloat16) => PlaceholderType::BFloat16Vector,
        Some(VectorType::Sparse) => PlaceholderType::SparseFloatVector,
        Some(VectorType::Int8) => PlaceholderType::Int8Vector,
        None => PlaceholderType::VarChar,
    };
    let mut values = Vec::new();
    each_query(data, |i, query| {
        let value = match (vector_type, of_lists) {
            (_, Some((vector_type, bytes))) => {
                let cover = |list: usize| memory.cover(*used + COPIES * list);
                let list = list_of_vectors(vector_type, bytes, query, cover);
                Ok(list.map_err(|refusal| refusal.within(format_args!("data[{i}]")))?)
            }
            (None, _) => scalar::string(query).map(String::into_bytes),
            (Some(vector_type), _) => vector::encode(vector_type, query),
        };
        let value = value.map_err(|problem| Refusal::invalid(format!("data[{i}]: {problem}")))?;
        *used += COPIES * (ENTRY_BYTES + value.len());
        memory.cover(*used)?;
        values.push(value.into());
        Ok(())
    })?;
    let group = PlaceholderGroup {
        placeholders: vec![PlaceholderValue {
            tag: "$0".to_owned(),
            r#type: kind.into(),
            values,
            element_level: false,
        }],
    };
    Ok(group.encode_to_vec().into())
}

/// The vectors of a list, each of this many bytes, one after the other. `cover` is told how many bytes
/// there are so far.
fn list_of_vectors(
    vector_type: VectorType,
    bytes: usize,
    list: &str,
    cover: impl Fn(usize) -> Result<(), Refusal>,
) -> Result<Vec<u8>, Refusal> {
    let mut all = Vec::new();
    json::each_item(list, |i, item| {
        let one = vector::encode(vector_type, item).and_then(|one| match one.len() {
            len if len == bytes => Ok(one),
            len => Err(format!(
                "dim mismatch: it has {len} bytes, and those of the field have {bytes}"
            )),
        });
        all.extend(one.map_err(|problem| Refusal::invalid(format!("vector {i}: {problem}")))?);
        cover(all.len())
    })?;
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_of_floats_are_split_as_a_parser_splits_them() {
        for (data, is_split) in [
            ("[[0.5]]", true),
            ("[ [1, -2e3] ,\n[],[ 0.25 ]\t]", true),
            ("[[1, 2], [3, 4]]", false),
            ("[[[0.5], [1.5]]]", false),
            ("[0.5]", false),
            (r#"[[0.5], "a]b"]"#, false),
        ] {
            assert_eq!(are_floats(data), is_split, "{data}");
            let mut queries = Vec::new();
            each_query(data, |_, query| {
                queries.push(query);
                Ok(())
            })
            .unwrap();
            let parsed: Vec<&serde_json::value::RawValue> = serde_json::from_str(data).unwrap();
            assert_eq!(queries, Vec::from_iter(parsed.iter().map(|it| it.get())));
        }
    }

    #[test]
    fn anything_else_among_lists_of_floats_is_refused() {
        for data in [
            "[[0.5], 1]",
            "[[0.5], null, [1]]",
            "[[0.5], [[1]]]",
            "[[0.5], {}]",
        ] {
            let read = each_query(data, |_, query| {
                let bytes = vector::encode(VectorType::Float, query);
                bytes.map(drop).map_err(Refusal::invalid)
            });
            assert!(read.is_err(), "{data}");
        }
    }
}
