//! One call to another site. Request and answer pass as bytes, so one function serves all calls.

use std::error::Error;

use bytes::{Buf, BufMut, Bytes};
use holdfast_types::{Code, Failure};
use http::{HeaderMap, HeaderValue, uri::PathAndQuery};
use tonic::{
    ConnectError, Request, Status,
    client::Grpc,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
    metadata::MetadataMap,
    transport::Channel,
};

/// The header that marks a call as forwarded by another site.
const FORWARDED: &str = "holdfast-forwarded";
/// Header of an answer whose call did nothing, because the site is not the primary.
pub(crate) const NOT_PRIMARY: &str = "holdfast-not-primary";
/// Header of an answer, with its [`Change`].
const CHANGE: &str = "holdfast-change";
/// The headers that say who calls, and identify a request.
/// The primary checks them itself: a site's own login is never
/// used for a client.
const PASSED_ON: [&str; 4] = [
    "authorization",
    "dbname",
    "idempotency-key",
    "client-request-id",
];

/// Who has sent a call.
#[derive(Debug)]
pub(super) struct Origin {
    headers: [Option<HeaderValue>; PASSED_ON.len()],
    pub(super) is_forwarded: bool,
}

impl Origin {
    pub(super) fn of(headers: &HeaderMap) -> Self {
        Self {
            headers: PASSED_ON.map(|name| headers.get(name).cloned()),
            is_forwarded: headers.contains_key(FORWARDED),
        }
    }
}

/// The term and revision at which a primary's metadata contains a call's change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Change {
    pub(super) term: u64,
    pub(super) revision: u64,
}

impl Change {
    /// Adds the term and revision to the headers of an answer.
    pub(crate) fn put(self, headers: &mut HeaderMap) {
        headers.append(CHANGE, self.term.into());
        headers.append(CHANGE, self.revision.into());
    }

    fn of(headers: &MetadataMap) -> Option<Self> {
        let values = headers.get_all(CHANGE);
        let mut numbers = values
            .iter()
            .map(|it| it.to_str().ok()?.parse::<u64>().ok());
        Some(Self {
            term: numbers.next()??,
            revision: numbers.next()??,
        })
    }
}

/// Why a call has no answer.
#[derive(Debug)]
pub(super) enum Unanswered {
    /// The call was not executed, and may be sent again.
    NotDone(Failure),
    /// The call was refused permanently, or may have been executed.
    Failed(Failure),
}

/// Makes a call of the public service at the site at `address`.
pub(super) async fn send(
    channel: Channel,
    address: &str,
    call: &str,
    origin: &Origin,
    message: Bytes,
) -> Result<(Bytes, Option<Change>), Unanswered> {
    let mut request = Request::new(message);
    let headers: &mut HeaderMap = request.metadata_mut().as_mut();
    headers.insert(FORWARDED, HeaderValue::from_static("1"));
    for (name, value) in PASSED_ON.into_iter().zip(&origin.headers) {
        if let Some(value) = value {
            headers.insert(name, value.clone());
        }
    }
    let path = PathAndQuery::try_from(format!("/milvus.proto.milvus.MilvusService/{call}"))
        .map_err(|error| Unanswered::Failed(Failure::internal(format!("{call}: {error}"))))?;
    // The other site limits its answers.
    let mut client = Grpc::new(channel).max_decoding_message_size(usize::MAX);
    if let Err(error) = client.ready().await {
        return Err(not_done(address, &error.to_string()));
    }
    match client.unary(request, path, Unchanged).await {
        Ok(answer) if answer.metadata().contains_key(NOT_PRIMARY) => {
            Err(not_done(address, "it is not the primary"))
        }
        Ok(answer) => {
            let change = Change::of(answer.metadata());
            Ok((answer.into_inner(), change))
        }
        Err(status) => Err(unanswered(address, &status)),
    }
}

fn unanswered(address: &str, status: &Status) -> Unanswered {
    let causes = || std::iter::successors(status.source(), |&error| error.source());
    match (causes().last(), status.code()) {
        (Some(root), _) if causes().any(|cause| cause.is::<ConnectError>()) => {
            not_done(address, &root.to_string())
        }
        (Some(root), _) => outcome_unknown(address, &root.to_string()),
        // A call reports its own failures inside its answer, so these statuses mean that it never
        // ran.
        (
            None,
            tonic::Code::Unauthenticated
            | tonic::Code::PermissionDenied
            | tonic::Code::InvalidArgument
            | tonic::Code::ResourceExhausted
            | tonic::Code::Unimplemented,
        ) => Unanswered::Failed(Failure::invalid(format!(
            "the primary at {address} refuses the call: {}",
            status.message()
        ))),
        (None, _) => outcome_unknown(address, status.message()),
    }
}

fn not_done(address: &str, why: &str) -> Unanswered {
    let text = format!("this site is a standby, and the call can't be sent to {address}: {why}");
    Unanswered::NotDone(Failure::new(Code::Unavailable, text))
}

pub(super) fn outcome_unknown(address: &str, why: &str) -> Unanswered {
    let text = format!(
        "the primary at {address} did not answer ({why}): the call may or may not have taken effect"
    );
    Unanswered::Failed(Failure::new(Code::OutcomeUnknown, text))
}

/// The codec of messages that are encoded already.
struct Unchanged;

impl Codec for Unchanged {
    type Encode = Bytes;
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

impl Encoder for Unchanged {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put_slice(&message);
        Ok(())
    }
}

impl Decoder for Unchanged {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}
