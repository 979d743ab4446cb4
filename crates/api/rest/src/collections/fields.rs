//! Fields of collections.

use holdfast_proto::json::read;
use holdfast_proto::milvus::{
    milvus::{
        self,
        alter_collection_schema_request::{
            Action, DropRequest, action::Op, drop_request::Identifier,
        },
    },
    schema::{DataType, FieldSchema},
};
use prost::Message;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{
    call::Call,
    collections::structs::is_struct,
    json::{self, Raw},
    keys,
    refusal::Refusal,
    reply::{Done, Nothing},
    scalar,
};

/// A field. The keys that a description uses for it are accepted too.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Field {
    #[serde(alias = "name")]
    pub(super) field_name: String,
    #[serde(default)]
    description: String,
    /// `Int64`, `VarChar`, `FloatVector`, …
    #[serde(alias = "type")]
    data_type: String,
    /// Of lists: the type of their elements.
    #[serde(default, alias = "elementType")]
    element_data_type: String,
    #[serde(default, alias = "primaryKey")]
    pub(super) is_primary: bool,
    /// Of the primary key: whether the server generates the keys.
    #[serde(default)]
    pub(super) auto_id: bool,
    #[serde(default, alias = "partitionKey")]
    pub(super) is_partition_key: bool,
    #[serde(default, alias = "clusteringKey")]
    is_clustering_key: bool,
    /// `dim`, `max_length`, `max_capacity` and others.
    #[serde(default, alias = "params")]
    element_type_params: Raw,
    #[serde(default)]
    nullable: bool,
    #[serde(default)]
    default_value: Raw,
    /// Only an array of structs has them, which has a list and a route of its own.
    #[serde(default)]
    fields: Raw,
    /// The server assigns it.
    #[serde(default, rename = "id")]
    _id: Raw,
}

/// The type with this name.
fn data_type(name: &str) -> Result<DataType, Refusal> {
    DataType::from_str_name(name)
        .ok_or_else(|| Refusal::invalid(format!("data type {name} is invalid(case sensitive)")))
}

impl Field {
    /// The field in gRPC form.
    pub(super) fn to_schema(&self) -> Result<FieldSchema, Refusal> {
        self.convert()
            .map_err(|refusal| refusal.within(format_args!("field {}", self.field_name)))
    }

    fn convert(&self) -> Result<FieldSchema, Refusal> {
        let fields = self.fields.as_ref();
        if is_struct(&self.data_type, &self.element_data_type)
            || fields.is_some_and(|fields| !keys::asks_for_nothing(fields.get()))
        {
            return Err(Refusal::invalid(
                "StructArray field must be added through /v2/vectordb/collections/struct_fields/add, or be listed in schema.structFields",
            ));
        }
        let kind = data_type(&self.data_type)?;
        let element = match self.element_data_type.as_str() {
            "" => DataType::None,
            name => data_type(name).map_err(|refusal| refusal.within("elementDataType"))?,
        };
        let default = self.default_value.as_ref();
        let default =
            default.map(|value| scalar::default_value(kind, read::unwrapped(value.get())));
        Ok(FieldSchema {
            name: self.field_name.clone(),
            description: self.description.clone(),
            data_type: kind.into(),
            element_type: element.into(),
            is_primary_key: self.is_primary,
            is_partition_key: self.is_partition_key,
            is_clustering_key: self.is_clustering_key,
            type_params: json::pairs("elementTypeParams", &self.element_type_params)?,
            nullable: self.nullable,
            default_value: default
                .transpose()
                .map_err(|problem| Refusal::invalid(format!("defaultValue: {problem}")))?,
            ..Default::default()
        })
    }
}

/// A field to be added.
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "NewField")]
#[serde(rename_all = "camelCase")]
pub(crate) struct Add {
    #[serde(default)]
    db_name: String,
    collection_name: String,
    schema: Field,
}

pub(crate) async fn add(call: Call, request: Add) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::AddCollectionFieldRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        schema: request.schema.to_schema()?.encode_to_vec().into(),
        ..Default::default()
    })
    .await
}

/// A field to be removed.
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "FieldName")]
#[serde(rename_all = "camelCase")]
pub(crate) struct Drop {
    #[serde(default)]
    db_name: String,
    collection_name: String,
    field_name: String,
}

pub(crate) async fn drop(call: Call, request: Drop) -> Result<Done<Nothing>, Refusal> {
    let dropped = DropRequest {
        identifier: Some(Identifier::FieldName(request.field_name)),
        ..Default::default()
    };
    call.execute(milvus::AlterCollectionSchemaRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        action: Some(Action {
            op: Some(Op::DropRequest(dropped)),
        }),
        ..Default::default()
    })
    .await
}

/// Properties of a field.
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "FieldProperties")]
#[serde(rename_all = "camelCase")]
pub(crate) struct Properties {
    #[serde(default)]
    db_name: String,
    collection_name: String,
    field_name: String,
    #[serde(default)]
    field_params: Raw,
}

pub(crate) async fn alter(call: Call, request: Properties) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::AlterCollectionFieldRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        field_name: request.field_name,
        properties: json::pairs("fieldParams", &request.field_params)?,
        ..Default::default()
    })
    .await
}
