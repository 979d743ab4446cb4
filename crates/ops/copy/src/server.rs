//! A connection to the public API of a server: its login, its refusals, and retries.

use std::{
    error::Error,
    fmt,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, bail, ensure};
use base64::{Engine, engine::general_purpose::STANDARD};
use holdfast_proto::{
    codec::decode,
    milvus::{common::Status, milvus as api},
    unary::{AnyCodec, Outgoing},
};
use prost::Message;
use tokio::time::{Instant, sleep, timeout};
use tonic::{
    Code, Request,
    client::Grpc,
    codegen::http::uri::PathAndQuery,
    metadata::{Ascii, MetadataValue},
    transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity},
};

/// A larger answer is not read. Pages are then requested with fewer rows.
const ANSWER_BYTES_MAX: usize = 64 << 20;
/// How long a server may be silent, busy or away.
const PATIENCE: Duration = Duration::from_secs(120);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
pub(crate) const PAUSE: Duration = Duration::from_millis(250);

/// Where a server is, and how to log in.
#[derive(Clone, Debug)]
pub struct Address {
    /// `HOST:PORT`, with or without `http://` or `https://`, or `unix:PATH`.
    pub uri: String,
    /// File with `user:password` or an API key.
    pub token_file: Option<PathBuf>,
    /// CAs of the server's certificate. Turns TLS on.
    pub ca_file: Option<PathBuf>,
    /// The name in the server's certificate, if it is not the host of `uri`.
    pub server_name: Option<String>,
    /// Files with a client certificate and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// How the flags for these files begin, for error messages: `--` or `--from-`.
    pub flags: &'static str,
}

impl Address {
    fn endpoint(&self) -> anyhow::Result<Endpoint> {
        let Self { uri, flags, .. } = self;
        let url = if uri.starts_with("unix:") {
            uri.clone()
        } else {
            ensure!(
                !uri.contains('@'),
                "an address cannot contain a login: put it into a file, and give {flags}token-file"
            );
            ensure!(
                !uri.ends_with(".db"),
                "{uri} is a file: serve it with milvus-lite, and give that address (docs/migrating.md)"
            );
            let usual = match self.ca_file {
                Some(_) => "https",
                None => "http",
            };
            let (scheme, host) = uri.split_once("://").unwrap_or((usual, uri.as_str()));
            let scheme = if scheme == "tcp" { usual } else { scheme };
            ensure!(
                scheme == usual,
                "{uri}: use http:// without {flags}ca-file, or https:// with it. Public CAs are in a file such as /etc/ssl/certs/ca-certificates.crt"
            );
            let host = host.trim_end_matches('/');
            ensure!(
                !host.contains('/'),
                "{uri}: an address has no path; choose a database with --database"
            );
            format!("{scheme}://{host}")
        };
        let mut endpoint = Endpoint::from_shared(url)
            .with_context(|| format!("{uri:?} is not an address such as 127.0.0.1:19530"))?;
        if let Some(file) = &self.ca_file {
            let mut tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(read(file)?));
            if let Some(name) = &self.server_name {
                tls = tls.domain_name(name.clone());
            }
            if let Some((cert, key)) = &self.identity {
                tls = tls.identity(Identity::from_pem(read(cert)?, read(key)?));
            }
            let secured = endpoint.tls_config(tls);
            endpoint = secured.with_context(|| format!("the certificates for {uri}"))?;
        }
        Ok(endpoint.connect_timeout(CONNECT_TIMEOUT))
    }

    /// The header as pymilvus sends it, which every server understands.
    fn login(&self) -> anyhow::Result<Option<MetadataValue<Ascii>>> {
        let Some(file) = &self.token_file else {
            return Ok(None);
        };
        let mut login: MetadataValue<Ascii> = STANDARD.encode(read(file)?.trim_ascii()).parse()?;
        login.set_sensitive(true);
        Ok(Some(login))
    }
}

fn read(file: &Path) -> anyhow::Result<Vec<u8>> {
    std::fs::read(file).with_context(|| format!("cannot read {}", file.display()))
}

/// A request of the public API. Sent twice, each does nothing more, or is refused.
pub(crate) trait Call: Message + Clone + Send + Sync + 'static {
    type Answer: Message + Default + Send + Sync + 'static;
    const PATH: &'static str;
    fn status(answer: &Self::Answer) -> Option<&Status>;
}

