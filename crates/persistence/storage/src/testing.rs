//! An object store for tests that fails on demand. It wraps another one.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt, io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, UNIX_EPOCH},
};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream::BoxStream};
use object_store::{
    CopyOptions, GetOptions, GetRange, GetResult, GetResultPayload, ListResult, MultipartUpload,
    ObjectMeta, ObjectStore, PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult,
    Result, path::Path,
};
use parking_lot::Mutex;

/// How a call fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The disk is full; nothing is written.
    Full,
    /// The store does not answer; nothing is written.
    Unavailable,
    /// The store does what it was asked, but the answer is lost.
    AnswerLost,
    /// The store does not support conditional puts.
    NoConditionalPut,
    /// A conditional put meets another one of the same name: nothing is written, and the store
    /// reports that the object exists.
    Contended,
    /// A get returns the object with one bit of this byte flipped (the position is taken modulo the
    /// length).
    FlippedBit(usize),
    /// A get announces and returns only this many bytes, without an error.
    Truncated(usize),
    /// The connection of a get breaks after this many bytes.
    Interrupted(usize),
}

/// A kind of call of an object store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    /// Writes an object.
    Put,
    /// Reads an object, or its size.
    Get,
    /// Deletes objects.
    Delete,
    /// Lists objects.
    List,
    /// Copies an object.
    Copy,
}

/// Chooses the faults of a [`FaultyStore`] call by call.
#[async_trait]
pub trait Rule: fmt::Debug + Send + Sync {
    /// Returns the fault of a call, if it has one. The call waits until this returns.
    async fn fault_of(&self, call: Call) -> Option<Fault>;
}

/// The clock of a store whose time a test has set.
#[derive(Debug, Default)]
struct Dates {
    now_ms: Option<u64>,
    written_ms: BTreeMap<Path, u64>,
}

impl Dates {
    /// Records the date of a new object. A copy keeps that of its `source`, as in a folder, where
    /// both names belong to one file.
    fn record(&mut self, path: &Path, source: Option<&Path>) {
        let kept = source.and_then(|source| self.written_ms.get(source).copied());
        if let Some(ms) = kept.or(self.now_ms) {
            self.written_ms.insert(path.clone(), ms);
        }
    }

    fn dated(&self, mut object: ObjectMeta) -> ObjectMeta {
        if let Some(ms) = self.written_ms.get(&object.location) {
            object.last_modified = (UNIX_EPOCH + Duration::from_millis(*ms)).into();
        }
        object
    }
}

/// An object store that fails as it is told to, and counts the calls that reach it.
#[derive(Debug)]
pub struct FaultyStore {
    inner: Arc<dyn ObjectStore>,
    rule: Mutex<Option<Arc<dyn Rule>>>,
    dates: Arc<Mutex<Dates>>,
    puts: Mutex<VecDeque<Option<Fault>>>,
    gets: Mutex<VecDeque<Option<Fault>>>,
    deletes: Mutex<VecDeque<Option<Fault>>>,
    asked: Mutex<Vec<Option<GetRange>>>,
    is_unavailable: AtomicBool,
    refused: AtomicU64,
}

impl FaultyStore {
    /// A store that works like `inner` until a fault is set.
    #[must_use]
    pub fn new(inner: Arc<dyn ObjectStore>) -> Arc<Self> {
        Arc::new(Self {
            inner,
            rule: Mutex::default(),
            dates: Arc::default(),
            puts: Mutex::default(),
            gets: Mutex::default(),
            deletes: Mutex::default(),
            asked: Mutex::default(),
            is_unavailable: AtomicBool::new(false),
            refused: AtomicU64::new(0),
        })
    }

    /// Lets `rule` delay and fail each call, except uploads in parts.
    pub fn set_rule(&self, rule: Arc<dyn Rule>) {
        *self.rule.lock() = Some(rule);
    }

    /// Sets the date of the objects that are written from now on, in Unix milliseconds.
    pub fn set_time(&self, now_ms: u64) {
        self.dates.lock().now_ms = Some(now_ms);
    }

    /// Makes all reads fail, or work again.
    pub fn set_unavailable(&self, is_unavailable: bool) {
        self.is_unavailable.store(is_unavailable, Ordering::SeqCst);
    }

    /// How often the size of an object was requested while reads failed.
    #[must_use]
    pub fn refused_heads(&self) -> u64 {
        self.refused.load(Ordering::SeqCst)
    }

    /// Sets the outcome of the next puts, in order. `None` means success, as for all later ones.
    pub fn fail_puts(&self, faults: impl IntoIterator<Item = Option<Fault>>) {
        self.puts.lock().extend(faults);
    }

    /// Sets the outcome of the next gets.
    pub fn fail_gets(&self, faults: impl IntoIterator<Item = Option<Fault>>) {
        self.gets.lock().extend(faults);
    }

    /// Sets the outcome of the next deletes.
    pub fn fail_deletes(&self, faults: impl IntoIterator<Item = Option<Fault>>) {
        self.deletes.lock().extend(faults);
    }

    /// Forgets the faults that no put has met yet.
    pub fn clear_puts(&self) {
        self.puts.lock().clear();
    }

    /// How often the bytes of an object were requested.
    #[must_use]
    pub fn get_count(&self) -> u64 {
        self.asked.lock().len() as u64
    }

    /// The ranges of the gets that had one.
    #[must_use]
    pub fn ranges(&self) -> Vec<GetRange> {
        self.asked.lock().iter().flatten().cloned().collect()
    }

