//! Every call of the service, as bytes on the wire.

use std::{collections::BTreeSet, future::poll_fn, pin::Pin};

use http_body::Body as _;
use tonic::{Code, Status, body::Body, codegen::Service};

use super::CALLS;
use crate::{Options, Proxy, call::Kind, fakes};

/// Calls that are not built, and whose answers have no field for a failure.
const WITHOUT_STATUS: [&str; 1] = ["CreateReplicateStream"];
/// A request without content.
const EMPTY: &str = "\0\0\0\0\0";
/// `code: 3000` in a Milvus `Status`.
const UNSUPPORTED: [u8; 3] = [3 << 3, 0xb8, 0x17];

/// The names of the calls that are built, and of those that are not.
pub(super) fn built_and_unbuilt() -> (BTreeSet<&'static str>, BTreeSet<&'static str>) {
    let names = |is_built: bool| {
        let calls = CALLS.iter();
        let calls =
            calls.filter(|it| is_built != matches!(it.kind, Kind::Unbuilt | Kind::UnbuiltStream));
        calls.map(|it| it.name).collect()
    };
    (names(true), names(false))
}

/// Sends a request. Returns the gRPC status and the bytes of the answer.
async fn call(proxy: &Proxy, name: &str, request: &str) -> (Status, Vec<u8>) {
    let request = http::Request::post(format!("/milvus.proto.milvus.MilvusService/{name}"))
        .header("content-type", "application/grpc")
        .body(Body::new(request.to_owned()))
        .unwrap();
    let answer = proxy.clone().into_server().call(request).await.unwrap();
    let mut status = Status::from_header_map(answer.headers());
    let mut body = answer.into_body();
    let mut bytes = Vec::new();
    while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
        let frame = frame.unwrap();
        if let Some(trailers) = frame.trailers_ref() {
            status = Status::from_header_map(trailers);
        }
        bytes.extend(frame.data_ref().into_iter().flatten());
    }
    (status.expect("a status ends every answer"), bytes)
}

#[tokio::test]
async fn every_call_reports_failures_within_its_answer() {
    let (proxy, _) = fakes::proxy().await;
    let names = holdfast_proto::rpc_names();
    let service = "milvus.proto.milvus.MilvusService/";
    let names: Vec<_> = names
        .iter()
        .filter_map(|n| n.strip_prefix(service))
        .collect();
    let mut unbuilt = BTreeSet::new();
    for name in &names {
        let (status, answer) = call(&proxy, name, EMPTY).await;
        if WITHOUT_STATUS.contains(name) {
            assert_eq!(status.code(), Code::Unimplemented, "{name}");
            assert!(
                status.message().contains("is not built"),
                "{name}: {status}"
            );
            unbuilt.insert(*name);
            continue;
        }
        assert_eq!(status.code(), Code::Ok, "{name}: {status}");
        let says = |part: &[u8]| answer.windows(part.len()).any(|w| w == part);
        if says(&UNSUPPORTED) && says(format!("{name} is not built").as_bytes()) {
            unbuilt.insert(*name);
        }
    }
    assert_eq!(unbuilt, built_and_unbuilt().1);
    assert_eq!(names.len(), CALLS.len());
}

#[tokio::test]
async fn a_malformed_request_is_refused_for_good() {
    let (proxy, _) = fakes::proxy().await;
    let check = async |request: &str, expect: Code| {
        let (status, _) = call(&proxy, "Query", request).await;
        assert_eq!(status.code(), expect, "{request:?}: {status}");
    };
    // No field has this wire type.
    check("\0\0\0\0\x01\x07", Code::InvalidArgument).await;
    // Cut short, with an unknown flag, and empty.
    check("\0\0\0\0\x05a", Code::InvalidArgument).await;
    check("\x09\0\0\0\0", Code::InvalidArgument).await;
    check("", Code::InvalidArgument).await;
    // The announced length is too large.
    check("\0\x7f\0\0\0", Code::ResourceExhausted).await;
}

#[tokio::test]
async fn an_answer_that_is_too_large_is_refused_with_a_remedy() {
    let (mut proxy, _) = fakes::proxy().await;
    proxy.options = Options {
        answer_bytes_max: 1_000,
        ..Options::default()
    };
    let request = "\0\0\0\0\x1f\x12\x1d{\"metric_type\":\"system_info\"}";
    let (status, answer) = call(&proxy, "GetMetrics", request).await;
    assert_eq!(status.code(), Code::Ok, "{status}");
    let text = String::from_utf8_lossy(&answer);
    assert!(text.contains("ask for fewer rows"), "{text}");
}
