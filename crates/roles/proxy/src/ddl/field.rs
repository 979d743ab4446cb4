//! Fields of an existing collection: add, alter, drop.

use holdfast_meta::check_field_name;
use holdfast_node_api::coordinator::{AddStruct, CollectionName};
use holdfast_proto::{
    milvus::{
        common::Status,
        milvus::{
            self,
            alter_collection_schema_request::{
                AddRequest, DropRequest, FieldInfo, action::Op, drop_request::Identifier,
            },
        },
        schema as wire,
    },
    schema, status,
};
use holdfast_types::{
    Code, CollectionSchema, Failure, FieldId,
    schema::{DYNAMIC_FIELD, FIRST_USER_FIELD},
};
use prost::Message;

use super::{analyzer_versions, change::change, function};
use crate::{Proxy, resolve, session::Caller};

/// Adds a field.
pub(crate) async fn add(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::AddCollectionFieldRequest,
) -> Result<Status, Failure> {
    let name = resolve::target_or_id(
        proxy,
        caller,
        &request.db_name,
        &request.collection_name,
        request.collection_id,
    )?;
    let field = wire::FieldSchema::decode(&request.schema[..])
        .map_err(|e| Failure::invalid(format!("schema: not a FieldSchema message: {e}")))?;
    add_field(proxy, &name, &field).await?;
    Ok(status::ok())
}

async fn add_field(
    proxy: &Proxy,
    name: &CollectionName,
    field: &wire::FieldSchema,
) -> Result<(), Failure> {
    let mut field = field.clone();
    let has_default = field
        .default_value
        .as_ref()
        .is_some_and(|value| value.data.is_some());
    if has_default && field.data_type() == wire::DataType::Text {
        return Err(Failure::invalid(format!(
            "default value is not supported when adding TEXT field, field name = {}",
            field.name
        )));
    }
    let snapshot = proxy.snapshot();
    let meta = snapshot.resolve(&name.database, &name.collection);
    let zone = meta.as_ref().map(|meta| meta.zone()).unwrap_or_default();
    schema::read_default_in(&mut field, &zone)?;
    // The coordinator assigns the id.
    let field = schema::field_to_domain(&field, FieldId(0))?;
    let field = analyzer_versions::assign(proxy, field).await?;
    let meta = meta?;
    if field.enables_analyzer() {
        let field = field.clone();
        let schema = meta.schema.clone();
        // This may load dictionaries.
        let check = move || holdfast_segment::analyzers(&field, &schema).map(drop);
        proxy.pool.run(check).await??;
    }
    proxy.coordinator.add_field(name, field).await
}

/// Adds an array of structs.
pub(crate) async fn add_struct(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::AddCollectionStructFieldRequest,
) -> Result<Status, Failure> {
    let database = &request.db_name;
    let name = &request.collection_name;
    let name = resolve::target_or_id(proxy, caller, database, name, request.collection_id)?;
    let given = request.struct_array_field_schema.as_ref();
    let given = given.ok_or_else(|| Failure::invalid("struct array field schema is nil"))?;
    let (parent, fields) = schema::struct_to_domain(given, FIRST_USER_FIELD)?;
    let add = AddStruct {
        name,
        parent,
        fields,
    };
    proxy.coordinator.add_struct(add).await?;
    Ok(status::ok())
}

/// Changes the type parameters of a field or a struct.
pub(crate) async fn alter(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::AlterCollectionFieldRequest,
) -> Result<Status, Failure> {
    let name = resolve::target(caller, &request.db_name, &request.collection_name)?;
    check_field_name(&request.field_name)?;
    let change = change("properties", &request.properties, request.delete_keys)?;
    let change =
        analyzer_versions::stored_change(proxy, &name, &request.field_name, change).await?;
    proxy
        .coordinator
        .alter_field(&name, &request.field_name, &change)
        .await?;
    Ok(status::ok())
}

