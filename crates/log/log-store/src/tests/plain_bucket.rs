//! A bucket that refuses conditional puts still takes the log.

use std::fmt;

use futures::stream::BoxStream;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, PutMode,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};

use super::*;

#[derive(Debug, Default)]
struct PlainBucket(InMemory);

impl fmt::Display for PlainBucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("plain")
    }
}

#[async_trait::async_trait]
impl ObjectStore for PlainBucket {
    async fn put_opts(&self, at: &Path, bytes: PutPayload, opts: PutOptions) -> Result<PutResult> {
        if opts.mode != PutMode::Overwrite {
            return Err(Error::NotImplemented {
                operation: "a conditional put".to_owned(),
                implementer: self.to_string(),
            });
        }
        self.0.put_opts(at, bytes, opts).await
    }

    async fn put_multipart_opts(
        &self,
        at: &Path,
        opts: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.0.put_multipart_opts(at, opts).await
    }

    async fn get_opts(&self, at: &Path, options: GetOptions) -> Result<GetResult> {
        self.0.get_opts(at, options).await
    }

    fn delete_stream(
        &self,
        all: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        self.0.delete_stream(all)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.0.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.0.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.0.copy_opts(from, to, options).await
    }
}

#[tokio::test]
async fn segments_are_stored_and_never_replaced() {
    let objects: Arc<dyn ObjectStore> = Arc::new(PlainBucket::default());
    let store = LogStore::new(Arc::clone(&objects), CLUSTER, options());
    let first = upload(&store, 1).await;
    let larger = Options {
        object_bytes: 5000,
        ..options()
    };
    let other = LogStore::new(objects, CLUSTER, larger);
    let mut late = other.upload(LOG, SEGMENT, &descriptor(), LAST, attempt(1));
    late.push(entries(30..=129)).await.unwrap_err();
    assert_eq!(read_all(&store, &first).await.unwrap(), entries(30..=129));
}
