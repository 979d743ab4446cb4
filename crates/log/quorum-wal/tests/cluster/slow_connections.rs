//! Large records over slow connections.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use holdfast_quorum_wal::{Connect, connect};
use holdfast_types::{ChannelId, Epoch};
use holdfast_wal::Wal;
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    time::{Interval, MissedTickBehavior},
};
use tonic::transport::{Channel, Error, Uri};

use crate::{
    append,
    nodes::{Cluster, with_timeout},
};

const LOG: ChannelId = ChannelId(6);
/// Bytes that a connection transfers at a time, and the time this takes: 8 MB per second.
const PIECE: usize = 80_000;
const PIECE_TIME: Duration = Duration::from_millis(10);

/// Connections that send slowly.
#[derive(Debug)]
struct Slow;

impl Connect for Slow {
    fn channel(&self, address: &str) -> Result<Channel, Error> {
        let dial = |uri: Uri| async move {
            let host = uri.host().unwrap_or_default();
            let port = uri.port_u16();
            let stream = TcpStream::connect((host, port.unwrap_or_default())).await?;
            stream.set_nodelay(true)?;
            let mut line = tokio::time::interval(PIECE_TIME);
            line.set_missed_tick_behavior(MissedTickBehavior::Delay);
            Ok::<_, io::Error>(TokioIo::new(SlowStream { stream, line }))
        };
        Ok(connect::endpoint(address)?.connect_with_connector_lazy(tower::service_fn(dial)))
    }
}

struct SlowStream {
    stream: TcpStream,
    /// Fires when the connection accepts the next piece.
    line: Interval,
}

impl AsyncRead for SlowStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buf)
    }
}

impl AsyncWrite for SlowStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.line.poll_tick(context));
        let piece = &buf[..buf.len().min(PIECE)];
        Pin::new(&mut self.stream).poll_write(context, piece)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// Heartbeats must not wait behind the record. Otherwise a standby would take over the log from a
/// writer that is busy sending it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_writer_busy_with_a_large_record_does_not_count_as_dead() {
    let cluster = Cluster::start(3).await;
    let active = cluster.wal_with_options(Arc::new(Slow), |_| {}).await;
    let standby = cluster.wal().await;
    let (writer, _) = active.open_writer(LOG, Epoch(1)).await.expect("open");
    append(&*writer, "before").await;
    let missed = standby.writer_lost(LOG);
    tokio::pin!(missed);
    assert!(futures::poll!(missed.as_mut()).is_pending());
    let (_, done) = writer.append(Bytes::from(vec![7; 24 << 20]));
    tokio::select! {
        biased;
        epoch = &mut missed => panic!("{epoch} was given up"),
        done = with_timeout(done) => drop(done.expect("it is written")),
    }
    with_timeout(writer.confirm())
        .await
        .expect("it is the writer");
    drop(writer);
    assert_eq!(with_timeout(missed).await, Epoch(1));
}
