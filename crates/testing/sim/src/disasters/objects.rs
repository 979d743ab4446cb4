//! The objects of a folder or a bucket, and which of them are needed. That follows from the stored
//! formats alone, without the code of the garbage collector.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
};

use anyhow::ensure;
use bytes::Bytes;
use holdfast_mock_s3::MockS3;
use holdfast_proto::milvus::milvus::DescribeCollectionResponse;
use holdfast_proto::persisted::{
    manifest::{Manifest, Pointer},
    mirror::Keys,
};
use holdfast_sim_os::create_durably;
use prost::Message;

use crate::{Context, Done, Invariant, Site, now};

/// The size of the envelope before a stored message.
const HEADER_BYTES: usize = 20;

/// Direct access to an object store. No server runs between consecutive calls, so they all see the
/// same instant.
#[derive(Clone)]
pub(super) enum Objects {
    Folder(PathBuf),
    Bucket(MockS3),
}

impl Objects {
    pub(super) fn first(site: &Site) -> Self {
        match &site.bucket {
            Some(bucket) => Self::Bucket(bucket.mock.clone()),
            None => Self::Folder(site.nodes[0].data_dir().join("objects")),
        }
    }

    pub(super) fn second(site: &Site) -> Option<Self> {
        site.second_bucket
            .as_ref()
            .map(|bucket| Self::Bucket(bucket.mock.clone()))
    }

    pub(super) fn list(&self) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        match self {
            Self::Folder(root) => walk(root, "", &mut names),
            Self::Bucket(bucket) => names.extend(bucket.list("")),
        }
        names
    }

    pub(super) fn get(&self, name: &str) -> Option<Bytes> {
        match self {
            Self::Folder(root) => fs::read(root.join(name)).ok().map(Bytes::from),
            Self::Bucket(bucket) => bucket.get(name),
        }
    }

    /// Replaces or deletes an object. A process that has mapped the file keeps the old bytes.
    pub(super) fn set(&self, name: &str, bytes: Option<Bytes>) -> io::Result<()> {
        match (self, bytes) {
            (Self::Bucket(bucket), Some(bytes)) => bucket.put(name, bytes),
            (Self::Bucket(bucket), None) => drop(bucket.remove(name)),
            (Self::Folder(root), bytes) => {
                let path = root.join(name);
                let folder = path.parent().unwrap_or(root);
                fs::create_dir_all(folder)?;
                if path.exists() {
                    fs::remove_file(&path)?;
                }
                if let Some(bytes) = bytes {
                    create_durably(&path, &bytes)?;
                }
            }
        }
        Ok(())
    }

    /// Makes another store equal to this one.
    pub(super) fn copy_to(&self, other: &Self) -> io::Result<()> {
        other.clear()?;
        self.list()
            .iter()
            .try_for_each(|name| other.set(name, self.get(name)))
    }

    pub(super) fn clear(&self) -> io::Result<()> {
        match self {
            Self::Folder(root) if root.exists() => fs::remove_dir_all(root)?,
            Self::Folder(_) => {}
            Self::Bucket(bucket) => bucket.wipe(),
        }
        Ok(())
    }

    /// The files of the collections, each with a manifest that names it. The newest manifest of a
    /// shard may never have been committed, so a file counts only if the previous manifest has it
    /// too.
    pub(super) fn live(&self) -> BTreeMap<String, String> {
        let names = self.list();
        let mut shards = BTreeMap::<_, Vec<_>>::new();
        for name in &names {
            if let ["man", collection, shard, file] = Vec::from_iter(name.split('/'))[..]
                && !names.contains(&format!("man/{collection}/dropped"))
            {
                shards
                    .entry((collection, shard))
                    .or_default()
                    .push((file.split('.').next(), name));
            }
        }
        let mut live = BTreeMap::new();
        for manifests in shards.values() {
            let (version, newest) = manifests[manifests.len() - 1];
            let previous = self
                .read::<Manifest>(newest)
                .and_then(|it| it.previous?.manifest);
            let mut files = previous
                .map(|it| {
                    self.files_of(if names.contains(&it.path) {
                        &it.path
                    } else {
                        newest
                    })
                })
                .unwrap_or_default();
            for (_, rival) in manifests.iter().filter(|(other, _)| *other == version) {
                files = &files & &self.files_of(rival);
            }
            live.extend(files.into_iter().map(|file| (file, newest.clone())));
        }
        live
    }

    /// The files of snapshots and of the backups in this store, each with the backup's document.
    pub(super) fn backed_up(&self) -> BTreeMap<String, String> {
        let names = self.list();
        let mut files = BTreeMap::new();
        let is_document = |name: &&String| {
            name.strip_suffix("/backup")
                .is_some_and(|it| names.contains(&format!("{it}/begun")))
        };
        for document in names.iter().filter(is_document) {
            let digits: Vec<String> = self
                .get(document)
                .iter()
                .flatten()
                .map(|byte| format!("{byte:02x}"))
                .collect();
            let digits = digits.concat();
            for manifest in names
                .iter()
                .filter(|name| name.starts_with("own-backups/objects/"))
            {
                if manifest
                    .rsplit('/')
                    .next()
                    .is_some_and(|hash| digits.contains(hash))
                {
                    files.extend(
                        self.files_of(manifest)
                            .into_iter()
                            .map(|file| (file, document.clone())),
                    );
                }
            }
        }
        files
    }

    /// The manifests and files that the bases of the history lead to, each with its base.
    fn in_history(&self) -> BTreeMap<String, String> {
        let kept = self.with_common_window();
        let mut files = BTreeMap::new();
        let mut history = self.list();
        history.retain(|name| name.starts_with("history/"));
        // A new timeline gets copies of the bases that still hold. Nobody reads the originals any more.
        let newest = history.last().and_then(|name| name.rsplit_once('/'));
        let timeline = newest.map_or("", |(folder, _)| folder);
        let is_base = |name: &&String| name.starts_with(timeline) && name.contains(".base");
        for base in history.iter().filter(is_base) {
            let keys = self.read::<Keys>(base).unwrap_or_default().keys.into_iter();
            let pointers = keys
                .filter(|it| it.key.starts_with("manifest/"))
                .filter_map(|it| decode::<Pointer>(&it.value?));
            for manifest in pointers.filter_map(|pointer| pointer.manifest) {
                if manifest
                    .path
                    .split('/')
                    .nth(1)
                    .is_some_and(|id| !kept.contains(id))
                {
                    continue;
                }
                let named = self
                    .files_of(&manifest.path)
                    .into_iter()
                    .chain([manifest.path]);
                files.extend(named.map(|file| (file, base.clone())));
            }
        }
        files
    }

    /// The ids of the collections whose past the server's recovery window keeps. The collections of
    /// a test restore set their own window. A restore that was never published has no past,
    /// although a base may name its manifests.
    fn with_common_window(&self) -> BTreeSet<String> {
        let mut published = BTreeSet::new();
        let mut exempt = BTreeSet::new();
        for name in self.list().iter().filter(|it| it.starts_with("history/")) {
            if let Some((_, id)) = name.split_once(".collection.") {
                published.insert(id.to_owned());
                let change = self.get(name).unwrap_or_default();
                if String::from_utf8_lossy(&change).contains("recovery.window") {
                    exempt.insert(id.to_owned());
                }
            }
        }
        &published - &exempt
    }

    /// Returns the files that a manifest names, except indexes, which a scrub may give up.
    fn files_of(&self, manifest: &str) -> BTreeSet<String> {
        let manifest = self.read::<Manifest>(manifest).unwrap_or_default();
        let files = manifest
            .segments
            .into_iter()
            .flat_map(|segment| segment.files)
            .map(|file| file.object);
        files
            .chain(manifest.delete_logs.into_iter().map(|log| log.object))
            .chain(manifest.parked.into_iter().map(|parked| parked.object))
            .flatten()
            .map(|object| object.path)
            .collect()
    }

    pub(super) fn read<M: Message + Default>(&self, name: &str) -> Option<M> {
        decode(&self.get(name)?)
    }
}

