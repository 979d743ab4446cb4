//! Downloads that are resumed after an interruption.
//!
//! The client library resumes them too, but only for a limited time after the first request. On an
//! unstable link, an object that takes longer than that would restart from its first byte forever.

use std::ops::Range;

use bytes::Bytes;
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use object_store::{
    Error, GetOptions, GetRange, GetResult, GetResultPayload, ObjectStore, Result, path::Path,
};

use crate::bucket::BACKOFF;

/// A running download of an object.
struct Download<S> {
    bucket: S,
    location: Path,
    options: GetOptions,
    /// Maximum consecutive interruptions without progress.
    failures_max: usize,
    /// Identifies the object's content. The download is resumed only if it is the same.
    e_tag: Option<String>,
    size: u64,
    /// The bytes still missing.
    missing: Range<u64>,
    chunks: BoxStream<'static, Result<Bytes>>,
    /// Interruptions since the last byte.
    failures: usize,
}

/// Wraps the result of a get, so that its download resumes after an interruption. It fails only
/// after `failures_max` consecutive interruptions without progress.
pub(crate) fn resumable<S: ObjectStore + Clone>(
    bucket: S,
    location: &Path,
    options: GetOptions,
    failures_max: usize,
    found: GetResult,
) -> GetResult {
    let GetResult {
        payload: GetResultPayload::Stream(chunks),
        ..
    } = found
    else {
        return found;
    };
    let download = Download {
        bucket,
        location: location.clone(),
        options,
        failures_max,
        e_tag: found.meta.e_tag.clone(),
        size: found.meta.size,
        missing: found.range.clone(),
        chunks,
        failures: 0,
    };
    let chunks = stream::try_unfold(download, |mut download| async move {
        let next = download.next().await?;
        Ok(next.map(|chunk| (chunk, download)))
    });
    GetResult {
        payload: GetResultPayload::Stream(chunks.boxed()),
        ..found
    }
}

impl<S: ObjectStore + Clone> Download<S> {
    async fn next(&mut self) -> Result<Option<Bytes>> {
        loop {
            let broken = match self.chunks.next().await {
                Some(Ok(chunk)) if chunk.is_empty() => continue,
                Some(Ok(chunk)) => {
                    self.missing.start += chunk.len() as u64;
                    self.failures = 0;
                    return Ok(Some(chunk));
                }
                Some(Err(error)) => error,
                // The reader checks the number of bytes.
                None => return Ok(None),
            };
            if self.missing.is_empty() {
                return Ok(None);
            }
            self.resume(broken).await?;
        }
    }

    /// Requests the missing bytes.
    async fn resume(&mut self, mut broken: Error) -> Result<()> {
        while self.failures < self.failures_max {
            let doublings = u32::try_from(self.failures).unwrap_or(u32::MAX);
            self.failures += 1;
            tracing::info!(object = %self.location, at = self.missing.start, of = self.size, error = %broken, "a download was interrupted and is resumed");
            let pause = BACKOFF.pause_after(doublings);
            tokio::time::sleep(pause).await;
            let options = GetOptions {
                range: Some(GetRange::Bounded(self.missing.clone())),
                ..self.options.clone()
            };
            match self.bucket.get_opts(&self.location, options).await {
                Ok(found) if (&found.meta.e_tag, found.meta.size) == (&self.e_tag, self.size) => {
                    self.chunks = found.into_stream();
                    return Ok(());
                }
                Ok(_) => return Err(broken),
                Err(error @ Error::Generic { .. }) => broken = error,
                // The object does not exist any more, or can't be read any more.
                Err(error) => return Err(error),
            }
        }
        Err(broken)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use holdfast_storage::testing::{Fault, FaultyStore};
    use object_store::{ObjectStoreExt, memory::InMemory};

    use super::*;

    /// Downloads 100 bytes over a link that breaks after so many tens of bytes, last number
    /// first. Returns the bytes or the error, and the positions at which the download was resumed.
    async fn download(breaks: &[usize]) -> (std::result::Result<Bytes, String>, Vec<u64>) {
        let bucket = FaultyStore::new(Arc::new(InMemory::new()));
        bucket.fail_gets(
            breaks
                .iter()
                .rev()
                .map(|tens| Some(Fault::Interrupted(10 * tens))),
        );
        let place = Path::from("a");
        let bytes: Vec<u8> = (0..100).collect();
        bucket.put(&place, bytes.into()).await.unwrap();
        let found = bucket.get(&place).await.unwrap();
        let found = resumable(bucket.clone(), &place, GetOptions::default(), 3, found);
        let received = found.bytes().await.map_err(|e| e.to_string());
        let resumed_at = bucket.ranges().into_iter().map(|range| match range {
            GetRange::Bounded(range) => range.start,
            other => panic!("{other}"),
        });
        (received, resumed_at.collect())
    }

    #[tokio::test(start_paused = true)]
    async fn an_interrupted_download_is_resumed_as_long_as_bytes_arrive() {
        let whole: Bytes = (0..100).collect::<Vec<u8>>().into();
        assert_eq!(download(&[]).await, (Ok(whole.clone()), vec![]));
        // More interruptions than the limit of consecutive ones, but with progress between them.
        let (received, resumed_at) = download(&[1, 0, 0, 2, 1, 1, 3]).await;
        assert_eq!(
            (received, resumed_at),
            (Ok(whole), vec![30, 40, 50, 70, 70, 70, 80])
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_download_fails_when_no_more_bytes_arrive() {
        let (received, resumed_at) = download(&[0, 0, 0, 0, 2]).await;
        let message = received.unwrap_err();
        assert!(message.contains("the connection broke"), "{message}");
        assert_eq!(resumed_at, [20, 20, 20]);
    }
}
