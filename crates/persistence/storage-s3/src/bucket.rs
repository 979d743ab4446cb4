//! Opens a bucket as an `ObjectStore`.

use std::{sync::Arc, time::Duration};

use holdfast_runtime::Backoff;
use object_store::{
    BackoffConfig, ClientOptions, ObjectStore, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder, Checksum},
    azure::{MicrosoftAzure, MicrosoftAzureBuilder},
    gcp::{GoogleCloudStorage, GoogleCloudStorageBuilder},
    path::Path as Location,
    prefix::PrefixStore,
};

use crate::{Credentials, Options, Provider, explained_errors::ExplainedErrors, writer::Writer};

/// Minimum and maximum backoff before a request is retried.
const PAUSE_FIRST: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);
pub(crate) const BACKOFF: Backoff = Backoff::new(PAUSE_FIRST, PAUSE_MAX);

/// The client of the bucket could not be created.
#[derive(Debug, thiserror::Error)]
#[error("{name}: the client of the bucket can't be created: {problem}")]
pub struct OpenError {
    name: String,
    problem: String,
}

/// The library's client of a bucket.
pub(crate) enum Client {
    S3(AmazonS3),
    Gcs(GoogleCloudStorage),
    Azure(MicrosoftAzure),
}

/// Opens the bucket as an object store rooted at the configured prefix. Does not connect yet.
///
/// A request is retried with backoff if the bucket answers 5xx or 429 or is unreachable. If the
/// answer is lost, only idempotent requests are retried. A retried conditional put may find its own
/// object: callers must treat "exists already" as a name that is used up. Interrupted downloads are
/// resumed, and large objects are uploaded in parts. Deleting a missing object may fail as
/// `NotFound`, and a copy as `NotImplemented`.
///
/// # Errors
/// [`OpenError`].
pub fn open(
    options: &Options,
    credentials: &Credentials,
) -> Result<Arc<dyn ObjectStore>, OpenError> {
    let (bucket, with_checksums): (Arc<dyn ObjectStore>, _) =
        match Client::new(options, credentials)? {
            Client::S3(bucket) => {
                // One source of credentials for both clients.
                let with_checksums = s3(options, credentials)
                    .with_credentials(Arc::clone(bucket.credentials()))
                    .with_checksum_algorithm(Checksum::SHA256)
                    .build()
                    .map_err(|error| OpenError::of(options, &error))?;
                (Arc::new(bucket), Some(with_checksums))
            }
            Client::Gcs(bucket) => (Arc::new(bucket), None),
            Client::Azure(bucket) => (Arc::new(bucket), None),
        };
    let writer = Writer::new(Arc::clone(&bucket), with_checksums);
    let explained = ExplainedErrors::new(bucket, writer, options.clone());
    Ok(match options.prefix.as_str() {
        "" => Arc::new(explained),
        prefix => Arc::new(PrefixStore::new(explained, Location::from(prefix))),
    })
}

impl Client {
    pub(crate) fn new(options: &Options, credentials: &Credentials) -> Result<Self, OpenError> {
        let built = match options.provider {
            Provider::S3 => s3(options, credentials).build().map(Self::S3),
            Provider::Gcs => gcs(options, credentials).build().map(Self::Gcs),
            Provider::Azure => azure(options, credentials).build().map(Self::Azure),
        };
        built.map_err(|error| OpenError::of(options, &error))
    }
}

impl OpenError {
    /// The library's errors about a key may quote a part of it, so they are replaced.
    fn of(options: &Options, error: &object_store::Error) -> Self {
        let text = error.to_string();
        let problem = if text.contains("Invalid Access Key") {
            "the account key is not Base64".to_owned()
        } else if holdfast_types::root_cause(error).contains("No CA certificates") {
            "this machine has no CA certificates: install the package ca-certificates, or set \
             SSL_CERT_FILE"
                .to_owned()
        } else if options.provider == Provider::Gcs && !text.contains("Unable to open") {
            "the credentials are not the JSON of a service account's key or of a user's login; \
             those of the type external_account are not supported"
                .to_owned()
        } else {
            text
        };
        let name = options.name();
        Self { name, problem }
    }
}

/// The settings of connections to the bucket.
pub(crate) fn client_options(options: &Options) -> ClientOptions {
    holdfast_tls::install_provider();
    // There is only an idle timeout. How long a large object takes depends on the link.
    ClientOptions::new()
        .with_connect_timeout(options.connect_timeout)
        .with_timeout_disabled()
        .with_read_timeout(options.request_timeout)
        .with_allow_http(options.endpoint.starts_with("http://"))
}

fn retry(options: &Options) -> RetryConfig {
    RetryConfig {
        backoff: BackoffConfig {
            init_backoff: PAUSE_FIRST,
            max_backoff: PAUSE_MAX,
            base: 2.0,
        },
        max_retries: options.retries_max,
        retry_timeout: options.retry_time_max,
    }
}

fn s3(options: &Options, credentials: &Credentials) -> AmazonS3Builder {
    let builder = AmazonS3Builder::new()
        .with_bucket_name(&options.bucket)
        .with_region(&options.region)
        .with_virtual_hosted_style_request(!options.path_style)
        // Objects are deleted one at a time anyway, and not every provider supports bulk deletes:
        // GCS and OSS do not.
        .with_disable_bulk_delete(true)
        .with_client_options(client_options(options))
        .with_retry(retry(options));
    let builder = match options.endpoint.as_str() {
        "" => builder,
        _ => builder.with_endpoint(options.service_url()),
    };
    credentials.for_s3(builder)
}

fn gcs(options: &Options, credentials: &Credentials) -> GoogleCloudStorageBuilder {
    let builder = GoogleCloudStorageBuilder::new()
        .with_bucket_name(&options.bucket)
        .with_base_url(&options.service_url())
        .with_client_options(client_options(options))
        .with_retry(retry(options));
    credentials.for_gcs(builder)
}

fn azure(options: &Options, credentials: &Credentials) -> MicrosoftAzureBuilder {
    let builder = MicrosoftAzureBuilder::new()
        .with_account(&options.account)
        .with_container_name(&options.bucket)
        .with_endpoint(options.service_url())
        .with_client_options(client_options(options))
        .with_retry(retry(options));
    credentials.for_azure(builder)
}
