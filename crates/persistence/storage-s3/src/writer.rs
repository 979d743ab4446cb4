//! Puts, in the form that the bucket turns out to require.
//!
//! A bucket with a default retention of Object Lock refuses puts without a checksum, and some
//! providers refuse puts with one. Some refuse conditions. None says so beforehand, so the first
//! refusal decides, for all later puts of this client.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use object_store::{
    Error, MultipartUpload, ObjectStore, PutMode, PutMultipartOptions, PutOptions, PutPayload,
    PutResult, Result, aws::AmazonS3, path::Path,
};

use crate::{
    fault::{is_bad_request, is_unsupported, unsupported},
    upload,
};

/// Writes objects to a bucket.
#[derive(Debug)]
pub(crate) struct Writer {
    plain: Arc<dyn ObjectStore>,
    /// A second client that sends checksums. Only S3 may require them.
    with_checksums: Option<AmazonS3>,
    needs_checksums: AtomicBool,
    refuses_conditions: AtomicBool,
}

impl Writer {
    pub(crate) fn new(plain: Arc<dyn ObjectStore>, with_checksums: Option<AmazonS3>) -> Self {
        Self {
            plain,
            with_checksums,
            needs_checksums: AtomicBool::new(false),
            refuses_conditions: AtomicBool::new(false),
        }
    }

    /// Writes an object. Fails as `NotImplemented` if the bucket refuses its condition.
    pub(crate) async fn put(
        &self,
        location: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        let is_create = options.mode == PutMode::Create;
        if is_create && self.refuses_conditions.load(Relaxed) {
            return Err(unsupported("a conditional put"));
        }
        let has_condition = options.mode != PutMode::Overwrite;
        match self.put_accepted(location, payload, options).await {
            Err(error) if has_condition && is_unsupported(&error) => {
                self.refuses_conditions.fetch_or(is_create, Relaxed);
                Err(unsupported("a conditional put"))
            }
            done => done,
        }
    }

    /// Begins a multipart upload. The caller must have written a small object before, which reveals
    /// whether the bucket needs checksums. Fails as `NotImplemented` if the bucket does not support
    /// multipart uploads.
    pub(crate) async fn put_in_parts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        let bucket: &dyn ObjectStore = match &self.with_checksums {
            Some(with_checksums) if self.needs_checksums.load(Relaxed) => with_checksums,
            _ => &*self.plain,
        };
        match bucket.put_multipart_opts(location, options).await {
            Err(error) if is_unsupported(&error) => Err(unsupported("an upload in parts")),
            begun => begun,
        }
    }

    async fn put_accepted(
        &self,
        location: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        let put = |bucket| {
            Box::pin(upload::put(
                bucket,
                location,
                payload.clone(),
                options.clone(),
            ))
        };
        let Some(with_checksums) = &self.with_checksums else {
            return put(&*self.plain).await;
        };
        let with_checksums: &dyn ObjectStore = with_checksums;
        if self.needs_checksums.load(Relaxed) {
            return put(with_checksums).await;
        }
        let refused = match put(&*self.plain).await {
            Err(error) if is_bad_request(&error) && !is_unsupported(&error) => error,
            done => return done,
        };
        match put(with_checksums).await {
            // The checksum was not the reason.
            Err(error) if is_bad_request(&error) && !is_unsupported(&error) => Err(refused),
            done => {
                if matches!(done, Ok(_) | Err(Error::AlreadyExists { .. }))
                    && !self.needs_checksums.swap(true, Relaxed)
                {
                    tracing::info!(
                        "the bucket demands checksums, as with Object Lock: puts have them from now on"
                    );
                }
                done
            }
        }
    }
}
