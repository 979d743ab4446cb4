//! The functions of a collection, which fill some of its fields from others.

use std::collections::HashSet;

use holdfast_types::{
    Code, CollectionSchema, DataType, Failure, FieldSchema, FunctionId, FunctionKind,
    FunctionSchema, MinHashFunction, schema::FIRST_FUNCTION,
};

use super::name::check_name;
use crate::{kv, milvus::schema as wire};

/// Converts and checks the functions of a schema with these fields. Ids count up in declaration
/// order; ids in the messages are ignored.
pub(super) fn to_domain(
    functions: &[wire::FunctionSchema],
    fields: &[FieldSchema],
) -> Result<Vec<FunctionSchema>, Failure> {
    let mut names = HashSet::new();
    let mut outputs = HashSet::new();
    let mut checked = Vec::with_capacity(functions.len());
    for (id, function) in (FIRST_FUNCTION.0..).zip(functions) {
        let function = one(function, FunctionId(id), fields)?;
        let FunctionSchema { name, output, .. } = &function;
        if !names.insert(name.clone()) {
            return Err(Failure::invalid(format!("duplicate function name: {name}")));
        }
        if !outputs.insert(*output) {
            return Err(refused(
                name,
                "duplicate function output field: another function has the same output field",
            ));
        }
        checked.push(function);
    }
    match checked.iter().find(|f| outputs.contains(&f.input)) {
        None => Ok(checked),
        Some(f) => Err(refused(&f.name, "its input is the output of a function")),
    }
}

/// Converts and checks a function that is added to a collection together with its output field. The
/// caller assigns the ids of both.
///
/// # Errors
/// [`Code::InvalidArgument`] or [`Code::Unsupported`], with the function.
pub fn to_add(
    function: &wire::FunctionSchema,
    output: &FieldSchema,
    schema: &CollectionSchema,
) -> Result<FunctionSchema, Failure> {
    if schema.functions.iter().any(|f| f.name == function.name) {
        return Err(Failure::invalid(format!(
            "duplicate function name: {}",
            function.name
        )));
    }
    let mut fields = schema.fields.clone();
    fields.push(output.clone());
    let checked = one(function, FunctionId(0), &fields)?;
    if checked.output == output.id {
        Ok(checked)
    } else {
        Err(refused(
            &checked.name,
            &format!("its output must be the added field {}", output.name),
        ))
    }
}

/// Converts and checks a function that is to fill a field of this collection. `replaced` is the name of the
/// function that it replaces.
///
/// # Errors
/// [`Code::InvalidArgument`] or [`Code::Unsupported`], with the function.
pub fn to_attach(
    function: &wire::FunctionSchema,
    schema: &CollectionSchema,
    replaced: Option<&str>,
) -> Result<FunctionSchema, Failure> {
    let checked = one(function, FunctionId(0), &schema.fields)?;
    let others = schema.functions.iter();
    for other in others.filter(|f| Some(&*f.name) != replaced) {
        if other.name == checked.name {
            return Err(Failure::invalid(format!(
                "duplicate function name: {}",
                checked.name
            )));
        }
        if other.output == checked.output {
            return Err(refused(
                &checked.name,
                &format!("function {} has the same output field", other.name),
            ));
        }
        if other.output == checked.input {
            return Err(refused(
                &checked.name,
                "its input is the output of a function",
            ));
        }
    }
    Ok(checked)
}

fn one(
    function: &wire::FunctionSchema,
    id: FunctionId,
    fields: &[FieldSchema],
) -> Result<FunctionSchema, Failure> {
    // Destructured, so that a new protobuf field does not compile until it is handled.
    let wire::FunctionSchema {
        name,
        id: _, // the server assigns it
        description,
        r#type,
        input_field_names,
        input_field_ids: _, // the names count
        output_field_names,
        output_field_ids: _, // the names count
        params,
    } = function;
    check_name("function", name)?;
    let kind = kind(name, *r#type)?;
    let params = kv::to_domain(params);
    let input = only_field(name, "input", input_field_names, fields)?;
    let output = only_field(name, "output", output_field_names, fields)?;
    match kind {
        FunctionKind::Bm25 => check_bm25(name, input, output, &params)?,
        FunctionKind::TextEmbedding => check_embedding(name, input, output)?,
        FunctionKind::MinHash => check_minhash(name, input, output, &params)?,
    }
    Ok(FunctionSchema {
        id,
        name: name.clone(),
        description: description.clone(),
        kind,
        input: input.id,
        output: output.id,
        params,
    })
}

fn kind(name: &str, number: i32) -> Result<FunctionKind, Failure> {
    match wire::FunctionType::try_from(number) {
        Ok(wire::FunctionType::Bm25) => Ok(FunctionKind::Bm25),
        Ok(wire::FunctionType::TextEmbedding) => Ok(FunctionKind::TextEmbedding),
        Ok(wire::FunctionType::MinHash) => Ok(FunctionKind::MinHash),
        Ok(wire::FunctionType::Unknown) | Err(_) => Err(refused(
            name,
            &format!("type: {number} is not a type of function"),
        )),
        Ok(wire::FunctionType::Rerank) => Err(refused(
            name,
            "a function of type Rerank ranks results: pass it to the search",
        )),
        Ok(known) => Err(Failure::new(
            Code::Unsupported,
            format!(
                "function {name}: functions of type {} are not built, BM25, MinHash and TextEmbedding are",
                known.as_str_name()
            ),
        )),
    }
}

/// The one field that `names` lists.
fn only_field<'a>(
    function: &str,
    what: &str,
    names: &[String],
    fields: &'a [FieldSchema],
) -> Result<&'a FieldSchema, Failure> {
    let [name] = names else {
        return Err(refused(
            function,
            &format!("it needs one {what} field, but has {}", names.len()),
        ));
    };
    let found = fields.iter().find(|f| f.name == *name && !f.is_dynamic);
    found.ok_or_else(|| {
        refused(
            function,
            &format!("function {what} field not found: {name}"),
        )
    })
}

