//! Makes calls, and says what to do about those that fail.

use std::{error::Error, fmt, time::Duration};

use anyhow::Context;
use holdfast_proto::{
    admin::method::Method,
    codec::decode,
    unary::{AnyCodec, Outgoing},
};
use prost::Message;
use tonic::{
    Code, Request, Status,
    client::Grpc,
    codegen::{Bytes, http::uri::PathAndQuery},
    metadata::AsciiMetadataValue,
    service::{Interceptor, interceptor::InterceptedService},
    transport::Channel,
};

use crate::Address;

/// Time for opening a connection, with its handshakes.
const OPEN_TIMEOUT: Duration = Duration::from_secs(20);

/// What is wrong with an address that answers in plain HTTP.
pub(crate) const PLAIN_HTTP: &str = "it speaks plain HTTP, like the port of the console: give the gRPC port, which is 19530 by default";

/// Whether a call was answered by an HTTP server that knows no gRPC. tonic tells that only in its message.
pub(crate) fn is_plain_http(status: &Status) -> bool {
    status.code() != Code::Unavailable && status.message().contains("grpc-status header missing")
}

/// The error for an address at which nothing answers, so no call was made.
#[derive(Debug)]
pub struct NoServer(String);

impl fmt::Display for NoServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A connection, and the login that each call carries.
#[derive(Clone)]
pub struct Client {
    /// Where the server is.
    pub address: Address,
    channel: Channel,
    login: Option<AsciiMetadataValue>,
}

impl Client {
    /// Opens a connection.
    ///
    /// # Errors
    /// A file can't be read, or [`NoServer`].
    pub async fn connect(address: Address) -> anyhow::Result<Self> {
        let endpoint = address.endpoint()?;
        let login = address.login()?;
        let uri = &address.uri;
        let tls = address.tls_advice();
        let silent = || {
            NoServer(format!(
                "no server answers at {uri}: start one, check the address, or {tls}"
            ))
        };
        let channel = tokio::time::timeout(OPEN_TIMEOUT, Box::pin(endpoint.connect())).await;
        let channel = channel.with_context(silent)?.with_context(silent)?;
        Ok(Self {
            address,
            channel,
            login,
        })
    }

    /// Makes an administrative call.
    ///
    /// # Errors
    /// The call fails; the message is that of [`Self::explain`].
    pub async fn call<Q: Message + 'static, A: Message + Default>(
        &self,
        method: Method<Q, A>,
        request: Q,
    ) -> anyhow::Result<A> {
        let answer = self.try_call(method, request).await;
        answer.map_err(|refused| self.explain(&refused))
    }

    /// Like [`Self::call`], for a caller that handles some failures.
    ///
    /// # Errors
    /// The call fails.
    pub async fn try_call<Q: Message + 'static, A: Message + Default>(
        &self,
        method: Method<Q, A>,
        request: Q,
    ) -> Result<A, Status> {
        let request = Request::new(Outgoing::new(request));
        decode(self.send(method.path, request, usize::MAX).await?)
    }

    /// Makes any unary call.
    ///
    /// # Errors
    /// The call fails, or its answer is too large.
    pub async fn send(
        &self,
        path: &'static str,
        request: Request<Outgoing>,
        answer_bytes_max: usize,
    ) -> Result<Bytes, Status> {
        let mut grpc = Grpc::new(self.service()).max_decoding_message_size(answer_bytes_max);
        let ready = grpc.ready().await;
        ready.map_err(|error| Status::unavailable(error.to_string()))?;
        let call = grpc.unary(
            request,
            PathAndQuery::from_static(path),
            AnyCodec::default(),
        );
        Ok(Box::pin(call).await?.into_inner())
    }

    /// The connection, for a client that tonic has generated.
    pub fn service(&self) -> InterceptedService<Channel, impl Interceptor + use<>> {
        let address = self.address.clone();
        let first = self.login.clone();
        InterceptedService::new(self.channel.clone(), move |mut request: Request<()>| {
            if let Some(who) = address.renewed_login().or_else(|| first.clone()) {
                request.metadata_mut().insert("authorization", who);
            }
            Ok::<_, Status>(request)
        })
    }

    /// Says why a call has failed, and what to do.
    pub fn explain(&self, refused: &Status) -> anyhow::Error {
        let Address { uri, flags, .. } = &self.address;
        let message = refused.message();
        let tls = self.address.tls_advice();
        anyhow::Error::msg(match (refused.source(), refused.code()) {
            _ if is_plain_http(refused) => format!("{uri} does not answer: {PLAIN_HTTP}"),
            (Some(_), _) => format!("{uri} breaks the connection ({message}): {tls}"),
            (None, Code::Unauthenticated | Code::PermissionDenied) => format!(
                "{message}: give {flags}token-file a file with user:password or an API key of a user who may do this, such as one with the role admin"
            ),
            (None, Code::Unimplemented) if message.is_empty() => {
                format!("{uri} does not know this command: upgrade it")
            }
            (None, _) => message.to_owned(),
        })
    }
}
