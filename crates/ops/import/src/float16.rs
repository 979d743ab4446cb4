//! The option `float16`, which stores the `FloatVector` fields of a new collection in 16 bits.

use anyhow::{bail, ensure};
use holdfast_client::server::Server;
use holdfast_proto::{
    kv::{self, pair},
    milvus::{milvus::RunAnalyzerRequest, schema as wire},
};
use holdfast_types::{
    CollectionSchema, DataType,
    stored_as::{FLOAT16, STORED_AS},
};
use tokio::runtime::Handle;

/// Applies the option to the schema of a new collection.
pub(crate) fn apply(
    server: &Server,
    new: &mut wire::CollectionSchema,
    notes: &mut Vec<String>,
) -> anyhow::Result<()> {
    if !new.fields.iter().any(is_float_vector) {
        notes.push("--float16 has no effect, because no field is a float_vector.".to_owned());
        return Ok(());
    }
    check_server(server)?;
    new.fields.iter_mut().for_each(round);
    Ok(())
}

/// Has a field stored in 16 bits, if it is a `FloatVector`.
pub(crate) fn round(field: &mut wire::FieldSchema) {
    if is_float_vector(field) && kv::get(&field.type_params, STORED_AS).is_none() {
        field.type_params.push(pair(STORED_AS, FLOAT16));
    }
}

/// Refuses the option for an existing collection that stores a `FloatVector` field in 32 bits.
pub(crate) fn check_existing(schema: &CollectionSchema) -> anyhow::Result<()> {
    let mut fields = schema.fields.iter();
    if let Some(field) = fields.find(|it| it.data_type == DataType::FLOAT_VECTOR) {
        bail!(
            "--float16: the collection exists, and stores the field {} in 32 bits. Add --replace, name a new --collection, or leave the flag out",
            field.name
        );
    }
    Ok(())
}

/// A note for each field of a new collection that is stored in 16 bits.
pub(crate) fn about(schema: &CollectionSchema) -> impl Iterator<Item = String> {
    let rounded = schema.fields.iter().filter(|it| it.is_rounded());
    rounded.map(|it| {
        format!(
            "The field {} is stored in 16 bits, so reads return rounded values.",
            it.name
        )
    })
}

fn is_float_vector(field: &wire::FieldSchema) -> bool {
    field.data_type() == wire::DataType::FloatVector
}

/// Refuses Milvus and releases up to 0.6.0. They take any type parameter and describe it, but store 32 bits.
/// Only the form of a refusal tells them from later releases, so this asks for an analyzer that can't exist.
fn check_server(server: &Server) -> anyhow::Result<()> {
    let trial = RunAnalyzerRequest {
        analyzer_params: "{".to_owned(),
        ..Default::default()
    };
    let answer = Handle::current().block_on(server.ask(trial))?;
    ensure!(
        answer.is_err_and(|refused| refused.words_of_older_server().is_empty()),
        "--float16: this server would store 32 bits, because only Holdfast 0.7.0 and later know {STORED_AS}. Upgrade it, or leave the flag out"
    );
    Ok(())
}
