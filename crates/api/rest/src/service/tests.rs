//! Requests from HTTP to the gRPC service and back.

use bytes::Bytes;
use holdfast_proto::{
    kv::pair,
    milvus::{
        common::{PlaceholderGroup, PlaceholderType, Status},
        milvus::{self, search_request::SearchInput},
        schema::{
            ArrayArray, BoolArray, CollectionSchema, DataType, FieldData, FieldSchema, FloatArray,
            IDs, IntArray, JsonArray, LongArray, ScalarField, SearchResultData, SparseFloatArray,
            StringArray, VectorField, field_data::Field, i_ds::IdField,
            scalar_field::Data as Scalars, vector_field::Data as Vectors,
        },
    },
};
use http::Request;
use prost::Message;
use serde_json::{Value, json};

use super::*;
use crate::testing::{Fake, REQUEST_BYTES_MAX, Server};

fn described() -> milvus::DescribeCollectionResponse {
    let field = |name: &str, data_type: DataType| FieldSchema {
        name: name.into(),
        data_type: data_type.into(),
        is_primary_key: name == "pk",
        type_params: vec![pair("dim", "2")],
        ..FieldSchema::default()
    };
    milvus::DescribeCollectionResponse {
        collection_name: "c".into(),
        schema: Some(CollectionSchema {
            enable_dynamic_field: true,
            fields: vec![
                field("pk", DataType::Int64),
                field("v", DataType::FloatVector),
            ],
            ..CollectionSchema::default()
        }),
        ..Default::default()
    }
}

fn server(fake: Fake) -> Server {
    Server::new(fake.answer::<milvus::DescribeCollectionRequest>(&described()))
}

fn column(name: &str, data_type: DataType, valid: &[bool], field: Field) -> FieldData {
    FieldData {
        r#type: data_type.into(),
        field_name: name.into(),
        field_id: 100,
        valid_data: valid.to_vec(),
        field: Some(field),
        ..FieldData::default()
    }
}

fn scalars(name: &str, data_type: DataType, valid: &[bool], data: Scalars) -> FieldData {
    let values = ScalarField {
        data: Some(data),
        valid_data: Vec::new(),
    };
    column(name, data_type, valid, Field::Scalars(values))
}

fn vectors(name: &str, data_type: DataType, valid: &[bool], data: Vectors) -> FieldData {
    let values = VectorField {
        dim: 2,
        data: Some(data),
        valid_data: Vec::new(),
    };
    column(name, data_type, valid, Field::Vectors(values))
}

#[tokio::test]
async fn rows_are_inserted_and_their_keys_returned() {
    let big = 9_007_199_254_740_993;
    let written = milvus::MutationResult {
        insert_cnt: 2,
        i_ds: Some(IDs {
            id_field: Some(IdField::IntId(LongArray { data: vec![1, big] })),
        }),
        ..Default::default()
    };
    let server = server(Fake::default().answer::<milvus::InsertRequest>(&written));
    let rows = json!({
        "dbName": "d", "collectionName": "c", "partitionName": "p",
        "data": [{"pk": 1, "v": [1, 2], "n": 1}, {"pk": big, "v": [3, 4]}],
    });
    let answer = server.post("entities/insert", &rows).await;
    let expect =
        |ids: Value| json!({"code": 0, "cost": 0, "data": {"insertCount": 2, "insertIds": ids}});
    assert_eq!(answer, expect(json!([1, big])));
    let (request, _) = server.fake.last::<milvus::InsertRequest>();
    assert_eq!((&*request.db_name, &*request.partition_name), ("d", "p"));
    assert_eq!((request.num_rows, request.fields_data.len()), (2, 3));
    let headers = [("Accept-Type-Allow-Int64", "false")];
    let (_, answer) = server.post_with(&headers, "entities/insert", &rows).await;
    assert_eq!(answer, expect(json!(["1", big.to_string()])));
    assert_eq!(server.budget.used_total(), 0);
}

#[tokio::test]
async fn a_request_that_may_be_large_is_not_read_from_strangers() {
    let fake = Fake::default().fail::<milvus::GetVersionRequest>(tonic::Code::Unauthenticated);
    let server = Server::new(fake);
    for (length, expect) in [("2", StatusCode::OK), ("1000000", StatusCode::UNAUTHORIZED)] {
        let headers = [("content-length", length)];
        let (status, answer) = server.post_with(&headers, "databases/list", "{}").await;
        assert_eq!(status, expect, "{answer}");
    }
}

