//! Functions of an existing collection.
//!
//! A BM25 or MinHash function is added together with the field that it fills, and dropped with it. A
//! TextEmbedding function is added to a field that exists, changed and dropped alone: existing
//! vectors are kept, so the coordinator refuses another model for their field. Each kind refuses
//! the calls of the other, and says which call to use.

use std::sync::Arc;

use holdfast_meta::{
    CollectionMeta,
    property::{NO_FUNCTION_CHECK, Properties},
};
use holdfast_node_api::coordinator::{AddFunction, CollectionName, FunctionChange};
use holdfast_proto::{
    kv,
    milvus::{
        common::Status,
        milvus,
        schema::{self as wire, FunctionType},
    },
    schema, status,
};
use holdfast_types::{
    Code, CollectionSchema, DataType, Failure, FieldId, FunctionKind, FunctionSchema,
};

use crate::{
    Proxy, resolve,
    session::Caller,
    write::{embedding, functions},
};

/// Adds a function to a field that exists.
pub(crate) async fn add(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::AddCollectionFunctionRequest,
) -> Result<Status, Failure> {
    let database = &request.db_name;
    let name = &request.collection_name;
    let id = request.collection_id;
    let (target, meta) = collection(proxy, caller, database, name, id)?;
    let function = given(request.function_schema)?;
    if let Some(kind) = local_kind(&function) {
        return Err(Failure::invalid(format!(
            "function {}: adding a {kind} function alone is not supported, add it together with its output field (add_function_field, or AlterCollectionSchema)",
            function.name
        )));
    }
    let mut function = schema::function_to_attach(&function, &meta.schema, None)?;
    check_model(proxy, &meta, &mut function).await?;
    let change = FunctionChange::Attach(function);
    proxy.coordinator.change_functions(&target, change).await?;
    Ok(status::ok())
}

/// Changes a function.
pub(crate) async fn alter(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::AlterCollectionFunctionRequest,
) -> Result<Status, Failure> {
    let database = &request.db_name;
    let name = &request.collection_name;
    let id = request.collection_id;
    let (target, meta) = collection(proxy, caller, database, name, id)?;
    let name = &request.function_name;
    let function = given(request.function_schema)?;
    let old = find(&meta.schema, name);
    let old = old.ok_or_else(|| Failure::invalid(format!("function {name} not found")))?;
    if let Some(kind) = old
        .kind
        .is_local()
        .then_some(old.kind)
        .or(local_kind(&function))
    {
        return Err(Failure::invalid(format!(
            "function {name}: altering a {kind} function is not supported, drop it with its output field and add it again (drop_function_field, add_function_field): function type {kind} has no alterable params"
        )));
    }
    if function.name != *name {
        return Err(Failure::invalid(format!(
            "function_schema.name: {:?} is not the function to alter, {name:?}: a function keeps its name (invalid function config, name not match)",
            function.name
        )));
    }
    let mut function = schema::function_to_attach(&function, &meta.schema, Some(name))?;
    check_model(proxy, &meta, &mut function).await?;
    let change = FunctionChange::Replace(function);
    proxy.coordinator.change_functions(&target, change).await?;
    Ok(status::ok())
}

/// Drops a function without its output field. Dropping a missing one succeeds.
pub(crate) async fn drop(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::DropCollectionFunctionRequest,
) -> Result<Status, Failure> {
    let database = &request.db_name;
    let name = &request.collection_name;
    let id = request.collection_id;
    let (target, meta) = collection(proxy, caller, database, name, id)?;
    let name = request.function_name;
    match find(&meta.schema, &name).map(|f| f.kind) {
        None => Ok(status::ok()),
        Some(FunctionKind::TextEmbedding) => {
            let change = FunctionChange::Detach(name);
            proxy.coordinator.change_functions(&target, change).await?;
            Ok(status::ok())
        }
        Some(kind @ (FunctionKind::Bm25 | FunctionKind::MinHash)) => {
            Err(Failure::invalid(format!(
                "function {name}: dropping a {kind} function alone is not supported, drop it with its output field (drop_function_field, or AlterCollectionSchema with drop_function_output_fields)"
            )))
        }
    }
}

