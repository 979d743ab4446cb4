//! An S3 server over HTTP for tests. It fails as it is told to.
#![expect(
    clippy::missing_panics_doc,
    reason = "only tests and drills are compiled with this"
)]

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::{
    Router,
    body::Body,
    extract::{Request, State},
    http::{Method, StatusCode, header},
    response::{IntoResponse, Response},
};
use s3s::{
    auth::SimpleAuth,
    service::{S3Service, S3ServiceBuilder},
};
use s3s_fs::FileSystem;
use tempfile::TempDir;
use tower::Service;

/// The name of its only bucket.
pub const BUCKET: &str = "books";
/// The access key that it accepts.
pub const ACCESS_KEY: &str = "AKIATEST";
/// The secret key that it accepts.
pub const SECRET_KEY: &str = "a-secret-key-of-the-test";

/// How the server treats requests.
#[derive(Clone, Copy, Debug)]
pub enum ServerMode {
    /// Answers them correctly.
    Normal,
    /// Answers them, but ignores their conditions.
    NoConditions,
    /// Refuses them with this answer.
    Answer(StatusCode, &'static str),
    /// Refuses this many as busy, then works again.
    BusyFor(usize),
    /// Never answers.
    Silent,
}

/// How long the server waits before it handles a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Delays {
    /// For gets, heads and listings.
    pub read: Duration,
    /// For puts and deletes.
    pub write: Duration,
}

impl Delays {
    /// Typical for S3 within a region.
    pub const S3: Self = Self {
        read: Duration::from_millis(63),
        write: Duration::from_millis(100),
    };

    /// Those of a bucket that is further away by this round trip.
    #[must_use]
    pub fn plus(self, more: Duration) -> Self {
        Self {
            read: self.read + more,
            write: self.write + more,
        }
    }
}

#[derive(Clone)]
struct Shared {
    s3: S3Service,
    /// The same server without a check of signatures, because signatures cover the conditions.
    open: S3Service,
    mode: Arc<std::sync::Mutex<ServerMode>>,
    delays: Arc<std::sync::Mutex<Delays>>,
    requests: Arc<AtomicUsize>,
    /// The server checks a condition before it writes. Nothing may be written in between.
    writing: Arc<tokio::sync::Mutex<()>>,
}

/// The server. Stops when it is dropped.
pub struct S3Server {
    root: PathBuf,
    address: SocketAddr,
    shared: Shared,
    serving: tokio::task::JoinHandle<()>,
    /// The folder of its objects, if it is deleted with the server.
    _temporary: Option<TempDir>,
}

impl Drop for S3Server {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

impl S3Server {
    /// Starts a server whose objects are deleted with it.
    pub async fn start() -> Self {
        let root = tempfile::tempdir().expect("the server of the test");
        let mut this = Self::start_at(root.path(), (Ipv4Addr::LOCALHOST, 0).into()).await;
        this._temporary = Some(root);
        this
    }

    /// Starts a server that keeps its objects in a folder, and uses those that are already there.
    pub async fn start_at(root: &Path, address: SocketAddr) -> Self {
        fs::create_dir_all(root.join(BUCKET)).expect("the server of the test");
        let files =
            || S3ServiceBuilder::new(FileSystem::new(root).expect("the server of the test"));
        let mut builder = files();
        builder.set_auth(SimpleAuth::from_single(ACCESS_KEY, SECRET_KEY));
        let shared = Shared {
            s3: builder.build(),
            open: files().build(),
            mode: Arc::new(std::sync::Mutex::new(ServerMode::Normal)),
            delays: Arc::default(),
            requests: Arc::default(),
            writing: Arc::default(),
        };
        let listener = tokio::net::TcpListener::bind(address)
            .await
            .expect("the server of the test");
        let address = listener.local_addr().expect("the server of the test");
        let app = Router::new().fallback(answer).with_state(shared.clone());
        let serving = tokio::spawn(async move {
            axum::serve(listener, app)
                .await
                .expect("the server of the test");
        });
        Self {
            root: root.to_owned(),
            address,
            shared,
            serving,
            _temporary: None,
        }
    }

    /// The server's URL.
    #[must_use]
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Sets how requests are treated from now on.
    pub fn set(&self, mode: ServerMode) {
        *self.shared.mode.lock().expect("the server of the test") = mode;
    }

    /// Sets how long requests are delayed from now on.
    pub fn set_delays(&self, delays: Delays) {
        *self.shared.delays.lock().expect("the server of the test") = delays;
    }

    /// Number of requests so far.
    #[must_use]
    pub fn requests(&self) -> usize {
        self.shared.requests.load(Ordering::SeqCst)
    }

    /// Number of objects in the bucket.
    #[must_use]
    pub fn objects(&self) -> usize {
        fn files(folder: &Path) -> usize {
            let entries = fs::read_dir(folder)
                .expect("the server of the test")
                .map(|e| e.expect("the server of the test").path());
            entries
                .map(|p| if p.is_dir() { files(&p) } else { 1 })
                .sum()
        }
        files(&self.root.join(BUCKET))
    }
}

fn refuse(status: StatusCode, code: &str) -> Response {
    let body = format!(
        "<?xml version=\"1.0\"?><Error><Code>{code}</Code><Message>Because.</Message>\
         <AWSAccessKeyId>{ACCESS_KEY}</AWSAccessKeyId></Error>"
    );
    (status, body).into_response()
}

async fn answer(State(mut shared): State<Shared>, mut request: Request) -> Response {
    shared.requests.fetch_add(1, Ordering::SeqCst);
    let delays = *shared.delays.lock().expect("the server of the test");
    let delay = match request.method().is_safe() {
        true => delays.read,
        false => delays.write,
    };
    if !delay.is_zero() {
        tokio::time::sleep(delay).await;
    }
    let mode = {
        let mut mode = shared.mode.lock().expect("the server of the test");
        let now = *mode;
        if let ServerMode::BusyFor(left) = &mut *mode {
            *left = left.saturating_sub(1);
        }
        now
    };
    match mode {
        ServerMode::Answer(status, code) => return refuse(status, code),
        ServerMode::BusyFor(left) if left > 0 => {
            return refuse(StatusCode::SERVICE_UNAVAILABLE, "SlowDown");
        }
        ServerMode::Silent => std::future::pending().await,
        ServerMode::NoConditions => {
            for name in [
                header::IF_NONE_MATCH,
                header::IF_MATCH,
                header::AUTHORIZATION,
            ] {
                request.headers_mut().remove(name);
            }
            shared.s3 = shared.open.clone();
        }
        ServerMode::Normal | ServerMode::BusyFor(_) => {}
    }
    let writing = (request.method() == Method::PUT).then_some(&shared.writing);
    let _one_at_a_time = match writing {
        Some(lock) => Some(Arc::clone(lock).lock_owned().await),
        None => None,
    };
    match Service::call(&mut shared.s3, request).await {
        Ok(answer) => answer.map(Body::new),
        Err(error) => panic!("{error:?}"),
    }
}
