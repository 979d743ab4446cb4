//! The S3 server: a separate process that keeps objects in a folder. Signals make it fail and
//! recover.

use std::{net::SocketAddr, path::Path};

use holdfast_storage_s3::testing::{Delays, S3Server, ServerMode};
use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};

/// The hidden subcommand that runs it.
pub const WORD: &str = "bucket";
/// After this signal it answers every request with 503.
pub const BUSY: Signal = Signal::USR1;
/// After this signal it works normally.
pub const WELL: Signal = Signal::USR2;

/// Serves until SIGTERM.
///
/// # Errors
/// A signal handler cannot be installed.
pub async fn serve(dir: &Path, address: SocketAddr, delays: Delays) -> anyhow::Result<()> {
    let mut active_nodes = signal(SignalKind::user_defined1())?;
    let mut well = signal(SignalKind::user_defined2())?;
    let mut end = signal(SignalKind::terminate())?;
    let server = S3Server::start_at(dir, address).await;
    server.set_delays(delays);
    loop {
        tokio::select! {
            _ = active_nodes.recv() => server.set(ServerMode::BusyFor(usize::MAX)),
            _ = well.recv() => server.set(ServerMode::Normal),
            _ = end.recv() => return Ok(()),
        }
    }
}
