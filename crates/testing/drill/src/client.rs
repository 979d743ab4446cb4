//! A client of the public API that knows several addresses and switches to the next one after a
//! failure.

use std::{error::Error, fmt, time::Duration};

use holdfast_proto::{
    kv::pair,
    milvus::{
        common::{
            ConsistencyLevel, PlaceholderGroup, PlaceholderType, PlaceholderValue,
            Status as ApiStatus,
        },
        milvus::{
            CreateAliasRequest, CreateCollectionRequest, CreateIndexRequest, DeleteRequest,
            DescribeCollectionRequest, DescribeCollectionResponse, DropAliasRequest,
            DropCollectionRequest, FlushRequest, FlushResponse, InsertRequest,
            LoadCollectionRequest, MutationResult, QueryRequest, QueryResults, SearchRequest,
            SearchResults, UpsertRequest,
        },
        schema::i_ds::IdField,
    },
};
use prost::Message;
use tokio::time::timeout;
use tonic::{Response, Status};

use self::columns::{DIM, any_columns, columns, int_column, rows, schema, vector};
use crate::{
    history::Row,
    public_api::{PublicApi, Service},
};

pub(crate) mod columns;

/// Error codes that mean that nothing was written: unavailable, quota exceeded, not the owner.
const REFUSALS: [i32; 4] = [2, 8, 9, 503];

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientError {
    /// Nothing was changed. The same request may succeed later.
    Refused(String),
    /// Nothing was changed, because the request itself is wrong.
    Invalid(String),
    /// The request may have taken effect.
    Unknown(String),
}

impl fmt::Display for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(text) => write!(f, "refused: {text}"),
            Self::Invalid(text) => write!(f, "invalid: {text}"),
            Self::Unknown(text) => write!(f, "outcome unknown: {text}"),
        }
    }
}

impl Error for ClientError {}

/// Who generates the primary keys of a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeySource {
    /// The client.
    Client,
    /// The server.
    Server,
}

/// How to create a collection.
#[derive(Clone, Copy, Debug)]
pub struct CollectionSpec {
    /// Who generates the collection's primary keys.
    pub keys: KeySource,
    /// Number of shards.
    pub shards: u32,
    /// Dimension of the vectors. Only [`Client::insert_any`] can write a dimension other than the
    /// default.
    pub dim: usize,
    /// Type of the vector index.
    pub index: &'static str,
    /// Number of replicas.
    pub replicas: u8,
}

impl Default for CollectionSpec {
    fn default() -> Self {
        Self {
            keys: KeySource::Client,
            shards: 1,
            dim: DIM,
            // This type finds exactly the nearest vectors.
            index: "FLAT",
            replicas: 1,
        }
    }
}

/// An answer that contains the status of its call.
trait Answer {
    fn status(&self) -> Option<&ApiStatus>;
}

impl Answer for ApiStatus {
    fn status(&self) -> Option<&ApiStatus> {
        Some(self)
    }
}

macro_rules! answers {
    ($($answer:ty),*) => {
        $(impl Answer for $answer {
            fn status(&self) -> Option<&ApiStatus> {
                self.status.as_ref()
            }
        })*
    };
}

answers!(
    DescribeCollectionResponse,
    MutationResult,
    QueryResults,
    SearchResults,
    FlushResponse
);

/// A client with at most one connection, which is opened when it is needed.
#[derive(Clone, Debug)]
pub struct Client {
    api: PublicApi,
    at: usize,
    service: Option<Service>,
    patience: Duration,
}

impl Client {
    /// Creates a client. It starts with the proxy at index `first`, and waits for each answer for
    /// at most `patience`.
    #[must_use]
    pub fn new(api: PublicApi, first: usize, patience: Duration) -> Self {
        Self {
            at: first % api.proxies().max(1),
            api,
            service: None,
            patience,
        }
    }

