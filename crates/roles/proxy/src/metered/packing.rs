//! Compressed requests.

use std::io::{self, Read};

use http::HeaderMap;
use tonic::{Status, metadata::AsciiMetadataValue};

/// Refuses a request that announces an unknown kind of compression.
pub(super) fn check(headers: &HeaderMap) -> Result<(), Status> {
    let named = headers.get("grpc-encoding").filter(|it| *it != "identity");
    let Some(unknown) = named.filter(|_| Packing::of(headers).is_none()) else {
        return Ok(());
    };
    let problem = format!("the request is compressed with {unknown:?}: use gzip or zstd");
    let mut status = Status::unimplemented(problem);
    let known = AsciiMetadataValue::from_static("gzip,zstd,identity");
    status.metadata_mut().insert("grpc-accept-encoding", known);
    Err(status)
}

/// How a message is compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Packing {
    Gzip,
    Zstd,
}

impl Packing {
    /// The compression that a request's headers announce.
    pub(super) fn of(headers: &HeaderMap) -> Option<Self> {
        match headers.get("grpc-encoding")?.as_bytes() {
            b"gzip" => Some(Self::Gzip),
            b"zstd" => Some(Self::Zstd),
            _ => None,
        }
    }

    /// Decompresses the message in these bytes.
    pub(super) fn reader(self, packed: &[u8]) -> io::Result<Box<dyn Read + Send + '_>> {
        Ok(match self {
            Self::Gzip => Box::new(flate2::bufread::GzDecoder::new(packed)),
            Self::Zstd => Box::new(zstd::Decoder::with_buffer(packed)?),
        })
    }
}
