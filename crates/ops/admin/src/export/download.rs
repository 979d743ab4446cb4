//! An export as the body of an HTTP answer. Its queries carry the caller's login, so privileges,
//! limits and the audit log apply to each page.

use std::{
    io::{self, Write},
    path::PathBuf,
    sync::mpsc,
};

use axum::{
    body::Body,
    http::{Extensions, header, request::Parts},
    response::{IntoResponse, Response},
};
use futures::{FutureExt, StreamExt, stream};
use holdfast_proxy::PublicServer;
use holdfast_row_files::{Format, Writer};
use holdfast_runtime::{MemoryKind, Reservation, blocking::run_in_place};
use holdfast_types::{Coded, Failure};
use prost::Message;
use schemars::JsonSchema;
use serde::Deserialize;
use tonic::{
    Request, Status,
    metadata::MetadataMap,
    service::{Interceptor, interceptor::InterceptedService},
};

use super::{
    Export,
    pages::{PAGE_BYTES, Pages},
};
use crate::{AdminService, api::Refusal};

pub(crate) const PARQUET: &str = "application/vnd.apache.parquet";
pub(crate) const JSON_LINES: &str = "application/jsonl";
/// Memory per page, as a multiple of its size: the columns, plus text of about three times their
/// size.
const PAGE_COPIES: u64 = 4;

/// The rows to download.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ExportRequest {
    database: String,
    /// A name or an alias, or `NAME@TIME`.
    collection: String,
    /// Empty: all rows.
    filter: String,
    /// Empty: all partitions.
    partitions: Vec<String>,
    /// Absent: all namespaces, with the column `$namespace`.
    namespace: Option<String>,
    /// `parquet`, which is the default, or `jsonl`.
    format: Option<String>,
}

/// Handles a download request. The response starts once the first page is read. A later failure
/// aborts the connection, so that the file can't be mistaken for complete.
pub(crate) async fn answer(
    admin: &AdminService,
    parts: Parts,
    body: &[u8],
) -> Result<Response, Refusal> {
    let request: ExportRequest = if body.is_empty() {
        ExportRequest::default()
    } else {
        serde_json::from_slice(body).map_err(|error| Failure::invalid(error.to_string()))?
    };
    let format = request
        .format
        .as_deref()
        .map_or(Some(Format::Parquet), Format::of_extension);
    let format = format.ok_or_else(|| Failure::invalid("format: it must be parquet or jsonl"))?;
    let export = Export {
        database: request.database,
        collection: request.collection,
        at: None,
        filter: request.filter,
        partitions: request.partitions,
        namespace: request.namespace,
        to: PathBuf::new(),
        format: Some(format),
        overwrite: false,
    };
    let server = InterceptedService::new(admin.proxy.clone().into_server(), Login::of(parts));
    let pages = Pages::open(server, &export)
        .boxed()
        .await
        .map_err(refusal)?;
    let patience = admin.proxy.options().memory_wait_max;
    let memory = admin
        .proxy
        .budget()
        .reserve(MemoryKind::Query, PAGE_BYTES, patience);
    let memory = memory.await.map_err(|error| error.to_failure())?;
    let (sender, written) = mpsc::channel();
    let writer = pages
        .writer(Pipe(sender), format)
        .map_err(anyhow::Error::from)?;
    let mut download = Download {
        pages,
        writer: Some(writer),
        written,
        rows_done: 0,
        memory,
    };
    let first = download.next().boxed().await.map_err(refusal)?;
    let stop = admin.region.shutdown.token();
    let others = stream::try_unfold((download, stop), |(mut download, stop)| async move {
        let next = stop.run_until_cancelled(download.next().boxed()).await;
        let next = next.ok_or_else(|| anyhow::anyhow!("this process stops"))??;
        anyhow::Ok(next.map(|bytes| (bytes, (download, stop))))
    });
    let media_type = match format {
        Format::Parquet => PARQUET,
        Format::JsonLines => JSON_LINES,
    };
    let body = Body::from_stream(stream::iter(first.map(Ok)).chain(others));
    Ok(([(header::CONTENT_TYPE, media_type)], body).into_response())
}

fn refusal(error: anyhow::Error) -> Refusal {
    error
        .downcast::<Status>()
        .map_or_else(Refusal::from, Refusal::from)
}

struct Download {
    pages: Pages<PublicServer, Login>,
    /// Encodes the file. `None` once the file is complete.
    writer: Option<Writer>,
    written: mpsc::Receiver<Vec<u8>>,
    rows_done: u64,
    memory: Reservation,
}

impl Download {
    /// The next part of the file, or `None` after the last.
    async fn next(&mut self) -> anyhow::Result<Option<Vec<u8>>> {
        let Some(mut writer) = self.writer.take() else {
            return Ok(None);
        };
        let mut gathered = 0;
        loop {
            let Some(page) = self.pages.next().await? else {
                self.pages.check_complete(self.rows_done)?;
                run_in_place(true, || writer.finish())?;
                break;
            };
            gathered += page.columns.iter().map(Message::encoded_len).sum::<usize>() as u64;
            self.memory.resize(PAGE_COPIES * gathered);
            self.rows_done += page.rows as u64;
            run_in_place(true, || writer.write(page.columns, page.rows))?;
            // Small namespaces share a row group, because each one stays in memory for the footer.
            if !self.pages.spans_namespaces() || gathered >= PAGE_BYTES / 8 {
                run_in_place(true, || writer.flush())?;
                self.writer = Some(writer);
                break;
            }
        }
        let mut bytes = Vec::new();
        for piece in self.written.try_iter() {
            bytes.extend(piece);
        }
        Ok(Some(bytes))
    }
}

/// Forwards the output of a [`Writer`] to a channel.
struct Pipe(mpsc::Sender<Vec<u8>>);

impl Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.send(bytes.to_vec()).map_err(io::Error::other)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Gives a call the credentials and the address of the client.
#[derive(Clone)]
pub(crate) struct Login(MetadataMap, Extensions);

impl Login {
    pub(crate) fn of(parts: Parts) -> Self {
        Self(MetadataMap::from_headers(parts.headers), parts.extensions)
    }
}

impl Interceptor for Login {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(credentials) = self.0.get("authorization") {
            request
                .metadata_mut()
                .insert("authorization", credentials.clone());
        }
        request.extensions_mut().extend(self.1.clone());
        Ok(request)
    }
}
