//! Moves objects to a cheaper storage class. The bucket does that itself: no bytes pass through here.

use std::fmt::Write;

use http::Method;
use serde::Deserialize;

use crate::{
    BucketError, Credentials, Options, Provider,
    requests::{Request, Requests},
};

/// The largest object that S3 copies with one request.
const S3_COPY_BYTES_MAX: u64 = 5 << 30;
/// Classes whose objects must be restored before they can be read. Google's archive class is not
/// one of them.
const ARCHIVES: [&str; 3] = ["GLACIER", "DEEP_ARCHIVE", "Archive"];

/// The storage classes of a provider whose objects can be read without a restore.
struct Classes {
    /// The header by which an object tells its class.
    header: &'static str,
    /// The names of the default class.
    standard: &'static [&'static str],
    /// The cheaper classes, with the cheapest last.
    cheaper: &'static [&'static str],
}

fn classes(provider: Provider) -> Classes {
    match provider {
        Provider::S3 => Classes {
            header: "x-amz-storage-class",
            standard: &["STANDARD"],
            cheaper: &["STANDARD_IA", "ONEZONE_IA", "GLACIER_IR"],
        },
        Provider::Gcs => Classes {
            header: "x-goog-storage-class",
            standard: &["STANDARD", "MULTI_REGIONAL", "REGIONAL"],
            cheaper: &["NEARLINE", "COLDLINE", "ARCHIVE"],
        },
        Provider::Azure => Classes {
            header: "x-ms-access-tier",
            standard: &["Hot"],
            cheaper: &["Cool", "Cold"],
        },
    }
}

/// Finds `name` among the cheaper storage classes of these providers, and returns the provider's
/// spelling of it.
///
/// # Errors
/// A message that says why the class can't be used, and lists the classes that can.
pub fn find(name: &str, providers: &[Provider]) -> Result<&'static str, String> {
    let known = providers.iter().flat_map(|it| classes(*it).cheaper);
    let known: Vec<&'static str> = known.copied().collect();
    if let Some(found) = known.iter().find(|it| it.eq_ignore_ascii_case(name)) {
        return Ok(found);
    }
    let problem = if ARCHIVES.iter().any(|it| it.eq_ignore_ascii_case(name)) {
        "must be thawed for hours before they can be read, so no restore would work"
    } else {
        "are not supported there"
    };
    Err(format!(
        "objects of the storage class {name:?} {problem}: choose one of {}",
        known.join(", ")
    ))
}

/// One storage class of a bucket.
pub struct StorageClass {
    requests: Requests,
    name: &'static str,
}

/// Google's answer to a request to rewrite an object.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Rewrite {
    /// The token with which to continue an unfinished rewrite.
    rewrite_token: Option<String>,
}

impl StorageClass {
    /// The class of this name. Does not connect yet.
    ///
    /// # Errors
    /// As [`find`]; or the client of the bucket can't be created.
    pub fn open(options: &Options, credentials: &Credentials, name: &str) -> Result<Self, String> {
        Ok(Self {
            name: find(name, &[options.provider])?,
            requests: Requests::new(options, credentials)?,
        })
    }

    /// Moves an object below the prefix to this class, if its current class costs more. Returns
    /// whether it was moved. S3 and Google rewrite the object, which changes its date. `object`
    /// must contain only letters, digits and slashes.
    ///
    /// # Errors
    /// A request has failed, or the bucket has ignored the class.
    pub async fn move_object(&self, object: &str, bytes: u64) -> Result<bool, BucketError> {
        let options = &self.requests.options;
        let key = options.key(object);
        let url = format!("{}/{key}", options.bucket_url());
        let is_too_large = options.provider == Provider::S3 && bytes > S3_COPY_BYTES_MAX;
        if is_too_large || !self.costs_more(&url).await? {
            return Ok(false);
        }
        match options.provider {
            Provider::S3 => {
                let source = format!("{}/{key}", options.bucket);
                self.put(&url, &[("x-amz-copy-source", &source)]).await?;
            }
            Provider::Gcs => self.rewrite(&key).await?,
            Provider::Azure => self.put(&format!("{url}?comp=tier"), &[]).await?,
        }
        if self.costs_more(&url).await? {
            return Err(self.unexpected(&format!(
                "as if it had no storage classes: {key} is not in {} after it was moved there",
                self.name
            )));
        }
        Ok(true)
    }

