//! The gRPC call: who may read, where a reader begins, and how it waits.

use std::{collections::BTreeSet, time::Duration};

use futures::future::try_join_all;
use holdfast_admission::CollectionReader;
use holdfast_meta::CollectionMeta;
use holdfast_node_api::{coordinator::DefinitionsRequest, stream_node::ChannelPoint};
use holdfast_proto::{
    admin::{
        ChangeBatch, ReadChanges,
        changes_server::{Changes, ChangesServer},
        read_changes,
    },
    status::tonic_status,
};
use holdfast_region::Region;
use holdfast_runtime::MemoryKind;
use holdfast_types::{ChannelId, Coded, CollectionId, Failure, Namespace, Timestamp};
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use crate::{
    cursor::{Cursor, Position, fingerprint, in_lost_tail, not_a_cursor},
    events,
    log::Log,
    merge::{Definitions, Merge},
};

/// Maximum size of a request. It is decoded before its sender is known.
const REQUEST_BYTES_MAX: usize = 64 << 10;
const BATCH_BYTES: u32 = 1 << 20;
const BATCH_BYTES_MAX: u32 = 32 << 20;
const WAIT_MS_MAX: u32 = 30_000;
/// How often a waiting call looks for changes.
const POLL: Duration = Duration::from_millis(100);

/// The service `holdfast.admin.Changes`.
#[derive(Clone)]
pub struct ChangeStream {
    region: Region,
}

/// Why a call fails.
struct Refusal(Status);

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Self {
        Self(tonic_status(&failure))
    }
}

/// The starting point of a batch of changes.
enum Start {
    Cursor(Cursor),
    /// A new reader, which starts at the given timestamp, or now if there is none.
    New(CollectionId, Option<Timestamp>),
}

impl ChangeStream {
    /// Creates the change stream service for this process's site.
    #[must_use]
    pub fn new(region: Region) -> Self {
        Self { region }
    }

    /// Creates the gRPC server of the change stream.
    #[must_use]
    pub fn server(region: Region) -> ChangesServer<Self> {
        ChangesServer::new(Self { region }).max_decoding_message_size(REQUEST_BYTES_MAX)
    }

    async fn answer(
        &self,
        reader: &mut CollectionReader,
        request: &ReadChanges,
    ) -> Result<ChangeBatch, Refusal> {
        check_limit("wait_ms", request.wait_ms, WAIT_MS_MAX)?;
        check_limit("bytes_max", request.bytes_max, BATCH_BYTES_MAX)?;
        let deadline = Instant::now() + Duration::from_millis(request.wait_ms.into());
        let catalog = &self.region.catalog;
        let named = || {
            let found = reader.resolve(&request.database, &request.collection);
            found.map_err(Refusal)
        };
        let mut start = match &request.from {
            Some(read_changes::From::Cursor(text)) => match Timestamp::from_digits(text) {
                Some(ts) => Start::New(named()?.id, Some(ts)),
                None => Start::Cursor(Cursor::parse(text)?),
            },
            Some(read_changes::From::SinceMs(ms)) => {
                Start::New(named()?.id, Some(Timestamp::end_of_unix_ms(*ms)))
            }
            None => Start::New(named()?.id, None),
        };
        loop {
            let revision = catalog.last_change_revision();
            let batch = Box::pin(self.batch(reader, request, start)).await?;
            let cursor = Cursor::parse(&batch.cursor)?;
            let is_idle = batch.changes.is_empty() && batch.is_caught_up;
            if !is_idle || !self.wait(&cursor, revision, deadline).await? {
                return Ok(batch);
            }
            start = Start::Cursor(cursor);
        }
    }

