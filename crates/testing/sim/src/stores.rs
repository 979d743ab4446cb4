//! Buckets and etcd, each on a machine of its own.

use std::{net::SocketAddr, path::Path};

use holdfast_mock_etcd::MockEtcd;
use holdfast_mock_s3::{BUCKET, MockS3};
use holdfast_sim_os::Machine;
use tokio::net::TcpListener;

use crate::Settings;

pub(crate) const PORT: u16 = 9000;

/// An S3 server with one bucket.
#[derive(Clone)]
pub struct Bucket {
    /// The machine that the server runs on.
    pub machine: Machine,
    /// The handle on the bucket's objects and faults.
    pub mock: MockS3,
}

impl Bucket {
    /// Serves a new bucket, or a copy of one.
    pub fn start(name: &str, mock: MockS3) -> Self {
        let served = mock.clone();
        let machine = serve(name, move |listener| served.serve(listener));
        Self { machine, mock }
    }

    /// Returns the settings that configure this bucket under a TOML table, such as `store.s3`.
    pub fn settings(&self, table: &str, credentials: &Path) -> Settings {
        let mut settings = Settings::default();
        let mut set = |key: &str, value: &str| settings.set(&format!("{table}.{key}"), value);
        set("bucket", BUCKET);
        set("endpoint", &format!("http://{}:{PORT}", self.machine.ip()));
        set("credentials_file", &credentials.to_string_lossy());
        set("request_timeout", "2s");
        set("retry_time_max", "3s");
        settings
    }
}

/// An etcd server.
#[derive(Clone)]
pub struct Etcd {
    /// The machine that the server runs on.
    pub machine: Machine,
    /// The handle on the server's keys and faults.
    pub mock: MockEtcd,
}

impl Etcd {
    /// Starts an empty etcd server.
    pub fn start(name: &str) -> Self {
        let mock = MockEtcd::new();
        let served = mock.clone();
        let machine = serve(name, move |listener| served.serve(listener));
        Self { machine, mock }
    }

    /// The address at which the server listens.
    pub fn address(&self) -> SocketAddr {
        (self.machine.ip(), PORT).into()
    }
}

pub(crate) fn serve<F: Future>(
    name: &str,
    server: impl FnOnce(TcpListener) -> F + Send + 'static,
) -> Machine {
    let machine = Machine::new(name);
    machine.spawn(name, move || {
        crate::run::runtime().block_on(async {
            let listener = TcpListener::bind((machine.ip(), PORT)).await;
            server(listener.expect("the machine is new")).await;
        });
        0
    });
    machine
}