fn check_bm25(
    function: &str,
    input: &FieldSchema,
    output: &FieldSchema,
    params: &[(String, String)],
) -> Result<(), Failure> {
    let refuse = |problem: String| Err(refused(function, &problem));
    if let Some((key, _)) = params.first() {
        return refuse(format!(
            "BM25 function accepts no params, but {key} is given"
        ));
    }
    check_text(function, "BM25", input)?;
    if !input.enables_analyzer() {
        return refuse(format!(
            "BM25 function input field must set enable_analyzer to true, but {} does not",
            input.name
        ));
    }
    if output.data_type != DataType::SPARSE_VECTOR {
        return refuse(format!(
            "BM25 function output field must be a SparseFloatVector field, but got {}",
            output.declared_type()
        ));
    }
    check_not_nullable(function, output)
}

fn check_minhash(
    function: &str,
    input: &FieldSchema,
    output: &FieldSchema,
    params: &[(String, String)],
) -> Result<(), Failure> {
    let refuse = |problem: String| Err(refused(function, &problem));
    check_text(function, "MinHash", input)?;
    if output.data_type != DataType::BINARY_VECTOR {
        return refuse(format!(
            "MinHash function output field must be a BinaryVector field, but got {}",
            output.declared_type()
        ));
    }
    check_not_nullable(function, output)?;
    MinHashFunction::of(params, output).map_or_else(refuse, |_| Ok(()))
}

fn check_embedding(
    function: &str,
    input: &FieldSchema,
    output: &FieldSchema,
) -> Result<(), Failure> {
    let refuse = |problem: String| Err(refused(function, &problem));
    check_text(function, "TextEmbedding", input)?;
    if input.nullable && !output.nullable {
        return refuse(format!(
            "its input field {} cannot be nullable unless its output field {} is, because no model takes a missing text",
            input.name, output.name
        ));
    }
    if output.data_type == DataType::INT8_VECTOR {
        return Err(Failure::new(
            Code::Unsupported,
            format!(
                "function {function}: the output field {} is Int8Vector, but the models of the providers that are built answer with floats: use a FloatVector field",
                output.name
            ),
        ));
    }
    if *output.declared_type() != DataType::FLOAT_VECTOR {
        return refuse(format!(
            "the output of a TextEmbedding function must be a FloatVector field, but {} is {}",
            output.name, output.data_type
        ));
    }
    Ok(())
}

fn check_text(function: &str, kind: &str, input: &FieldSchema) -> Result<(), Failure> {
    if input.data_type.is_text() {
        return Ok(());
    }
    let problem = format!(
        "{kind} function input field must be a VARCHAR/TEXT field, but {} is {}",
        input.name, input.data_type
    );
    Err(refused(function, &problem))
}

fn check_not_nullable(function: &str, output: &FieldSchema) -> Result<(), Failure> {
    if !output.nullable {
        return Ok(());
    }
    let problem = format!(
        "function output field cannot be nullable: function {function}, field {}",
        output.name
    );
    Err(refused(function, &problem))
}

fn refused(function: &str, problem: &str) -> Failure {
    Failure::invalid(format!("function {function}: {problem}"))
}

/// The function as clients see it.
pub(super) fn to_wire(
    function: &FunctionSchema,
    schema: &CollectionSchema,
) -> wire::FunctionSchema {
    let FunctionSchema {
        id,
        name,
        description,
        kind,
        input,
        output,
        params,
    } = function;
    let names = |id| schema.field_by_id(id).map(|f| f.name.clone());
    wire::FunctionSchema {
        name: name.clone(),
        id: id.0,
        description: description.clone(),
        r#type: match kind {
            FunctionKind::Bm25 => wire::FunctionType::Bm25,
            FunctionKind::TextEmbedding => wire::FunctionType::TextEmbedding,
            FunctionKind::MinHash => wire::FunctionType::MinHash,
        }
        .into(),
        input_field_names: names(*input).into_iter().collect(),
        input_field_ids: vec![input.0],
        output_field_names: names(*output).into_iter().collect(),
        output_field_ids: vec![output.0],
        params: kv::to_wire(params.iter().map(|(k, v)| (k.as_str(), v.as_str()))),
    }
}
