//! Tells a client without TLS why it is refused.

use std::io;

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

const REASON: &str = "this port accepts only connections with TLS";
/// What a client has already sent is read up to this length. A connection that is closed with more
/// of it unread is reset, and the client may then not see the answer.
const READ_MAX: usize = 64 << 10;

/// Answers in HTTP/1.1 and closes the connection. gRPC clients, which speak HTTP/2, show the status
/// and wait before they retry. An answer in HTTP/2 would make them retry at once.
pub(super) async fn refuse(mut stream: TcpStream) -> io::Result<()> {
    let mut request = vec![0; 4 << 10];
    let mut read = stream.read(&mut request).await?;
    stream.write_all(upgrade_required().as_bytes()).await?;
    stream.shutdown().await?;
    while read < READ_MAX {
        match stream.read(&mut request).await? {
            0 => break,
            more => read += more,
        }
    }
    Ok(())
}

/// Status 426 of RFC 2817.
fn upgrade_required() -> String {
    let length = REASON.len() + 1;
    format!(
        "HTTP/1.1 426 Upgrade Required\r\nUpgrade: TLS/1.2, HTTP/1.1\r\nConnection: Upgrade, close\r\n\
         Content-Type: text/plain\r\nContent-Length: {length}\r\n\r\n{REASON}\n"
    )
}
