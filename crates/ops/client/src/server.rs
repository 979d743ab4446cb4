//! A connection to the public API of a server: its calls, its refusals, and retries.

use std::{error::Error, fmt, pin::Pin, sync::Arc, time::Duration};

use anyhow::{Context, bail};
use holdfast_proto::{
    admin::{ChangeBatch, ReadChanges, method::CHANGES_READ},
    codec::decode,
    milvus::{common::Status, milvus as api},
    status::{cause, names_causes},
    unary::Outgoing,
};
use holdfast_types::Cause;
use prost::Message;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Request, codegen::Bytes, metadata::AsciiMetadataValue};

use crate::{
    Address, Client,
    client::{PLAIN_HTTP, is_plain_http},
};

/// Maximum size of a response. A larger one is not read, and pages are then requested with fewer
/// rows.
const ANSWER_BYTES_MAX: usize = 64 << 20;
/// How long calls are retried while a server is silent, busy or unreachable.
const PATIENCE: Duration = Duration::from_secs(120);
/// The time between two attempts.
pub const PAUSE: Duration = Duration::from_millis(250);

/// The longest time between two attempts while a model server is busy. Each attempt calls that server.
const MODEL_PAUSE_MAX: Duration = Duration::from_secs(15);
/// A user is told of retries that go on for this long, and at once of those for a model.
const QUIET_RETRIES: Duration = Duration::from_secs(5);
/// How often a call that waits for a model checks that the server is still there.
const ALIVE_PERIOD: Duration = Duration::from_secs(20);

/// A future that yields the encoded response of a call.
pub type Answering = Pin<Box<dyn Future<Output = Result<Bytes, tonic::Status>> + Send>>;
type Transport = dyn Fn(&'static str, Request<Outgoing>) -> Answering + Send + Sync;

/// A request of the public API that is safe to retry: a repeat has no further effect, or is
/// refused.
pub trait Call: Message + Clone + Send + Sync + 'static {
    /// The response type.
    type Answer: Message + Default + Send + Sync + 'static;
    /// The gRPC method path.
    const PATH: &'static str;
    /// Returns the status in a response, which says whether the call succeeded.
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
    "AddCollectionField": AddCollectionFieldRequest;
    "AddCollectionFunction": AddCollectionFunctionRequest;
    "AllocTimestamp": AllocTimestampRequest -> AllocTimestampResponse;
    "AlterCollection": AlterCollectionRequest;
    "AlterDatabase": AlterDatabaseRequest;
    "CreateAlias": CreateAliasRequest;
    "CreateCollection": CreateCollectionRequest;
    "CreateCredential": CreateCredentialRequest;
    "CreateDatabase": CreateDatabaseRequest;
    "CreateIndex": CreateIndexRequest;
    "CreatePartition": CreatePartitionRequest;
    "CreateRole": CreateRoleRequest;
    "CreateSnapshot": CreateSnapshotRequest;
    "Delete": DeleteRequest -> MutationResult;
    "DeleteCredential": DeleteCredentialRequest;
    "DescribeAlias": DescribeAliasRequest -> DescribeAliasResponse;
    "DescribeCollection": DescribeCollectionRequest -> DescribeCollectionResponse;
    "DescribeDatabase": DescribeDatabaseRequest -> DescribeDatabaseResponse;
    "DescribeIndex": DescribeIndexRequest -> DescribeIndexResponse;
    "DropAlias": DropAliasRequest;
    "DropCollection": DropCollectionRequest;
    "DropDatabase": DropDatabaseRequest;
    "DropIndex": DropIndexRequest;
    "DropNamespace": DropNamespaceRequest -> DropNamespaceResponse;
    "DropRole": DropRoleRequest;
    "DropSnapshot": DropSnapshotRequest;
    "GetLoadState": GetLoadStateRequest -> GetLoadStateResponse;
    "GetRestoreSnapshotState": GetRestoreSnapshotStateRequest -> GetRestoreSnapshotStateResponse;
    "GetVersion": GetVersionRequest -> GetVersionResponse;
    "HasCollection": HasCollectionRequest -> BoolResponse;
    "HybridSearch": HybridSearchRequest -> SearchResults;
    "Insert": InsertRequest -> MutationResult;
    "ListAliases": ListAliasesRequest -> ListAliasesResponse;
    "ListDatabases": ListDatabasesRequest -> ListDatabasesResponse;
    "ListNamespaces": ListNamespacesRequest -> ListNamespacesResponse;
    "ListSnapshots": ListSnapshotsRequest -> ListSnapshotsResponse;
    "LoadCollection": LoadCollectionRequest;
    "LoadPartitions": LoadPartitionsRequest;
    "OperatePrivilegeV2": OperatePrivilegeV2Request;
    "OperateUserRole": OperateUserRoleRequest;
    "Query": QueryRequest -> QueryResults;
    "ReleaseCollection": ReleaseCollectionRequest;
    "ReleasePartitions": ReleasePartitionsRequest;
    "RenameCollection": RenameCollectionRequest;
    "RestoreSnapshot": RestoreSnapshotRequest -> RestoreSnapshotResponse;
    "RunAnalyzer": RunAnalyzerRequest -> RunAnalyzerResponse;
    "Search": SearchRequest -> SearchResults;
    "SelectGrant": SelectGrantRequest -> SelectGrantResponse;
    "SelectRole": SelectRoleRequest -> SelectRoleResponse;
    "SelectUser": SelectUserRequest -> SelectUserResponse;
    "ShowCollections": ShowCollectionsRequest -> ShowCollectionsResponse;
    "ShowPartitions": ShowPartitionsRequest -> ShowPartitionsResponse;
    "Update": UpdateRequest -> MutationResult;
    "Upsert": UpsertRequest -> MutationResult;
}

