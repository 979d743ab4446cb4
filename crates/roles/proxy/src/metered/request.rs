//! Reads a request as far as there is memory for it: for its bytes, and for what it becomes when it is
//! decoded.

use std::{collections::VecDeque, future::poll_fn, io::Read, pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use holdfast_proto::decoded_size::MessageType;
use holdfast_runtime::{MemoryBudget, MemoryKind, Reservation};
use holdfast_types::{Code, Coded, Failure};
use http::request::Parts;
use http_body::{Body as _, Frame};
use tonic::{Status, body::Body};

use super::UnknownFields;
use super::packing::Packing;
use crate::refusal;

/// The number of copies of a message in memory at once: received and decoded, then decoded and
/// converted to rows.
const COPIES: u64 = 2;
/// Bytes that may follow the largest message: its frame, and the end of the stream.
const FRAMING_BYTES: usize = 1 << 10;
/// Bytes before a message: whether it is compressed, and its length.
const HEAD_BYTES: usize = 5;
/// How much of a compressed message is decompressed at a time.
const UNPACKED_AT_ONCE: usize = 256 << 10;

/// Why a request was not read.
#[derive(Debug)]
pub(super) enum ReadError {
    /// The request got no memory in time, or has an unknown field.
    Refused(Failure),
    /// The request is malformed, so it fails with a gRPC status.
    Malformed(Status),
}

/// Reads requests as memory allows.
#[derive(Clone, Debug)]
pub(crate) struct RequestReader {
    pub(super) budget: Arc<MemoryBudget>,
    /// How long a request waits for memory before it is refused.
    pub(super) memory_wait_max: Duration,
    pub(super) message_bytes_max: usize,
    pub(super) unknown_fields: UnknownFields,
}

impl RequestReader {
    /// Reads a request, and reserves the memory that it needs until its call is done.
    pub(super) async fn read(
        &self,
        kind: MemoryKind,
        head: &Parts,
        body: Body,
    ) -> Result<(BufferedBody, Reservation), ReadError> {
        let (mut body, mut memory) = self.receive(kind, body).await?;
        let Some((is_packed, announced)) = body.head() else {
            // `into_message` will reject this body.
            return Ok((body, memory));
        };
        let len = body.message_bytes();
        if len > announced {
            let why = "the request has more than one message, or bytes after it";
            return Err(ReadError::Malformed(Status::invalid_argument(why)));
        }
        if is_packed && len == announced {
            let Some(packing) = Packing::of(&head.headers) else {
                return Ok((body, memory));
            };
            let packed = body.message().collect::<Vec<_>>().concat();
            (body, memory) = Box::pin(self.unpack(kind, packing, &packed)).await?;
        }
        self.reserve_decoded(kind, head.uri.path(), &body, &mut memory)
            .await?;
        Ok((body, memory))
    }

    /// Reads the body of a request. If it continues past a message of the maximum size, only its
    /// beginning is read.
    async fn receive(
        &self,
        kind: MemoryKind,
        mut body: Body,
    ) -> Result<(BufferedBody, Reservation), ReadError> {
        let mut received = BufferedBody(VecDeque::new());
        let mut memory = self.budget.charge(kind, 0);
        let mut bytes = 0;
        let mut is_checked = false;
        while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
            let data = frame.as_ref().ok().and_then(Frame::data_ref);
            let len = data.map_or(0, Bytes::len);
            if len > 0 {
                memory.merge(self.reserve(kind, COPIES * len as u64).await?);
            }
            let last = frame.is_err();
            received.0.push_back(frame);
            bytes += len;
            if !is_checked && let Some((_, announced)) = received.head() {
                self.check_size(announced)?;
                is_checked = true;
            }
            if last || bytes > self.message_bytes_max + FRAMING_BYTES {
                break;
            }
        }
        Ok((received, memory))
    }

    fn check_size(&self, bytes: usize) -> Result<(), ReadError> {
        if bytes > self.message_bytes_max {
            Err(ReadError::Malformed(refusal::too_large(
                bytes as u64,
                self.message_bytes_max,
            )))
        } else {
            Ok(())
        }
    }

    /// Decompresses a compressed message, piece by piece, and each piece only when there is memory
    /// for it.
    async fn unpack(
        &self,
        kind: MemoryKind,
        packing: Packing,
        packed: &[u8],
    ) -> Result<(BufferedBody, Reservation), ReadError> {
        let malformed = |error| {
            let why = format!("the message can't be unpacked as {packing:?}: {error}");
            ReadError::Malformed(Status::invalid_argument(why))
        };
        let mut reader = packing.reader(packed).map_err(malformed)?;
        let mut memory = self.budget.charge(kind, 0);
        let mut message = Vec::new();
        loop {
            let piece = COPIES * UNPACKED_AT_ONCE as u64;
            memory.merge(self.reserve(kind, piece).await?);
            let mut piece = reader.by_ref().take(UNPACKED_AT_ONCE as u64);
            let len = piece.read_to_end(&mut message).map_err(malformed)?;
            self.check_size(message.len())?;
            if len < UNPACKED_AT_ONCE {
                memory.resize(COPIES * message.len() as u64);
                return Ok((BufferedBody::of(message), memory));
            }
            tokio::task::yield_now().await;
        }
    }

    /// Reserves what a message needs beyond its bytes once it is decoded, and while its settings are
    /// parsed. An empty element of a list has two bytes, and up to hundreds in memory.
    async fn reserve_decoded(
        &self,
        kind: MemoryKind,
        call: &str,
        body: &BufferedBody,
        memory: &mut Reservation,
    ) -> Result<(), ReadError> {
        let Some(request) = MessageType::of_request(call) else {
            return Ok(());
        };
        let limit = self.budget.limit(kind);
        let (decoded, unknown) = request.served_bytes(body.message(), limit);
        if let Some(field) = unknown {
            self.unknown_fields
                .admit(field)
                .map_err(ReadError::Refused)?;
        }
        let more = decoded.saturating_sub(memory.bytes() / COPIES);
        if memory.bytes().saturating_add(more) > limit {
            return Err(ReadError::Refused(Failure::new(
                Code::QuotaExceeded,
                format!(
                    "quota exceeded[reason=memory]: decoded, the request takes more memory than the {limit} bytes that it can have at most: send fewer or smaller lists at a time, or shorter parameters, or raise memory_budget, which is {} bytes",
                    self.budget.total()
                ),
            )));
        }
        if more > 0 {
            memory.merge(self.reserve(kind, more).await?);
        }
        Ok(())
    }

    async fn reserve(&self, kind: MemoryKind, bytes: u64) -> Result<Reservation, ReadError> {
        let reserved = self.budget.reserve(kind, bytes, self.memory_wait_max).await;
        reserved.map_err(|over| {
            ReadError::Refused(over.to_failure().within(
                "quota exceeded[reason=memory]: nothing of the request was done; send it again later, send less at a time, or raise memory_budget",
            ))
        })
    }
}