macro_rules! calls {
    ($($name:literal: $request:ident $(-> $answer:ident)?;)*) => {
        $(calls!(@one $name $request $($answer)?);)*
    };
    (@one $name:literal $request:ident) => {
        impl Call for api::$request {
            type Answer = Status;
            const PATH: &'static str = concat!("/milvus.proto.milvus.MilvusService/", $name);
            fn status(answer: &Status) -> Option<&Status> {
                Some(answer)
            }
        }
    };
    (@one $name:literal $request:ident $answer:ident) => {
        impl Call for api::$request {
            type Answer = api::$answer;
            const PATH: &'static str = concat!("/milvus.proto.milvus.MilvusService/", $name);
            fn status(answer: &api::$answer) -> Option<&Status> {
                answer.status.as_ref()
            }
        }
    };
}

calls! {
    "AddCollectionFunction": AddCollectionFunctionRequest;
    "AlterCollection": AlterCollectionRequest;
    "AlterDatabase": AlterDatabaseRequest;
    "CreateAlias": CreateAliasRequest;
    "CreateCollection": CreateCollectionRequest;
    "CreateDatabase": CreateDatabaseRequest;
    "CreateIndex": CreateIndexRequest;
    "CreatePartition": CreatePartitionRequest;
    "CreateSnapshot": CreateSnapshotRequest;
    "Delete": DeleteRequest -> MutationResult;
    "DescribeCollection": DescribeCollectionRequest -> DescribeCollectionResponse;
    "DescribeDatabase": DescribeDatabaseRequest -> DescribeDatabaseResponse;
    "DescribeIndex": DescribeIndexRequest -> DescribeIndexResponse;
    "DropCollection": DropCollectionRequest;
    "DropIndex": DropIndexRequest;
    "DropSnapshot": DropSnapshotRequest;
    "GetLoadState": GetLoadStateRequest -> GetLoadStateResponse;
    "GetRestoreSnapshotState": GetRestoreSnapshotStateRequest -> GetRestoreSnapshotStateResponse;
    "GetVersion": GetVersionRequest -> GetVersionResponse;
    "HasCollection": HasCollectionRequest -> BoolResponse;
    "Insert": InsertRequest -> MutationResult;
    "ListAliases": ListAliasesRequest -> ListAliasesResponse;
    "ListDatabases": ListDatabasesRequest -> ListDatabasesResponse;
    "LoadCollection": LoadCollectionRequest;
    "Query": QueryRequest -> QueryResults;
    "ReleaseCollection": ReleaseCollectionRequest;
    "RestoreSnapshot": RestoreSnapshotRequest -> RestoreSnapshotResponse;
    "ShowCollections": ShowCollectionsRequest -> ShowCollectionsResponse;
    "ShowPartitions": ShowPartitionsRequest -> ShowPartitionsResponse;
}

/// A server has answered, and said no.
#[derive(Debug)]
pub(crate) struct Refused {
    /// The `code` and the older `error_code` of the answer. Zeros for a gRPC status.
    pub(crate) codes: (i32, i32),
    grpc: Code,
    reason: String,
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)
    }
}

impl Error for Refused {}

/// A server does not answer, so there is no use in trying the next collection.
#[derive(Debug)]
pub(crate) struct Unreachable(String);

impl fmt::Display for Unreachable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Error for Unreachable {}

/// A connection to a server, for one of its databases.
#[derive(Clone)]
pub struct Server {
    uri: String,
    channel: Channel,
    login: Option<MetadataValue<Ascii>>,
    pub(crate) database: String,
}

impl Server {
    /// Connects, and tries the login.
    ///
    /// # Errors
    /// A file can't be read, nothing answers, or the login is refused.
    pub async fn connect(address: &Address) -> anyhow::Result<Self> {
        let Address { uri, flags, .. } = address;
        let (endpoint, login) = (address.endpoint()?, address.login()?);
        let advice = format!(
            "no server answers at {uri}: check the address; for TLS give {flags}ca-file, and {flags}cert-file if it demands a client certificate"
        );
        let channel = timeout(CONNECT_TIMEOUT, endpoint.connect()).await;
        let channel = channel.context(advice.clone())?.context(advice.clone())?;
        let server = Self {
            uri: uri.clone(),
            channel,
            login,
            database: String::new(),
        };
        let version = api::GetVersionRequest::default();
        let asked = server.ask_within(version, Duration::ZERO).await;
        match asked.context(advice)? {
            Err(refused) if refused.grpc != Code::Unimplemented => {
                bail!("{refused}: give {flags}token-file a file with user:password or an API key")
            }
            _ => Ok(server),
        }
    }

