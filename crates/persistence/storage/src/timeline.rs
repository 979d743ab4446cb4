//! Timelines keep two histories of one store apart.
//!
//! After a bootstrap or a seeding, the log gives the positions of lost records to new ones. So both
//! begin a timeline, with its own files in the archive and in the history. A put of the former timeline
//! may still land, but it lands where nobody reads. Only a bootstrap also restarts the revisions of the
//! metadata, so the [mirror](crate::mirror) stays in the timeline of the last bootstrap.

mod lost;

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use futures::future::try_join_all;
use holdfast_meta::{
    FormatLevel, MetaError, MetaStore, Txn, envelope,
    format_level::{CLUSTER_ID_BYTES, cluster_id_in},
    keys,
    origin::bootstrap_timeline,
    topology::Topology,
};
use holdfast_proto::persisted::mirror::SeededTimeline;
use holdfast_types::{ChannelId, Failure, Lsn};
use prost::Message;

pub(crate) use self::lost::LostManifests;
use crate::{
    Manifest, StorageError, Store,
    archive::{self, Archive},
    history,
};

/// The common prefix of [`keys::TIMELINE`] and [`keys::SEEDED_TIMELINE`].
const TIMELINE_KEYS: &str = "cluster/";

/// The id of a standalone server or a cluster. A bootstrap keeps it.
pub type ServerId = [u8; CLUSTER_ID_BYTES];

/// Whose history a file of the archive or of the recovery window belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeline {
    /// The number of the timeline, which is higher than the number of its parent.
    pub number: u64,
    /// The server id that is written into new files, and that must match in files that have one.
    /// `None` at format level 3.
    pub server: Option<ServerId>,
}

/// What a seeding keeps of a site's history.
pub struct Seeding<'a> {
    /// The primary's topology.
    pub topology: &'a Topology,
    /// The primary's definitions.
    pub keys: &'a BTreeMap<String, Option<Bytes>>,
    /// The primary's newest manifests.
    pub manifests: Vec<&'a Manifest>,
    /// The channels that are seeded, each with its last archived record that the primary has too.
    pub shared: BTreeMap<ChannelId, Lsn>,
}

impl Timeline {
    /// A timeline whose files name no server.
    #[must_use]
    pub const fn anonymous(number: u64) -> Self {
        Self {
            number,
            server: None,
        }
    }

    /// The present timeline of a metadata store.
    ///
    /// # Errors
    /// The store is unreachable, or a value is damaged.
    pub async fn of(meta: &dyn MetaStore) -> Result<Self, MetaError> {
        let wanted = [TIMELINE_KEYS, keys::CLUSTER_ID, keys::FORMAT_LEVEL];
        Self::from_keys(&list(meta, &wanted).await?)
    }

    pub(crate) fn from_keys(all: &BTreeMap<String, Bytes>) -> Result<Self, MetaError> {
        let names_server = FormatLevel::decode(all.get(keys::FORMAT_LEVEL))? >= FormatLevel::V4;
        let server = all.get(keys::CLUSTER_ID).and_then(|it| cluster_id_in(it));
        let bootstrapped = bootstrap_timeline(all.get(keys::TIMELINE).map(|it| &**it))?;
        Ok(Self {
            number: bootstrapped.max(of_last_seeding(all)?.number),
            server: server.filter(|_| names_server),
        })
    }

    /// Begins the timeline of a site that is being seeded. No role may be running. The lost records
    /// stay in the former timeline until they leave the recovery window.
    ///
    /// # Errors
    /// A store fails. The call can be repeated.
    pub async fn begin(
        meta: &dyn MetaStore,
        store: &Arc<Store>,
        seeding: &Seeding<'_>,
    ) -> Result<(), Failure> {
        let parent = Self::of(meta).await?;
        let number = highest_used(store).await?.max(parent.number) + 1;
        for channel in archive::channels(store).await? {
            let archive = Archive::new(Arc::clone(store), parent, channel);
            let last = match seeding.shared.get(&channel) {
                Some(shared) => *shared,
                None => archive.resume().await?.last(),
            };
            archive.fork(number, last).await?;
        }
        // The group that is seeded gets the history of its primary. Other groups keep theirs.
        if seeding.topology.groups.len() > 1 {
            history::carry_over(store, parent, number, |_| true).await?;
        }
        let mut lost = of_last_seeding(&list(meta, &[keys::SEEDED_TIMELINE]).await?)?.lost;
        lost.retain(|it| !seeding.shared.contains_key(&ChannelId(it.channel)));
        lost.extend(seeding.lost_records()?);
        let begun = SeededTimeline {
            number,
            parent: parent.number,
            lost,
        };
        let value = envelope::seal(keys::SEEDED_TIMELINE, &begun.encode_to_vec());
        Ok(meta
            .txn(Txn::new().put(keys::SEEDED_TIMELINE, value))
            .await
            .map(drop)?)
    }
}

/// Refuses a file that names another server than the one that reads it.
pub(crate) fn check_server(
    reader: Option<ServerId>,
    named: Option<ServerId>,
) -> Result<(), String> {
    match reader.zip(named) {
        Some((reader, named)) if reader != named => Err(format!(
            "it was written by another server, whose cluster id is {:032x}",
            u128::from_be_bytes(named)
        )),
        _ => Ok(()),
    }
}

/// The highest timeline that has an object in the archive or in the history, even if it was abandoned.
pub(crate) async fn highest_used(store: &Store) -> Result<u64, StorageError> {
    let channels = archive::channels(store).await?.into_iter();
    let mut folders: Vec<String> = channels
        .map(|id| format!("{}/{id}", archive::FOLDER))
        .collect();
    folders.push(history::FOLDER.to_owned());
    let mut highest = 0;
    for folder in folders {
        let (objects, subfolders) = store.list_top(&folder).await?;
        let names = objects.into_iter().map(|(name, _)| name).chain(subfolders);
        let numbers = names.filter_map(|name| {
            name.rsplit('/')
                .next()?
                .split('.')
                .next()?
                .parse::<u32>()
                .ok()
        });
        highest = numbers.fold(highest, u32::max);
    }
    Ok(highest.into())
}

fn of_last_seeding(all: &BTreeMap<String, Bytes>) -> Result<SeededTimeline, MetaError> {
    let Some(value) = all.get(keys::SEEDED_TIMELINE) else {
        return Ok(SeededTimeline::default());
    };
    let decoded = SeededTimeline::decode(envelope::open(keys::SEEDED_TIMELINE, value)?);
    decoded.map_err(|error| MetaError::Damaged {
        what: keys::SEEDED_TIMELINE.to_owned(),
        problem: error.to_string(),
    })
}

/// Lists the keys with these prefixes concurrently. In a cluster, a listing does not wait until changes
/// are mirrored, as `get` does.
async fn list(
    meta: &dyn MetaStore,
    prefixes: &[&str],
) -> Result<BTreeMap<String, Bytes>, MetaError> {
    let listings: Vec<_> = prefixes.iter().map(|prefix| meta.range(prefix)).collect();
    let items = try_join_all(listings)
        .await?
        .into_iter()
        .flat_map(|it| it.items);
    Ok(items.map(|item| (item.key, item.value)).collect())
}
