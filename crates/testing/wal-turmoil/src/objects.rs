//! The object storage that all hosts share. It is slow, sometimes unavailable, and sometimes loses
//! the answer to a request that it executed.

use std::{fmt, io, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures::stream::BoxStream;
use holdfast_log_store::{LogStore, Options};
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result, memory::InMemory,
    path::Path,
};
use parking_lot::Mutex;
use rand::{Rng, SeedableRng, rngs::StdRng};

use crate::{clock::now, node::CLUSTER};

/// Maximum duration of a call.
const DELAY_MAX_MS: u64 = 30;

/// The object storage. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct SimObjectStore(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    inner: InMemory,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    rng: StdRng,
    /// Probability that a call fails, before or after it took effect.
    lost: f64,
    unavailable_until: Duration,
}

impl SimObjectStore {
    pub(crate) fn new(seed: u64, lost: f64) -> Self {
        Self(Arc::new(Shared {
            inner: InMemory::new(),
            state: Mutex::new(State {
                rng: StdRng::seed_from_u64(seed),
                lost,
                unavailable_until: Duration::ZERO,
            }),
        }))
    }

    /// The storage as the product code sees it.
    pub(crate) fn of_logs(&self) -> LogStore {
        let options = Options {
            object_bytes: 24 << 10,
            block_bytes: 8 << 10,
            call_timeout: Duration::from_secs(1),
            ..Options::default()
        };
        LogStore::new(Arc::new(self.clone()), CLUSTER, options)
    }

    pub(crate) fn unavailable_until(&self, until: Duration) {
        self.0.state.lock().unavailable_until = until;
    }

    /// Ends all faults.
    pub(crate) fn end_faults(&self) {
        let state = &mut *self.0.state.lock();
        state.lost = 0.0;
        state.unavailable_until = Duration::ZERO;
    }

    async fn call<T>(&self, call: impl Future<Output = Result<T>>) -> Result<T> {
        let (delay, loses_requests, loses_answers) = {
            let State {
                rng,
                lost,
                unavailable_until,
            } = &mut *self.0.state.lock();
            let delay = Duration::from_millis(rng.random_range(1..DELAY_MAX_MS));
            let unavailable = now() < *unavailable_until;
            let failed = rng.random_bool(*lost);
            let heard = rng.random_bool(0.5);
            (delay, unavailable || failed && !heard, failed)
        };
        tokio::time::sleep(delay).await;
        if loses_requests {
            return Err(no_answer());
        }
        let done = call.await?;
        if loses_answers {
            Err(no_answer())
        } else {
            Ok(done)
        }
    }
}

fn no_answer() -> Error {
    Error::Generic {
        store: "simulated",
        source: Box::new(io::Error::from(io::ErrorKind::TimedOut)),
    }
}

impl fmt::Display for SimObjectStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("simulated")
    }
}

#[async_trait]
impl ObjectStore for SimObjectStore {
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        self.call(self.0.inner.put_opts(location, payload, options))
            .await
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.0.inner.put_multipart_opts(location, options).await
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.call(self.0.inner.get_opts(location, options)).await
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        self.0.inner.delete_stream(locations)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.0.inner.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.0.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.0.inner.copy_opts(from, to, options).await
    }
}
