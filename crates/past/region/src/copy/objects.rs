//! Copies objects of the primary, and verifies them on the way. Those that are here are not sent.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, future::BoxFuture, stream};
use holdfast_proto::admin as pb;
use holdfast_sites::failure_of;
use holdfast_storage::{
    Manifest, ObjectInfo, ObjectPath, StorageError, decode_manifest, imported,
    transfer::{self, Destination},
};
use holdfast_types::{Code, Failure};
use tokio::sync::Semaphore;
use tonic::Streaming;

use super::{Copier, OBJECTS, client, received};
use crate::compressed::decompress;

/// How many times in a row a broken transfer is resumed.
const ATTEMPTS_MAX: u32 = 30;
/// Pause before a broken transfer is resumed.
const PAUSE: Duration = Duration::from_secs(1);

/// A manifest of the primary that is not stored here yet.
pub(crate) struct Fetched {
    pub(crate) object: ObjectInfo,
    pub(crate) manifest: Manifest,
    pub(crate) bytes: Bytes,
}

impl Fetched {
    /// Verifies and decodes the bytes of a manifest.
    pub(crate) fn new(object: &ObjectInfo, bytes: Bytes) -> Result<Self, Failure> {
        object.check(&bytes)?;
        let manifest = decode_manifest(&bytes);
        Ok(Self {
            manifest: manifest.map_err(|problem| StorageError::damaged(&object.path, problem))?,
            object: object.clone(),
            bytes,
        })
    }
}

/// Counts bytes as missing until they have arrived, or the transfer is given up.
struct Missing<'c> {
    all: &'c AtomicU64,
    bytes: u64,
}

impl<'c> Missing<'c> {
    fn new(all: &'c AtomicU64, bytes: u64) -> Self {
        all.fetch_add(bytes, Ordering::Relaxed);
        Self { all, bytes }
    }

    fn arrived(&mut self, bytes: u64) {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        self.all.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl Drop for Missing<'_> {
    fn drop(&mut self) {
        self.arrived(self.bytes);
    }
}

/// Copies to this site, and counts the bytes that are still missing in `all`.
struct Download<'c> {
    copier: &'c Copier,
    all: &'c AtomicU64,
    turns: &'c Semaphore,
}

/// A [`Download`] that takes a file for the same only if it has the same hash.
struct Verifying<'c>(Download<'c>);

/// Keeps an object from being copied twice at once: both a record and a manifest name the files of an
/// import.
struct InFlight<'c> {
    copier: &'c Copier,
    path: &'c ObjectPath,
}

impl<'c> InFlight<'c> {
    async fn begin(copier: &'c Copier, path: &'c ObjectPath) -> Self {
        let mut changes = copier.in_flight.subscribe();
        while !copier
            .in_flight
            .send_if_modified(|all| all.insert(path.clone()))
        {
            // This can't fail: `copier` holds the sender.
            drop(changes.changed().await);
        }
        Self { copier, path }
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.copier
            .in_flight
            .send_if_modified(|all| all.remove(self.path));
    }
}

impl Destination for Download<'_> {
    fn has<'a>(&'a self, object: &'a ObjectInfo) -> BoxFuture<'a, Result<bool, Failure>> {
        let store = self.copier.store();
        Box::pin(async move { Ok(store.size(&object.path).await? == Some(object.size)) })
    }

    fn copy<'a>(&'a self, object: &'a ObjectInfo) -> BoxFuture<'a, Result<(), Failure>> {
        self.copy_unless_in(self, object)
    }
}

impl Destination for Verifying<'_> {
    fn has<'a>(&'a self, object: &'a ObjectInfo) -> BoxFuture<'a, Result<bool, Failure>> {
        Box::pin(async move {
            if !self.0.has(object).await? {
                return Ok(false);
            }
            match self.0.copier.store().verify(object).await {
                Ok(()) => Ok(true),
                Err(StorageError::Damaged { .. } | StorageError::NotFound { .. }) => Ok(false),
                Err(error) => Err(Failure::from(error)),
            }
        })
    }

    fn copy<'a>(&'a self, object: &'a ObjectInfo) -> BoxFuture<'a, Result<(), Failure>> {
        self.0.copy_unless_in(self, object)
    }
}

impl Download<'_> {
    /// Copies an object, unless `here` has it by the time that its turn comes.
    fn copy_unless_in<'a>(
        &'a self,
        here: &'a dyn Destination,
        object: &'a ObjectInfo,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        let mut missing = Missing::new(self.all, object.size);
        Box::pin(async move {
            let _turn = self.turns.acquire().await;
            let _in_flight = InFlight::begin(self.copier, &object.path).await;
            if here.has(object).await? {
                return Ok(());
            }
            let parts = self.copier.download(object);
            let parts = parts.inspect_ok(|part| missing.arrived(part.len() as u64));
            self.copier.store().receive(object, parts.boxed()).await
        })
    }
}

impl Copier {
    /// Reads a manifest of the primary.
    pub(crate) async fn fetch_manifest(&self, object: &ObjectInfo) -> Result<Fetched, Failure> {
        let parts: Vec<Bytes> = self.download(object).try_collect().await?;
        Fetched::new(object, parts.concat().into())
    }

