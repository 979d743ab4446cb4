//! A gRPC client of one proxy, which never retries and tells rejected calls from unknown outcomes.

use std::{cell::RefCell, collections::BTreeMap, fmt, rc::Rc, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::{Buf, BufMut, Bytes};
use holdfast_proto::milvus::common::Status;
use prost::Message;
use tokio::time::timeout;
use tonic::{
    Code,
    client::Grpc,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
    transport::{Channel, Endpoint},
};

use crate::{Context, Node, ROOT_LOGIN, model::Outcome};

/// The Milvus error codes after which a call may have taken effect: damage, an exceeded deadline,
/// and an unexpected error.
const UNKNOWN_OUTCOMES: [i32; 3] = [1001, 10_001, 65_535];
/// The [`CallError::code`] of a call that got no Milvus status, such as after a timeout or a broken
/// connection.
const NO_ANSWER: i32 = -1;
/// The [`CallError::code`] of a caller who may not log in, or lacks a privilege.
pub const DENIED: i32 = -2;

/// A request whose other fields have their defaults.
macro_rules! request {
    ($name:ident { $($field:ident $(: $value:expr)?),* $(,)? }) => {{
        #[allow(clippy::needless_update, reason = "some requests have no other fields")]
        let request = holdfast_proto::milvus::milvus::$name { $($field $(: $value)?,)* ..Default::default() };
        request
    }};
    ($name:ident for $table:ident { $($rest:tt)* }) => {
        request!($name { db_name: $table.database.clone(), collection_name: $table.name(), $($rest)* })
    };
}

/// Why a call failed.
#[derive(Clone, Debug)]
pub struct CallError {
    /// Whether the call may have taken effect.
    pub outcome: Outcome,
    /// Milvus's code. Negative if the answer had none.
    pub code: i32,
    /// The message.
    pub text: String,
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} ({}): {}", self.outcome, self.code, self.text)
    }
}

impl std::error::Error for CallError {}

impl Outcome {
    /// The outcome of a call.
    pub fn of<T>(result: &Result<T, CallError>) -> Self {
        result
            .as_ref()
            .map_or_else(|error| error.outcome, |_| Self::Acknowledged)
    }
}

/// The open connections, by the node's name and the number of its process.
pub(crate) type Connections = RefCell<BTreeMap<(String, usize), Channel>>;

/// A gRPC client of one proxy.
#[derive(Clone)]
pub struct Client {
    pub(crate) cx: Context,
    /// The proxy that the client calls.
    pub node: Rc<Node>,
    /// `user:password`, or an API key.
    pub login: String,
    /// How long the client waits for an answer.
    pub patience: Duration,
    /// The idempotency key that the client sends, if any.
    pub key: Option<i64>,
}

impl Client {
    /// A client that logs in as `root`.
    pub fn new(cx: &Context, node: &Rc<Node>) -> Self {
        Self {
            cx: cx.clone(),
            node: Rc::clone(node),
            login: ROOT_LOGIN.to_owned(),
            patience: Duration::from_secs(20),
            key: None,
        }
    }

    /// Makes a call of Milvus whose answer is only a status, such as `DropAlias`.
    pub async fn change(&self, call: &str, request: impl Message) -> Result<(), CallError> {
        check(decode(self.send(call, request.encode_to_vec()).await?))
    }

    /// Makes a call of Milvus whose answer begins with a status. `A` may be `()`.
    pub async fn call<A: Message + Default>(
        &self,
        call: &str,
        request: impl Message,
    ) -> Result<A, CallError> {
        let answer = self.send(call, request.encode_to_vec()).await?;
        check(decode::<Answer>(answer.clone()).status.unwrap_or_default())?;
        Ok(decode(answer))
    }

    /// Makes a call of the admin API, such as `Changes/Read`.
    pub async fn admin<A: Message + Default>(
        &self,
        call: &str,
        request: impl Message,
    ) -> Result<A, CallError> {
        Ok(decode(self.send(call, request.encode_to_vec()).await?))
    }

    /// Identifies the proxy's current process, by node name and process number.
    pub(crate) fn process(&self) -> (String, usize) {
        (self.node.name.clone(), self.node.processes().len())
    }

    async fn send(&self, call: &str, request: Vec<u8>) -> Result<Bytes, CallError> {
        let failed = |outcome, code, text: &dyn fmt::Display| {
            self.cx.connections.borrow_mut().remove(&self.process());
            CallError {
                outcome,
                code,
                text: format!("{call} at {}: {text}", self.node.name),
            }
        };
        let connected = Box::pin(self.connect()).await;
        let mut grpc = connected.map_err(|error| failed(Outcome::Rejected, NO_ANSWER, &error))?;
        let path = if call.contains('/') {
            format!("/holdfast.admin.{call}")
        } else {
            format!("/milvus.proto.milvus.MilvusService/{call}")
        };
        let mut request = tonic::Request::new(request);
        let login = STANDARD
            .encode(&self.login)
            .parse()
            .expect("base64 is ASCII");
        request.metadata_mut().insert("authorization", login);
        if let Some(key) = self.key {
            request.metadata_mut().insert("idempotency-key", key.into());
        }
        self.cx.count(call);
        let answer = Box::pin(grpc.unary(request, path.parse().expect("it is a path"), Encoded));
        match timeout(self.patience, answer).await {
            Ok(Ok(answer)) => Ok(answer.into_inner()),
            Ok(Err(status)) => Err(match status.code() {
                Code::Unauthenticated | Code::PermissionDenied => {
                    failed(Outcome::Rejected, DENIED, &status.message())
                }
                _ => failed(Outcome::Unknown, NO_ANSWER, &status.message()),
            }),
            Err(_) => Err(failed(Outcome::Unknown, NO_ANSWER, &"no answer")),
        }
    }

    async fn connect(&self) -> anyhow::Result<Grpc<Channel>> {
        let open = self.cx.connections.borrow().get(&self.process()).cloned();
        let connecting = async {
            let channel = match open {
                Some(channel) => channel,
                None => {
                    Endpoint::from_shared(format!("http://{}", self.node.address()))?
                        .connect()
                        .await?
                }
            };
            self.cx
                .connections
                .borrow_mut()
                .insert(self.process(), channel.clone());
            let mut grpc = Grpc::new(channel);
            grpc.ready().await?;
            Ok(grpc)
        };
        timeout(self.patience, connecting).await?
    }
}

fn check(status: Status) -> Result<(), CallError> {
    let is_input_error = status.extra_info.contains_key("is_input_error");
    let outcome = match status.code {
        0 => return Ok(()),
        code if UNKNOWN_OUTCOMES.contains(&code) && !is_input_error => Outcome::Unknown,
        _ => Outcome::Rejected,
    };
    Err(CallError {
        outcome,
        code: status.code,
        text: status.reason,
    })
}

fn decode<A: Message + Default>(bytes: Bytes) -> A {
    A::decode(bytes).expect("the caller names the type of the answer")
}

/// What most answers have in common.
#[derive(Message)]
struct Answer {
    #[prost(message, optional, tag = "1")]
    status: Option<Status>,
}

/// Passes encoded messages through, so that all calls share one instance of tonic's code.
struct Encoded;

impl Codec for Encoded {
    type Encode = Vec<u8>;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Encoded {
    type Item = Vec<u8>;
    type Error = tonic::Status;

    fn encode(&mut self, item: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), tonic::Status> {
        buffer.put_slice(&item);
        Ok(())
    }
}

impl Decoder for Encoded {
    type Item = Bytes;
    type Error = tonic::Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, tonic::Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
