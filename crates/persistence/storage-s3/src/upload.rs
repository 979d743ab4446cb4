//! Uploads large objects in parts, so that no request takes long, and an interruption costs only
//! one part.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::{
    Error, ObjectStore, ObjectStoreExt, PutMode, PutMultipartOptions, PutOptions, PutPayload,
    PutResult, Result, path::Path,
};

use crate::fault::is_unsupported;

/// Size of a part. S3 and Google allow at least 5 MiB and at most 10,000 parts, Azure 50,000.
pub(crate) const PART_BYTES: usize = 8 << 20;
/// Maximum size of an object that is sent whole.
pub(crate) const WHOLE_BYTES_MAX: usize = 2 * PART_BYTES;
/// Parts that are sent concurrently.
const PARTS_AT_ONCE: usize = 4;

/// Writes an object, in parts if it is large.
///
/// Multipart uploads can't be conditional. If the object must be new, its name is checked first.
/// That is not atomic, but names are never used twice, so it only guards against bugs.
pub(crate) async fn put(
    bucket: &dyn ObjectStore,
    location: &Path,
    payload: PutPayload,
    options: PutOptions,
) -> Result<PutResult> {
    if payload.content_length() <= WHOLE_BYTES_MAX || matches!(options.mode, PutMode::Update(_)) {
        return bucket.put_opts(location, payload, options).await;
    }
    if options.mode == PutMode::Create {
        match bucket.head(location).await {
            Err(Error::NotFound { .. }) => {}
            Ok(_) => {
                return Err(Error::AlreadyExists {
                    path: location.to_string(),
                    source: "an object of this name exists".into(),
                });
            }
            Err(error) => return Err(error),
        }
    }
    let in_parts = PutMultipartOptions {
        tags: options.tags.clone(),
        attributes: options.attributes.clone(),
        extensions: options.extensions.clone(),
    };
    let mut upload = match bucket.put_multipart_opts(location, in_parts).await {
        Ok(upload) => upload,
        Err(error) if is_unsupported(&error) => {
            tracing::warn!(object = %location, error = %error, "the bucket does not support uploads in parts; sending the object whole");
            return bucket.put_opts(location, payload, options).await;
        }
        Err(error) => return Err(error),
    };
    let sending: Vec<_> = parts(&payload)
        .into_iter()
        .map(|part| upload.put_part(part))
        .collect();
    let sent = stream::iter(sending).buffer_unordered(PARTS_AT_ONCE);
    let done = match sent.try_collect::<()>().await {
        Ok(()) => upload.complete().await,
        Err(error) => Err(error),
    };
    if done.is_err()
        && let Err(error) = upload.abort().await
    {
        tracing::debug!(object = %location, error = %error, "a failed upload can't be aborted; its parts stay until the bucket deletes them");
    }
    done
}

/// Splits the payload into parts without copying it.
fn parts(payload: &PutPayload) -> Vec<PutPayload> {
    let mut parts = Vec::new();
    let mut part: Vec<Bytes> = Vec::new();
    let mut free = PART_BYTES;
    for chunk in payload {
        let mut chunk = chunk.clone();
        while !chunk.is_empty() {
            let taken = chunk.split_to(chunk.len().min(free));
            free -= taken.len();
            part.push(taken);
            if free == 0 {
                parts.push(part.drain(..).collect());
                free = PART_BYTES;
            }
        }
    }
    if !part.is_empty() {
        parts.push(part.into_iter().collect());
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_the_payload_in_order() {
        let chunk = |len: usize, seed: usize| -> Bytes {
            (0..len).map(|i| ((i * 31 + seed) % 251) as u8).collect()
        };
        let chunks = [
            chunk(3, 1),
            chunk(2 * PART_BYTES, 2),
            chunk(PART_BYTES - 1, 3),
        ];
        let payload: PutPayload = chunks.into_iter().collect();
        let parts = parts(&payload);
        let lengths: Vec<usize> = parts.iter().map(PutPayload::content_length).collect();
        assert_eq!(lengths, [PART_BYTES, PART_BYTES, PART_BYTES, 2]);
        let together: PutPayload = parts.iter().flatten().cloned().collect();
        assert!(Bytes::from(together) == Bytes::from(payload));
    }
}