impl Call for ReadChanges {
    type Answer = ChangeBatch;
    const PATH: &'static str = CHANGES_READ.path;
    fn status(_: &ChangeBatch) -> Option<&Status> {
        None
    }
}

/// The error for a call that the server received and refused.
#[derive(Debug)]
pub struct Refused {
    /// The `code` and the older `error_code` of the answer. Zeros for a gRPC status.
    pub codes: (i32, i32),
    /// The gRPC status.
    pub grpc: Code,
    /// Set if the server has named it.
    pub cause: Option<Cause>,
    names_causes: bool,
    reason: String,
}

impl Refused {
    /// The reason in words, if they are all that the server sends: it is Milvus, or Holdfast 0.6.0 or earlier.
    /// Empty for a later server, whose wording no program may depend on.
    #[must_use]
    pub fn words_of_older_server(&self) -> &str {
        if self.names_causes { "" } else { &self.reason }
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)
    }
}

impl Error for Refused {}

/// The error for a server that does not answer. There is then no use in trying the next collection.
#[derive(Debug)]
pub struct Unreachable(String);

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
    transport: Arc<Transport>,
    idempotency_key: String,
    /// Is told why a call takes long.
    notify: Arc<dyn Fn(&str) + Send + Sync>,
    /// Whether a call may take any time while the server answers other calls.
    waits_for_models: bool,
    /// The database that calls are made in.
    pub database: String,
}

impl From<Client> for Server {
    fn from(client: Client) -> Self {
        let uri = client.address.uri.clone();
        Self::over(&uri, move |path, request| {
            let client = client.clone();
            Box::pin(async move { client.send(path, request, ANSWER_BYTES_MAX).await })
        })
    }
}

impl Server {
    /// Creates a connection that sends its calls through `transport`. `name` identifies the server
    /// in error messages.
    pub fn over(
        name: &str,
        transport: impl Fn(&'static str, Request<Outgoing>) -> Answering + Send + Sync + 'static,
    ) -> Self {
        Self {
            uri: name.to_owned(),
            transport: Arc::new(transport),
            idempotency_key: String::new(),
            notify: Arc::new(|_| {}),
            waits_for_models: false,
            database: String::new(),
        }
    }

    /// Connects, and tries the login.
    ///
    /// # Errors
    /// A file can't be read, nothing answers, or the login is refused.
    pub async fn connect(address: &Address) -> anyhow::Result<Self> {
        Self::try_login(Client::connect(address.clone()).await?).await
    }

    /// Tries the login on a connection that is open.
    ///
    /// # Errors
    /// Nothing answers, or the login is refused.
    pub async fn try_login(client: Client) -> anyhow::Result<Self> {
        let Address { uri, flags, .. } = client.address.clone();
        let advice = format!(
            "no server answers at {uri}: check the address; for TLS give {flags}ca-file, and {flags}cert-file if it demands a client certificate"
        );
        let server = Self::from(client);
        let version = api::GetVersionRequest::default();
        let asked = server.ask_within(version, Duration::ZERO).await;
        match asked.context(advice)? {
            Err(refused) if refused.grpc != Code::Unimplemented => {
                bail!("{refused}: give {flags}token-file a file with user:password or an API key")
            }
            _ => Ok(server),
        }
    }

    /// Returns this connection with an idempotency key, so that a write takes effect once however
    /// often it is sent.
    #[must_use]
    pub fn with_idempotency_key(&self, idempotency_key: String) -> Self {
        Self {
            idempotency_key,
            ..self.clone()
        }
    }

    /// Returns this connection with a function that tells the user when a call is retried or takes long.
    #[must_use]
    pub fn notifying(&self, notify: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self {
            notify: Arc::new(notify),
            ..self.clone()
        }
    }

    /// Returns this connection for writes whose texts a model may have to embed. A slow model takes longer than
    /// any fixed time, so these have none as long as the server answers other calls.
    #[must_use]
    pub fn waiting_for_models(&self, waits_for_models: bool) -> Self {
        Self {
            waits_for_models,
            ..self.clone()
        }
    }

    /// The same connection, for another database.
    #[must_use]
    pub fn in_database(&self, database: &str) -> Self {
        Self {
            database: database.to_owned(),
            ..self.clone()
        }
    }

    /// Makes a call, with retries, and returns its response.
    ///
    /// # Errors
    /// [`Refused`] or [`Unreachable`].
    pub async fn call<C: Call>(&self, request: C) -> anyhow::Result<C::Answer> {
        Ok(self.ask(request).await??)
    }

    /// Like [`Self::call`], but returns `None` if the server does not implement the call.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub async fn call_if_known<C: Call>(&self, request: C) -> anyhow::Result<Option<C::Answer>> {
        match self.ask(request).await? {
            Err(refused) if refused.grpc == Code::Unimplemented => Ok(None),
            answer => Ok(Some(answer?)),
        }
    }