    /// Sends a request. If nothing was changed, it is retried at the next address, once for each
    /// address.
    async fn call<A: Answer, F>(&mut self, rpc: impl Fn(Service) -> F) -> Result<A, ClientError>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let mut refused = ClientError::Refused("there is no address".to_owned());
        for _ in 0..self.api.proxies() {
            refused = match self.once(&rpc).await {
                Ok(answer) => return Ok(answer),
                Err(failed) => failed,
            };
            if let ClientError::Invalid(_) = refused {
                break;
            }
            self.service = None;
            self.at = (self.at + 1) % self.api.proxies();
            if let ClientError::Unknown(_) = refused {
                break;
            }
        }
        Err(refused)
    }

    async fn once<A: Answer, F>(&mut self, rpc: impl Fn(Service) -> F) -> Result<A, ClientError>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let address = self.api.address(self.at).to_owned();
        let service = match &self.service {
            Some(service) => service.clone(),
            None => {
                let connected = self.api.connect(self.at).await;
                let connected =
                    connected.map_err(|e| ClientError::Refused(format!("{address}: {e}")))?;
                self.service.insert(connected).clone()
            }
        };
        match timeout(self.patience, rpc(service)).await {
            Err(_) => Err(ClientError::Unknown(format!(
                "{address}: no answer in {:?}",
                self.patience
            ))),
            Ok(Err(status)) => Err(from_grpc_status(&address, &status)),
            Ok(Ok(answer)) => {
                let answer = answer.into_inner();
                match answer
                    .status()
                    .and_then(|status| from_answer_status(&address, status))
                {
                    Some(failed) => Err(failed),
                    None => Ok(answer),
                }
            }
        }
    }

    /// Creates a collection with an index, and loads it.
    ///
    /// # Errors
    /// Fails if the server reports an error or does not answer.
    pub async fn create(&mut self, name: &str, spec: CollectionSpec) -> Result<(), ClientError> {
        let create = CreateCollectionRequest {
            collection_name: name.to_owned(),
            schema: schema(name, spec).encode_to_vec().into(),
            shards_num: i32::try_from(spec.shards).unwrap_or(i32::MAX),
            consistency_level: ConsistencyLevel::Strong.into(),
            ..CreateCollectionRequest::default()
        };
        self.call(|mut s| {
            let create = create.clone();
            async move { s.create_collection(create).await }
        })
        .await?;
        let index = CreateIndexRequest {
            collection_name: name.to_owned(),
            field_name: "vector".to_owned(),
            extra_params: vec![pair("index_type", spec.index), pair("metric_type", "L2")],
            ..CreateIndexRequest::default()
        };
        self.call(|mut s| {
            let index = index.clone();
            async move { s.create_index(index).await }
        })
        .await?;
        let load = LoadCollectionRequest {
            collection_name: name.to_owned(),
            replica_number: spec.replicas.into(),
            ..LoadCollectionRequest::default()
        };
        self.call(|mut s| {
            let load = load.clone();
            async move { s.load_collection(load).await }
        })
        .await
        .map(drop)
    }

    /// The id of a collection. Names of its objects contain it.
    ///
    /// # Errors
    /// Fails if the server reports an error or does not answer.
    pub async fn id(&mut self, name: &str) -> Result<i64, ClientError> {
        let request = DescribeCollectionRequest {
            collection_name: name.to_owned(),
            ..DescribeCollectionRequest::default()
        };
        let described = self.call(|mut s| {
            let request = request.clone();
            async move { s.describe_collection(request).await }
        });
        Ok(described.await?.collection_id)
    }

    /// Gives a collection an alias.
    ///
    /// # Errors
    /// Fails if the server reports an error or does not answer.
    pub async fn create_alias(&mut self, name: &str, alias: &str) -> Result<(), ClientError> {
        let request = CreateAliasRequest {
            collection_name: name.to_owned(),
            alias: alias.to_owned(),
            ..CreateAliasRequest::default()
        };
        self.call(|mut s| {
            let request = request.clone();
            async move { s.create_alias(request).await }
        })
        .await
        .map(drop)
    }

    /// Removes an alias from its collection, which can't be dropped while it has one.
    ///
    /// # Errors
    /// Fails if the server reports an error or does not answer.
    pub async fn drop_alias(&mut self, alias: &str) -> Result<(), ClientError> {
        let request = DropAliasRequest {
            alias: alias.to_owned(),
            ..DropAliasRequest::default()
        };
        self.call(|mut s| {
            let request = request.clone();
            async move { s.drop_alias(request).await }
        })
        .await
        .map(drop)
    }

    /// Drops a collection.
    ///
    /// # Errors
    /// Fails if the server reports an error or does not answer.
    pub async fn drop_collection(&mut self, name: &str) -> Result<(), ClientError> {
        let request = DropCollectionRequest {
            collection_name: name.to_owned(),
            ..DropCollectionRequest::default()
        };
        self.call(|mut s| {
            let request = request.clone();
            async move { s.drop_collection(request).await }
        })
        .await
        .map(drop)
    }

    /// Flushes a collection.
    ///
    /// # Errors
    /// Fails if the server reports an error or does not answer.
    pub async fn flush(&mut self, name: &str) -> Result<(), ClientError> {
        let request = FlushRequest {
            collection_names: vec![name.to_owned()],
            ..FlushRequest::default()
        };
        self.call(|mut s| {
            let request = request.clone();
            async move { s.flush(request).await }
        })
        .await
        .map(drop)
    }

    /// Inserts rows. Returns their keys.
    ///
    /// # Errors
    /// Fails if the server reports an error or does not answer.
    pub async fn insert(
        &mut self,
        name: &str,
        keys: KeySource,
        rows: &[Row],
    ) -> Result<Vec<i64>, ClientError> {
        let request = InsertRequest {
            collection_name: name.to_owned(),
            fields_data: columns(keys, rows),
            num_rows: rows.len() as u32,
            ..InsertRequest::default()
        };
        let done = self
            .call(|mut s| {
                let request = request.clone();
                async move { s.insert(request).await }
            })
            .await?;
        match done.i_ds.and_then(|ids| ids.id_field) {
            Some(IdField::IntId(ids)) if ids.data.len() == rows.len() => Ok(ids.data),
            other => Err(ClientError::Unknown(format!(
                "keys of the rows are missing: {other:?}"
            ))),
        }
    }

    /// Inserts `rows` rows with arbitrary values and server-generated keys.
    ///
    /// # Errors
    /// Fails if the server reports an error or does not answer.
    pub async fn insert_any(
        &mut self,
        name: &str,
        rows: usize,
        dim: usize,
    ) -> Result<(), ClientError> {
        let request = InsertRequest {
            collection_name: name.to_owned(),
            fields_data: any_columns(rows, dim),
            num_rows: rows as u32,
            ..InsertRequest::default()
        };
        self.call(|mut s| {
            let request = request.clone();
            async move { s.insert(request).await }
        })
        .await
        .map(drop)
    }

    /// Replaces rows.
    ///
    /// # Errors
    /// Fails if the server reports an error or does not answer.
    pub async fn upsert(&mut self, name: &str, rows: &[Row]) -> Result<(), ClientError> {
        let request = UpsertRequest {
            collection_name: name.to_owned(),
            fields_data: columns(KeySource::Client, rows),
            num_rows: rows.len() as u32,
            ..UpsertRequest::default()
        };
        self.call(|mut s| {
            let request = request.clone();
            async move { s.upsert(request).await }
        })
        .await
        .map(drop)
    }

    /// Deletes rows by key.
    ///
    /// # Errors
    /// Fails if the server reports an error or does not answer.
    pub async fn delete(&mut self, name: &str, keys: &[i64]) -> Result<(), ClientError> {
        let request = DeleteRequest {
            collection_name: name.to_owned(),
            expr: among("id", keys),
            ..DeleteRequest::default()
        };
        self.call(|mut s| {
            let request = request.clone();
            async move { s.delete(request).await }
        })
        .await
        .map(drop)
    }

    async fn query_raw(
        &mut self,
        name: &str,
        filter: &str,
        output: &[&str],
    ) -> Result<QueryResults, ClientError> {
        let request = QueryRequest {
            collection_name: name.to_owned(),
            expr: filter.to_owned(),
            output_fields: output.iter().map(|&field| field.to_owned()).collect(),
            consistency_level: ConsistencyLevel::Strong.into(),
            ..QueryRequest::default()
        };
        self.call(|mut s| {
            let request = request.clone();
            async move { s.query(request).await }
        })
        .await
    }

    /// All rows that pass the filter, with strong consistency.
    ///
    /// # Errors
    /// Fails if the server reports an error or does not answer.
    pub async fn query(&mut self, name: &str, filter: &str) -> Result<Vec<Row>, ClientError> {
        let found = self.query_raw(name, filter, &["id", "serial"]).await?;
        let keys = int_column(&found.fields_data, "id");
        let serials = int_column(&found.fields_data, "serial");
        rows(keys, serials)
    }

    /// Number of rows, with strong consistency.
    ///
    /// # Errors
    /// Fails if the server reports an error or does not answer.
    pub async fn count(&mut self, name: &str) -> Result<u64, ClientError> {
        let found = self.query_raw(name, "", &["count(*)"]).await?;
        let count = int_column(&found.fields_data, "count(*)").and_then(|counts| counts.first());
        let count = count.and_then(|count| u64::try_from(*count).ok());
        count.ok_or_else(|| ClientError::Invalid(format!("no count: {found:?}")))
    }

    /// The rows nearest to the vector with this serial number, among those that pass the filter.
    ///
    /// # Errors
    /// Fails if the server reports an error or does not answer.
    pub async fn search(
        &mut self,
        name: &str,
        near: i64,
        filter: &str,
        limit: usize,
    ) -> Result<Vec<Row>, ClientError> {
        let bytes: Vec<u8> = vector(near).iter().flat_map(|x| x.to_le_bytes()).collect();
        let group = PlaceholderGroup {
            placeholders: vec![PlaceholderValue {
                tag: "$0".to_owned(),
                r#type: PlaceholderType::FloatVector.into(),
                values: vec![bytes.into()],
                ..PlaceholderValue::default()
            }],
        };
        let request = SearchRequest {
            collection_name: name.to_owned(),
            dsl: filter.to_owned(),
            dsl_type: 1,
            search_input: Some(
                holdfast_proto::milvus::milvus::search_request::SearchInput::PlaceholderGroup(
                    group.encode_to_vec().into(),
                ),
            ),
            output_fields: vec!["serial".to_owned()],
            search_params: vec![
                pair("anns_field", "vector"),
                pair("topk", limit.to_string()),
                pair("metric_type", "L2"),
            ],
            nq: 1,
            consistency_level: ConsistencyLevel::Strong.into(),
            ..SearchRequest::default()
        };
        let found = self
            .call(|mut s| {
                let request = request.clone();
                async move { s.search(request).await }
            })
            .await?;
        let results = found.results.unwrap_or_default();
        let keys = match results.ids.and_then(|ids| ids.id_field) {
            Some(IdField::IntId(keys)) => keys.data,
            None => Vec::new(),
            Some(IdField::StrId(_)) => {
                return Err(ClientError::Invalid("keys are text".to_owned()));
            }
        };
        let serials = int_column(&results.fields_data, "serial");
        rows(
            Some(&keys),
            serials.or_else(|| keys.is_empty().then_some(&[])),
        )
    }
}

