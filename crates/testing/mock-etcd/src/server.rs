//! Accepts connections and serves the API's calls, with the injected faults.

use std::{convert::Infallible, future::ready, sync::Arc};

use etcd_client::proto::{
    PbCompactionRequest, PbCompactionResponse, PbLeaseKeepAliveRequest, PbLeaseRevokeRequest,
    PbLeaseRevokeResponse, PbMemberListRequest, PbStatusRequest, PbWatchRequest,
};
use futures::{FutureExt, TryStreamExt, future::BoxFuture};
use hyper::{body::Incoming, server::conn::http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::{
    net::TcpListener,
    sync::Notify,
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};
use tonic::{
    Request, Response, Status, Streaming,
    body::Body,
    server::{Grpc, StreamingService},
};
use tonic_prost::ProstCodec;
use tower::service_fn;

use crate::{
    MockEtcd,
    state::{State, no_leader},
    watch,
};

/// The default of etcd's `--max-request-bytes`.
pub(crate) const REQUEST_BYTES_MAX: usize = 3 << 19;

type Answer = BoxFuture<'static, http::Response<Body>>;

pub(crate) async fn serve(etcd: MockEtcd, listener: TcpListener) {
    let changed = Arc::new(Notify::new());
    etcd.state.lock().changed = Arc::clone(&changed);
    etcd.state.lock().restart();
    let mut connections = JoinSet::new();
    let mut start = 0;
    loop {
        let (starts, expiry) = {
            let mut state = etcd.state.lock();
            (state.starts, state.expire())
        };
        if start != starts {
            start = starts;
            connections.abort_all();
        }
        let socket = tokio::select! {
            biased;
            () = changed.notified() => continue,
            () = sleep_until(expiry.unwrap_or_else(Instant::now)), if expiry.is_some() => continue,
            Some(_) = connections.join_next() => continue,
            accepted = listener.accept() => accepted.expect("the listener works").0,
        };
        // This fails only if the client has gone already.
        drop(socket.set_nodelay(true));
        let connection = Connection {
            etcd: etcd.clone(),
            start,
        };
        let service = hyper::service::service_fn(move |request| {
            connection.clone().route(request).map(Ok::<_, Infallible>)
        });
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder
            .max_concurrent_streams(None)
            .max_pending_accept_reset_streams(usize::MAX)
            .auto_date_header(false);
        connections.spawn(builder.serve_connection(TokioIo::new(socket), service));
    }
}

#[derive(Clone)]
struct Connection {
    etcd: MockEtcd,
    /// The server's restart count when it accepted the connection.
    start: u64,
}

impl Connection {
    fn route(self, request: http::Request<Incoming>) -> Answer {
        if self.etcd.faults().unavailable {
            return ready(no_leader().into_http()).boxed();
        }
        match request.uri().path().trim_start_matches("/etcdserverpb.") {
            "KV/Range" => self.unary(request, |state, range| state.range(&range)),
            "KV/Put" => self.unary(request, State::put),
            "KV/DeleteRange" => self.unary(request, |state, delete| state.delete(&delete)),
            "KV/Txn" => self.unary(request, State::txn),
            "KV/Compact" => self.unary(request, |state, compact: PbCompactionRequest| {
                state.data.keys.compact(compact.revision)?;
                Ok(PbCompactionResponse {
                    header: state.header(),
                })
            }),
            "Lease/LeaseGrant" => self.unary(request, State::grant),
            "Lease/LeaseRevoke" => self.unary(request, |state, revoke: PbLeaseRevokeRequest| {
                state.check_lease(revoke.id)?;
                state.revoke(revoke.id);
                Ok(PbLeaseRevokeResponse {
                    header: state.header(),
                })
            }),
            "Lease/LeaseKeepAlive" => self.keep_alive(request),
            "Watch/Watch" => self.watch(request),
            "Maintenance/Status" => {
                self.unary(request, |state, _: PbStatusRequest| Ok(state.status()))
            }
            "Cluster/MemberList" => {
                self.unary(request, |state, _: PbMemberListRequest| Ok(state.members()))
            }
            other => ready(Status::unimplemented(other).into_http()).boxed(),
        }
    }

    fn unary<Q, A>(
        self,
        request: http::Request<Incoming>,
        call: fn(&mut State, Q) -> Result<A, Status>,
    ) -> Answer
    where
        Q: Message + Default + 'static,
        A: Message + 'static,
    {
        let service = service_fn(move |request: Request<Q>| {
            self.clone().apply(move |state| {
                if request.get_ref().encoded_len() > REQUEST_BYTES_MAX {
                    return Err(Status::invalid_argument("etcdserver: request is too large"));
                }
                call(state, request.into_inner()).map(Response::new)
            })
        });
        async move {
            Grpc::new(ProstCodec::default())
                .unary(service, request)
                .await
        }
        .boxed()
    }

    fn keep_alive(self, request: http::Request<Incoming>) -> Answer {
        let service = service_fn(
            move |request: Request<Streaming<PbLeaseKeepAliveRequest>>| {
                let this = self.clone();
                let answers = request.into_inner().and_then(move |lease| {
                    this.clone()
                        .apply(move |state| Ok(state.keep_alive(lease.id)))
                });
                ready(Ok::<_, Status>(Response::new(answers)))
            },
        );
        streaming(service, request)
    }

    fn watch(self, request: http::Request<Incoming>) -> Answer {
        let service = service_fn(move |request: Request<Streaming<PbWatchRequest>>| {
            let etcd = self.etcd.clone();
            self.clone().apply(move |state| {
                Ok(Response::new(watch::open(
                    etcd,
                    state,
                    request.into_inner(),
                )))
            })
        });
        streaming(service, request)
    }

    /// Runs a call under the faults in force.
    fn apply<A: Send + 'static>(
        self,
        call: impl FnOnce(&mut State) -> Result<A, Status> + Send + 'static,
    ) -> BoxFuture<'static, Result<A, Status>> {
        let delay = self.etcd.faults().delay;
        let run = move || {
            let mut state = self.etcd.state.lock();
            if state.starts != self.start || state.faults.unavailable {
                return Err(timed_out());
            }
            let before = state.data.keys.revision();
            let answer = call(&mut state);
            if state.data.keys.revision() > before && rand::random_bool(state.faults.lost_replies) {
                return Err(timed_out());
            }
            answer
        };
        if delay.is_zero() {
            return ready(run()).boxed();
        }
        // The request runs in its own task, so that it outlives a client that gives up.
        let delayed = tokio::spawn(sleep(delay).map(|()| run()));
        delayed
            .map(|done| done.unwrap_or_else(|_| Err(timed_out())))
            .boxed()
    }
}

fn streaming<Q, S>(service: S, request: http::Request<Incoming>) -> Answer
where
    Q: Message + Default + 'static,
    S: StreamingService<Q, Response: Message, ResponseStream: Send, Future: Send> + Send + 'static,
{
    async move {
        Grpc::new(ProstCodec::default())
            .streaming(service, request)
            .await
    }
    .boxed()
}

fn timed_out() -> Status {
    Status::unavailable("etcdserver: request timed out")
}
