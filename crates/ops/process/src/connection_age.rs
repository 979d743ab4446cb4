//! Asks clients to connect again after a while. A load balancer spreads connections and not calls,
//! so a new proxy would get nothing from the clients that are connected already.
//!
//! tonic's own limit is not used, because it makes no exceptions, and closes an HTTP/1 connection
//! while its client may be sending the next request.

use std::time::Duration;

use axum::{
    Router,
    extract::Request,
    http::{HeaderValue, Version, header},
    middleware::{self, Next},
};
use futures::StreamExt;
use holdfast_runtime::Shutdown;
use holdfast_tls::Listener;
use tokio::time::Instant;
use tonic::transport::{Error, Server};

/// Serves `routes` until shutdown. Once a connection is older than `age_max`, its next request
/// tells the client to reconnect. Calls and streams in progress continue.
pub(crate) async fn serve(
    mut listener: Listener,
    mut server: Server,
    routes: Router,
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
        let aging = middleware::from_fn(move |request: Request, next: Next| {
            let is_due = opened.elapsed() >= age_max && reconnects(&request);
            let is_http2 = request.version() == Version::HTTP_2;
            if is_due && is_http2 {
                go_away.cancel();
            }
            async move {
                let mut response = next.run(request).await;
                if is_due && !is_http2 {
                    let close = HeaderValue::from_static("close");
                    response.headers_mut().insert(header::CONNECTION, close);
                }
                response
            }
        });
        let routes: Router = Router::new().fallback_service(routes.clone()).layer(aging);
        drop(shutdown.spawn(connection.serve(server.add_routes(routes.into()), closing)));
    }
    Ok(())
}

/// Whether the client moves to a new connection without failing a call. tonic, which commands and
/// other sites use, does not repeat a call that meets a GOAWAY.
fn reconnects(request: &Request) -> bool {
    let agent = request.headers().get(header::USER_AGENT);
    !agent.is_some_and(|agent| agent.to_str().is_ok_and(|agent| agent.contains("tonic/")))
}
