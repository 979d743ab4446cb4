//! The codec of gRPC messages.

use std::{iter, marker::PhantomData};

use bytes::{Buf, Bytes};
use holdfast_types::limits::MAX_NODE_MESSAGE_BYTES;
use prost::Message;
use tonic::{
    Status,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
};
use tonic_prost::ProstDecoder;

use crate::decoded_size::Measured;

/// Maximum memory of a decoded message between processes.
const DECODED_BYTES_MAX: u64 = 4 * MAX_NODE_MESSAGE_BYTES as u64;

/// Decodes a message, as [`SizedCodec`] does.
///
/// # Errors
/// Fails if the bytes are not a valid encoding of `M`.
pub fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    M::decode(bytes).map_err(|error| Status::internal(error.to_string()))
}

/// Decodes a message, as [`BoundedCodec`] does.
///
/// # Errors
/// Fails if the bytes are not a valid encoding of `M`, or the decoded message would take too much
/// memory.
pub fn decode_bounded<M: Message + Measured + Default>(bytes: Bytes) -> Result<M, Status> {
    check_size::<M>(&bytes)?;
    decode(bytes)
}

fn check_size<M: Measured>(encoded: &[u8]) -> Result<(), Status> {
    let bytes = M::TYPE.decoded_bytes(iter::once(encoded), DECODED_BYTES_MAX);
    if bytes > DECODED_BYTES_MAX {
        return Err(Status::out_of_range(format!(
            "decoded, the message takes more than the {DECODED_BYTES_MAX} bytes of memory that one between processes can have: send fewer elements at a time"
        )));
    }
    Ok(())
}

/// Like [`tonic_prost::ProstCodec`], but reserves memory for a message before it is encoded.
/// Otherwise the buffer grows by doubling and copies its contents each time, which took a tenth of
/// the CPU time of a log written at full speed.
#[derive(Debug)]
pub struct SizedCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for SizedCodec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T, U> Codec for SizedCodec<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = SizedEncoder<T>;
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        SizedEncoder(PhantomData)
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::default()
    }
}

/// Like [`SizedCodec`], but also limits the decoded size, for calls whose messages are not measured
/// elsewhere. An empty list element takes two bytes on the wire and up to hundreds in memory, so
/// the wire size does not bound the memory.
#[derive(Debug)]
pub struct BoundedCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for BoundedCodec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T, U> Codec for BoundedCodec<T, U>
where
    T: Message + Send + 'static,
    U: Message + Measured + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = SizedEncoder<T>;
    type Decoder = BoundedDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        SizedEncoder(PhantomData)
    }

    fn decoder(&mut self) -> Self::Decoder {
        BoundedDecoder(ProstDecoder::default())
    }
}

/// The decoder of [`BoundedCodec`].
#[derive(Debug)]
pub struct BoundedDecoder<U>(ProstDecoder<U>);

impl<U: Message + Measured + Default> Decoder for BoundedDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buf: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        check_size::<U>(buf.chunk())?;
        self.0.decode(buf)
    }
}

/// The encoder of [`SizedCodec`].
#[derive(Debug)]
pub struct SizedEncoder<T>(PhantomData<T>);

impl<T: Message> Encoder for SizedEncoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, item: T, buf: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buf.reserve(item.encoded_len());
        item.encode(buf)
            .map_err(|error| Status::internal(format!("cannot encode a message: {error}")))
    }
}