/// Adds or drops a field, or a function with the field that it fills.
pub(crate) async fn alter_schema(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::AlterCollectionSchemaRequest,
) -> Result<milvus::AlterCollectionSchemaResponse, Failure> {
    let database = &request.db_name;
    let name = &request.collection_name;
    let id = request.collection_id;
    let target = resolve::target_or_id(proxy, caller, database, name, id)?;
    match request.action.and_then(|action| action.op) {
        None => {
            return Err(Failure::invalid(
                "action: neither add_request nor drop_request is given",
            ));
        }
        Some(Op::AddRequest(add)) => {
            if add.func_schema.is_empty() {
                add_field(proxy, &target, &field_to_add(add)?).await?;
            } else {
                let (function, output) = function_to_add(add)?;
                function::add_with_output(proxy, target, &function, output).await?;
            }
        }
        Some(Op::DropRequest(drop)) => match drop.identifier {
            Some(Identifier::FunctionName(function)) => {
                if !drop.drop_function_output_fields {
                    return Err(Failure::invalid(format!(
                        "function_name: detaching a function without dropping its output field is not supported: set drop_function_output_fields to drop {function}"
                    )));
                }
                proxy.coordinator.drop_function(&target, &function).await?;
            }
            _ => {
                let field = field_to_drop(proxy, &target, drop)?;
                let snapshot = proxy.snapshot();
                let meta = snapshot.resolve(&target.database, &target.collection)?;
                check_names_no_analyzer(&meta.schema, &field)?;
                proxy.coordinator.drop_field(&target, &field).await?;
            }
        },
    }
    Ok(milvus::AlterCollectionSchemaResponse {
        alter_status: Some(status::ok()),
    })
}

/// The function to add and its output field. There must be one of each.
fn function_to_add(add: AddRequest) -> Result<(wire::FunctionSchema, FieldInfo), Failure> {
    let AddRequest {
        field_infos,
        func_schema,
        // Existing rows always get the output.
        do_physical_backfill: _,
    } = add;
    let one = |what: &str, found: usize| match found {
        1 => Ok(()),
        0 => Err(Failure::invalid(format!("{what}: it must not be empty"))),
        _ => Err(unsupported(what, "adding several functions at once")),
    };
    one("func_schema", func_schema.len())?;
    one("field_infos", field_infos.len())?;
    let pair = func_schema.into_iter().zip(field_infos).next();
    pair.ok_or_else(|| Failure::invalid("func_schema: it must not be empty"))
}

/// The field to add, which must be the only one.
fn field_to_add(add: AddRequest) -> Result<wire::FieldSchema, Failure> {
    let AddRequest {
        field_infos,
        func_schema: _, // it is empty
        do_physical_backfill,
    } = add;
    if do_physical_backfill {
        return Err(unsupported("do_physical_backfill", "physical backfill"));
    }
    let mut fields = field_infos.into_iter();
    match (fields.next(), fields.next()) {
        (None, _) => Err(Failure::invalid("field_infos: it must not be empty")),
        (Some(_), Some(_)) => Err(unsupported("field_infos", "adding several fields at once")),
        (
            Some(FieldInfo {
                field_schema,
                index_name,
                extra_params,
            }),
            None,
        ) => {
            if !index_name.is_empty() || !extra_params.is_empty() {
                return Err(unsupported(
                    "field_infos.extra_params",
                    "an index that comes with its field",
                ));
            }
            field_schema
                .ok_or_else(|| Failure::invalid("field_infos.field_schema: it must be given"))
        }
    }
}

/// Name of the field to drop.
fn field_to_drop(
    proxy: &Proxy,
    target: &CollectionName,
    drop: DropRequest,
) -> Result<String, Failure> {
    // `drop_function_output_fields` only concerns functions.
    match drop.identifier {
        None => Err(Failure::invalid(
            "drop_request: neither field_name nor field_id is given",
        )),
        Some(Identifier::FunctionName(_)) => Err(Failure::internal("a function is no field")),
        Some(Identifier::FieldName(name)) if name == DYNAMIC_FIELD => Err(Failure::invalid(
            "cannot drop system field: $meta, set the property dynamicfield.enabled to false instead",
        )),
        Some(Identifier::FieldName(name)) => {
            check_field_name(&name)?;
            Ok(name)
        }
        Some(Identifier::FieldId(id)) => {
            let snapshot = proxy.snapshot();
            let meta = snapshot.resolve(&target.database, &target.collection)?;
            if let Some(parent) = meta.schema.struct_by_id(FieldId(id)) {
                return Ok(parent.name.clone());
            }
            let field = meta
                .schema
                .field_by_id(FieldId(id))
                .filter(|f| !f.is_dynamic && !f.is_stored_key());
            let not_found = || Failure::invalid(format!("field not found with id: {id}"));
            field.map(|f| f.name.clone()).ok_or_else(not_found)
        }
    }
}

