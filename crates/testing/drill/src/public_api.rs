//! The public API of a cluster, as its clients reach it.

use std::{error::Error, sync::Arc, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use holdfast_proto::milvus::milvus::milvus_service_client::MilvusServiceClient;
use tokio::time::timeout;
use tonic::{
    Request, Status,
    metadata::AsciiMetadataValue,
    service::{Interceptor, interceptor::InterceptedService},
    transport::{Channel, ClientTlsConfig, Endpoint},
};

use crate::security::{PASSWORD, Security, USER};

/// Timeout for connecting.
const CONNECT_MAX: Duration = Duration::from_secs(1);
/// Maximum size of an answer.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// A connection of a client.
pub(crate) type Service = MilvusServiceClient<InterceptedService<Channel, Login>>;

/// Adds the login to each call, if the cluster asks for one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Login(Option<AsciiMetadataValue>);

impl Interceptor for Login {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Self(Some(login)) = self {
            let metadata = request.metadata_mut();
            metadata.insert("authorization", login.clone());
        }
        Ok(request)
    }
}

/// The addresses of a cluster's proxies, with the login and TLS settings that clients need.
#[derive(Clone, Debug)]
pub struct PublicApi {
    addresses: Arc<[String]>,
    tls: Option<ClientTlsConfig>,
    login: Login,
}

impl PublicApi {
    /// Proxies at these addresses. With `security`, their clients log in and use TLS.
    ///
    /// # Errors
    /// The certificates can't be read.
    pub(crate) fn new(
        addresses: Arc<[String]>,
        security: Option<&Security>,
    ) -> anyhow::Result<Self> {
        let login = security.map(|_| {
            let login = STANDARD.encode(format!("{USER}:{PASSWORD}"));
            login.parse::<AsciiMetadataValue>()
        });
        Ok(Self {
            addresses,
            tls: security.map(Security::api_client).transpose()?,
            login: Login(login.transpose()?),
        })
    }

    /// Number of proxies.
    #[must_use]
    pub fn proxies(&self) -> usize {
        self.addresses.len()
    }

    /// The address of a proxy.
    pub(crate) fn address(&self, proxy: usize) -> &str {
        &self.addresses[proxy]
    }

    /// The addresses as clients get them, with the login in front of the host.
    #[must_use]
    pub fn urls(&self) -> Vec<String> {
        let start = match self.tls {
            Some(_) => format!("https://{USER}:{PASSWORD}@"),
            None => "http://".to_owned(),
        };
        let addresses = self.addresses.iter();
        addresses
            .map(|address| format!("{start}{address}"))
            .collect()
    }

    /// Connects to a proxy.
    pub(crate) async fn connect(
        &self,
        proxy: usize,
    ) -> Result<Service, Box<dyn Error + Send + Sync>> {
        // This limit includes name resolution and the handshakes of TLS and HTTP/2.
        let channel = timeout(CONNECT_MAX, self.endpoint(proxy)?.connect()).await??;
        Ok(self.service(channel))
    }

    /// How a proxy is reached.
    pub(crate) fn endpoint(&self, proxy: usize) -> Result<Endpoint, tonic::transport::Error> {
        let address = self.address(proxy);
        let endpoint = |scheme| Endpoint::from_shared(format!("{scheme}://{address}"));
        let endpoint = match &self.tls {
            Some(tls) => endpoint("https")?.tls_config(tls.clone())?,
            None => endpoint("http")?,
        };
        Ok(endpoint.connect_timeout(CONNECT_MAX))
    }

    /// Creates a Milvus client on `channel`.
    pub(crate) fn service(&self, channel: Channel) -> Service {
        MilvusServiceClient::with_interceptor(channel, self.login.clone())
            .max_decoding_message_size(ANSWER_BYTES_MAX)
    }
}
