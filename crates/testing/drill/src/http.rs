//! Reads pages of a process over HTTP.

use anyhow::{Context, ensure};
use holdfast_tls::{Connection, Connector};
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

/// Reads pages of one port. The connection stays open, because with TLS a new one costs far more than
/// a request.
#[derive(Debug, Default)]
pub(crate) struct HttpPort {
    connector: Connector,
    idle: Mutex<Option<BufReader<Connection>>>,
}

impl HttpPort {
    pub(crate) fn new(connector: Connector) -> Self {
        Self {
            connector,
            idle: Mutex::default(),
        }
    }

    /// Fetches a page. The result begins with the headers.
    ///
    /// # Errors
    /// The process does not answer.
    pub(crate) async fn get(&self, address: &str, path: &str) -> anyhow::Result<String> {
        let idle = self.idle.lock().take();
        if let Some(mut connection) = idle {
            // The process may have exited meanwhile, and another one may be there.
            if let Ok(page) = fetch(&mut connection, address, path).await {
                *self.idle.lock() = Some(connection);
                return Ok(page);
            }
        }
        let mut connection = BufReader::new(self.connector.connect(address).await?);
        let page = fetch(&mut connection, address, path).await?;
        *self.idle.lock() = Some(connection);
        Ok(page)
    }
}

async fn fetch(
    connection: &mut BufReader<Connection>,
    address: &str,
    path: &str,
) -> anyhow::Result<String> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\n\r\n");
    connection.write_all(request.as_bytes()).await?;
    connection.flush().await?;
    let mut page = String::new();
    let mut length = None;
    loop {
        let start = page.len();
        let read = connection.read_line(&mut page).await?;
        ensure!(read > 0, "the connection ended");
        let line = page[start..].trim_end().to_ascii_lowercase();
        if let Some(given) = line.strip_prefix("content-length:") {
            length = Some(given.trim().parse()?);
        }
        if line.is_empty() {
            break;
        }
    }
    let mut body = vec![0; length.context("the answer has no length")?];
    connection.read_exact(&mut body).await?;
    Ok(page + std::str::from_utf8(&body)?)
}