    /// Whether the object exists, and is in a class that is known to cost more.
    async fn costs_more(&self, url: &str) -> Result<bool, BucketError> {
        let Some(found) = self.requests.call(Request::new(&Method::HEAD, url)).await? else {
            return Ok(false);
        };
        let classes = classes(self.requests.options.provider);
        let all = classes.standard.iter().chain(classes.cheaper);
        let mut more_expensive = all.take_while(|class| **class != self.name);
        let present = found.header(classes.header);
        Ok(present.is_none_or(|present| more_expensive.any(|class| *class == present)))
    }

    /// Sends a put without a body that names this class.
    async fn put(&self, url: &str, more: &[(&'static str, &str)]) -> Result<(), BucketError> {
        let mut headers = more.to_vec();
        headers.push((classes(self.requests.options.provider).header, self.name));
        let request = Request {
            headers: &headers,
            ..Request::new(&Method::PUT, url)
        };
        self.requests.call(request).await.map(drop)
    }

    /// Changes an object's class through Google's JSON API, which takes several requests for a
    /// large object.
    async fn rewrite(&self, key: &str) -> Result<(), BucketError> {
        let options = &self.requests.options;
        let object = format!("b/{}/o/{}", options.bucket, escape(key));
        let service = options.service_url();
        let first = format!("{service}/storage/v1/{object}/rewriteTo/{object}");
        let body = serde_json::json!({ "storageClass": self.name }).to_string();
        let mut url = first.clone();
        loop {
            let request = Request {
                headers: &[("content-type", "application/json")],
                body: &body,
                ..Request::new(&Method::POST, &url)
            };
            let Some(answer) = self.requests.call(request).await? else {
                return Ok(());
            };
            let rewrite: Rewrite = serde_json::from_str(&answer.body)
                .map_err(|_| self.unexpected("a rewrite with something else than JSON"))?;
            match rewrite.rewrite_token {
                Some(token) => url = format!("{first}?rewriteToken={}", escape(&token)),
                None => return Ok(()),
            }
        }
    }

    fn unexpected(&self, answer: &str) -> BucketError {
        BucketError::Other {
            bucket: self.requests.options.bucket.clone(),
            answer: answer.to_owned(),
        }
    }
}

/// Percent-encodes a text as one component of a URL.
fn escape(text: &str) -> String {
    text.bytes().fold(String::new(), |mut escaped, byte| {
        if byte.is_ascii_alphanumeric() {
            escaped.push(byte.into());
        } else {
            write!(escaped, "%{byte:02X}").expect("writing to a String cannot fail");
        }
        escaped
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_classes_that_can_be_read_at_once_are_found() {
        assert_eq!(find("cool", &[Provider::Azure]), Ok("Cool"));
        assert_eq!(find("glacier_ir", &Provider::ALL), Ok("GLACIER_IR"));
        assert_eq!(find("Archive", &[Provider::Gcs]), Ok("ARCHIVE"));
        for (name, provider, expect) in [
            ("Archive", Provider::Azure, "thawed"),
            ("GLACIER", Provider::S3, "thawed"),
            ("Cool", Provider::Gcs, "one of NEARLINE, COLDLINE, ARCHIVE"),
            ("STANDARD", Provider::S3, "not supported"),
        ] {
            let refused = find(name, &[provider]).unwrap_err();
            assert!(refused.contains(expect), "{refused}");
        }
    }
}
