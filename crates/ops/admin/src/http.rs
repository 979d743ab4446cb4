//! A small HTTP client that asks a process whether it is ready and for its status. An image needs
//! no other program for its health check.

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpStream, ToSocketAddrs},
    time::Duration,
};

use anyhow::{Context, ensure};
use holdfast_tls::{self as tls, status::StatusClient};

/// Timeout for each step: connecting, sending and receiving.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// How a port answers that accepts only TLS.
const TLS_REQUIRED: &str = "HTTP/1.1 426 ";
/// Upper limit for an answer; real ones are much smaller.
const ANSWER_BYTES_MAX: u64 = 16 << 20;

/// Sends requests with TLS where a process requires it, and with a login if there is one.
#[derive(Clone)]
pub struct HttpClient {
    tls: StatusClient,
    authorization: Option<String>,
    /// Time that a process gets to answer.
    pub(crate) read_timeout: Duration,
}

impl HttpClient {
    /// Checks the certificates of processes as the settings say.
    ///
    /// # Errors
    /// A certificate can't be read.
    pub fn new(options: &tls::Options) -> anyhow::Result<Self> {
        let tls = StatusClient::new(options).context("tls")?;
        Ok(Self {
            tls,
            authorization: None,
            read_timeout: STEP_TIMEOUT,
        })
    }

    /// Does not check certificates, because they need not name the address that is asked.
    pub(crate) fn without_check() -> Self {
        Self {
            tls: StatusClient::without_check(),
            authorization: None,
            read_timeout: STEP_TIMEOUT,
        }
    }

    /// The same client with this `Authorization` header, if there is one.
    pub fn authorized_by(self, authorization: Option<String>) -> Self {
        Self {
            authorization: authorization.or(self.authorization),
            ..self
        }
    }
}

/// The answer of `/readyz` at this address: for clients, or `for_restart` of another process.
///
/// # Errors
/// The process does not answer, or is not ready.
pub fn check(address: SocketAddr, for_restart: bool) -> anyhow::Result<String> {
    let client = HttpClient::without_check();
    let path = match for_restart {
        true => "/readyz?restart=true",
        false => "/readyz",
    };
    get(&client, &address.to_string(), path)
}

/// The body that a process returns for `path`, at an `address` of the form `host:port`. Any status
/// except 200 is an error. Blocks for at most a few seconds.
pub(crate) fn get(client: &HttpClient, address: &str, path: &str) -> anyhow::Result<String> {
    let answer = ask(client, address, path).with_context(|| format!("{address}{path}"))?;
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or((&answer, ""));
    let status = head.split_whitespace().nth(1);
    ensure!(status == Some("200"), "{}", body.trim());
    Ok(body.to_owned())
}

/// Asks without TLS first, and with it if the port demands it. The header is sent without TLS only to
/// a port that does not demand it, and with TLS only if the certificate is checked.
fn ask(client: &HttpClient, address: &str, path: &str) -> std::io::Result<String> {
    let who = client.authorization.as_deref();
    if !client.tls.requires_tls() {
        let answer = request(connect(client, address)?, address, path, None)?;
        if !answer.starts_with(TLS_REQUIRED) {
            return match who {
                Some(_) => request(connect(client, address)?, address, path, who),
                None => Ok(answer),
            };
        }
    }
    if who.is_some() && !client.tls.checks() {
        let problem =
            "no token is sent to a port whose certificate is not checked: set tls.ca_file";
        return Err(std::io::Error::other(problem));
    }
    let stream = client.tls.open(address, connect(client, address)?)?;
    request(stream, address, path, who)
}

fn connect(client: &HttpClient, address: &str) -> std::io::Result<TcpStream> {
    // A name such as `localhost` has several addresses, and the process may listen on only one.
    let mut connected = Err(std::io::Error::from(std::io::ErrorKind::AddrNotAvailable));
    for resolved in address.to_socket_addrs()? {
        connected = TcpStream::connect_timeout(&resolved, STEP_TIMEOUT);
        if connected.is_ok() {
            break;
        }
    }
    let stream = connected?;
    stream.set_read_timeout(Some(client.read_timeout))?;
    stream.set_write_timeout(Some(STEP_TIMEOUT))?;
    Ok(stream)
}

fn request(
    mut stream: impl Read + Write,
    address: &str,
    path: &str,
    authorization: Option<&str>,
) -> std::io::Result<String> {
    let authorization = authorization.map(|who| format!("Authorization: {who}\r\n"));
    let authorization = authorization.unwrap_or_default();
    let request = format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n{authorization}\r\n");
    stream.write_all(request.as_bytes())?;
    let mut answer = String::new();
    stream.take(ANSWER_BYTES_MAX).read_to_string(&mut answer)?;
    Ok(answer)
}

#[cfg(test)]
pub(crate) mod tests {
    use std::{net::TcpListener, thread};

    use super::*;

    /// Answers the next request, and returns it.
    pub(crate) fn answer_once(listener: &TcpListener, answer: &str) -> Vec<u8> {
        let (mut stream, _) = listener.accept().unwrap();
        // Reads the whole request: a connection that is closed with unread data is reset.
        let mut asked = Vec::new();
        while !asked.ends_with(b"\r\n\r\n") {
            let mut byte = [0];
            stream.read_exact(&mut byte).unwrap();
            asked.extend(byte);
        }
        stream.write_all(answer.as_bytes()).unwrap();
        asked
    }

    fn answered(answer: &'static str) -> anyhow::Result<String> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let server = thread::spawn(move || answer_once(&listener, answer));
        let result = check(address, false);
        assert!(server.join().unwrap().starts_with(b"GET /readyz "));
        result
    }

    #[test]
    fn only_a_ready_answer_counts_as_ready() {
        let ready = answered("HTTP/1.0 200 OK\r\nA: b\r\n\r\nready\n");
        assert_eq!(ready.unwrap(), "ready\n");
        let not = answered("HTTP/1.0 503 Service Unavailable\r\n\r\nnot ready: starting\n");
        assert_eq!(not.unwrap_err().to_string(), "not ready: starting");
        assert!(answered("").is_err());
    }
}