    /// Asks the rule about a call. Returns the fault that is left for after the call, or the error
    /// of a call that must have no effect. A `queued` fault overrides that of the rule.
    fn begin(
        &self,
        call: Call,
        queued: Option<Fault>,
    ) -> impl Future<Output = Result<Option<Fault>>> + use<> {
        let rule = self.rule.lock().clone();
        async move {
            let fault = match rule {
                Some(rule) => queued.or(rule.fault_of(call).await),
                None => queued,
            };
            fail_before(fault).map(|()| fault)
        }
    }

    /// Applies the fault of a call that answers with a stream.
    fn stream<T: Send + 'static>(
        &self,
        call: Call,
        queued: Option<Fault>,
        open: impl FnOnce(&dyn ObjectStore) -> BoxStream<'static, Result<T>> + Send + 'static,
    ) -> BoxStream<'static, Result<T>> {
        let begun = self.begin(call, queued);
        let inner = Arc::clone(&self.inner);
        let items = async move {
            let fault = begun.await?;
            let items = open(&*inner).map(move |item| fail_after(fault, item?));
            Ok::<_, object_store::Error>(items)
        };
        futures::stream::once(items).try_flatten().boxed()
    }
}

fn failed(kind: io::ErrorKind, what: &str) -> object_store::Error {
    object_store::Error::Generic {
        store: "faulty",
        source: Box::new(io::Error::new(kind, what.to_owned())),
    }
}

/// The error of a call that must fail without doing anything.
fn fail_before(fault: Option<Fault>) -> Result<()> {
    match fault {
        Some(Fault::Full) => Err(failed(io::ErrorKind::StorageFull, "disk full")),
        Some(Fault::Unavailable) => Err(failed(io::ErrorKind::TimedOut, "no answer")),
        Some(
            Fault::AnswerLost
            | Fault::NoConditionalPut
            | Fault::Contended
            | Fault::FlippedBit(_)
            | Fault::Truncated(_)
            | Fault::Interrupted(_),
        )
        | None => Ok(()),
    }
}

/// The error of a call that was executed.
fn fail_after<T>(fault: Option<Fault>, done: T) -> Result<T> {
    if fault == Some(Fault::AnswerLost) {
        return Err(failed(io::ErrorKind::ConnectionReset, "answer lost"));
    }
    Ok(done)
}

#[async_trait]
impl ObjectStore for FaultyStore {
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        opts: PutOptions,
    ) -> Result<PutResult> {
        let queued = self.puts.lock().pop_front().flatten();
        let fault = self.begin(Call::Put, queued).await?;
        if fault == Some(Fault::NoConditionalPut) && opts.mode != PutMode::Overwrite {
            return Err(object_store::Error::NotImplemented {
                operation: "conditional put".to_owned(),
                implementer: self.to_string(),
            });
        }
        if fault == Some(Fault::Contended) {
            return Err(object_store::Error::AlreadyExists {
                path: location.to_string(),
                source: "409 ConditionalRequestConflict".into(),
            });
        }
        let done = self.inner.put_opts(location, payload, opts).await?;
        self.dates.lock().record(location, None);
        fail_after(fault, done)
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        opts: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.inner.put_multipart_opts(location, opts).await
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        if self.is_unavailable.load(Ordering::SeqCst) {
            self.refused
                .fetch_add(u64::from(options.head), Ordering::SeqCst);
            return Err(failed(io::ErrorKind::TimedOut, "no answer"));
        }
        let queued = if options.head {
            None
        } else {
            self.asked.lock().push(options.range.clone());
            self.gets.lock().pop_front().flatten()
        };
        let fault = self.begin(Call::Get, queued).await?;
        let mut found = fail_after(fault, self.inner.get_opts(location, options).await?)?;
        found.meta = self.dates.lock().dated(found.meta);
        let meta = found.meta.clone();
        let mut range = found.range.clone();
        let attributes = found.attributes.clone();
        let extensions = found.extensions.clone();
        let bytes = match fault {
            Some(Fault::FlippedBit(at)) => {
                let mut bytes = found.bytes().await?.to_vec();
                let at = at % bytes.len().max(1);
                if let Some(byte) = bytes.get_mut(at) {
                    *byte ^= 1;
                }
                Bytes::from(bytes)
            }
            Some(Fault::Truncated(at) | Fault::Interrupted(at)) => {
                let bytes = found.bytes().await?;
                bytes.slice(..at.min(bytes.len()))
            }
            _ => return Ok(found),
        };
        if let Some(Fault::Truncated(_)) = fault {
            range.end = range.start + bytes.len() as u64;
        }
        let mut chunks = Vec::from_iter((!bytes.is_empty()).then_some(Ok(bytes)));
        if let Some(Fault::Interrupted(_)) = fault {
            chunks.push(Err(failed(
                io::ErrorKind::ConnectionReset,
                "the connection broke",
            )));
        }
        let payload = futures::stream::iter(chunks).boxed();
        Ok(GetResult {
            payload: GetResultPayload::Stream(payload),
            meta,
            range,
            attributes,
            extensions,
        })
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let queued = self.deletes.lock().pop_front().flatten();
        self.stream(Call::Delete, queued, |inner| inner.delete_stream(locations))
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let prefix = prefix.cloned();
        let dates = Arc::clone(&self.dates);
        self.stream(Call::List, None, move |inner| inner.list(prefix.as_ref()))
            .map_ok(move |object| dates.lock().dated(object))
            .boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let fault = self.begin(Call::List, None).await?;
        let mut listed = self.inner.list_with_delimiter(prefix).await?;
        let dated = |object| self.dates.lock().dated(object);
        listed.objects = listed.objects.into_iter().map(dated).collect();
        fail_after(fault, listed)
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        let fault = self.begin(Call::Copy, None).await?;
        self.inner.copy_opts(from, to, options).await?;
        self.dates.lock().record(to, Some(from));
        fail_after(fault, ())
    }
}

impl fmt::Display for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "faulty({})", self.inner)
    }
}
