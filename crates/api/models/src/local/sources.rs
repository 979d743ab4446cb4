//! Where the files of a local model come from: its folder, the object store, or the hub, in this order.
//! Files from elsewhere are put into the store before they are used, so only one node ever needs the hub.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use holdfast_runtime::{CpuPool, MemoryBudget, MemoryKind, Reservation};
use holdfast_storage::{Digest, StorageError, Store};
use holdfast_types::{Code, Failure};

use super::{
    bits::{Bits, has_8_bits},
    files::{self, Contents, Progress},
    hub::Hub,
};

/// The length of a hash in hexadecimal. A model's note in the store begins with one.
const HASH_DIGITS: usize = 64;

/// The files of a model, and the memory for loading it.
pub(super) type Found = (Contents, Reservation);

/// Which files of a model are looked for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Wanted {
    /// The files that a new function gets if it asks for nothing.
    Usual,
    /// The files that a new function gets if it asks for these bits.
    Bits(Bits),
    /// The files whose hash an existing function has recorded.
    Hash(String),
}

pub(super) struct Sources {
    pub(super) dir: PathBuf,
    pub(super) store: Arc<Store>,
    pub(super) hub: Hub,
    /// How long the download of the files with 8 bits may take, if those with 32 bits are at hand.
    pub(super) optional_download_max: Duration,
    pub(super) pool: Arc<CpuPool>,
    pub(super) budget: Arc<MemoryBudget>,
}

pub(super) fn unusable(why: impl std::fmt::Display) -> Failure {
    Failure::invalid(format!(
        "{why}; the operator can replace or remove its folder in models.dir"
    ))
}

async fn exists(path: &Path) -> bool {
    tokio::fs::metadata(path).await.is_ok()
}

impl Sources {
    /// The files of the model with this name.
    pub(super) async fn find(
        &self,
        name: &str,
        wanted: &Wanted,
        progress: &Progress,
    ) -> Result<Found, Failure> {
        match wanted {
            Wanted::Usual => self.usual(name, progress).await,
            Wanted::Bits(bits) => self.with_bits(name, *bits, progress).await,
            Wanted::Hash(hash) => self.with_hash(name, hash, progress).await,
        }
    }

    /// Puts a model's folder into the store if it has this hash, and the store has no intact copy.
    pub(super) async fn store_folder(&self, name: &str, hash: Digest) -> Result<(), Failure> {
        for &bits in Bits::of_model(name) {
            if self.folder(name, bits).await.is_some()
                && !self.store.has_intact_model(hash).await?
                && let Some(found) = self.in_folder(name, bits).await?
                && found.0.hash == hash
            {
                return self.stored(name, bits, found).await.map(drop);
            }
        }
        Ok(())
    }

    /// The files with 8 bits if the model has them and they can be had, or else those with 32 bits.
    async fn usual(&self, name: &str, progress: &Progress) -> Result<Found, Failure> {
        let folder = self.dir.join(name);
        let has_folder = exists(&folder).await;
        // A folder that is no download may have other weights than the hub, so nothing else replaces it.
        let is_provided_without_8_bits = has_folder
            && !exists(&folder.join(files::COMMIT)).await
            && !exists(&folder.join(Bits::Eight.graph())).await;
        if !has_8_bits(name) || is_provided_without_8_bits {
            return self.with_bits(name, Bits::ThirtyTwo, progress).await;
        }
        if let Some(found) = self.at_hand(name, Bits::Eight).await? {
            return Ok(found);
        }
        let download = self.download(name, Bits::Eight, progress);
        let downloaded = if has_folder || self.store.model_note(name).await?.is_some() {
            // This server has worked without the hub so far, and may be unable to reach it.
            let limited = tokio::time::timeout(self.optional_download_max, download).await;
            let late = "its download takes longer than models.timeout";
            limited.unwrap_or_else(|_| Err(Failure::new(Code::Unavailable, late)))
        } else {
            download.await
        };
        match downloaded {
            Ok(found) => self.stored(name, Bits::Eight, found).await,
            Err(error) => {
                tracing::warn!(model = name, %error, "a model is not available with 8 bits; new functions get 32");
                self.with_bits(name, Bits::ThirtyTwo, progress).await
            }
        }
    }

    async fn with_bits(
        &self,
        name: &str,
        bits: Bits,
        progress: &Progress,
    ) -> Result<Found, Failure> {
        if let Some(found) = self.at_hand(name, bits).await? {
            return Ok(found);
        }
        let found = self.download(name, bits, progress).await?;
        self.stored(name, bits, found).await
    }

    /// A hash does not tell its bits, so each graph of the model is tried.
    async fn with_hash(
        &self,
        name: &str,
        hash: &str,
        progress: &Progress,
    ) -> Result<Found, Failure> {
        let fitting = |found: Found| {
            let other_hash = found.0.hash.to_string();
            if other_hash == hash {
                return Ok(found);
            }
            Err(Failure::invalid(format!(
                "its files on this server have the hash {other_hash}, but the function was defined with {hash:?}, so the vectors would differ; \
                 the operator can copy the original files into models.dir"
            )))
        };
        let mut failures = Vec::new();
        let mut without_folder = Vec::new();
        for &bits in Bits::of_model(name) {
            let read = self.in_folder(name, bits).await.transpose();
            match read.map(|it| it.and_then(fitting)) {
                // An existing function must work while the store is down. `store_folder` catches up later.
                Some(Ok(found)) => return Ok(found),
                Some(Err(failure)) => failures.push((bits, failure)),
                None => without_folder.push(bits),
            }
        }
        if let Some(found) = self.in_store(name, hash).await? {
            return Ok(found);
        }
        for bits in without_folder {
            match self.download(name, bits, progress).await.and_then(fitting) {
                Ok(found) => return self.stored(name, bits, found).await,
                Err(failure) => failures.push((bits, failure)),
            }
        }
        // A failure that may pass comes first, because the files that it has kept away may be the right ones.
        failures.sort_by_key(|(bits, it)| (it.code != Code::Unavailable, *bits == Bits::Eight));
        let mut failures = Vec::from_iter(failures.into_iter().map(|(_, failure)| failure));
        failures.dedup_by(|a, b| a.message == b.message);
        let joined = failures.into_iter().reduce(|first, other| {
            let message = format!("{}; with other bits, {}", first.message, other.message);
            Failure::new(first.code, message)
        });
        Err(joined.unwrap_or_else(|| Failure::internal("it has no graph")))
    }

