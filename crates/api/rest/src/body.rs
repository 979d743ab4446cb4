//! Reads the text of a request, as far as its size and the memory budget allow.

use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::StreamExt;
use http::{HeaderMap, StatusCode, header};

use crate::{memory::Memory, refusal::Refusal};

/// The memory reserved per byte of body. The buffer grows by doubling, so up to half of it may be
/// empty.
const BUFFER: usize = 2;
/// How long a client may pause within its request. HTTP/1.1 has no other way to show that a client
/// is gone, and the memory of what it has sent would stay reserved.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The length that the headers announce.
pub(crate) fn announced(headers: &HeaderMap) -> Option<u64> {
    headers
        .get(header::CONTENT_LENGTH)?
        .to_str()
        .ok()?
        .parse()
        .ok()
}

/// Reads the text of a request piece by piece, each only when there is memory for it.
///
/// A text of more than `bytes_max` is refused as soon as that is known: by its announced length, if
/// there is one.
pub(crate) async fn read(
    headers: &HeaderMap,
    body: Body,
    bytes_max: usize,
    memory: &Memory,
) -> Result<Bytes, Refusal> {
    check_encoding(headers)?;
    if let Some(length) = announced(headers).filter(|length| *length > bytes_max as u64) {
        return Err(too_large(length, bytes_max));
    }
    let mut pieces = body.into_data_stream();
    let mut text = Vec::new();
    loop {
        let piece = tokio::time::timeout(PAUSE_MAX, pieces.next()).await;
        let piece = piece.map_err(|_| {
            Refusal::timed_out()
                .within("the request was not received whole, and nothing more comes")
        })?;
        let Some(piece) = piece else { break };
        let piece = piece.map_err(|error| {
            Refusal::http(
                StatusCode::BAD_REQUEST,
                format!("the request was not received whole: {error}"),
            )
        })?;
        if text.len() + piece.len() > bytes_max {
            return Err(too_large((text.len() + piece.len()) as u64, bytes_max));
        }
        memory.reserve(BUFFER * piece.len()).await?;
        text.extend_from_slice(&piece);
    }
    text.shrink_to_fit();
    memory.set(text.len());
    Ok(text.into())
}

fn check_encoding(headers: &HeaderMap) -> Result<(), Refusal> {
    match headers.get(header::CONTENT_ENCODING) {
        Some(encoding) if encoding != "identity" => Err(Refusal::http(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            format!("Content-Encoding: {encoding:?} is not built, send the JSON as it is"),
        )),
        _ => Ok(()),
    }
}

fn too_large(bytes: u64, bytes_max: usize) -> Refusal {
    Refusal::http(
        StatusCode::PAYLOAD_TOO_LARGE,
        format!(
            "the request has {bytes} bytes or more, and the maximum is {bytes_max}: send fewer rows at a time, or raise proxy.message_bytes_max"
        ),
    )
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use holdfast_runtime::{MemoryBudget, MemoryKind};

    use super::*;

    async fn read_pieces(
        pieces: &[&'static str],
        length: Option<&str>,
    ) -> (usize, Result<Bytes, Refusal>) {
        let budget = MemoryBudget::new(1 << 20);
        let memory = Memory::new(&budget, MemoryKind::Query, Duration::from_secs(1));
        let mut headers = HeaderMap::new();
        if let Some(length) = length {
            headers.insert(header::CONTENT_LENGTH, length.parse().unwrap());
        }
        let pieces: Vec<Result<&str, std::io::Error>> = pieces.iter().map(|p| Ok(*p)).collect();
        let body = Body::from_stream(stream::iter(pieces));
        let text = read(&headers, body, 10, &memory).await;
        (usize::try_from(budget.used_total()).unwrap(), text)
    }

    #[tokio::test]
    async fn a_text_is_read_whole_and_accounted_for() {
        let (held, text) = read_pieces(&["{\"a\"", ":1}"], Some("7")).await;
        assert_eq!(text.unwrap(), "{\"a\":1}");
        assert_eq!(held, 7);
    }

    #[tokio::test]
    async fn a_text_that_is_too_large_is_refused_by_its_length_or_while_it_is_read() {
        for (pieces, length) in [
            (&[][..], Some("11")),
            (&["123456", "789012", "345"][..], None),
        ] {
            let (_, text) = read_pieces(pieces, length).await;
            let refused = text.unwrap_err();
            assert_eq!(refused.http, StatusCode::PAYLOAD_TOO_LARGE);
            assert!(refused.message.contains("message_bytes_max"), "{refused:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_is_gone_is_not_waited_for() {
        let budget = MemoryBudget::new(1 << 20);
        let memory = Memory::new(&budget, MemoryKind::Query, Duration::from_secs(1));
        let first = stream::iter([Ok::<_, std::io::Error>("{")]);
        let body = Body::from_stream(first.chain(stream::pending()));
        let refused = read(&HeaderMap::new(), body, 10, &memory).await;
        assert_eq!(refused.unwrap_err().http, StatusCode::REQUEST_TIMEOUT);
    }

    #[tokio::test]
    async fn a_compressed_text_is_refused_by_name() {
        let headers = HeaderMap::from_iter([(header::CONTENT_ENCODING, "gzip".parse().unwrap())]);
        let refused = check_encoding(&headers).unwrap_err();
        assert_eq!(refused.http, StatusCode::UNSUPPORTED_MEDIA_TYPE);
        assert!(refused.message.contains("gzip"), "{refused:?}");
    }
}
