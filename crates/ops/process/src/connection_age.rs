//! Asks clients to connect again after a while. A load balancer spreads connections and not calls,
//! so a new proxy would get nothing from the clients that are connected already.
//!
//! tonic's own limit is not used, because it makes no exceptions, and closes an HTTP/1 connection
//! while its client may be sending the next request.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, TryFutureExt};
use holdfast_runtime::Shutdown;
use holdfast_tls::{Handler, Listener};
use tokio::time::Instant;
use tonic::{
    body::Body,
    codegen::http::{HeaderValue, Request, Version, header},
    transport::{Error, Server},
};

/// Answers with `handler` until shutdown. Once a connection is older than `age_max`, its next request
/// tells the client to reconnect. Calls and streams in progress continue.
pub(crate) async fn serve(
    mut listener: Listener,
    server: Server,
    handler: Handler,
    age_max: Duration,
    shutdown: Shutdown,
) -> Result<(), Error> {
    let stop = shutdown.token();
    while let Some(Some(accepted)) = stop.run_until_cancelled(listener.next()).await {
        let Ok(connection) = accepted else {
            continue;
        };
        let opened = Instant::now();
        let go_away = stop.child_token();
        let closing = Box::pin(go_away.clone().cancelled_owned());
        let handler = Arc::clone(&handler);
        let aging: Handler = Arc::new(move |request| {
            if opened.elapsed() < age_max || !reconnects(&request) {
                return handler(request);
            }
            if request.version() == Version::HTTP_2 {
                go_away.cancel();
                return handler(request);
            }
            Box::pin(handler(request).map_ok(|mut response| {
                let close = HeaderValue::from_static("close");
                response.headers_mut().insert(header::CONNECTION, close);
                response
            }))
        });
        drop(shutdown.spawn(connection.serve_handler(server.clone(), aging, closing)));
    }
    Ok(())
}

/// Whether the client moves to a new connection without failing a call. tonic, which commands and
/// other sites use, does not repeat a call that meets a GOAWAY.
fn reconnects(request: &Request<Body>) -> bool {
    let agent = request.headers().get(header::USER_AGENT);
    !agent.is_some_and(|agent| agent.to_str().is_ok_and(|agent| agent.contains("tonic/")))
}