    /// The files for a new function that need no download: those in the folder, or else those that the name
    /// stood for last. A folder that can't be used is an error.
    async fn at_hand(&self, name: &str, bits: Bits) -> Result<Option<Found>, Failure> {
        if let Some(found) = self.in_folder(name, bits).await? {
            return self.stored(name, bits, found).await.map(Some);
        }
        let (hash, others) = self.note(name, bits).await?;
        self.read_stored(name, &hash, others).await
    }

    /// While a model is loaded, its file is in memory beside its weights as read and as arranged for
    /// multiplying.
    fn reserve(&self, file_bytes: u64) -> Result<Reservation, Failure> {
        let reserved = self.budget.try_reserve(MemoryKind::Sealed, 3 * file_bytes);
        reserved.map_err(|over| {
            Failure::new(
                Code::Unavailable,
                format!("it does not fit into memory, raise memory_budget: {over}"),
            )
        })
    }

    /// The folder for these bits, if there is one. The operator may have put both graphs into the model's own.
    async fn folder(&self, name: &str, bits: Bits) -> Option<PathBuf> {
        let own = self.dir.join(name);
        if exists(&own.join(bits.graph())).await {
            return Some(own);
        }
        let downloaded = self.dir.join(bits.label(name));
        exists(&downloaded).await.then_some(downloaded)
    }

    async fn in_folder(&self, name: &str, bits: Bits) -> Result<Option<Found>, Failure> {
        let Some(folder) = self.folder(name, bits).await else {
            return Ok(None);
        };
        let graph = tokio::fs::metadata(folder.join(bits.graph())).await;
        let graph = graph.map_err(|error| unusable(format!("{}: {error}", bits.graph())))?;
        let weights = tokio::fs::metadata(folder.join(files::WEIGHTS)).await;
        let memory = self.reserve(graph.len() + weights.map_or(0, |it| it.len()))?;
        let contents = self.pool.run(move || files::read(&folder, bits)).await?;
        Ok(Some((contents.map_err(unusable)?, memory)))
    }

    /// The hash of the files that a name stood for last, and the files outside the hash. Both are empty if
    /// the store has no note.
    async fn note(&self, name: &str, bits: Bits) -> Result<(String, Bytes), Failure> {
        let note = self.store.model_note(&bits.label(name)).await?;
        let mut others = note.unwrap_or_default();
        let hash = others.split_to(HASH_DIGITS.min(others.len()));
        Ok((String::from_utf8_lossy(&hash).into_owned(), others))
    }

    async fn in_store(&self, name: &str, hash: &str) -> Result<Option<Found>, Failure> {
        for &bits in Bits::of_model(name) {
            let (noted, others) = self.note(name, bits).await?;
            if noted == hash {
                return self.read_stored(name, hash, others).await;
            }
        }
        self.read_stored(name, hash, Bytes::new()).await
    }

    async fn read_stored(
        &self,
        name: &str,
        hash: &str,
        others: Bytes,
    ) -> Result<Option<Found>, Failure> {
        let Some(hash) = Digest::from_hex(hash) else {
            return Ok(None);
        };
        let Some(model) = self.store.find_model(hash).await? else {
            return Ok(None);
        };
        let memory = self.reserve(model.size)?;
        let hashed = match self.store.read_model(model).await {
            Err(error @ StorageError::Damaged { .. }) => {
                tracing::warn!(model = name, %error, "a model in the store is damaged");
                return Ok(None);
            }
            read => read?.into(),
        };
        let contents = Contents {
            hashed,
            others,
            hash,
        };
        Ok(Some((contents, memory)))
    }

    async fn download(
        &self,
        name: &str,
        bits: Bits,
        progress: &Progress,
    ) -> Result<Found, Failure> {
        let folder = self.dir.join(bits.label(name));
        let downloaded = files::download(&self.hub, name, bits, &folder, progress).await;
        downloaded.map_err(|why| {
            Failure::new(
                Code::Unavailable,
                format!(
                    "it can't be downloaded ({why}); the operator can put its files into models.dir"
                ),
            )
        })?;
        let found = self.in_folder(name, bits).await?;
        found.ok_or_else(|| unusable("its folder was removed after the download"))
    }

    /// Returns the files once the store has an intact copy of them.
    async fn stored(&self, name: &str, bits: Bits, found: Found) -> Result<Found, Failure> {
        let Contents {
            hashed,
            others,
            hash,
        } = &found.0;
        let label = bits.label(name);
        let storing = async {
            if !self.store.has_intact_model(*hash).await? {
                self.store.put_model(*hash, hashed.clone()).await?;
            }
            let note = Bytes::from([hash.to_string().as_bytes(), others].concat());
            if self.store.model_note(&label).await?.as_ref() != Some(&note) {
                self.store.put_model_note(&label, note).await?;
            }
            Ok::<_, Failure>(())
        };
        let stored = storing.await;
        stored.map_err(|failure| failure.within("it can't be put into the object store"))?;
        Ok(found)
    }
}
