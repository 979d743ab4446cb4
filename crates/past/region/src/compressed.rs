//! Compresses the replies that carry records and objects between sites.
//!
//! A caller says that it accepts compressed replies, so sites of different releases understand each
//! other. gRPC's own compression would run on the async threads, at a slower level, and even for
//! ciphertext.

use bytes::Bytes;
use holdfast_proto::admin as pb;
use holdfast_storage::{Store, compression};
use holdfast_types::{Code, Coded, Failure};
use prost::Message;
use tokio::task::spawn_blocking;

/// A smaller reply fits into a few packets anyway.
const REPLY_BYTES_MIN: usize = 4 << 10;
/// A standby site whose memory is full of rows may be unable to reserve more than this for a reply.
const REPLY_BYTES_MAX: usize = 32 << 20;

/// A reply that may consist of its own compressed encoding.
pub(crate) trait Reply: Message + Default + 'static {
    /// The field for the compressed encoding.
    fn compressed(&mut self) -> &mut Bytes;
}

impl Reply for pb::FollowMessage {
    fn compressed(&mut self) -> &mut Bytes {
        &mut self.compressed
    }
}

impl Reply for pb::ObjectPart {
    fn compressed(&mut self) -> &mut Bytes {
        &mut self.compressed
    }
}

impl Reply for pb::ReplicatedRecords {
    fn compressed(&mut self) -> &mut Bytes {
        &mut self.compressed
    }
}

/// Compresses a reply, if that `is_allowed` and gains.
pub(crate) async fn compress<R: Reply>(reply: R, is_allowed: bool) -> Result<R, Failure> {
    let bytes = reply.encoded_len();
    if !is_allowed || !(REPLY_BYTES_MIN..=REPLY_BYTES_MAX).contains(&bytes) {
        return Ok(reply);
    }
    compute(move || {
        let Some(compressed) = compression::compress(&reply.encode_to_vec()) else {
            return reply;
        };
        let mut smaller = R::default();
        *smaller.compressed() = compressed.into();
        smaller
    })
    .await
}

/// Returns a reply as it was before [`compress`], within the memory budget of `store`.
pub(crate) async fn decompress<R: Reply>(mut reply: R, store: &Store) -> Result<R, Failure> {
    let compressed = std::mem::take(reply.compressed());
    if compressed.is_empty() {
        return Ok(reply);
    }
    // Asking again may help, as after any broken transfer.
    let damaged = |problem: String| {
        let problem = format!("a compressed reply of another site is damaged: {problem}");
        Failure::new(Code::Unavailable, problem)
    };
    let bytes = compression::plain_bytes(&compressed).map_err(damaged)?;
    let memory = store.reserve_memory(bytes).await.map_err(|over| {
        let problem = format!("a reply of another site can't be decompressed: {over}");
        Failure::new(over.code(), problem)
    })?;
    let decoding = compute(move || {
        let _memory = memory;
        let plain = Bytes::from(compression::decompress(&compressed)?);
        let mut reply = R::decode(plain).map_err(|error| error.to_string())?;
        if !reply.compressed().is_empty() {
            return Err("it is compressed twice".to_owned());
        }
        Ok(reply)
    });
    decoding.await?.map_err(damaged)
}

async fn compute<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    spawn_blocking(work).await.map_err(|error| {
        let problem = format!("a reply between sites could not be converted: {error}");
        Failure::new(Code::Unavailable, problem)
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use object_store::memory::InMemory;

    use super::*;

    fn part(bytes: usize) -> pb::ObjectPart {
        pb::ObjectPart {
            bytes: vec![7; bytes].into(),
            ..Default::default()
        }
    }

    fn store() -> Store {
        Store::without_cache(Arc::new(InMemory::new()))
    }

    #[tokio::test]
    async fn only_large_replies_are_compressed_and_only_if_allowed() {
        for (bytes, is_allowed, shrinks) in [
            (100_000, true, true),
            (100_000, false, false),
            (1_000, true, false),
        ] {
            let sent = compress(part(bytes), is_allowed).await.unwrap();
            assert_eq!(sent.encoded_len() < bytes, shrinks);
            assert_eq!(decompress(sent, &store()).await.unwrap(), part(bytes));
        }
    }

    #[tokio::test]
    async fn a_damaged_reply_is_refused() {
        let whole = compress(part(100_000), true).await.unwrap().compressed;
        let nested = pb::ObjectPart {
            compressed: whole.clone(),
            ..part(100_000)
        };
        let cases = [
            (whole.slice(..whole.len() - 1), "ends within a frame"),
            (Bytes::from_static(&[0xff; 8]), "more than the maximum"),
            (compress(nested, true).await.unwrap().compressed, "twice"),
        ];
        for (compressed, expected) in cases {
            let reply = pb::ObjectPart {
                compressed,
                ..Default::default()
            };
            let failure = decompress(reply, &store()).await.unwrap_err();
            assert!(failure.message.contains(expected), "{failure}");
        }
    }
}