#[tokio::test]
async fn a_search_sends_its_vectors_and_parameters() {
    let found = milvus::SearchResults {
        results: Some(SearchResultData {
            num_queries: 2,
            scores: vec![0.5, 0.25, 1.0],
            topks: vec![2, 1],
            primary_field_name: "pk".into(),
            ids: Some(IDs {
                id_field: Some(IdField::IntId(LongArray {
                    data: vec![7, 8, 9],
                })),
            }),
            ..Default::default()
        }),
        ..Default::default()
    };
    let server = server(Fake::default().answer::<milvus::SearchRequest>(&found));
    let answer = server.post(
        "entities/search",
        r#"{
        "collectionName": "c", "data": [[1, 2], [0.5, 4]], "limit": 2, "filter": "pk > {least}",
        "exprParams": {"least": 6}, "searchParams": {"ignoreGrowing": true, "params": {"ef": 20}},
        "groupingField": "g", "consistencyLevel": "Strong", "unknownKey": 1
    }"#,
    );
    let answer = answer.await;
    assert_eq!(
        answer["data"],
        json!([{"pk": 7, "distance": 0.5}, {"pk": 8, "distance": 0.25}, {"pk": 9, "distance": 1.0}])
    );
    assert_eq!(answer["topks"], json!([2, 1]));
    let (request, _) = server.fake.last::<milvus::SearchRequest>();
    let Some(SearchInput::PlaceholderGroup(group)) = request.search_input else {
        panic!("{:?}", request.search_input)
    };
    let group = PlaceholderGroup::decode(group).unwrap();
    let [queries] = group.placeholders.as_slice() else {
        panic!("{group:?}")
    };
    assert_eq!(queries.r#type(), PlaceholderType::FloatVector);
    assert_eq!(
        queries.values[1],
        [0.5_f32.to_le_bytes(), 4_f32.to_le_bytes()].concat()
    );
    assert!(request.expr_template_values.contains_key("least"));
    assert_eq!(
        (request.consistency_level, request.use_default_consistency),
        (0, false)
    );
    for expected in [
        ("topk", "2"),
        ("ignore_growing", "true"),
        ("params", r#"{"ef": 20}"#),
        ("group_by_field", "g"),
    ] {
        let expected = pair(expected.0, expected.1);
        assert!(
            request.search_params.contains(&expected),
            "{:?}",
            request.search_params
        );
    }
}

#[tokio::test]
async fn a_parameter_of_a_search_that_is_not_built_is_not_ignored() {
    let server = server(Fake::default());
    let request = json!({"collectionName": "c", "data": [], "search": [], "searchAggregation": {}});
    let refused = server.post("entities/hybrid_search", &request).await;
    assert_eq!(refused["code"], 3000, "{refused}");
}

#[tokio::test]
async fn all_types_are_written_as_milvus_writes_them() {
    let all = &[];
    let second = &[false, true];
    let texts = |texts: [&str; 2]| StringArray {
        data: texts.map(str::to_owned).to_vec(),
    };
    let list = |data| ScalarField {
        data: Some(Scalars::LongData(LongArray { data })),
        valid_data: Vec::new(),
    };
    let mut dynamic = scalars(
        "$meta",
        DataType::Json,
        all,
        Scalars::JsonData(JsonArray {
            data: vec![
                Bytes::from_static(br#"{"color": "red", "b": 12345678901234567890123}"#),
                Bytes::from_static(b"{}"),
            ],
        }),
    );
    dynamic.is_dynamic = true;
    let fields_data = vec![
        scalars(
            "big",
            DataType::Int64,
            all,
            Scalars::LongData(LongArray {
                data: vec![i64::MAX, -1],
            }),
        ),
        scalars(
            "b",
            DataType::Bool,
            second,
            Scalars::BoolData(BoolArray {
                data: vec![false, true],
            }),
        ),
        scalars(
            "i",
            DataType::Int32,
            all,
            Scalars::IntData(IntArray { data: vec![1, 2] }),
        ),
        scalars(
            "t",
            DataType::VarChar,
            all,
            Scalars::StringData(texts(["a\"", "ü"])),
        ),
        scalars(
            "j",
            DataType::Json,
            all,
            Scalars::JsonData(JsonArray {
                data: vec![Bytes::from_static(b"[1]"); 2],
            }),
        ),
        scalars(
            "l",
            DataType::Array,
            all,
            Scalars::ArrayData(ArrayArray {
                data: vec![list(vec![1, 2]), list(vec![])],
                element_type: 5,
            }),
        ),
        vectors(
            "f",
            DataType::FloatVector,
            second,
            Vectors::FloatVector(FloatArray {
                data: vec![0.1, 2.0],
            }),
        ),
        vectors(
            "h",
            DataType::Float16Vector,
            all,
            Vectors::Float16Vector(vec![0; 8].into()),
        ),
        vectors(
            "s",
            DataType::SparseFloatVector,
            all,
            Vectors::SparseFloatVector(SparseFloatArray {
                contents: vec![Bytes::from_static(&[7, 0, 0, 0, 0, 0, 0, 63]), Bytes::new()],
                dim: 8,
            }),
        ),
        dynamic,
    ];
    let found = milvus::QueryResults {
        fields_data,
        output_fields: vec!["$meta".into()],
        ..Default::default()
    };
    let server = server(Fake::default().answer::<milvus::QueryRequest>(&found));
    let request = json!({"collectionName": "c", "filter": "big > 0"});
    let answer = server.post("entities/query", &request).await;
    let rows = json!([
        {"big": i64::MAX, "b": null, "i": 1, "t": "a\"", "j": "[1]", "l": {"Data": {"LongData": {"data": [1, 2]}}},
         "f": null, "h": "AAAAAA==", "s": {"7": 0.5}, "color": "red"},
        {"big": -1, "b": true, "i": 2, "t": "ü", "j": "[1]", "l": {"Data": {"LongData": {"data": []}}},
         "f": [0.1, 2.0], "h": "AAAAAA==", "s": {}},
    ]);
    assert_eq!(
        answer["data"], rows,
        "the dynamic key b has the name of a field"
    );
    let text = [("Accept-Type-Allow-Int64", "false")];
    let (_, answer) = server.post_with(&text, "entities/query", &request).await;
    assert_eq!(answer["data"][0]["big"], i64::MAX.to_string());
}

#[tokio::test]
async fn a_large_answer_is_sent_in_pieces_and_accounted_for() {
    let count = 100_000;
    let keys = LongArray {
        data: (0..count).collect(),
    };
    let found = milvus::QueryResults {
        fields_data: vec![scalars("pk", DataType::Int64, &[], Scalars::LongData(keys))],
        ..Default::default()
    };
    let server = server(Fake::default().answer::<milvus::QueryRequest>(&found));
    let request =
        Request::post("/v2/vectordb/entities/query").body(r#"{"collectionName": "c"}"#.into());
    let answer = server.send(request.unwrap()).await;
    assert!(
        server.budget.used_total() > 256 << 10,
        "the rows and the first piece"
    );
    assert!(!answer.headers().contains_key("content-length"));
    let text = axum::body::to_bytes(answer.into_body(), usize::MAX)
        .await
        .unwrap();
    let answer: Value = serde_json::from_slice(&text).unwrap();
    let rows = answer["data"].as_array().unwrap();
    assert!(rows.iter().zip(0..count).all(|(row, key)| row["pk"] == key));
    assert_eq!(rows.len(), 100_000);
    drop(text);
    assert_eq!(server.budget.used_total(), 0);
}

#[tokio::test]
async fn rows_are_read_and_deleted_by_key() {
    let server = server(Fake::default());
    let request = json!({"collectionName": "c", "id": [1, "2"]});
    assert_eq!(
        server.post("entities/get", &request).await["data"],
        json!([])
    );
    assert_eq!(
        server.post("entities/delete", &request).await["data"],
        json!({"deleteCount": 0})
    );
    let (get, _) = server.fake.last::<milvus::QueryRequest>();
    let (delete, _) = server.fake.last::<milvus::DeleteRequest>();
    assert_eq!(get.expr, "pk in {keys}");
    assert_eq!(delete.expr, get.expr);
    assert_eq!(delete.expr_template_values, get.expr_template_values);
    let refused = server
        .post("entities/delete", json!({"collectionName": "c"}))
        .await;
    assert_eq!(refused["code"], 1802);
}

#[tokio::test]
async fn a_collection_is_created_from_its_dimension() {
    let server = server(Fake::default());
    let request = json!({"collectionName": "c", "dimension": 4, "params": {"ttlSeconds": 60}});
    assert_eq!(
        server.post("collections/create", &request).await,
        json!({"code": 0, "data": {}})
    );
    let (created, _) = server.fake.last::<milvus::CreateCollectionRequest>();
    let schema = CollectionSchema::decode(created.schema).unwrap();
    let names: Vec<&str> = schema.fields.iter().map(|field| &*field.name).collect();
    assert_eq!(names, ["id", "vector"]);
    assert!(schema.enable_dynamic_field);
    assert_eq!(created.properties, [pair("collection.ttl.seconds", "60")]);
    let (index, _) = server.fake.last::<milvus::CreateIndexRequest>();
    assert_eq!(index.extra_params, [pair("metric_type", "COSINE")]);
    server.fake.last::<milvus::LoadCollectionRequest>();
}

#[tokio::test]
async fn failures_of_calls_keep_their_codes() {
    let missing = Status {
        code: 100,
        reason: "no such collection".into(),
        ..Default::default()
    };
    let fake = Fake::default()
        .answer::<milvus::DropCollectionRequest>(&missing)
        .fail::<milvus::ShowCollectionsRequest>(tonic::Code::Unauthenticated)
        .fail::<milvus::DropDatabaseRequest>(tonic::Code::PermissionDenied);
    let server = Server::new(fake);
    let answer = server
        .post("collections/drop", r#"{"collectionName": "x"}"#)
        .await;
    assert_eq!(
        answer,
        json!({"code": 100, "message": "no such collection"})
    );
    let (status, answer) = server.post_with(&[], "collections/list", "{}").await;
    assert_eq!(
        (status, &answer["code"]),
        (StatusCode::UNAUTHORIZED, &json!(1800))
    );
    let (status, _) = server
        .post_with(&[], "databases/drop", r#"{"dbName": "x"}"#)
        .await;
    assert_eq!(status, StatusCode::FORBIDDEN);
}

#[tokio::test]
async fn requests_that_no_call_can_be_made_of_are_refused() {
    let server = server(Fake::default());
    let (status, answer) = server.post_with(&[], "collections/explode", "{}").await;
    assert_eq!(status, StatusCode::NOT_FOUND, "{answer}");
    let get = Request::get("/v2/vectordb/collections/list").body("".into());
    assert_eq!(
        server.send(get.unwrap()).await.status(),
        StatusCode::METHOD_NOT_ALLOWED
    );
    for (request, code) in [
        ("{", 1801),
        ("[]", 1801),
        ("{}", 1802),
        (r#"{"collectionName": 1}"#, 1801),
    ] {
        let answer = server.post("collections/has", request).await;
        assert_eq!(answer["code"], code, "{request}: {answer}");
    }
    let (status, _) = server
        .post_with(&[], "entities/insert", " ".repeat(REQUEST_BYTES_MAX + 1))
        .await;
    assert_eq!(status, StatusCode::PAYLOAD_TOO_LARGE);
    assert_eq!(server.budget.used_total(), 0);
}

#[tokio::test]
async fn the_caller_is_passed_on() {
    let server = server(Fake::default());
    let headers = [("Authorization", "Bearer root:Milvus"), ("DB-Name", "d")];
    let (_, answer) = server.post_with(&headers, "collections/list", "").await;
    assert_eq!(answer, json!({"code": 0, "data": []}));
    let (_, headers) = server.fake.last::<milvus::ShowCollectionsRequest>();
    assert_eq!(headers["authorization"], "cm9vdDpNaWx2dXM=");
    assert_eq!(headers["dbname"], "d");
}

#[tokio::test]
async fn a_search_asks_for_the_schema_only_if_its_numbers_may_be_integers() {
    let fake = Fake::default().fail::<milvus::DescribeCollectionRequest>(tonic::Code::Unavailable);
    let server = Server::new(fake);
    for (data, is_answered) in [(json!([[1, 0.5]]), true), (json!([[1, 2]]), false)] {
        let request = json!({"collectionName": "c", "data": data});
        let answer = server.post("entities/search", request).await;
        assert_eq!(answer["code"] == 0, is_answered, "{answer}");
    }
}

#[tokio::test]
async fn the_openapi_document_is_served() {
    let server = server(Fake::default());
    let get = Request::get("/v2/vectordb/openapi.json").body("".into());
    let answer = server.send(get.unwrap()).await;
    let text = axum::body::to_bytes(answer.into_body(), usize::MAX)
        .await
        .unwrap();
    let document: Value = serde_json::from_slice(&text).unwrap();
    assert!(document["paths"]["/v2/vectordb/entities/search"].is_object());
}
