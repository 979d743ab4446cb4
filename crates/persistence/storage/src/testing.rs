//! An object store for tests that fails on demand. It wraps another one.

use std::{
    collections::VecDeque,
    fmt, io,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, stream::BoxStream};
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
    /// A get ends after this many bytes without an error.
    Truncated(usize),
    /// The connection of a get breaks after this many bytes.
    Interrupted(usize),
}

/// An object store that fails as it is told to, and counts the calls that reach it.
#[derive(Debug)]
pub struct FaultyStore {
    inner: Arc<dyn ObjectStore>,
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
            puts: Mutex::default(),
            gets: Mutex::default(),
            deletes: Mutex::default(),
            asked: Mutex::default(),
            is_unavailable: AtomicBool::new(false),
            refused: AtomicU64::new(0),
        })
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
        let fault = self.puts.lock().pop_front().flatten();
        fail_before(fault)?;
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
        if options.head {
            return self.inner.get_opts(location, options).await;
        }
        self.asked.lock().push(options.range.clone());
        let fault = self.gets.lock().pop_front().flatten();
        fail_before(fault)?;
        let found = fail_after(fault, self.inner.get_opts(location, options).await?)?;
        let meta = found.meta.clone();
        let range = found.range.clone();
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

    async fn get_ranges(&self, location: &Path, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        self.inner.get_ranges(location, ranges).await
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let fault = self.deletes.lock().pop_front().flatten();
        match fail_before(fault) {
            Ok(()) => {
                let deleted = self.inner.delete_stream(locations);
                deleted
                    .map(move |path| path.and_then(|p| fail_after(fault, p)))
                    .boxed()
            }
            Err(e) => futures::stream::iter([Err(e)]).boxed(),
        }
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.inner.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.inner.copy_opts(from, to, options).await
    }
}

impl fmt::Display for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "faulty({})", self.inner)
    }
}