    pub(crate) fn in_database(&self, database: &str) -> Self {
        Self {
            database: database.to_owned(),
            ..self.clone()
        }
    }

    /// The answer. A refusal is an error.
    pub(crate) async fn call<C: Call>(&self, request: C) -> anyhow::Result<C::Answer> {
        Ok(self.ask(request).await??)
    }

    /// The answer, or `None` from a server that does not have this call.
    pub(crate) async fn call_if_known<C: Call>(
        &self,
        request: C,
    ) -> anyhow::Result<Option<C::Answer>> {
        match self.ask(request).await? {
            Err(refused) if refused.grpc == Code::Unimplemented => Ok(None),
            answer => Ok(Some(answer?)),
        }
    }

    /// The answer or the refusal. Retries while the server is busy or away.
    pub(crate) async fn ask<C: Call>(
        &self,
        request: C,
    ) -> Result<Result<C::Answer, Refused>, Unreachable> {
        self.ask_within(request, PATIENCE).await
    }

    async fn ask_within<C: Call>(
        &self,
        request: C,
        patience: Duration,
    ) -> Result<Result<C::Answer, Refused>, Unreachable> {
        let deadline = Instant::now() + patience;
        let unreachable = |why: &str| Unreachable(format!("{} does not answer: {why}", self.uri));
        let refused = |codes, grpc, reason: &str| {
            let name = C::PATH.rsplit('/').next().unwrap_or_default();
            let reason = reason.trim_end_matches(": invalid parameter");
            let reason = format!("{} refuses {name}: {reason}", self.uri);
            Refused {
                codes,
                grpc,
                reason,
            }
        };
        loop {
            let answer = timeout(PATIENCE, Box::pin(self.send(request.clone()))).await;
            let is_late = Instant::now() >= deadline;
            match answer.map_err(|_| unreachable("the call has timed out"))? {
                Ok(answer) => match C::status(&answer) {
                    Some(status) if status.code != 0 || status.error_code != 0 => {
                        if is_late || !status.retriable {
                            let codes = (status.code, status.error_code);
                            return Ok(Err(refused(codes, Code::Ok, &status.reason)));
                        }
                    }
                    _ => return Ok(Ok(answer)),
                },
                // With a source, the connection broke, and the next request opens another one.
                Err(lost) if lost.code() == Code::Unavailable || lost.source().is_some() => {
                    if is_late {
                        return Err(unreachable(lost.message()));
                    }
                }
                Err(status) => return Ok(Err(refused((0, 0), status.code(), status.message()))),
            }
            sleep(PAUSE).await;
        }
    }

    async fn send<C: Call>(&self, message: C) -> Result<C::Answer, tonic::Status> {
        decode(self.exchange(C::PATH, Outgoing::new(message)).await?)
    }

    async fn exchange(
        &self,
        path: &'static str,
        message: Outgoing,
    ) -> Result<tonic::codegen::Bytes, tonic::Status> {
        let mut request = Request::new(message);
        if let Some(login) = &self.login {
            let headers = request.metadata_mut();
            headers.insert("authorization", login.clone());
        }
        // Some servers read the database here, and others in the request.
        if !self.database.is_empty()
            && let Ok(name) = self.database.parse::<MetadataValue<Ascii>>()
        {
            request.metadata_mut().insert("dbname", name);
        }
        let mut grpc = Grpc::new(self.channel.clone()).max_decoding_message_size(ANSWER_BYTES_MAX);
        let ready = grpc.ready().await;
        ready.map_err(|error| tonic::Status::unavailable(error.to_string()))?;
        let path = PathAndQuery::from_static(path);
        let codec = AnyCodec::default();
        Ok(grpc.unary(request, path, codec).await?.into_inner())
    }
}

/// A collection of a server.
#[derive(Clone, Copy)]
pub(crate) struct Collection<'a> {
    pub(crate) server: &'a Server,
    pub(crate) name: &'a str,
}

/// A request about a [`Collection`], with these other fields.
macro_rules! request {
    ($kind:ident, $of:expr $(, $field:ident: $value:expr)* $(,)?) => {
        holdfast_proto::milvus::milvus::$kind {
            db_name: $of.server.database.clone(),
            collection_name: $of.name.to_owned(),
            $($field: $value,)*
            ..Default::default()
        }
    };
}
pub(crate) use request;
