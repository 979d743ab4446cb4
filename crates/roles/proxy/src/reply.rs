//! Answers as bytes, with the memory that they take until they are sent.
//!
//! An answer waits in memory while its client does not read it. So the bytes themselves hold the
//! reservation for them, and release it when the connection has sent them or is closed.

use std::{
    any::Any,
    collections::VecDeque,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use holdfast_proto::milvus::milvus::MutationResult;
use holdfast_runtime::{MemoryBudget, MemoryKind, Reservation};
use holdfast_types::Failure;
use http::{HeaderMap, HeaderValue, header::CONTENT_TYPE};
use http_body::Frame;
use prost::Message;
use tonic::{Status, body::Body, metadata::GRPC_CONTENT_TYPE};

/// The flag and the length that gRPC puts before a message.
const HEAD_BYTES: usize = 5;
/// The pieces of an answer up to this size are joined, because each would take a system call.
const JOINED_BYTES_MAX: usize = 64 << 10;
/// The HTTP/2 library buffers frames up to this size. It writes a larger one at once, so that the status
/// after it takes another system call, and wakes the client again.
const BUFFERED_FRAME_BYTES: usize = 255;
/// Up to this size, it is cheaper to send an answer in frames of [`BUFFERED_FRAME_BYTES`].
const BUFFERED_BYTES_MAX: usize = 4 << 10;

/// The answer of a call.
#[derive(Debug)]
pub(crate) struct Reply<T> {
    /// The answer, without what is in `encoded`.
    pub(crate) message: T,
    /// More fields of the answer, as protobuf bytes, with the memory that is reserved for them.
    pub(crate) encoded: Option<(Vec<Bytes>, Reservation)>,
    /// The rows that the call has returned or changed, for metrics.
    pub(crate) rows: u64,
}

impl<T: Any> From<T> for Reply<T> {
    fn from(message: T) -> Self {
        let written = (&message as &dyn Any).downcast_ref::<MutationResult>();
        // An upsert reports its rows in all three counters.
        let rows = written.map_or(0, |it| {
            it.insert_cnt
                .max(it.upsert_cnt)
                .max(it.delete_cnt)
                .max(it.changed_cnt)
        });
        Self {
            rows: rows.unsigned_abs(),
            message,
            encoded: None,
        }
    }
}

/// The answer of any call.
pub(crate) type AnyReply = Reply<Box<dyn AnyMessage>>;

/// A type-erased protobuf message.
pub(crate) trait AnyMessage: Message {
    fn append_to(&self, bytes: &mut Vec<u8>);
}

impl<T: Message> AnyMessage for T {
    fn append_to(&self, bytes: &mut Vec<u8>) {
        self.encode_raw(bytes);
    }
}

impl<T: Message + 'static> Reply<T> {
    pub(crate) fn erase(self) -> AnyReply {
        Reply {
            message: Box::new(self.message),
            encoded: self.encoded,
            rows: self.rows,
        }
    }
}

#[cfg(test)]
impl<T: Message + Default> Reply<T> {
    /// The answer as a client decodes it.
    pub(crate) fn decode(self) -> T {
        let encoded = self.encoded.map_or(Vec::new(), |(encoded, _)| encoded);
        let bytes = [vec![self.message.encode_to_vec().into()], encoded].concat();
        T::decode(&*bytes.concat()).expect("an answer is a valid message")
    }
}

/// Bytes that hold a reservation of the memory budget.
struct Accounted {
    bytes: Bytes,
    _memory: Reservation,
}

impl AsRef<[u8]> for Accounted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// An answer as it is sent.
#[derive(Debug)]
pub(crate) struct Pieces(VecDeque<Bytes>);

impl Pieces {
    /// Encodes a message that is too small to need a memory reservation.
    pub(crate) fn of(message: &dyn AnyMessage) -> Self {
        let bytes = message.encoded_len();
        Self([framed(message, bytes as u32, bytes).into()].into())
    }

    /// The size of the message after its gRPC frame header.
    pub(crate) fn message_bytes(&self) -> usize {
        self.0.iter().map(Bytes::len).sum::<usize>() - HEAD_BYTES
    }

    /// The response with these bytes, and the status OK after them.
    pub(crate) fn into_response(self) -> http::Response<Body> {
        let is_small = self.0.iter().map(Bytes::len).sum::<usize>() <= BUFFERED_BYTES_MAX;
        let mut response = http::Response::new(Body::new(ReplyBody {
            pieces: self.0,
            is_small,
            has_ended: false,
        }));
        response
            .headers_mut()
            .insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
        response
    }
}

/// Encodes the gRPC frame header for an answer of `length` bytes, followed by `message`. The buffer
/// has room for `capacity` bytes after the header.
fn framed(message: &dyn AnyMessage, length: u32, capacity: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(HEAD_BYTES + capacity);
    bytes.push(0);
    bytes.extend(length.to_be_bytes());
    message.append_to(&mut bytes);
    bytes
}