    /// Waits until there may be changes after a cursor. False if the wait has ended without any.
    async fn wait(
        &self,
        cursor: &Cursor,
        revision: u64,
        deadline: Instant,
    ) -> Result<bool, Failure> {
        let channels = channels_at(cursor);
        while Instant::now() < deadline && !self.region.shutdown.triggered_within(POLL).await {
            let ends = self.points(&channels, Timestamp::ZERO).await?;
            let mut ends = ends.iter().zip(&cursor.positions);
            if ends.any(|(end, position)| end.lsn.0 != position.lsn)
                || self.region.catalog.last_change_revision() != revision
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn batch(
        &self,
        reader: &mut CollectionReader,
        request: &ReadChanges,
        start: Start,
    ) -> Result<ChangeBatch, Refusal> {
        let region = &self.region;
        let snapshot = region.catalog.snapshot();
        let channels = match &start {
            Start::Cursor(cursor) => {
                if let Some(meta) = snapshot.collection(CollectionId(cursor.collection)) {
                    reader.check(meta).map_err(Refusal)?;
                }
                channels_at(cursor)
            }
            Start::New(id, _) => channels_of(snapshot.require_collection(*id)?),
        };
        // Choose a timestamp after every acknowledged write and definition change. It advances for
        // an idle collection too, so that its cursors stay in the recovery window.
        let ends: Vec<_> = channels.iter().map(|id| region.acknowledged(*id)).collect();
        let ends = try_join_all(ends).await?;
        let now = region.coordinator.timestamp().await?;
        let acknowledged = ends
            .iter()
            .map(|end| end.ts)
            .chain([snapshot.last_change()]);
        let now = acknowledged.fold(now, Timestamp::max);
        let (mut cursor, moment, is_new) = match start {
            Start::Cursor(cursor) => (cursor, None, false),
            Start::New(id, moment) => (new_cursor(id, moment, now)?, moment, true),
        };
        let until = now.max(moment.unwrap_or_default());
        let closed = self.points(&channels, until).await?;
        let asked = DefinitionsRequest {
            collection: cursor.collection,
            after: cursor.defined,
            position: cursor.ts,
            until: until.0,
            wants_starts: moment.is_some(),
        };
        let reply = region.coordinator.definitions(&asked).await?;
        if is_new {
            let starts = channels.iter().zip(&ends).map(|(channel, end)| {
                let found = reply.starts.iter().find(|it| it.channel == channel.0);
                Position {
                    channel: channel.0,
                    lsn: found.map_or(end.lsn.0, |start| start.lsn),
                    ..Position::default()
                }
            });
            cursor.positions = starts.collect();
            // At a standby site, a definition from just before the start may still arrive.
            cursor.defined = reply.defined;
        }
        let mut definitions = Definitions::decode(reply)?;
        if !is_new {
            definitions.skip_delivered(&mut cursor);
        }
        let current = definitions.current.clone();
        let newest = definitions.newest().ok_or_else(not_a_cursor)?;
        if snapshot.collection(newest.id).is_none() {
            reader.check(newest).map_err(Refusal)?;
        }
        let today = snapshot.collection(newest.id).unwrap_or(newest).clone();
        check_past(reader, &today, &definitions)?;
        if channels_of(newest) != channels {
            return Err(not_a_cursor().into());
        }
        if is_new {
            cursor.fingerprint = fingerprint(current.as_deref());
        } else {
            check_name(reader, request, current.as_deref().unwrap_or(newest))?;
        }
        if cursor.fingerprint != fingerprint(current.as_deref()) {
            return Err(in_lost_tail("the collection had other fields or partitions").into());
        }

        reader.charge(&today).map_err(Refusal)?;
        let room = match request.bytes_max {
            0 => BATCH_BYTES,
            bytes => bytes,
        };
        // Reserve memory for the changes and for their encoding.
        let budget = region.proxy.budget();
        let options = region.proxy.options();
        let memory = budget.reserve(
            MemoryKind::Query,
            2 * u64::from(room),
            options.memory_wait_max,
        );
        let _memory = memory.await.map_err(|over| over.to_failure())?;
        let logs = cursor.positions.iter().zip(&closed);
        let logs = logs.map(|(position, end)| Log::open(region, &cursor, *position, end.lsn));
        let logs: Vec<_> = logs.collect();
        let logs = try_join_all(logs).await?;
        let mut merge = Merge {
            region,
            cursor,
            namespace: followed(request, &today)?,
            definitions,
            changes: Vec::new(),
            room: room as usize,
        };
        if is_new && let Some(meta) = current {
            let ts = Timestamp(merge.cursor.since);
            merge.push(events::definition(ts, Some(&meta), &[]));
        }
        let batch = merge.run(logs, until).await?;
        // The client supplies the cursor, so its positions may be older than its definition. Check
        // access to that earlier time too.
        let first = batch.changes.iter().map(|change| change.timestamp).min();
        if let Some(after) = first.filter(|ts| *ts < asked.after && !reader.allows_any_history()) {
            let asked = DefinitionsRequest {
                after,
                wants_starts: false,
                ..asked
            };
            let earlier = region.coordinator.definitions(&asked).await?;
            check_past(reader, &today, &Definitions::decode(earlier)?)?;
        }

        if !batch.changes.is_empty() {
            reader.check_again(&today).await.map_err(Refusal)?;
        }
        Ok(batch)
    }

    /// Returns the end of each channel's log, and ensures that all later records have timestamps
    /// after `ts`.
    async fn points(
        &self,
        channels: &[ChannelId],
        ts: Timestamp,
    ) -> Result<Vec<ChannelPoint>, Failure> {
        let streams = &self.region.streams;
        let points = channels.iter().map(|id| streams.point_of_channel(*id, ts));
        let points: Vec<_> = points.collect();
        try_join_all(points).await
    }
}

#[tonic::async_trait]
impl Changes for ChangeStream {
    async fn read(&self, request: Request<ReadChanges>) -> Result<Response<ChangeBatch>, Status> {
        let admitted = (self.region.proxy.admission).admit_reader("ReadChanges", request, names_in);
        let (mut reader, request) = admitted.await?;
        let batch = self.answer(&mut reader, &request).await;
        let batch = batch.map_err(|Refusal(status)| status);
        reader.done(&batch);
        batch.map(Response::new)
    }
}

/// The namespace that a request follows, unless it reads the whole collection.
fn followed(request: &ReadChanges, meta: &CollectionMeta) -> Result<Option<Namespace>, Failure> {
    if request.namespace.is_some() && !meta.schema.has_namespaces() {
        return Err(Failure::invalid(format!(
            "namespace: collection {} has no namespaces, so leave it out",
            meta.name
        )));
    }
    request.namespace.as_deref().map(Namespace::new).transpose()
}

fn names_in(request: &ReadChanges) -> (&str, &str) {
    (&request.database, &request.collection)
}

/// Creates a cursor without log positions, at `moment` or else at `now`.
fn new_cursor(
    collection: CollectionId,
    moment: Option<Timestamp>,
    now: Timestamp,
) -> Result<Cursor, Failure> {
    let since = moment.unwrap_or(now);
    if since.unix_ms() > now.unix_ms() {
        return Err(Failure::invalid(format!(
            "since: {} is in the future: the server's time is {}",
            since.to_utc(),
            now.to_utc()
        )));
    }
    Ok(Cursor {
        collection: collection.0,
        ts: since.0,
        defined: since.0,
        since: since.0,
        ..Cursor::default()
    })
}

/// Refuses the request unless its name refers to the cursor's collection, either at the cursor or
/// now. A reader thus notices that another collection has taken the name, once it has all changes
/// up to that point.
fn check_name(
    reader: &CollectionReader,
    request: &ReadChanges,
    meta: &CollectionMeta,
) -> Result<(), Failure> {
    let name = &request.collection;
    if name.is_empty()
        || *name == meta.name
        || meta.aliases.contains(name)
        || (reader.resolve(&request.database, name)).is_ok_and(|named| named.id == meta.id)
    {
        return Ok(());
    }
    Err(Failure::invalid(format!(
        "cursor: its collection has the name {}: use that name to go on, or begin anew without the cursor",
        meta.name
    )))
}

/// Refuses changes from a time when the collection was in a database that the reader may not read.
fn check_past(
    reader: &CollectionReader,
    today: &CollectionMeta,
    definitions: &Definitions,
) -> Result<(), Refusal> {
    definitions
        .all()
        .try_for_each(|then| reader.check_earlier(today, then))
        .map_err(Refusal)
}

fn check_limit(field: &str, value: u32, max: u32) -> Result<(), Failure> {
    if value <= max {
        Ok(())
    } else {
        Err(Failure::invalid(format!(
            "{field}: {value} is more than {max}"
        )))
    }
}

fn channels_of(meta: &CollectionMeta) -> Vec<ChannelId> {
    let channels: BTreeSet<ChannelId> = meta.shards.iter().copied().collect();
    channels.into_iter().collect()
}

fn channels_at(cursor: &Cursor) -> Vec<ChannelId> {
    let positions = cursor.positions.iter();
    positions.map(|it| ChannelId(it.channel)).collect()
}