    /// Makes a call, and returns the response or the server's refusal. Retries while the server is
    /// busy or unreachable.
    ///
    /// # Errors
    /// The server stays unreachable.
    pub async fn ask<C: Call>(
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
        let began = Instant::now();
        let unreachable = |why: &str| Unreachable(format!("{} does not answer: {why}", self.uri));
        let refused = |grpc, status: Option<&Status>, reason: &str| {
            let name = C::PATH.rsplit('/').next().unwrap_or_default();
            let reason = reason.trim_end_matches(": invalid parameter");
            Refused {
                codes: status.map_or((0, 0), |it| (it.code, it.error_code)),
                grpc,
                cause: status.and_then(cause),
                names_causes: status.is_some_and(names_causes),
                reason: format!("{} refuses {name}: {reason}", self.uri),
            }
        };
        let mut has_notified = false;
        let mut model_pause = PAUSE;
        loop {
            let answer = Box::pin(self.send_in_time(request.clone())).await;
            let is_late = began.elapsed() >= patience;
            let (why, is_of_model) =
                match answer.ok_or_else(|| unreachable("the call has timed out"))? {
                    Ok(answer) => match C::status(&answer) {
                        Some(status) if status.code != 0 || status.error_code != 0 => {
                            let refused = refused(Code::Ok, Some(status), &status.reason);
                            // With any other cause, waiting may take long or never help, so the caller decides.
                            let may_pass = matches!(refused.cause, None | Some(Cause::ModelBusy));
                            if is_late || !status.retriable || !may_pass {
                                return Ok(Err(refused));
                            }
                            (refused.reason, refused.cause.is_some())
                        }
                        _ => return Ok(Ok(answer)),
                    },
                    // A status with a source error means a broken connection. The next request
                    // reconnects.
                    Err(lost) if lost.code() == Code::Unavailable || lost.source().is_some() => {
                        let unreachable = unreachable(lost.message());
                        if is_late {
                            return Err(unreachable);
                        }
                        (unreachable.0, false)
                    }
                    Err(status) if is_plain_http(&status) => return Err(unreachable(PLAIN_HTTP)),
                    Err(status) => return Ok(Err(refused(status.code(), None, status.message()))),
                };
            if !has_notified && (is_of_model || began.elapsed() >= QUIET_RETRIES) {
                has_notified = true;
                let seconds = patience.as_secs();
                (self.notify)(&format!("{why}; trying again for up to {seconds} s"));
            }
            if is_of_model {
                model_pause = MODEL_PAUSE_MAX.min(2 * model_pause);
                sleep(model_pause).await;
            } else {
                sleep(PAUSE).await;
            }
        }
    }

    /// Sends a message once. `None` if no answer comes in time.
    async fn send_in_time<C: Call>(&self, message: C) -> Option<Result<C::Answer, tonic::Status>> {
        let mut call = Box::pin(self.send(message));
        if !self.waits_for_models {
            return timeout(PATIENCE, call).await.ok();
        }
        if let Ok(answer) = timeout(ALIVE_PERIOD, &mut call).await {
            return Some(answer);
        }
        (self.notify)("a write takes long; the model may be slow, or limit its rate");
        let silence = async {
            let check = || Box::pin(self.send(api::GetVersionRequest::default()));
            while timeout(PATIENCE, check()).await.is_ok() {
                sleep(ALIVE_PERIOD).await;
            }
        };
        tokio::select! {
            answer = call => Some(answer),
            () = silence => None,
        }
    }

    async fn send<C: Call>(&self, message: C) -> Result<C::Answer, tonic::Status> {
        let mut request = Request::new(Outgoing::new(message));
        // Some servers read the database from this header, and others from the request.
        for (key, value) in [
            ("dbname", &self.database),
            ("idempotency-key", &self.idempotency_key),
        ] {
            if !value.is_empty()
                && let Ok(value) = value.parse::<AsciiMetadataValue>()
            {
                request.metadata_mut().insert(key, value);
            }
        }
        decode((self.transport)(C::PATH, request).await?)
    }
}

/// A collection of a server.
#[derive(Clone, Copy)]
pub struct Collection<'a> {
    /// The connection to the collection's database.
    pub server: &'a Server,
    /// The collection's name.
    pub name: &'a str,
}

/// Builds a request with the database and name of a [`Collection`], plus the given fields.
#[macro_export]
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
pub use request;
