//! Opens a bucket as an `ObjectStore`.

use std::{sync::Arc, time::Duration};

use holdfast_runtime::Backoff;
use object_store::{
    BackoffConfig, Certificate, ClientOptions, ObjectStore, RetryConfig,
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
    let connections = client_options(options)?;
    let (bucket, with_checksums): (Arc<dyn ObjectStore>, _) =
        match Client::new(options, credentials, &connections)? {
            Client::S3(bucket) => {
                // One source of credentials for both clients.
                let with_checksums = s3(options, credentials, &connections)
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
    pub(crate) fn new(
        options: &Options,
        credentials: &Credentials,
        connections: &ClientOptions,
    ) -> Result<Self, OpenError> {
        let built = match options.provider {
            Provider::S3 => s3(options, credentials, connections).build().map(Self::S3),
            Provider::Gcs => gcs(options, credentials, connections)
                .build()
                .map(Self::Gcs),
            Provider::Azure => azure(options, credentials, connections)
                .build()
                .map(Self::Azure),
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
             ca_file or SSL_CERT_FILE"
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
pub(crate) fn client_options(options: &Options) -> Result<ClientOptions, OpenError> {
    holdfast_tls::install_provider();
    // There is only an idle timeout. How long a large object takes depends on the link.
    let connections = ClientOptions::new()
        .with_connect_timeout(options.connect_timeout)
        .with_timeout_disabled()
        .with_read_timeout(options.request_timeout)
        .with_allow_http(options.endpoint.starts_with("http://"));
    let authorities = authorities(options).map_err(|problem| OpenError {
        name: options.name(),
        problem: format!("ca_file {}: {problem}", options.ca_file.display()),
    })?;
    let authorities = authorities.into_iter();
    Ok(authorities.fold(connections, ClientOptions::with_root_certificate))
}

/// The certificates in `ca_file`, if that is set.
fn authorities(options: &Options) -> Result<Vec<Certificate>, String> {
    if options.ca_file.as_os_str().is_empty() {
        return Ok(Vec::new());
    }
    let pem = std::fs::read(&options.ca_file).map_err(|error| error.to_string())?;
    match Certificate::from_pem_bundle(&pem) {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        _ => Err("it has no certificate in PEM".to_owned()),
    }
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

fn s3(
    options: &Options,
    credentials: &Credentials,
    connections: &ClientOptions,
) -> AmazonS3Builder {
    let builder = AmazonS3Builder::new()
        .with_bucket_name(&options.bucket)
        .with_region(&options.region)
        .with_virtual_hosted_style_request(!options.path_style)
        // Objects are deleted one at a time anyway, and not every provider supports bulk deletes:
        // GCS and OSS do not.
        .with_disable_bulk_delete(true)
        .with_client_options(connections.clone())
        .with_retry(retry(options));
    let builder = match options.endpoint.as_str() {
        "" => builder,
        _ => builder.with_endpoint(options.service_url()),
    };
    credentials.for_s3(builder)
}

fn gcs(
    options: &Options,
    credentials: &Credentials,
    connections: &ClientOptions,
) -> GoogleCloudStorageBuilder {
    let builder = GoogleCloudStorageBuilder::new()
        .with_bucket_name(&options.bucket)
        .with_base_url(&options.service_url())
        // Bulk deletes need the JSON API, and all other calls only the XML API.
        .with_disable_bulk_delete(true)
        .with_client_options(connections.clone())
        .with_retry(retry(options));
    credentials.for_gcs(builder)
}

fn azure(
    options: &Options,
    credentials: &Credentials,
    connections: &ClientOptions,
) -> MicrosoftAzureBuilder {
    let builder = MicrosoftAzureBuilder::new()
        .with_account(&options.account)
        .with_container_name(&options.bucket)
        .with_endpoint(options.service_url())
        .with_client_options(connections.clone())
        .with_retry(retry(options));
    credentials.for_azure(builder)
}
