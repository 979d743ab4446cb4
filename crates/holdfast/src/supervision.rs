//! Interaction with the supervisor or parent process: readiness notification, signals, and exiting
//! together with the parent.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
};

use anyhow::Context;
use futures::{Stream, stream};
use holdfast_settings::Config;
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::oneshot,
};

/// The signal that supervisors send to stop a process.
pub(crate) const TERMINATE: &str = "SIGTERM";

/// Tells whoever started this process that it is ready: by a line on standard output, and if it was
/// systemd, by its notification. `names` are the process's build, addresses and folders. Errors are
/// ignored: a closed output is no reason to stop.
pub(crate) fn report_ready(names: &str) {
    let line = format!("holdfast ready {names}\n");
    drop(io::Write::write_all(&mut io::stdout(), line.as_bytes()));
    if let Err(error) = sd_notify::notify(&[sd_notify::NotifyState::Ready]) {
        tracing::warn!(%error, "cannot tell systemd that the server is ready");
    }
}

/// Where a browser on this machine finds the console, if the HTTP port is at `address`.
pub(crate) fn console_url(config: &Config, mut address: SocketAddr) -> String {
    if address.ip().is_unspecified() {
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    let scheme = if config.tls.is_on() { "https" } else { "http" };
    format!("{scheme}://{address}/ui/")
}

/// Resolves with the name of the first signal that asks this process to stop.
#[expect(clippy::disallowed_methods, reason = "only the real host calls this")]
pub(crate) fn stop_signal() -> anyhow::Result<impl Future<Output = &'static str>> {
    let mut terminate = signal(SignalKind::terminate()).context(TERMINATE)?;
    let mut interrupt = signal(SignalKind::interrupt()).context("SIGINT")?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => TERMINATE,
            _ = interrupt.recv() => "SIGINT",
        }
    })
}

/// Yields at each SIGHUP.
#[expect(clippy::disallowed_methods, reason = "only the real host calls this")]
pub(crate) fn reload_signals() -> anyhow::Result<impl Stream<Item = ()>> {
    let mut hangup = signal(SignalKind::hangup()).context("SIGHUP")?;
    Ok(stream::poll_fn(move |cx| hangup.poll_recv(cx)))
}

/// Resolves when standard input ends: the program at its other end has closed it, or has exited for
/// any reason.
pub(crate) fn end_of_input() -> anyhow::Result<impl Future<Output = ()>> {
    let (ended, end) = oneshot::channel::<()>();
    // A dedicated thread: the runtime would wait for its threads when it stops.
    let read = move || {
        // A read error also counts as the end of input.
        drop(io::copy(&mut io::stdin(), &mut io::sink()));
        drop(ended);
    };
    std::thread::Builder::new()
        .name("holdfast-stdin".to_owned())
        .spawn(read)
        .context("cannot start a thread")?;
    Ok(async move { drop(end.await) })
}
