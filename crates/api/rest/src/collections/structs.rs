//! Arrays of structs in the schema of a collection.

use holdfast_proto::{
    kv,
    milvus::{milvus, schema::StructArrayFieldSchema},
};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{
    call::Call,
    collections::fields::Field,
    json::{self, Raw},
    refusal::Refusal,
    reply::{Done, Nothing},
};

const MAX_CAPACITY: &str = "max_capacity";

/// An array of structs. The keys that a description uses for it are accepted too.
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "StructField")]
#[serde(rename_all = "camelCase")]
pub(crate) struct Struct {
    #[serde(alias = "name")]
    field_name: String,
    #[serde(default)]
    description: String,
    /// `ArrayOfStruct`, or `Array` with the element type `Struct`.
    #[serde(default, alias = "type")]
    data_type: String,
    #[serde(default, alias = "elementType")]
    element_data_type: String,
    /// Each is an `Array` or an `ArrayOfVector`, and has the type of the value as its element type.
    fields: Vec<Field>,
    /// `max_capacity` is passed on to the fields that lack it.
    #[serde(default, alias = "params")]
    type_params: Raw,
    /// As `typeParams`, which take precedence.
    #[serde(default)]
    element_type_params: Raw,
    #[serde(default)]
    nullable: bool,
    /// The server assigns it.
    #[serde(default, rename = "id")]
    _id: Raw,
}

/// Whether these are the names of the types of an array of structs.
pub(super) fn is_struct(data_type: &str, element_type: &str) -> bool {
    data_type == "ArrayOfStruct" || (data_type, element_type) == ("Array", "Struct")
}

impl Struct {
    /// The struct in gRPC form.
    pub(super) fn to_schema(&self) -> Result<StructArrayFieldSchema, Refusal> {
        self.convert()
            .map_err(|refusal| refusal.within(format_args!("struct {}", self.field_name)))
    }

    fn convert(&self) -> Result<StructArrayFieldSchema, Refusal> {
        let given = &self.data_type;
        let element = &self.element_data_type;
        if !given.is_empty() && !is_struct(given, element) {
            return Err(Refusal::invalid(format!(
                "StructArray field must use ArrayOfStruct or Array with Struct element, got dataType {given} and elementDataType {element}"
            )));
        }
        let mut type_params = json::pairs("typeParams", &self.type_params)?;
        for pair in json::pairs("elementTypeParams", &self.element_type_params)? {
            if kv::get(&type_params, &pair.key).is_none() {
                type_params.push(pair);
            }
        }
        let mut fields = Vec::with_capacity(self.fields.len());
        for given in &self.fields {
            let mut field = given.to_schema()?;
            field.auto_id = given.auto_id;
            if let (None, Some(capacity)) = (
                kv::get(&field.type_params, MAX_CAPACITY),
                kv::get(&type_params, MAX_CAPACITY),
            ) {
                field.type_params.push(kv::pair(MAX_CAPACITY, capacity));
            }
            fields.push(field);
        }
        Ok(StructArrayFieldSchema {
            external_field: String::new(),
            field_id: 0,
            name: self.field_name.clone(),
            description: self.description.clone(),
            fields,
            type_params,
            nullable: self.nullable,
        })
    }
}

/// An array of structs to be added.
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "NewStructField")]
#[serde(rename_all = "camelCase")]
pub(crate) struct Add {
    #[serde(default)]
    db_name: String,
    collection_name: String,
    schema: Struct,
}

pub(crate) async fn add(call: Call, request: Add) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::AddCollectionStructFieldRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        struct_array_field_schema: Some(request.schema.to_schema()?),
        ..Default::default()
    })
    .await
}