/// Converts a gRPC status to a [`ClientError`]. A server that answers `Unavailable` has done
/// nothing. If a connection broke, the outcome is unknown. If it was never opened, nothing was
/// sent.
fn from_grpc_status(address: &str, status: &Status) -> ClientError {
    let mut text = format!("{address}: {:?}: {}", status.code(), status.message());
    let mut causes = std::iter::successors(status.source(), |cause| (*cause).source());
    if let Some(root) = causes.clone().last() {
        text = format!("{text}: {root}");
    }
    let by_the_server = status.source().is_none();
    // `hyper` cancels requests that still waited for a connection that closes.
    let waited = |cause: &(dyn Error + 'static)| {
        let cause = cause.downcast_ref::<hyper::Error>();
        cause.is_some_and(hyper::Error::is_canceled)
    };
    // A server that stops names in its GOAWAY the last request that it processes, and `h2` fails only
    // the later ones with it. The gRPC libraries of the SDKs repeat those by themselves; tonic does not.
    let was_turned_away = |cause: &(dyn Error + 'static)| {
        cause.downcast_ref::<h2::Error>().is_some_and(|it| {
            it.is_go_away() && it.is_remote() && it.reason() == Some(h2::Reason::NO_ERROR)
        })
    };
    let is_unprocessed = causes
        .any(|cause| cause.is::<tonic::ConnectError>() || waited(cause) || was_turned_away(cause));
    match status.code() {
        _ if is_unprocessed => ClientError::Refused(text),
        tonic::Code::Unavailable if by_the_server => ClientError::Refused(text),
        tonic::Code::InvalidArgument | tonic::Code::Unimplemented => ClientError::Invalid(text),
        _ => ClientError::Unknown(text),
    }
}

