//! Watches, and the streams that carry them.

use std::{collections::BTreeMap, mem, time::Duration};

use etcd_client::{
    EventType,
    proto::{PbEvent, PbWatchRequest, PbWatchRequestUnion as Request, PbWatchResponse},
};
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use tokio::{
    sync::mpsc,
    time::{Instant, interval_at, sleep},
};
use tonic::{Status, Streaming};

use crate::{
    MockEtcd,
    keys::{Version, contains},
    server::REQUEST_BYTES_MAX,
    state::State,
};

/// The default of etcd's `--watch-progress-notify-interval`.
const PROGRESS_EVERY: Duration = Duration::from_secs(600);
/// The id in answers to progress requests.
const ALL_WATCHES: i64 = -1;

type Item = Result<PbWatchResponse, Status>;

#[derive(Debug)]
struct Watch {
    start: Vec<u8>,
    end: Vec<u8>,
    first_revision: i64,
    wants_progress: bool,
    wants_fragments: bool,
}

#[derive(Debug)]
pub(crate) struct WatchStream {
    /// Each response with the time when it was sent, and its delay.
    sender: mpsc::UnboundedSender<(Item, Instant, Duration)>,
    watches: BTreeMap<i64, Watch>,
    next_id: i64,
}

/// Answers the requests of one stream.
pub(crate) fn open(
    etcd: MockEtcd,
    state: &mut State,
    mut requests: Streaming<PbWatchRequest>,
) -> BoxStream<'static, Item> {
    let (sender, receiver) = mpsc::unbounded_channel();
    let id = state.next_id();
    state.streams.retain(|_, stream| !stream.sender.is_closed());
    state.streams.insert(
        id,
        WatchStream {
            sender,
            watches: BTreeMap::new(),
            next_id: 0,
        },
    );
    tokio::spawn(async move {
        let mut progress = interval_at(Instant::now() + PROGRESS_EVERY, PROGRESS_EVERY);
        loop {
            let request = tokio::select! {
                request = requests.message() => match request {
                    Ok(Some(request)) => request.request_union,
                    Ok(None) | Err(_) => return,
                },
                _ = progress.tick() => None,
            };
            let mut state = etcd.state.lock();
            let Some(mut stream) = state.streams.remove(&id) else {
                return;
            };
            match request {
                Some(request) => stream.answer(&state, request),
                None => stream.report_progress(&state),
            }
            state.streams.insert(id, stream);
        }
    });
    stream::unfold(receiver, |mut receiver| async move {
        let (item, sent, delay) = receiver.recv().await?;
        if !delay.is_zero() && sent.elapsed() < delay {
            sleep(delay.saturating_sub(sent.elapsed())).await;
        }
        Some((item, receiver))
    })
    .boxed()
}

impl WatchStream {
    pub(crate) fn fail(&self, status: Status) {
        drop(
            self.sender
                .send((Err(status), Instant::now(), Duration::ZERO)),
        );
    }

    pub(crate) fn publish(&self, state: &State, changes: &[Version]) {
        for (id, watch) in &self.watches {
            self.send_events(state, *id, watch, changes);
        }
    }

    fn answer(&mut self, state: &State, request: Request) {
        let empty = PbWatchResponse::default;
        match request {
            Request::CreateRequest(create) => {
                if create.prev_kv || !create.filters.is_empty() || create.watch_id != 0 {
                    return self.fail(Status::unimplemented(
                        "filters, previous values and chosen ids of watches",
                    ));
                }
                let id = self.next_id;
                let keys = &state.data.keys;
                self.next_id += 1;
                self.send(
                    state,
                    id,
                    PbWatchResponse {
                        created: true,
                        ..empty()
                    },
                );
                let first_revision = match create.start_revision {
                    0 => keys.revision() + 1,
                    revision => revision,
                };
                if first_revision < keys.compacted() {
                    let cancelled = PbWatchResponse {
                        canceled: true,
                        compact_revision: keys.compacted(),
                        ..empty()
                    };
                    return self.send(state, id, cancelled);
                }
                let watch = Watch {
                    start: create.key,
                    end: create.range_end,
                    first_revision,
                    wants_progress: create.progress_notify,
                    wants_fragments: create.fragment,
                };
                self.send_events(state, id, &watch, keys.since(first_revision));
                self.watches.insert(id, watch);
            }
            Request::CancelRequest(cancel) => {
                if self.watches.remove(&cancel.watch_id).is_some() {
                    self.send(
                        state,
                        cancel.watch_id,
                        PbWatchResponse {
                            canceled: true,
                            ..empty()
                        },
                    );
                }
            }
            Request::ProgressRequest(_) => self.send(state, ALL_WATCHES, empty()),
        }
    }

    fn report_progress(&self, state: &State) {
        for (id, _) in self
            .watches
            .iter()
            .filter(|(_, watch)| watch.wants_progress)
        {
            self.send(state, *id, PbWatchResponse::default());
        }
    }

    fn send_events(&self, state: &State, id: i64, watch: &Watch, changes: &[Version]) {
        let mut response = PbWatchResponse::default();
        let mut bytes = 0;
        for kv in changes {
            if kv.mod_revision < watch.first_revision
                || !contains(&watch.start, &watch.end, &kv.key)
            {
                continue;
            }
            let size = kv.key.len() + kv.value.len();
            if watch.wants_fragments && bytes > 0 && bytes + size > REQUEST_BYTES_MAX {
                response.fragment = true;
                bytes = 0;
                self.send(state, id, mem::take(&mut response));
            }
            bytes += size;
            let kind = if kv.version > 0 {
                EventType::Put
            } else {
                EventType::Delete
            };
            response.events.push(PbEvent {
                r#type: kind.into(),
                kv: Some((**kv).clone()),
                prev_kv: None,
            });
        }
        if !response.events.is_empty() {
            self.send(state, id, response);
        }
    }

    fn send(&self, state: &State, watch_id: i64, response: PbWatchResponse) {
        let response = PbWatchResponse {
            header: state.header(),
            watch_id,
            ..response
        };
        drop(
            self.sender
                .send((Ok(response), Instant::now(), state.faults.watch_delay)),
        );
    }
}
