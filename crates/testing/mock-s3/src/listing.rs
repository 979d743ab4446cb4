//! `ListObjectsV2`.

use quick_xml::escape::escape;

use crate::{
    objects::Objects,
    request::{Request, Response, xml},
};

const PAGE_MAX: usize = 1_000;

pub(crate) fn page(objects: &Objects, request: &Request) -> Response {
    let prefix = request.parameter("prefix").unwrap_or("");
    let delimiter = request.parameter("delimiter").filter(|it| !it.is_empty());
    let after = request
        .parameter("continuation-token")
        .or(request.parameter("start-after"));
    let limit = request.parameter("max-keys").and_then(|it| it.parse().ok());
    let limit = limit.unwrap_or(PAGE_MAX).min(PAGE_MAX);

    let mut contents = String::new();
    let mut folders = String::new();
    let mut token = String::new();
    let mut count = 0;
    let mut last_key = "";
    let mut last_folder = None;
    for (key, object) in objects.list(prefix, after.unwrap_or("")) {
        if last_folder.is_some_and(|folder: &str| key.starts_with(folder)) {
            last_key = key;
            continue;
        }
        if count == limit {
            token = format!(
                "<NextContinuationToken>{}</NextContinuationToken>",
                escape(last_key)
            );
            break;
        }
        count += 1;
        last_key = key;
        last_folder = delimiter.and_then(|delimiter| {
            let at = key[prefix.len()..].find(delimiter)?;
            Some(&key[..prefix.len() + at + delimiter.len()])
        });
        if let Some(folder) = last_folder {
            folders += &format!(
                "<CommonPrefixes><Prefix>{}</Prefix></CommonPrefixes>",
                escape(folder)
            );
        } else {
            contents += &format!(
                "<Contents><Key>{}</Key><LastModified>{}</LastModified><ETag>{}</ETag>\
                 <Size>{}</Size><StorageClass>{}</StorageClass></Contents>",
                escape(key),
                // S3's dates have whole seconds.
                humantime::format_rfc3339_seconds(object.modified),
                object.etag,
                object.size,
                object.class.as_deref().unwrap_or("STANDARD"),
            );
        }
    }
    let more = !token.is_empty();
    let head = format!("<KeyCount>{count}</KeyCount><IsTruncated>{more}</IsTruncated>");
    xml(
        "ListBucketResult",
        &[head, token, contents, folders].concat(),
    )
}