fn decode<M: Message + Default>(bytes: &[u8]) -> Option<M> {
    M::decode(bytes.get(HEADER_BYTES..)?).ok()
}

fn walk(folder: &Path, prefix: &str, names: &mut BTreeSet<String>) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let name = format!("{prefix}{}", entry.file_name().to_string_lossy());
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            walk(&entry.path(), &format!("{name}/"), names);
        } else if !name.contains('#') {
            names.insert(name);
        }
    }
}

/// Checks every second that nothing needs the objects that have gone from a store.
pub(super) async fn watch_deletions(cx: Context) {
    let mut stores = Vec::new();
    for site in cx.sites() {
        let both = [Objects::first(&site)]
            .into_iter()
            .chain(Objects::second(&site));
        stores.extend(both.map(|store| (site.name, store, BTreeSet::new())));
    }
    loop {
        cx.sleep(900..1100).await;
        for (site, store, listed) in &mut stores {
            let before = std::mem::replace(listed, store.list());
            let mut deleted = &before - listed;
            deleted.retain(|name| {
                ["data/", "del/", "man/"]
                    .iter()
                    .any(|folder| name.starts_with(folder))
            });
            // An incident deletes objects on purpose.
            if deleted.is_empty() || cx.disasters.incident.try_lock().is_err() {
                continue;
            }
            cx.count("a deletion is checked");
            let mut needed = store.live();
            needed.extend(store.backed_up());
            let start = std::time::Duration::ZERO;
            if cx
                .model
                .all_tables()
                .iter()
                .all(|table| cx.is_in_window(table, start))
                && !cx.model.has_loss(start, now())
            {
                let mut in_history = store.in_history();
                // A seeding replaces the bases and discards the site's manifests. Those that the new
                // bases name are copied afterwards, which the last scrub checks.
                if before.union(listed).any(|name| name.starts_with("seed/")) {
                    in_history.retain(|name, _| !name.starts_with("man/"));
                }
                needed.extend(in_history);
            }
            if let Some((name, user)) = needed.iter().find(|(name, _)| deleted.contains(*name)) {
                cx.violation(
                    Invariant::Garbage,
                    format_args!("{site} has deleted {name}, which {user} needs"),
                );
            }
        }
    }
}

/// Checks that no store marks a collection in use as dropped: garbage collection would delete all
/// its files.
pub(super) async fn check_proofs_of_drops(cx: &Context) -> Done {
    for table in cx.model.tables() {
        let request = request!(DescribeCollectionRequest for table {});
        let described: DescribeCollectionResponse =
            cx.client()?.call("DescribeCollection", request).await?;
        let proof = format!("man/{}/dropped", described.collection_id);
        for site in cx.sites() {
            let mut stores = [Objects::first(&site)]
                .into_iter()
                .chain(Objects::second(&site));
            ensure!(
                stores.all(|store| store.get(&proof).is_none()),
                "{} has {proof} for {table}",
                site.name
            );
        }
    }
    Ok(())
}
