//! Connections, and the buckets of a server.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use http::Method;
use http_body_util::{BodyExt, Full};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::{net::TcpListener, task::JoinSet};

use crate::{
    MockS3,
    api::{COPY_SOURCE, NO_SUCH_KEY},
    faults,
    request::{Refusal, Request, Response, split_path, xml},
};

pub(crate) async fn serve(bucket: MockS3, listener: TcpListener) {
    let buckets = Buckets::default();
    buckets.0.lock().insert(bucket.name.to_string(), bucket);
    let mut connections = JoinSet::new();
    loop {
        let (socket, _) = listener.accept().await.expect("the listener works");
        // This fails only if the client has gone already.
        drop(socket.set_nodelay(true));
        let buckets = buckets.clone();
        let service = service_fn(move |request| buckets.clone().receive(request));
        connections.spawn(http1::Builder::new().serve_connection(TokioIo::new(socket), service));
        while connections.try_join_next().is_some() {}
    }
}

#[derive(Clone, Default)]
struct Buckets(Arc<Mutex<BTreeMap<String, MockS3>>>);

impl Buckets {
    async fn receive(
        self,
        request: http::Request<Incoming>,
    ) -> hyper::Result<http::Response<Full<Bytes>>> {
        let (parts, body) = request.into_parts();
        // Copied, or a small object would keep the connection's whole buffer alive.
        let body = Bytes::copy_from_slice(&body.collect().await?.to_bytes());
        let answer = self.answer(Request::new(parts, body)).await;
        Ok(answer.unwrap_or_else(Response::from).map(Full::new))
    }

    async fn answer(&self, mut request: Request) -> Result<Response, Refusal> {
        if request.bucket.is_empty() {
            let entry = |name| format!("<Bucket><Name>{name}</Name></Bucket>");
            let all: String = self.0.lock().keys().cloned().map(entry).collect();
            return Ok(xml(
                "ListAllMyBucketsResult",
                &format!("<Buckets>{all}</Buckets>"),
            ));
        }
        if request.method == Method::PUT && request.key.is_empty() && request.query.is_empty() {
            let mut all = self.0.lock();
            all.entry(request.bucket)
                .or_insert_with_key(|name| MockS3::named(name));
            return Ok(Response::default());
        }
        if let Some((bucket, key)) = request.header(COPY_SOURCE).map(split_path) {
            request.body = self.get(&bucket)?.get(&key).ok_or(NO_SUCH_KEY)?;
        }
        faults::answer(self.get(&request.bucket)?, request).await
    }

    fn get(&self, name: &str) -> Result<MockS3, Refusal> {
        self.0
            .lock()
            .get(name)
            .cloned()
            .ok_or(Refusal(404, "NoSuchBucket"))
    }
}
