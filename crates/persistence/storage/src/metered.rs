//! A view of a store that counts its requests, as a bucket would bill them, and can't write.

use std::{fmt, sync::Arc};

use async_trait::async_trait;
use futures::{StreamExt, stream::BoxStream};
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result, path::Path,
};
use parking_lot::Mutex;

use crate::Store;

/// The number of names in one answer to a listing.
const PAGE_NAMES: usize = 1_000;

/// The requests that were sent to a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Requests {
    /// The number of pages that were listed.
    pub lists: u64,
    /// The number of requests for an object, or for its size.
    pub reads: u64,
}

/// Counts the requests of its views. Clones share the count.
#[derive(Clone, Debug, Default)]
pub struct Meter(Arc<Mutex<Requests>>);

impl Meter {
    /// Returns a view of the objects of `store`.
    #[must_use]
    pub fn view(&self, store: Arc<Store>) -> Arc<dyn ObjectStore> {
        Arc::new(View {
            store,
            meter: self.clone(),
        })
    }

    /// Counts requests.
    pub fn add(&self, Requests { lists, reads }: Requests) {
        let mut all = self.0.lock();
        all.lists += lists;
        all.reads += reads;
    }

    /// The requests so far.
    #[must_use]
    pub fn requests(&self) -> Requests {
        *self.0.lock()
    }

    fn add_pages(&self, pages: usize) {
        let lists = pages as u64;
        self.add(Requests { lists, reads: 0 });
    }
}

struct View {
    store: Arc<Store>,
    meter: Meter,
}

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.store.objects())
    }
}

fn refused() -> Error {
    Error::NotSupported {
        source: "the store was opened only for reading".into(),
    }
}

#[async_trait]
impl ObjectStore for View {
    async fn put_opts(&self, _: &Path, _: PutPayload, _: PutOptions) -> Result<PutResult> {
        Err(refused())
    }

    async fn put_multipart_opts(
        &self,
        _: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        Err(refused())
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.meter.add(Requests { lists: 0, reads: 1 });
        self.store.objects().get_opts(location, options).await
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        locations.map(|_| Err(refused())).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.meter.add_pages(1);
        let meter = self.meter.clone();
        let listed = self.store.objects().list(prefix).enumerate();
        let counted = listed.map(move |(before, object)| {
            if before > 0 && before.is_multiple_of(PAGE_NAMES) {
                meter.add_pages(1);
            }
            object
        });
        counted.boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.meter.add_pages(1);
        let listed = self.store.objects().list_with_delimiter(prefix).await?;
        let names = listed.objects.len() + listed.common_prefixes.len();
        self.meter.add_pages(names.saturating_sub(1) / PAGE_NAMES);
        Ok(listed)
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        Err(refused())
    }
}