/// Encodes an answer. An answer that is too large is refused here, by its own call. The gRPC
/// library would refuse it with a status on which clients retry the call.
pub(crate) fn encode(
    budget: &Arc<MemoryBudget>,
    bytes_max: usize,
    reply: AnyReply,
) -> Result<Pieces, Failure> {
    let Reply {
        message, encoded, ..
    } = reply;
    let (mut encoded, mut memory) =
        encoded.unwrap_or_else(|| (Vec::new(), budget.charge(MemoryKind::Query, 0)));
    let own_bytes = message.encoded_len();
    let bytes = own_bytes + encoded.iter().map(Bytes::len).sum::<usize>();
    let length = u32::try_from(bytes).ok().filter(|_| bytes <= bytes_max);
    let length = length.ok_or_else(|| too_large(bytes, bytes_max))?;
    memory.resize((HEAD_BYTES + bytes) as u64);
    let is_joined = bytes <= JOINED_BYTES_MAX;
    let mut first = framed(&*message, length, if is_joined { bytes } else { own_bytes });
    if is_joined {
        for piece in encoded.drain(..) {
            first.extend_from_slice(&piece);
        }
    }
    let pieces = std::iter::once(Bytes::from(first)).chain(encoded);
    let pieces = pieces.map(|bytes| {
        Bytes::from_owner(Accounted {
            _memory: memory.split(bytes.len() as u64),
            bytes,
        })
    });
    Ok(Pieces(pieces.collect()))
}

/// The failure of an answer that has too many `bytes`.
pub(crate) fn too_large(bytes: usize, bytes_max: usize) -> Failure {
    Failure::invalid(format!(
        "the answer has {bytes} bytes, more than the {bytes_max} of proxy.answer_bytes_max: ask for fewer rows or fields at a time"
    ))
}

/// The body of an answer that is being sent.
struct ReplyBody {
    pieces: VecDeque<Bytes>,
    is_small: bool,
    has_ended: bool,
}

impl http_body::Body for ReplyBody {
    type Data = Bytes;
    type Error = tonic::Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, tonic::Status>>> {
        if let Some(mut piece) = self.pieces.pop_front() {
            if self.is_small && piece.len() > BUFFERED_FRAME_BYTES {
                self.pieces
                    .push_front(piece.split_off(BUFFERED_FRAME_BYTES));
            }
            return Poll::Ready(Some(Ok(Frame::data(piece))));
        }
        if std::mem::replace(&mut self.has_ended, true) {
            return Poll::Ready(None);
        }
        let ok = (Status::GRPC_STATUS, HeaderValue::from_static("0"));
        Poll::Ready(Some(Ok(Frame::trailers(HeaderMap::from_iter([ok])))))
    }

    fn is_end_stream(&self) -> bool {
        self.has_ended
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use holdfast_types::Code;
    use http_body::Body as _;

    use super::*;

    #[test]
    fn an_answer_that_is_too_large_is_refused_by_its_call() {
        let budget = MemoryBudget::new(1 << 20);
        let ask = |bytes_max| {
            let reply = Reply::from("twelve bytes".to_owned());
            encode(&budget, bytes_max, reply.erase()).map(drop)
        };
        assert_eq!(ask(14), Ok(()), "the text, its length and its tag");
        let refused = ask(13).unwrap_err();
        assert_eq!(refused.code, Code::InvalidArgument);
        assert!(refused.message.contains("answer_bytes_max"), "{refused}");
    }

    #[tokio::test]
    async fn an_answer_is_accounted_for_until_its_bytes_are_sent() {
        let budget = MemoryBudget::new(1 << 20);
        let reserved = budget.try_reserve(MemoryKind::Query, 5_000).unwrap();
        let reply = Reply {
            message: "a".to_owned(),
            rows: 0,
            // This repeats the message's own field. The last occurrence wins.
            encoded: Some((vec![Bytes::from_static(b"\x0a\x02"), "bc".into()], reserved)),
        };
        let response = encode(&budget, 100, reply.erase()).unwrap();
        assert_eq!(budget.used(MemoryKind::Query), 5 + 3 + 4);
        let answer = response.into_response();
        let mut body = answer.into_body();
        let mut pieces = Vec::new();
        while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
            pieces.extend(frame.unwrap().into_data());
        }
        drop(body);
        assert_eq!(pieces.concat(), b"\0\0\0\0\x07\x0a\x01a\x0a\x02bc");
        assert_eq!(budget.used(MemoryKind::Query), 12, "nothing was sent");
        assert_eq!(pieces.len(), 1);
        drop(pieces);
        assert_eq!(budget.used_total(), 0);
    }
}