/// The failure that an answer reports, if any.
fn from_answer_status(address: &str, status: &ApiStatus) -> Option<ClientError> {
    if status.code == 0 && status.error_code == 0 {
        return None;
    }
    let text = format!("{address}: {} ({})", status.reason, status.code);
    Some(if REFUSALS.contains(&status.code) {
        ClientError::Refused(text)
    } else if status.extra_info.contains_key("is_input_error") {
        ClientError::Invalid(text)
    } else {
        ClientError::Unknown(text)
    })
}

/// A filter for rows whose field has one of these values.
#[must_use]
pub fn among(field: &str, values: &[i64]) -> String {
    let values: Vec<String> = values.iter().map(i64::to_string).collect();
    format!("{field} in [{}]", values.join(", "))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// The failure of a call whose server reads the request, sends a GOAWAY that names `last_stream`,
    /// and closes the connection without an answer.
    async fn failure_after_go_away(last_stream: u8) -> ClientError {
        const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
        let go_away = [0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, last_stream, 0, 0, 0, 0];
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let server = async {
            let (mut socket, _) = listener.accept().await.unwrap();
            socket.write_all(&SETTINGS).await.unwrap();
            let mut received = Vec::new();
            while memchr::memmem::find(&received, b"things").is_none() {
                assert_ne!(socket.read_buf(&mut received).await.unwrap(), 0);
            }
            socket.write_all(&go_away).await.unwrap();
            socket.shutdown().await.unwrap();
            socket
        };
        let api = PublicApi::new([address].into(), None).unwrap();
        let mut client = Client::new(api, 0, Duration::from_secs(60));
        let (_socket, answer) = tokio::join!(server, client.flush("things"));
        answer.unwrap_err()
    }

    #[tokio::test]
    async fn only_requests_that_a_go_away_excludes_count_as_refused() {
        let excluded = failure_after_go_away(0).await;
        assert!(matches!(excluded, ClientError::Refused(_)), "{excluded}");
        let included = failure_after_go_away(1).await;
        assert!(matches!(included, ClientError::Unknown(_)), "{included}");
    }

    #[tokio::test]
    async fn requests_that_were_never_sent_count_as_refused() {
        let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = free.local_addr().unwrap().to_string();
        drop(free);
        let api = PublicApi::new([address].into(), None).unwrap();
        let gone = api.endpoint(0).unwrap();
        let mut client = Client::new(api.clone(), 0, Duration::from_secs(60));
        // The client believes that it is already connected.
        client.service = Some(api.service(gone.connect_lazy()));
        let failed = client.flush("things").await.unwrap_err();
        assert!(matches!(failed, ClientError::Refused(_)), "{failed}");
    }
}
