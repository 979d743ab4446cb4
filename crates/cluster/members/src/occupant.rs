//! Makes sure that no other running process has this node's name. A process that restarts after a
//! crash finds its own old entry and must not wait until that expires. A second process with a
//! copied configuration must not take over the first one's calls.

use std::{io::ErrorKind, net::SocketAddr, time::Duration};

use holdfast_meta::MetaStore;

use tokio::{
    net::{TcpListener, TcpStream},
    time::timeout,
};

use crate::{Member, NameError, wait_for_free_name};

/// Timeout for a connection: for establishing it, and for its arrival at our own listener.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The entry of a dead process may outlast its session by this time.
const ENTRY_GRACE: Duration = Duration::from_secs(3);

/// The process that listens at an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occupant {
    /// Nothing listens at the address: the connection was refused.
    Nobody,
    /// This process.
    ThisProcess,
    /// Another process, or this one through a path that hides the caller's address.
    Another,
    /// Unknown: there was no answer.
    Unknown,
}

/// Connects to `address` and checks whether the connection arrives at `listener`. Other connections
/// that arrive meanwhile are closed; those clients retry, since this process does not answer
/// requests yet.
pub async fn who_listens(address: &str, listener: &TcpListener) -> Occupant {
    let stream = match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => return Occupant::Nobody,
        _ => return Occupant::Unknown,
    };
    let Ok(me) = stream.local_addr() else {
        return Occupant::Unknown;
    };
    let same = |caller: SocketAddr| {
        caller.port() == me.port() && caller.ip().to_canonical() == me.ip().to_canonical()
    };
    let arrived = async {
        while let Ok((_, caller)) = listener.accept().await {
            if same(caller) {
                return;
            }
        }
        std::future::pending::<()>().await;
    };
    match timeout(CONNECT_TIMEOUT, arrived).await {
        Ok(()) => Occupant::ThisProcess,
        Err(_) => Occupant::Another,
    }
}

/// Waits until no running process is registered under this node's name. Returns the incarnation
/// that this start replaces, if its entry still exists.
///
/// # Errors
/// As [`wait_for_free_name`].
pub async fn take_name(
    store: &dyn MetaStore,
    node: &str,
    session_ttl: Duration,
    listener: &TcpListener,
) -> Result<Option<u64>, NameError> {
    let has_ended = async |other: &Member| {
        // If this process has the address now, the previous one has exited.
        let occupant = who_listens(&other.address, listener).await;
        matches!(occupant, Occupant::Nobody | Occupant::ThisProcess)
    };
    wait_for_free_name(store, node, session_ttl + ENTRY_GRACE, has_ended).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_process_recognises_itself_another_process_and_a_free_address() {
        let listen = || TcpListener::bind(("127.0.0.1", 0));
        let mine = listen().await.unwrap();
        let other = listen().await.unwrap();
        let gone = listen().await.unwrap();
        let address = |listener: &TcpListener| listener.local_addr().unwrap().to_string();
        // Another client connects at the same time.
        let _caller = TcpStream::connect(address(&mine)).await.unwrap();
        assert_eq!(
            who_listens(&address(&mine), &mine).await,
            Occupant::ThisProcess
        );
        assert_eq!(
            who_listens(&address(&other), &mine).await,
            Occupant::Another
        );
        let address = address(&gone);
        drop(gone);
        assert_eq!(who_listens(&address, &mine).await, Occupant::Nobody);
    }
}
