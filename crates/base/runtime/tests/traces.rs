//! A call through two processes, as a collector sees it. There is only one test, because a process
//! can have only one subscriber.

use std::time::Duration;

use holdfast_runtime::{
    LogFormat, telemetry,
    trace_context::{child_span, inject, server_span},
    traces::Export,
};
use opentelemetry_proto::tonic::{
    collector::trace::v1::{
        ExportTraceServiceRequest, ExportTraceServiceResponse,
        trace_service_server::{TraceService, TraceServiceServer},
    },
    trace::v1::Span,
};
use tokio::{net::TcpListener, sync::mpsc};
use tonic::{Request, Response, Status, transport::server::TcpIncoming};
use tracing::Instrument;

struct Collector(mpsc::UnboundedSender<Span>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let scopes = request.into_inner().resource_spans.into_iter();
        for span in scopes.flat_map(|r| r.scope_spans).flat_map(|s| s.spans) {
            self.0.send(span).expect("the test waits for it");
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

fn call(path: &str, headers: http::HeaderMap) -> http::Request<()> {
    let mut request = http::Request::builder()
        .uri(path)
        .body(())
        .expect("a request");
    *request.headers_mut() = headers;
    request
}

#[tokio::test(flavor = "multi_thread")]
async fn a_collector_sees_the_spans_of_a_call_with_their_parents() {
    let before = call("/early", http::HeaderMap::new());
    assert!(
        server_span(&before).is_disabled(),
        "no spans before the set-up"
    );

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let (sender, mut spans) = mpsc::unbounded_channel();
    let collector = TraceServiceServer::new(Collector(sender));
    tokio::spawn(
        tonic::transport::Server::builder()
            .add_service(collector)
            .serve_with_incoming(TcpIncoming::from(listener)),
    );
    let export = Export {
        endpoint: &endpoint,
        sample: 0.0,
        service: "shop",
        instance: "1",
    };
    // The filter applies to log lines only: spans are exported although it lets none through.
    let (_, traces) = telemetry::init_with_traces(LogFormat::Text, "error", &export).unwrap();

    // The client asks for this call to be traced, although the sampler starts no traces here.
    let mut headers = http::HeaderMap::new();
    let parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    headers.insert("traceparent", parent.parse().unwrap());
    let first = server_span(&call("/shop.Front/Buy", headers));
    let sent = async {
        let mut headers = http::HeaderMap::new();
        inject(&mut headers);
        headers
    };
    // A span is a child of the span in which it is made.
    let asked = async { sent.instrument(child_span("ask the store")).await };
    let headers = asked.instrument(first).await;
    drop(server_span(&call("/shop.Store/Take", headers)));
    // A call without trace headers is not sampled.
    drop(server_span(&call(
        "/shop.Front/Look",
        http::HeaderMap::new(),
    )));
    tokio::task::spawn_blocking(move || drop(traces))
        .await
        .unwrap();

    let mut seen = Vec::new();
    while seen.len() < 3 {
        let next = tokio::time::timeout(Duration::from_secs(30), spans.recv());
        seen.push(next.await.expect("three spans in time").unwrap());
    }
    assert!(
        spans.try_recv().is_err(),
        "the call without headers is not exported"
    );
    let find = |name: &str| seen.iter().find(|span| span.name == name).expect(name);
    let buy = find("shop.Front/Buy");
    let ask = find("ask the store");
    let take = find("shop.Store/Take");
    let trace = 0x0af7_6519_16cd_43dd_8448_eb21_1c80_319c_u128.to_be_bytes();
    assert!(seen.iter().all(|span| span.trace_id == trace));
    assert_eq!(buy.parent_span_id, 0xb7ad_6b71_6920_3331_u64.to_be_bytes());
    assert_eq!(ask.parent_span_id, buy.span_id);
    assert_eq!(take.parent_span_id, ask.span_id);
}
