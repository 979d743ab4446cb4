//! Connections to other sites, and the encoding of failures between sites.

use std::{collections::HashMap, error::Error, path::Path, sync::Arc, time::Duration};

use holdfast_types::{Code, Failure, root_cause};
use parking_lot::Mutex;
use tonic::{
    Request, Status,
    metadata::{Ascii, MetadataMap, MetadataValue},
    service::{Interceptor, interceptor::InterceptedService},
    transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity},
};

use crate::Options;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// A connection is pinged after it has been silent for this long.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// A connection is closed if the reply to a ping takes longer than this.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// The HTTP/2 flow-control window of each call, in bytes: enough for 1 Gbit/s at a round trip of 60
/// ms.
const STREAM_WINDOW: u32 = 8 << 20;
const CONNECTION_WINDOW: u32 = 64 << 20;

/// A connection whose calls carry the login of this site.
pub type Connection = InterceptedService<Channel, Login>;

/// Opens connections to other sites. Each connects at its first call, and again after a break.
#[derive(Debug)]
pub struct Link {
    options: Options,
    shared: Mutex<HashMap<String, Channel>>,
}

/// Adds the login of this site to every request.
#[derive(Clone, Debug)]
pub struct Login(Option<MetadataValue<Ascii>>);

impl Interceptor for Login {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(login) = &self.0 {
            request
                .metadata_mut()
                .insert("authorization", login.clone());
        }
        Ok(request)
    }
}

impl Link {
    /// A link with these settings.
    ///
    /// # Errors
    /// A file that `options` names can't be read.
    pub fn new(options: &Options) -> Result<Arc<Self>, Failure> {
        let link = Self {
            options: options.clone(),
            shared: Mutex::default(),
        };
        link.login()?;
        link.tls()?;
        Ok(Arc::new(link))
    }

    /// The shared connection to a site, without a login.
    ///
    /// # Errors
    /// The address is invalid, or a certificate can't be read.
    pub fn channel(&self, address: &str) -> Result<Channel, Failure> {
        let mut shared = self.shared.lock();
        if let Some(channel) = shared.get(address) {
            return Ok(channel.clone());
        }
        let channel = self.open(address, false)?;
        shared.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }

    /// Returns the shared connection to a site, with this site's login. The login is reread every
    /// time, so it can be changed without a restart.
    ///
    /// # Errors
    /// As [`Self::channel`], or the login can't be read.
    pub fn connect(&self, address: &str) -> Result<Connection, Failure> {
        let channel = self.channel(address)?;
        Ok(InterceptedService::new(channel, self.login()?))
    }

    /// Opens a dedicated connection, for bulk transfers that must not delay other calls.
    ///
    /// # Errors
    /// As [`Self::connect`].
    pub fn connect_separately(&self, address: &str) -> Result<Connection, Failure> {
        // With one stream and no client left, hyper takes a connection for idle. Without pings, that
        // stream would wait forever for a site that has lost power.
        Ok(InterceptedService::new(
            self.open(address, true)?,
            self.login()?,
        ))
    }

    fn open(&self, address: &str, pings_while_idle: bool) -> Result<Channel, Failure> {
        let mut endpoint = endpoint(address)
            .map_err(Failure::invalid)?
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(KEEPALIVE_TIMEOUT)
            .keep_alive_while_idle(pings_while_idle)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW);
        if address.starts_with("https://") {
            let tls = self.tls()?.ok_or_else(|| {
                Failure::invalid(format!("region.ca_file: is needed to call {address}"))
            })?;
            let refused = |error: tonic::transport::Error| {
                Failure::invalid(format!(
                    "region.ca_file, region.cert_file: {}",
                    root_cause(&error)
                ))
            };
            endpoint = endpoint.tls_config(tls).map_err(refused)?;
        }
        Ok(endpoint.connect_lazy())
    }

    fn tls(&self) -> Result<Option<ClientTlsConfig>, Failure> {
        let Some(authorities) = read("ca_file", &self.options.ca_file)? else {
            return Ok(None);
        };
        let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(authorities));
        let certificate = read("cert_file", &self.options.cert_file)?;
        let key = read("key_file", &self.options.key_file)?;
        Ok(Some(match certificate.zip(key) {
            Some((certificate, key)) => tls.identity(Identity::from_pem(certificate, key)),
            None => tls,
        }))
    }

    fn login(&self) -> Result<Login, Failure> {
        let Some(token) = read("token_file", &self.options.token_file)? else {
            return Ok(Login(None));
        };
        let mut login =
            MetadataValue::try_from(format!("Bearer {}", token.trim())).map_err(|_| {
                Failure::invalid(
                    "region.token_file: it must have one line of ASCII: use an API key",
                )
            })?;
        login.set_sensitive(true);
        Ok(Login(Some(login)))
    }
}

/// The endpoint of a site's URL.
pub(crate) fn endpoint(url: &str) -> Result<Endpoint, String> {
    let has_scheme = url.starts_with("http://") || url.starts_with("https://");
    let endpoint = Endpoint::from_shared(url.to_owned()).ok();
    endpoint
        .filter(|it| has_scheme && it.uri().host().is_some_and(|host| !host.is_empty()))
        .ok_or_else(|| format!("{url:?} is not a URL such as http://primary:19530"))
}

/// Reads the file that the setting `key` names. Returns `None` if the setting is empty.
fn read(key: &str, file: &Path) -> Result<Option<String>, Failure> {
    if file.as_os_str().is_empty() {
        return Ok(None);
    }
    let text = std::fs::read_to_string(file)
        .map_err(|error| Failure::invalid(format!("region.{key}: {}: {error}", file.display())))?;
    Ok(Some(text))
}

/// Converts a failure to the gRPC status that is returned to the calling site.
#[must_use]
pub fn status_of(failure: &Failure) -> Status {
    holdfast_node_rpc::to_status(failure.clone(), MetadataMap::new())
}

/// Why a call to the site at this address failed. Without [`status_of`] at the other end, the code is
/// `Unavailable`, whether or not the call was executed.
#[must_use]
pub fn failure_of(address: &str, status: &Status) -> Failure {
    if let Some(failure) = holdfast_node_rpc::from_status(status) {
        return failure.within(address);
    }
    let message = status.message();
    let problem = match (status.source(), status.code()) {
        (Some(source), _) => root_cause(source),
        (None, tonic::Code::Unauthenticated | tonic::Code::PermissionDenied) => format!(
            "{message}: set region.token_file to a file with user:password or an API key of a user with the role admin"
        ),
        (None, tonic::Code::Unimplemented) if message.is_empty() => {
            "it knows no regions: upgrade it".to_owned()
        }
        (None, _) => message.to_owned(),
    };
    Failure::new(Code::Unavailable, format!("{address}: {problem}"))
}
