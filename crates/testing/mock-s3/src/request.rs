//! Parsed requests, and the forms of answers.

use std::collections::BTreeMap;

use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode, request::Parts};

use crate::ACCESS_KEY;

pub(crate) type Response = http::Response<Bytes>;

/// The kind of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// Reads an object, or a range of it.
    Get,
    /// Describes an object.
    Head,
    /// Reads a page of a listing.
    List,
    /// Writes or copies an object.
    Put,
    /// A step of a multipart upload.
    Multipart,
    /// Deletes one object or several.
    Delete,
    /// Anything else, such as reading the settings of the bucket.
    Other,
}

pub(crate) struct Request {
    pub(crate) method: Method,
    pub(crate) bucket: String,
    /// The object's key; empty for a request to the bucket itself.
    pub(crate) key: String,
    pub(crate) query: BTreeMap<String, String>,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl Request {
    pub(crate) fn new(parts: Parts, body: Bytes) -> Self {
        let (bucket, key) = split_path(parts.uri.path());
        let query = parts
            .uri
            .query()
            .unwrap_or("")
            .split_terminator('&')
            .map(|pair| {
                let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
                (name.to_owned(), decode(&value.replace('+', " ")))
            });
        Self {
            query: query.collect(),
            method: parts.method,
            bucket,
            key,
            headers: parts.headers,
            body,
        }
    }

    pub(crate) fn parameter(&self, name: &str) -> Option<&str> {
        self.query.get(name).map(String::as_str)
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    pub(crate) fn operation(&self) -> Operation {
        let has = |name: &str| self.query.contains_key(name);
        match (self.method.as_str(), self.key.is_empty()) {
            ("GET", true) if has("list-type") => Operation::List,
            ("POST", true) if has("delete") => Operation::Delete,
            (_, false) if has("uploads") || has("uploadId") => Operation::Multipart,
            _ if !self.query.is_empty() => Operation::Other,
            ("GET", false) => Operation::Get,
            ("HEAD", false) => Operation::Head,
            ("PUT", false) => Operation::Put,
            ("DELETE", false) => Operation::Delete,
            _ => Operation::Other,
        }
    }

    /// The texts of the body's XML elements with this name.
    pub(crate) fn elements(&self, name: &str) -> Result<Vec<String>, Refusal> {
        let text = |rest: &str| {
            Some(
                quick_xml::escape::unescape(rest.split_once('<')?.0)
                    .ok()?
                    .into_owned(),
            )
        };
        let body = String::from_utf8_lossy(&self.body);
        let texts: Option<_> = body.split(&format!("<{name}>")).skip(1).map(text).collect();
        texts.ok_or(Refusal(400, "MalformedXML"))
    }
}

/// Splits a request path into the bucket and the key.
pub(crate) fn split_path(path: &str) -> (String, String) {
    let path = path.trim_start_matches('/');
    let (bucket, key) = path.split_once('/').unwrap_or((path, ""));
    (bucket.to_owned(), decode(key))
}

/// Undoes percent-encoding.
fn decode(text: &str) -> String {
    let mut pieces = text.split('%');
    let mut bytes = pieces.next().unwrap_or("").as_bytes().to_vec();
    for piece in pieces {
        let byte = piece
            .get(..2)
            .and_then(|hex| u8::from_str_radix(hex, 16).ok());
        bytes.push(byte.unwrap_or(b'%'));
        bytes.extend_from_slice(&piece.as_bytes()[byte.map_or(0, |_| 2)..]);
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// An HTTP status, and S3's error code.
pub(crate) struct Refusal(pub(crate) u16, pub(crate) &'static str);

impl From<Refusal> for Response {
    fn from(Refusal(status, code): Refusal) -> Self {
        // S3 repeats the access key in some errors, and clients must not log it.
        let fields = format!(
            "<Code>{code}</Code><Message>Refused.</Message><AWSAccessKeyId>{ACCESS_KEY}</AWSAccessKeyId>"
        );
        let mut response = xml("Error", &fields);
        *response.status_mut() = StatusCode::from_u16(status).expect("a valid status");
        response
    }
}

pub(crate) fn xml(root: &str, content: &str) -> Response {
    Response::new(
        format!("<?xml version=\"1.0\" encoding=\"UTF-8\"?><{root}>{content}</{root}>").into(),
    )
}

pub(crate) fn respond(status: u16, headers: &[(&'static str, String)], body: Bytes) -> Response {
    let mut response = http::Response::builder().status(status);
    for (name, value) in headers {
        response = response.header(*name, value);
    }
    response.body(body).expect("valid headers")
}
