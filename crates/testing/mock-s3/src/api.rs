//! What a healthy bucket answers.

use std::{collections::BTreeMap, ops::Range};

use bytes::Bytes;
use http::Method;
use quick_xml::escape::escape;

use crate::{
    MockS3,
    handle::State,
    listing,
    objects::{Objects, etag},
    request::{Operation, Refusal, Request, Response, respond, xml},
};

pub(crate) const COPY_SOURCE: &str = "x-amz-copy-source";
pub(crate) const NO_SUCH_KEY: Refusal = Refusal(404, "NoSuchKey");
const NOT_IMPLEMENTED: Refusal = Refusal(501, "NotImplemented");
const PRECONDITION_FAILED: Refusal = Refusal(412, "PreconditionFailed");
const STORAGE_CLASS: &str = "x-amz-storage-class";
/// The minimum size of each part of a multipart upload, except the last.
const PART_BYTES_MIN: usize = 5 << 20;
const DELETES_MAX: usize = 1_000;

pub(crate) fn answer(bucket: &MockS3, request: &Request) -> Result<Response, Refusal> {
    let state = || bucket.state.lock();
    match request.operation() {
        Operation::Get | Operation::Head => get(&state().objects, request),
        Operation::List => Ok(listing::page(&state().objects, request)),
        Operation::Put => {
            let etag = put(&mut state().objects, request, request.body.clone())?;
            Ok(match request.header(COPY_SOURCE) {
                Some(_) => xml("CopyObjectResult", &format!("<ETag>{etag}</ETag>")),
                None => respond(200, &[("etag", etag)], Bytes::new()),
            })
        }
        Operation::Multipart => multipart(&mut state(), request),
        Operation::Delete if request.key.is_empty() => delete_many(bucket, request),
        Operation::Delete => {
            delete(bucket, &request.key);
            Ok(respond(204, &[], Bytes::new()))
        }
        Operation::Other => {
            let setting = request.query.keys().next().map(String::as_str);
            match (request.method.as_str(), setting) {
                ("GET", Some("lifecycle")) => Err(Refusal(404, "NoSuchLifecycleConfiguration")),
                ("GET", Some("versioning")) => Ok(xml("VersioningConfiguration", "")),
                ("HEAD", None) => Ok(Response::default()),
                _ => Err(NOT_IMPLEMENTED),
            }
        }
    }
}

fn get(objects: &Objects, request: &Request) -> Result<Response, Refusal> {
    let object = objects.get(&request.key).ok_or(NO_SUCH_KEY)?;
    let matches = |header| {
        request
            .header(header)
            .map(|etag| etag == "*" || etag == object.etag)
    };
    if matches("if-match") == Some(false) {
        return Err(PRECONDITION_FAILED);
    }
    if matches("if-none-match") == Some(true) {
        return Ok(respond(304, &[], Bytes::new()));
    }
    let mut headers = vec![
        ("etag", object.etag.clone()),
        ("last-modified", httpdate::fmt_http_date(object.modified)),
    ];
    headers.extend(object.class.clone().map(|class| (STORAGE_CLASS, class)));
    let mut status = 200;
    let mut range = 0..object.size;
    if let Some(asked) = request.header("range") {
        status = 206;
        range = parse_range(asked, object.size).ok_or(Refusal(416, "InvalidRange"))?;
        let text = format!("bytes {}-{}/{}", range.start, range.end - 1, object.size);
        headers.push(("content-range", text));
    }
    headers.push(("content-length", range.len().to_string()));
    let body = (request.method == Method::GET).then(|| object.read(range));
    Ok(respond(status, &headers, body.unwrap_or_default()))
}

fn parse_range(header: &str, size: usize) -> Option<Range<usize>> {
    let number = |text: &str| text.parse::<usize>().ok();
    let range = match header.strip_prefix("bytes=")?.split_once('-')? {
        ("", suffix) => size.saturating_sub(number(suffix)?)..size,
        (first, "") => number(first)?..size,
        (first, last) => number(first)?..size.min(number(last)?.saturating_add(1)),
    };
    (!range.is_empty()).then_some(range)
}

/// Stores an object and returns its ETag.
fn put(objects: &mut Objects, request: &Request, bytes: Bytes) -> Result<String, Refusal> {
    // Such a key has no file in the folder of a bucket.
    if request.key.starts_with('/') || request.key.split('/').any(|part| part == "..") {
        return Err(Refusal(400, "InvalidURI"));
    }
    let present = objects.get(&request.key);
    if present.is_some() && request.header("if-none-match").is_some() {
        return Err(PRECONDITION_FAILED);
    }
    if let Some(etag) = request.header("if-match")
        && present.ok_or(NO_SUCH_KEY)?.etag != etag
    {
        return Err(PRECONDITION_FAILED);
    }
    let class = request.header(STORAGE_CLASS);
    Ok(objects.put(&request.key, bytes, class).etag.clone())
}

fn multipart(state: &mut State, request: &Request) -> Result<Response, Refusal> {
    const INVALID_PART: Refusal = Refusal(400, "InvalidPart");
    let Some(id) = request.parameter("uploadId") else {
        state.uploads_begun += 1;
        let id = state.uploads_begun;
        state.uploads.insert(id.to_string(), BTreeMap::new());
        return Ok(xml(
            "InitiateMultipartUploadResult",
            &format!("<UploadId>{id}</UploadId>"),
        ));
    };
    let parts = state
        .uploads
        .get_mut(id)
        .ok_or(Refusal(404, "NoSuchUpload"))?;
    let number = |text: &str| text.parse::<u32>().map_err(|_| INVALID_PART);
    match request.method.as_str() {
        "PUT" if request.header(COPY_SOURCE).is_none() => {
            parts.insert(
                number(request.parameter("partNumber").unwrap_or(""))?,
                request.body.clone(),
            );
            Ok(respond(200, &[("etag", etag(&request.body))], Bytes::new()))
        }
        "POST" => {
            let mut chosen = Vec::new();
            for text in request.elements("PartNumber")? {
                chosen.push(&**parts.get(&number(&text)?).ok_or(INVALID_PART)?);
            }
            if chosen
                .iter()
                .rev()
                .skip(1)
                .any(|part| part.len() < PART_BYTES_MIN)
            {
                return Err(Refusal(400, "EntityTooSmall"));
            }
            let etag = put(&mut state.objects, request, chosen.concat().into())?;
            state.uploads.remove(id);
            Ok(xml(
                "CompleteMultipartUploadResult",
                &format!("<ETag>{etag}</ETag>"),
            ))
        }
        "DELETE" => {
            state.uploads.remove(id);
            Ok(respond(204, &[], Bytes::new()))
        }
        _ => Err(NOT_IMPLEMENTED),
    }
}

fn delete_many(bucket: &MockS3, request: &Request) -> Result<Response, Refusal> {
    let keys = request.elements("Key")?;
    if !(1..=DELETES_MAX).contains(&keys.len()) {
        return Err(Refusal(400, "MalformedXML"));
    }
    let mut deleted = String::new();
    for key in &keys {
        delete(bucket, key);
        deleted += &format!("<Deleted><Key>{}</Key></Deleted>", escape(key));
    }
    Ok(xml("DeleteResult", &deleted))
}

fn delete(bucket: &MockS3, key: &str) {
    let hook = {
        let state = bucket.state.lock();
        state.objects.get(key).and(state.on_delete.clone())
    };
    if let Some(hook) = hook {
        hook(key);
    }
    bucket.remove(key);
}