/// A body that was read.
pub(super) struct BufferedBody(VecDeque<Result<Frame<Bytes>, Status>>);

impl BufferedBody {
    /// A message that is not compressed.
    fn of(message: Vec<u8>) -> Self {
        let len = u32::try_from(message.len()).expect("messages have a maximum size");
        let [a, b, c, d] = len.to_be_bytes();
        let head = Bytes::copy_from_slice(&[0, a, b, c, d]);
        let pieces = [head, message.into()];
        Self(pieces.map(|piece| Ok(Frame::data(piece))).into())
    }

    /// Returns the message as contiguous bytes, copying only if it arrived in several pieces.
    pub(super) fn into_message(self) -> Result<Bytes, Status> {
        if let Some(Err(status)) = self.0.back() {
            return Err(status.clone());
        }
        let len = self.message_bytes();
        if self.head() != Some((false, len)) {
            let why = "the request has no whole message, or a compressed one without grpc-encoding";
            return Err(Status::invalid_argument(why));
        }
        let mut whole = Vec::new();
        for piece in self.0.into_iter().flatten().flat_map(Frame::into_data) {
            // Nothing but the head, or a part of it, has come before.
            if whole.len() <= HEAD_BYTES && whole.len() + piece.len() == HEAD_BYTES + len {
                return Ok(piece.slice(piece.len() - len..));
            }
            if whole.len() + piece.len() > HEAD_BYTES {
                whole.reserve_exact(HEAD_BYTES + len - whole.len());
            }
            whole.extend_from_slice(&piece);
        }
        Ok(Bytes::from(whole).slice(HEAD_BYTES..))
    }

    fn pieces(&self) -> impl Iterator<Item = &[u8]> + Clone {
        let data = self.0.iter().flatten().filter_map(Frame::data_ref);
        data.map(|piece| &**piece)
    }

    /// Whether the first message is compressed, and its length.
    fn head(&self) -> Option<(bool, usize)> {
        let mut head = self.pieces().flatten().copied();
        let is_packed = head.next()? != 0;
        let mut len = [0; HEAD_BYTES - 1];
        for byte in &mut len {
            *byte = head.next()?;
        }
        Some((is_packed, u32::from_be_bytes(len) as usize))
    }

    /// The size of the message after its gRPC frame header.
    pub(super) fn message_bytes(&self) -> usize {
        self.message().map(<[u8]>::len).sum()
    }

    /// The pieces of the message after its gRPC frame header.
    fn message(&self) -> impl Iterator<Item = &[u8]> + Clone {
        let mut head = HEAD_BYTES;
        self.pieces().map(move |piece| {
            let skipped = head.min(piece.len());
            head -= skipped;
            &piece[skipped..]
        })
    }
}

#[cfg(test)]
mod tests;
