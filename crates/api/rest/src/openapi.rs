//! The description of all routes for programs: an OpenAPI document, generated from the types of
//! their requests and answers.

use schemars::generate::SchemaSettings;
use serde_json::{Value, json};

use crate::{routes::Route, service::PREFIX};

/// The path of the type definitions in the OpenAPI document.
const TYPES: &str = "/components/schemas";

/// Builds the OpenAPI document for these routes.
pub(crate) fn document(routes: &[Route]) -> Value {
    let settings = SchemaSettings::draft2020_12().with(|settings| {
        settings.definitions_path = TYPES.into();
        settings.meta_schema = None;
    });
    let mut generator = settings.into_generator();
    let mut paths = serde_json::Map::new();
    for route in routes {
        let request = (route.request)(&mut generator);
        let answer = (route.answer)(&mut generator);
        let group = route.path.split('/').next().unwrap_or_default();
        let operation = json!({
            "operationId": route.path.replace('/', "_"),
            "summary": route.summary,
            "tags": [group],
            "requestBody": { "content": { "application/json": { "schema": request } } },
            "responses": {
                "200": {
                    "description": "The answer, or `code` and `message` of a failure.",
                    "content": { "application/json": { "schema": answer } },
                },
            },
        });
        paths.insert(
            format!("{PREFIX}{}", route.path),
            json!({ "post": operation }),
        );
    }
    let types = generator.take_definitions(true);
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Holdfast",
            "description": "The REST API of Milvus, version 2.",
            "version": "2",
        },
        "paths": paths,
        "components": {
            "schemas": types,
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
        },
        "security": [{}, { "token": [] }],
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routes;

    #[test]
    fn every_route_is_described_with_its_types() {
        let routes = routes::all();
        let document = document(&routes);
        assert_eq!(document["paths"].as_object().unwrap().len(), routes.len());
        for route in &routes {
            let operation = &document["paths"][format!("{PREFIX}{}", route.path)]["post"];
            assert!(!route.summary.is_empty(), "{}", route.path);
            assert_eq!(operation["summary"], route.summary, "{}", route.path);
            let types = operation.to_string();
            for name in types.split("#/components/schemas/").skip(1) {
                let name = name.split('"').next().unwrap();
                assert!(
                    document["components"]["schemas"][name].is_object(),
                    "{name}"
                );
            }
        }
    }

    #[test]
    fn a_request_is_described_by_the_names_that_it_is_read_by() {
        let document = document(&routes::all());
        let search = &document["components"]["schemas"]["Search"];
        for name in [
            "collectionName",
            "data",
            "annsField",
            "exprParams",
            "groupingField",
        ] {
            assert!(
                search["properties"][name].is_object() || search["properties"][name] == true,
                "{name}: {search}"
            );
        }
        assert_eq!(search["required"], json!(["collectionName"]));
        // Types with clashing names would get a numeric suffix.
        let types = document["components"]["schemas"].as_object().unwrap();
        let numbered = types
            .keys()
            .filter(|name| name.ends_with(|c: char| c.is_ascii_digit()));
        assert_eq!(numbered.collect::<Vec<_>>(), Vec::<&String>::new());
    }
}