/// Refuses to drop a field that selects the per-row analyzer of another field. No row could be
/// written without it.
fn check_names_no_analyzer(schema: &CollectionSchema, name: &str) -> Result<(), Failure> {
    let mut others = schema.fields.iter().filter(|f| f.name != name);
    let user = others.find(|other| {
        let analyzers = holdfast_segment::analyzers(other, schema);
        analyzers.is_ok_and(|(analyzers, _)| analyzers.by_field() == Some(name))
    });
    match user {
        None => Ok(()),
        Some(user) => Err(Failure::invalid(format!(
            "cannot drop field {name}: multi_analyzer_params of field {} uses it",
            user.name
        ))),
    }
}

fn unsupported(place: &str, what: &str) -> Failure {
    Failure::new(
        Code::Unsupported,
        format!("{place}: {what}: not built in this version of Holdfast"),
    )
}

#[cfg(test)]
mod tests {
    use holdfast_types::{DataType, FieldSchema};

    use super::*;

    fn info(name: &str) -> FieldInfo {
        let field = wire::FieldSchema {
            name: name.to_owned(),
            ..Default::default()
        };
        FieldInfo {
            field_schema: Some(field),
            ..Default::default()
        }
    }

    #[test]
    fn one_plain_field_is_added_at_a_time() {
        let add = |field_infos| AddRequest {
            field_infos,
            ..Default::default()
        };
        assert_eq!(field_to_add(add(vec![info("a")])).unwrap().name, "a");
        assert_eq!(
            field_to_add(add(vec![])).unwrap_err().code,
            Code::InvalidArgument
        );
        assert_eq!(
            field_to_add(add(vec![FieldInfo::default()]))
                .unwrap_err()
                .code,
            Code::InvalidArgument
        );
        assert_eq!(
            field_to_add(add(vec![info("a"), info("b")]))
                .unwrap_err()
                .code,
            Code::Unsupported
        );
    }

    #[test]
    fn the_field_that_names_analyzers_is_not_dropped() {
        let text = |id, name: &str| FieldSchema::plain(FieldId(id), name, DataType::VarChar);
        let several = r#"{"by_field": "language", "analyzers": {"default": {}}}"#;
        let schema = CollectionSchema {
            description: String::new(),
            fields: vec![
                text(100, "language"),
                FieldSchema {
                    type_params: vec![("multi_analyzer_params".to_owned(), several.to_owned())],
                    ..text(101, "words")
                },
            ],
            functions: Vec::new(),
            structs: Vec::new(),
            enable_dynamic_field: false,
            version: 0,
        };
        let refused = check_names_no_analyzer(&schema, "language").unwrap_err();
        assert!(refused.message.contains("field words"), "{refused}");
        assert!(check_names_no_analyzer(&schema, "words").is_ok());
    }

    #[test]
    fn a_function_comes_with_its_output_field() {
        let function = wire::FunctionSchema {
            name: "f".to_owned(),
            ..Default::default()
        };
        let add = |field_infos, functions: usize| {
            function_to_add(AddRequest {
                field_infos,
                func_schema: vec![function.clone(); functions],
                do_physical_backfill: true,
            })
        };
        let (added, output) = add(vec![info("a")], 1).unwrap();
        assert_eq!((&*added.name, output), ("f", info("a")));
        assert_eq!(add(vec![], 1).unwrap_err().code, Code::InvalidArgument);
        assert_eq!(add(vec![info("a")], 2).unwrap_err().code, Code::Unsupported);
    }

    #[test]
    fn extras_of_an_added_field_are_refused_and_not_ignored() {
        let indexed = FieldInfo {
            index_name: "i".to_owned(),
            ..info("a")
        };
        let backfill = AddRequest {
            field_infos: vec![info("a")],
            do_physical_backfill: true,
            ..Default::default()
        };
        for add in [
            AddRequest {
                field_infos: vec![indexed],
                ..Default::default()
            },
            backfill,
        ] {
            assert_eq!(field_to_add(add).unwrap_err().code, Code::Unsupported);
        }
    }
}
