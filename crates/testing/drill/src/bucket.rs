//! The S3 server: a separate process that keeps objects in a folder. Signals make it fail and
//! recover.

use std::{net::SocketAddr, path::Path, time::Duration};

use holdfast_mock_s3::{Faults, MockS3};
use rustix::process::Signal;
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
};

/// The hidden subcommand that runs the S3 server.
pub const WORD: &str = "bucket";
/// The signal that makes the S3 server answer every request with 503.
pub const BUSY: Signal = Signal::USR1;
/// The signal that makes the S3 server work normally again.
pub const WELL: Signal = Signal::USR2;

/// How long the server waits before it handles a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Delays {
    /// The delay of gets, heads and listings.
    pub read: Duration,
    /// The delay of puts and deletes.
    pub write: Duration,
}

impl Delays {
    /// Delays that are typical for S3 within a region.
    pub const S3: Self = Self {
        read: Duration::from_millis(63),
        write: Duration::from_millis(100),
    };

    /// Adds the round trip `more` to both delays, as for a bucket that is further away.
    #[must_use]
    pub fn plus(self, more: Duration) -> Self {
        Self {
            read: self.read + more,
            write: self.write + more,
        }
    }
}

/// Serves until SIGTERM.
///
/// # Errors
/// The folder, the address or a signal handler cannot be used.
pub async fn serve(dir: &Path, address: SocketAddr, delays: Delays) -> anyhow::Result<()> {
    let mut busy = signal(SignalKind::user_defined1())?;
    let mut well = signal(SignalKind::user_defined2())?;
    let mut end = signal(SignalKind::terminate())?;
    let server = MockS3::in_folder(dir)?;
    let faults = Faults {
        read_delay: delays.read,
        write_delay: delays.write,
        ..Faults::default()
    };
    server.set_faults(faults);
    tokio::spawn(server.clone().serve(TcpListener::bind(address).await?));
    loop {
        tokio::select! {
            _ = busy.recv() => server.set_faults(Faults { unavailable: true, ..faults }),
            _ = well.recv() => server.set_faults(faults),
            _ = end.recv() => return Ok(()),
        }
    }
}