    /// Copies the objects that a manifest names and this site lacks. `missing` counts their bytes
    /// meanwhile.
    pub(crate) async fn copy_objects(
        &self,
        manifest: &Manifest,
        missing: &AtomicU64,
    ) -> Result<(), Failure> {
        // A damaged local manifest counts as absent, and is replaced.
        let installed = self.manifests.current(manifest.shard).await.ok().flatten();
        let wanted = manifest.objects_since(installed.as_deref());
        // Check again after each copy: during a long one, garbage collection may delete the first
        // objects.
        while self.copy_lacking(&wanted, missing).await? {}
        Ok(())
    }

    /// Copies the files that a record names. Only import records name any.
    pub(crate) async fn copy_imported(
        &self,
        payload: &Bytes,
        missing: &AtomicU64,
    ) -> Result<(), Failure> {
        if imported::is_import(payload) {
            let objects = imported::objects(payload)?;
            self.copy_lacking(&objects, missing).await?;
        }
        Ok(())
    }

    /// Copies those of these objects that this site lacks. Returns whether there were any.
    pub(crate) async fn copy_lacking(
        &self,
        objects: &[ObjectInfo],
        all: &AtomicU64,
    ) -> Result<bool, Failure> {
        let copier = self;
        let turns = &self.transfers;
        transfer::copy_lacking(objects, &Download { copier, all, turns }, OBJECTS).await
    }

    /// Like [`Self::copy_lacking`], but also replaces files with other bytes. A primary that went back
    /// to a snapshot has used their names again.
    pub(crate) async fn copy_differing(
        &self,
        objects: &[ObjectInfo],
        all: &AtomicU64,
    ) -> Result<bool, Failure> {
        let copier = self;
        let turns = &self.transfers;
        let download = Verifying(Download { copier, all, turns });
        transfer::copy_lacking(objects, &download, OBJECTS).await
    }

    /// Copies files that records wait for, ahead of all that are queued.
    pub(crate) async fn copy_urgently(
        &self,
        objects: &[ObjectInfo],
        all: &AtomicU64,
    ) -> Result<(), Failure> {
        let copier = self;
        let turns = &self.urgent_transfers;
        transfer::copy_lacking(objects, &Download { copier, all, turns }, OBJECTS)
            .await
            .map(drop)
    }

    /// The bytes of an object of the primary.
    fn download<'c>(
        &'c self,
        object: &'c ObjectInfo,
    ) -> impl Stream<Item = Result<Bytes, Failure>> + Send + 'c {
        stream::try_unfold((None, 0_u64), move |(mut open, offset)| async move {
            if offset >= object.size {
                return Ok(None);
            }
            let mut attempts = 0;
            let part = loop {
                attempts += 1;
                match self.next_part(object, offset, &mut open).await {
                    Err(failure)
                        if failure.code == Code::Unavailable && attempts < ATTEMPTS_MAX =>
                    {
                        tracing::debug!(object = %object.path, offset, error = %failure, "a transfer is resumed");
                        open = None;
                        // The login may have changed.
                        self.reconnect_for_objects();
                        tokio::time::sleep(PAUSE).await;
                    }
                    part => break part?,
                }
            };
            let bytes = part.len() as u64;
            Ok::<_, Failure>(Some((part, (open, offset + bytes))))
        })
    }

    async fn next_part(
        &self,
        object: &ObjectInfo,
        offset: u64,
        open: &mut Option<Streaming<pb::ObjectPart>>,
    ) -> Result<Bytes, Failure> {
        let failed = |status: tonic::Status| failure_of(&self.address, &status);
        let parts = match open {
            Some(parts) => parts,
            None => {
                let request = pb::ReadObjectRequest {
                    path: object.path.to_string(),
                    offset,
                    size: object.size,
                    accepts_compressed: true,
                };
                let mut client = client(self.connection_for_objects()?);
                let answer = client.read_object(request).await;
                open.insert(answer.map_err(failed)?.into_inner())
            }
        };
        let part = parts.message().await.map_err(failed)?;
        let part = part.unwrap_or_default();
        let bytes = part.bytes.len() + part.compressed.len();
        self.account_for("objects", bytes as u64).await;
        let part = decompress(part, self.store()).await?;
        if part.bytes.is_empty() {
            return Err(Failure::new(
                Code::Unavailable,
                "the primary has ended a transfer",
            ));
        }
        Ok(part.bytes)
    }

    /// Counts received bytes, and throttles them to the bandwidth that records leave unused.
    pub(crate) async fn account_for(&self, kind: &'static str, bytes: u64) {
        received(kind, bytes);
        self.limit.take_rest(bytes).await;
    }

    pub(crate) fn reconnect_for_objects(&self) {
        *self.for_objects.lock() = None;
    }

    pub(crate) fn connection_for_objects(&self) -> Result<holdfast_sites::Connection, Failure> {
        let mut shared = self.for_objects.lock();
        Ok(match &*shared {
            Some(connection) => connection.clone(),
            None => shared
                .insert(self.link.connect_separately(&self.address)?)
                .clone(),
        })
    }
}
