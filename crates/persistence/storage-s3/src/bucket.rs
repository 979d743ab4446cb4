//! Opens a bucket as an `ObjectStore`.

use std::{sync::Arc, time::Duration};

use object_store::{
    BackoffConfig, ClientOptions, ObjectStore, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder, Checksum},
    path::Path as Location,
    prefix::PrefixStore,
};

use crate::{Credentials, Options, explained_errors::ExplainedErrors, writer::Writer};

/// Minimum and maximum backoff before a request is retried.
const PAUSE_FIRST: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// The client of the bucket could not be created.
#[derive(Debug, thiserror::Error)]
#[error("{name}: the client of the bucket can't be created")]
pub struct OpenError {
    name: String,
    #[source]
    source: object_store::Error,
}

/// The objects of a bucket under the prefix. Does not connect yet.
///
/// A request is retried with backoff if the bucket answers 5xx or 429 or is unreachable. If the
/// answer is lost, only idempotent requests are retried. A retried conditional put may find its own
/// object: callers must treat "exists already" as a name that is used up. Interrupted downloads are
/// resumed, and large objects are uploaded in parts.
///
/// # Errors
/// [`OpenError`].
pub fn open(
    options: &Options,
    credentials: &Credentials,
) -> Result<Arc<dyn ObjectStore>, OpenError> {
    let builder = builder(options, credentials);
    let bucket = build(builder.clone(), options)?;
    // One source of credentials for both clients.
    let builder = builder.with_credentials(Arc::clone(bucket.credentials()));
    let with_checksums = build(builder.with_checksum_algorithm(Checksum::SHA256), options)?;
    let writer = Writer::new(bucket.clone(), with_checksums);
    let explained = ExplainedErrors::new(bucket, writer, options.clone());
    Ok(match options.prefix.as_str() {
        "" => Arc::new(explained),
        prefix => Arc::new(PrefixStore::new(explained, Location::from(prefix))),
    })
}

/// The settings of connections to the bucket.
pub(crate) fn client_options(options: &Options) -> ClientOptions {
    // Fails if a provider is installed already, which then stays: this is only the default.
    drop(rustls::crypto::ring::default_provider().install_default());
    // There is only an idle timeout. How long a large object takes depends on the link.
    ClientOptions::new()
        .with_connect_timeout(options.connect_timeout)
        .with_timeout_disabled()
        .with_read_timeout(options.request_timeout)
        .with_allow_http(options.endpoint.starts_with("http://"))
}

/// Everything needed to build a client of the bucket.
pub(crate) fn builder(options: &Options, credentials: &Credentials) -> AmazonS3Builder {
    let retry = RetryConfig {
        backoff: BackoffConfig {
            init_backoff: PAUSE_FIRST,
            max_backoff: PAUSE_MAX,
            base: 2.0,
        },
        max_retries: options.retries_max,
        retry_timeout: options.retry_time_max,
    };
    let builder = AmazonS3Builder::new()
        .with_bucket_name(&options.bucket)
        .with_region(&options.region)
        .with_virtual_hosted_style_request(!options.path_style)
        // Objects are deleted one at a time anyway, and not every provider supports bulk deletes:
        // GCS and OSS do not.
        .with_disable_bulk_delete(true)
        .with_client_options(client_options(options))
        .with_retry(retry);
    let builder = match options.endpoint.as_str() {
        "" => builder,
        endpoint => builder.with_endpoint(endpoint.trim_end_matches('/')),
    };
    credentials.apply_to(builder)
}

fn build(builder: AmazonS3Builder, options: &Options) -> Result<AmazonS3, OpenError> {
    builder.build().map_err(|source| OpenError {
        name: options.name(),
        source,
    })
}
