//! A bucket with a clock of its own, and clients of it that stall or die at a chosen call.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream, stream::BoxStream};
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result, memory::InMemory,
    path::Path,
};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The objects, with the time at which each was written.
#[derive(Debug, Default)]
pub(crate) struct Bucket {
    objects: InMemory,
    written_ms: Mutex<BTreeMap<Path, i64>>,
    /// The time by the clock of the bucket.
    pub(crate) now_ms: AtomicI64,
}

/// What happens to a process at one of its calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// The process dies before the call has an effect.
    DiesBefore,
    /// The call takes effect, but the process dies before it gets the answer.
    DiesAfter,
    /// The call is under way until somebody lets it go on.
    Stalls,
}

/// The bucket as one process reaches it.
#[derive(Clone, Debug)]
pub(crate) struct Client(Arc<State>);

#[derive(Debug)]
struct State {
    bucket: Arc<Bucket>,
    calls: AtomicUsize,
    fate: Mutex<Option<(usize, Fate)>>,
    is_dead: AtomicBool,
    stalls: Notify,
    goes_on: Notify,
}

impl Client {
    pub(crate) fn new(bucket: &Arc<Bucket>) -> Self {
        Self(Arc::new(State {
            bucket: Arc::clone(bucket),
            calls: AtomicUsize::new(0),
            fate: Mutex::default(),
            is_dead: AtomicBool::new(false),
            stalls: Notify::new(),
            goes_on: Notify::new(),
        }))
    }

    /// Schedules `fate` for the call that follows the next `calls` calls.
    pub(crate) fn set_fate(&self, calls: usize, fate: Fate) {
        *self.0.fate.lock() = Some((self.0.calls.load(SeqCst) + calls, fate));
    }

    /// Cancels the scheduled fault.
    pub(crate) fn spare(&self) {
        *self.0.fate.lock() = None;
    }

    pub(crate) fn is_dead(&self) -> bool {
        self.0.is_dead.load(SeqCst)
    }

    /// Waits until a call stalls.
    pub(crate) async fn stalled(&self) {
        self.0.stalls.notified().await;
    }

    /// Resumes the stalled call.
    pub(crate) fn go_on(&self) {
        self.0.goes_on.notify_one();
    }

    /// Carries a call out, unless the process dies.
    async fn call<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let State {
            calls,
            fate,
            is_dead,
            stalls,
            goes_on,
            ..
        } = &*self.0;
        let number = calls.fetch_add(1, SeqCst);
        let fate = fate.lock().and_then(|(at, f)| (at == number).then_some(f));
        if fate == Some(Fate::DiesBefore) {
            is_dead.store(true, SeqCst);
        }
        if is_dead.load(SeqCst) {
            return Err(dead());
        }
        if fate == Some(Fate::Stalls) {
            stalls.notify_one();
            goes_on.notified().await;
        }
        let done = work.await;
        if fate == Some(Fate::DiesAfter) {
            is_dead.store(true, SeqCst);
            return Err(dead());
        }
        done
    }
}

fn dead() -> Error {
    Error::Generic {
        store: "simulated",
        source: "the process is dead".into(),
    }
}

impl Bucket {
    /// Number of objects below a folder.
    pub(crate) async fn count(&self, folder: &str) -> usize {
        self.objects.list(Some(&Path::from(folder))).count().await
    }

    fn wrote(&self, path: &Path, at_ms: i64) {
        self.written_ms.lock().insert(path.clone(), at_ms);
    }

    fn written_ms(&self, path: &Path) -> i64 {
        self.written_ms.lock().get(path).copied().unwrap_or(0)
    }

    /// Replaces the real time by that of the simulation.
    fn dated(&self, mut found: ObjectMeta) -> ObjectMeta {
        let real = found.last_modified.timestamp_millis();
        let millis = |ms: i64| Duration::from_millis(ms.unsigned_abs());
        found.last_modified -= millis(real);
        found.last_modified += millis(self.written_ms(&found.location));
        found
    }
}

#[async_trait]
impl ObjectStore for Client {
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        opts: PutOptions,
    ) -> Result<PutResult> {
        let bucket = &self.0.bucket;
        self.call(async {
            let put = bucket.objects.put_opts(location, payload, opts).await?;
            bucket.wrote(location, bucket.now_ms.load(SeqCst));
            Ok(put)
        })
        .await
    }

    async fn put_multipart_opts(
        &self,
        _: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        Err(Error::NotImplemented {
            operation: "upload in parts".to_owned(),
            implementer: self.to_string(),
        })
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        let bucket = &self.0.bucket;
        let mut found = self
            .call(bucket.objects.get_opts(location, options))
            .await?;
        found.meta = bucket.dated(found.meta);
        Ok(found)
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let client = self.clone();
        let begun = async move {
            let bucket = Arc::clone(&client.0.bucket);
            let deleted = async { Ok(bucket.objects.delete_stream(locations)) };
            client.call(deleted).await
        };
        stream::once(begun).try_flatten().boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let client = self.clone();
        let prefix = prefix.cloned();
        let begun = async move {
            let bucket = Arc::clone(&client.0.bucket);
            let listed = async { Ok(bucket.objects.list(prefix.as_ref())) };
            let listed = client.call(listed).await?;
            Ok::<_, Error>(listed.map_ok(move |found| bucket.dated(found)))
        };
        stream::once(begun).try_flatten().boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.call(self.0.bucket.objects.list_with_delimiter(prefix))
            .await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        let bucket = &self.0.bucket;
        self.call(async {
            bucket.objects.copy_opts(from, to, options).await?;
            // As in a folder, where both names belong to one file.
            bucket.wrote(to, bucket.written_ms(from));
            Ok(())
        })
        .await
    }
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("simulated bucket")
    }
}
