//! Describes the JSON routes, with the comments in `proto/admin`.

use prost_reflect::{FileDescriptor, Kind, MessageDescriptor};
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

use super::{calls::CALLS, json, routes::PREFIX, schemas};
use crate::{
    export::download::{ExportRequest, JSON_LINES, PARQUET},
    upload::{self, UploadLine, UploadRequest},
};

pub(super) fn document() -> Value {
    let content = |schema: Value| json!({"application/json": {"schema": schema}});
    let text = json!({"type": "string"});
    let failure = json!({"type": "object", "properties": {"code": text, "message": text}});
    let settings = SchemaSettings::draft2020_12().with(|settings| {
        settings.definitions_path = "/components/schemas".into();
        settings.meta_schema = None;
    });
    let mut types = settings.into_generator();
    let mut paths = Map::new();
    for call in CALLS.iter().filter(|it| !it.declared.route.is_empty()) {
        let declared = &call.declared;
        let place = call.task().map_or(call.method.path(), |it| it.path());
        let privilege = match &*declared.privilege {
            "" if declared.for_users => "none",
            "" => "admin",
            privilege => privilege,
        };
        let request = schemas::request(&call.path, &mut types)
            .map_or_else(|| schema(&call.body()), Value::from);
        let answer = schemas::answer(&call.path, &mut types)
            .map_or_else(|| schema(&call.reply()), Value::from);
        let operation = json!({
            "operationId": declared.route.replace(['/', '-'], "_"),
            "summary": comment(&call.method.parent_file(), place),
            "x-grpc": call.path, "x-privilege": privilege, "x-audit": declared.name,
            "requestBody": {"content": content(request)},
            "responses": {
                "200": {"description": "The answer.", "content": content(answer)},
                "default": {"description": "A failure.", "content": content(failure.clone())},
            },
        });
        paths.insert(
            format!("{PREFIX}{}", declared.route),
            json!({"post": operation}),
        );
    }
    let file = json!({"schema": {"type": "string", "format": "binary"}});
    let export = json!({
        "operationId": "export",
        "summary": "The rows of a loaded collection at one moment, as a file.",
        "x-privilege": "Query", "x-audit": "Query",
        "requestBody": {"content": content(types.subschema_for::<ExportRequest>().into())},
        "responses": {
            "200": {"description": "The file. A failure breaks it off.", "content": {PARQUET: file, JSON_LINES: file}},
            "default": {"description": "A failure.", "content": content(failure.clone())},
        },
    });
    paths.insert(format!("{PREFIX}export"), json!({"post": export}));
    let import = json!({
        "operationId": "import",
        "summary": "Imports files into a collection, whose schema is inferred unless it exists.",
        "x-privilege": "Insert", "x-audit": upload::CALL,
        "requestBody": {
            "description": "One line of JSON as in `x-first-line`, then the bytes of its files.",
            "x-first-line": types.subschema_for::<UploadRequest>(),
            "content": {"application/octet-stream": file},
        },
        "responses": {
            "200": {"description": "Progress, then the outcome.", "content": {JSON_LINES: {"schema": types.subschema_for::<UploadLine>()}}},
            "default": {"description": "A failure.", "content": content(failure.clone())},
        },
    });
    paths.insert(format!("{PREFIX}import"), json!({"post": import}));
    json!({
        "openapi": "3.1.0",
        "info": {"title": "Holdfast administration", "version": "2"},
        "paths": paths,
        "components": {
            "schemas": types.take_definitions(true),
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
        "security": [{}, {"token": []}],
    })
}

fn schema(message: &MessageDescriptor) -> Value {
    if json::document(message).is_some() {
        return json!({});
    }
    let mut properties = Map::new();
    let mut required = Vec::new();
    for field in message.fields() {
        let key = json::key(&field);
        let mut value = match field.kind() {
            _ if field.name() == "json" => json!({"type": ["object", "null"]}),
            // A primary key, which has a field for each of its types.
            _ if properties.contains_key(&key) => json!({"type": ["integer", "string"]}),
            _ if json::is_timestamp(&field) => {
                let date = json!({"type": "string", "format": "date-time", "readOnly": true});
                properties.insert(key.clone() + json::UTC, date);
                json!({"type": "string"})
            }
            Kind::Message(inner) => schema(&inner),
            Kind::Enum(names) => {
                json!({"enum": Vec::from_iter(names.values().map(|it| it.name().to_lowercase()))})
            }
            Kind::String => json!({"type": "string"}),
            Kind::Bool => json!({"type": "boolean"}),
            _ => json!({"type": "integer"}),
        };
        if field.is_list() {
            value = json!({"type": "array", "items": value});
        }
        value["description"] = comment(&field.parent_file(), field.path()).into();
        required.extend(json::is_required(&field).then(|| key.clone()));
        properties.insert(key, value);
    }
    json!({"title": message.name(), "type": "object", "properties": properties, "required": required})
}

fn comment(file: &FileDescriptor, path: &[i32]) -> String {
    let source = file.file_descriptor_proto().source_code_info.iter();
    let found = source
        .flat_map(|it| &it.location)
        .find(|it| it.path == path);
    let text = found.map_or("", |it| it.leading_comments());
    text.trim().replace('\n', "")
}
