//! Counts the files that need each data key or are plain, wherever a scrub would look for files.

use std::collections::{BTreeMap, HashSet};

use holdfast_backup::Location;
use holdfast_crypto::KeyId;
use holdfast_node_api::coordinator::{KeyUsage, KeyUsageReport, ScrubRequest};
use holdfast_storage::{ObjectInfo, paths::ObjectName};
use holdfast_types::{Code, DatabaseId, Failure};
use tokio::time::timeout;

use super::{Pass, needed::Needs, pass::ARRIVAL_MAX};
use crate::RestoreService;

/// Files and bytes by database, key and place.
#[derive(Default)]
struct Counts(BTreeMap<(DatabaseId, Option<KeyId>, String), (u64, u64)>);

impl Counts {
    fn add(&mut self, database: DatabaseId, object: &ObjectInfo, place: &str) {
        if holdfast_storage::parked::is_parked(object) {
            return;
        }
        if matches!(
            object.path.name(),
            ObjectName::SegmentFile { .. }
                | ObjectName::Index { .. }
                | ObjectName::DeleteLog { .. }
        ) {
            let (files, bytes) = self
                .0
                .entry((database, object.key(), place.to_owned()))
                .or_default();
            *files += 1;
            *bytes += object.size;
        }
    }

    fn into_rows(self) -> Vec<KeyUsage> {
        let rows = self
            .0
            .into_iter()
            .map(|((database, key, place), (files, bytes))| KeyUsage {
                database: database.0,
                keyring: key.map(|it| it.keyring.to_string()).unwrap_or_default(),
                version: key.map_or(0, |it| it.version),
                place,
                files,
                bytes,
            });
        rows.collect()
    }
}

impl RestoreService {
    /// See [`holdfast_node_api::Coordinator::key_usage`].
    ///
    /// # Errors
    /// The server's own stores are unreachable.
    pub async fn key_usage(&self) -> Result<KeyUsageReport, Failure> {
        let pass = Pass::new(self, ScrubRequest::default());
        let (mut counts, mut unchecked) = (Counts::default(), Vec::new());
        let mut note = |place: &str, outcome: Result<(), Failure>| {
            unchecked.extend(outcome.err().map(|failure| format!("{place}: {failure}")));
        };

        let mut live = HashSet::new();
        for meta in Vec::from_iter(self.parts.catalog.snapshot().collections().cloned()) {
            let manifests = self.coordinator()?.manifests_of(&meta).await;
            for object in manifests.iter().flatten().flat_map(|it| it.objects()) {
                if live.insert((meta.database, object.path.clone())) {
                    counts.add(meta.database, object, "collections");
                }
            }
            note(&pass.name_of(meta.id), manifests.map(drop));
        }

        let known = self.retention().await?;
        let (mut window, mut second) = (Needs::default(), Needs::default());
        note(
            "recovery window",
            Box::pin(pass.add_window(&known, &[], &mut window)).await,
        );
        let listing = async {
            if let Some(target) = pass.second().await? {
                second = pass.needs(target, &[]).await?;
            }
            Ok(())
        };
        note("second bucket", Box::pin(listing).await);
        let snapshot = self.parts.catalog.snapshot();
        for (place, needs, counted) in [
            ("recovery window", window, live),
            ("second bucket", second, HashSet::new()),
        ] {
            for (path, needed) in needs.objects {
                let named = known
                    .collections
                    .get(&path.name().collection())
                    .and_then(|it| it.name.as_ref());
                let by_key = || {
                    Some(
                        snapshot
                            .keyrings()
                            .get(needed.object.key()?.keyring)?
                            .database,
                    )
                };
                if let Some(database) = named.map(|(database, _)| *database).or_else(by_key)
                    && !counted.contains(&(database, path))
                {
                    counts.add(database, &needed.object, place);
                }
            }
        }

        if let Some(own) = self.own_backups.used_place().await? {
            note(
                "own backups",
                self.count_backups(&own, "own backups", &mut counts).await,
            );
        }
        for name in pass.location_names().await {
            let place = format!("backups in {name}");
            let counting = async {
                let opened = timeout(ARRIVAL_MAX, self.open_location(&name)).await;
                let location =
                    opened.map_err(|_| Failure::new(Code::Unavailable, "it does not answer"))??;
                self.count_backups(&location, &place, &mut counts).await
            };
            note(&place, Box::pin(counting).await);
        }
        Ok(KeyUsageReport {
            rows: counts.into_rows(),
            unchecked,
        })
    }

    /// Goes by the names of databases, because a restore gives them new ids.
    async fn count_backups(
        &self,
        location: &Location,
        place: &str,
        counts: &mut Counts,
    ) -> Result<(), Failure> {
        let (snapshot, mut seen) = (self.parts.catalog.snapshot(), HashSet::new());
        for name in location.names().await?.0 {
            let backup = location.read(&name).await?;
            for collection in &backup.collections {
                let Ok(database) = snapshot.database(backup.database_of(collection)) else {
                    continue;
                };
                for file in location.files(collection).await? {
                    if seen.insert((database.id, file.blake3)) {
                        counts.add(database.id, &file, place);
                    }
                }
            }
        }
        Ok(())
    }
}