/// The kind of a function, if it is one that is added and dropped together with its output field.
fn local_kind(function: &wire::FunctionSchema) -> Option<FunctionKind> {
    match function.r#type() {
        FunctionType::Bm25 => Some(FunctionKind::Bm25),
        FunctionType::MinHash => Some(FunctionKind::MinHash),
        FunctionType::Unknown
        | FunctionType::TextEmbedding
        | FunctionType::Rerank
        | FunctionType::MolFingerprint => None,
    }
}

/// Resolves the collection of a request to its full name and its definition.
fn collection(
    proxy: &Proxy,
    caller: &Caller,
    database: &str,
    name: &str,
    id: i64,
) -> Result<(CollectionName, Arc<CollectionMeta>), Failure> {
    let target = resolve::target_or_id(proxy, caller, database, name, id)?;
    let meta = resolve::collection(proxy, caller, &target.database, &target.collection)?;
    Ok((target, meta))
}

fn find<'s>(schema: &'s CollectionSchema, name: &str) -> Option<&'s FunctionSchema> {
    schema.functions.iter().find(|f| f.name == name)
}

/// Checks the model of a function that an existing collection is to have.
async fn check_model(
    proxy: &Proxy,
    meta: &CollectionMeta,
    function: &mut FunctionSchema,
) -> Result<(), Failure> {
    let calls = !meta.properties.is_on(NO_FUNCTION_CHECK);
    embedding::check_function(proxy, &meta.schema, Some(&meta.schema), function, calls).await
}

fn given(function: Option<wire::FunctionSchema>) -> Result<wire::FunctionSchema, Failure> {
    function.ok_or_else(|| Failure::invalid("function_schema: it must be given"))
}

/// Adds a function with the field that it fills, and an index on that field.
pub(super) async fn add_with_output(
    proxy: &Proxy,
    target: CollectionName,
    function: &wire::FunctionSchema,
    output: milvus::alter_collection_schema_request::FieldInfo,
) -> Result<(), Failure> {
    let milvus::alter_collection_schema_request::FieldInfo {
        field_schema,
        index_name,
        extra_params,
    } = output;
    let field = field_schema
        .ok_or_else(|| Failure::invalid("field_infos.field_schema: it must be given"))?;
    // The coordinator assigns the id.
    let output = schema::field_to_domain(&field, FieldId(0))?;
    let snapshot = proxy.snapshot();
    let meta = snapshot.resolve(&target.database, &target.collection)?;
    let kind = function.r#type().as_str_name();
    let function = schema::function_to_add(function, &output, &meta.schema)?;
    // Merges backfill the output in steps that are sized for VarChar values. Text values may not
    // fit.
    let input = meta
        .schema
        .field_by_id(function.input)
        .filter(|_| function.kind.is_local());
    if let Some(input) = input.filter(|input| input.data_type == DataType::Text) {
        return Err(Failure::invalid(format!(
            "adding a {kind} function with a TEXT input field ({}) is not supported: its output cannot be backfilled into existing segments; use a VARCHAR input field, or create the collection with the function",
            input.name
        )));
    }
    if !function.kind.is_local() {
        return Err(Failure::new(
            Code::Unsupported,
            format!(
                "function {}: rows that exist need vectors from the model, so use `holdfast models change COLLECTION --model MODEL`, which embeds them in a job; for vectors in new rows only, add the field (add_collection_field), then the function (add_collection_function)",
                function.name
            ),
        ));
    }
    let mut checked = CollectionSchema::clone(&meta.schema);
    checked.fields.push(output.clone());
    checked.functions.push(function.clone());
    // This may load dictionaries.
    proxy.pool.run(move || functions::check(&checked)).await??;
    let add = AddFunction {
        name: target,
        output,
        function,
        index: index_name,
        index_params: kv::to_domain(&extra_params),
    };
    proxy.coordinator.add_function(add).await
}
