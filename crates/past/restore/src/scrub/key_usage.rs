//! Counts the files that need each data key or are plain, wherever a scrub would look for files.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use holdfast_backup::{Backup, Location};
use holdfast_crypto::KeyId;
use holdfast_meta::keyring::RootKey;
use holdfast_node_api::coordinator::{KeyUsage, KeyUsageReport, RootKeyUsage, ScrubRequest};
use holdfast_storage::{Digest, ObjectInfo, paths::ObjectName};
use holdfast_types::{Code, DatabaseId, Failure};
use tokio::time::timeout;

use super::{Pass, Scrub, needed::Checklist, pass::ARRIVAL_MAX};
use crate::locations::{LOCATIONS_MAX, remembered_locations, used_locations};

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

fn usage(root_key: RootKey, needed_by: String) -> RootKeyUsage {
    RootKeyUsage {
        root_key: root_key.name,
        fingerprint: root_key.fingerprint.map(|it| it.0),
        needed_by,
    }
}

impl Scrub {
    /// See [`holdfast_node_api::Coordinator::key_usage`].
    ///
    /// # Errors
    /// The server's own stores are unreachable.
    pub async fn key_usage(&self) -> Result<KeyUsageReport, Failure> {
        let pass = Pass::new(self, ScrubRequest::default());
        let mut counts = Counts::default();
        let mut unchecked = Vec::new();
        let mut note = |place: &str, outcome: Result<(), Failure>| {
            unchecked.extend(outcome.err().map(|failure| format!("{place}: {failure}")));
        };

        let mut live = HashSet::new();
        for meta in Vec::from_iter(self.catalog.snapshot().collections().cloned()) {
            let manifests = self.coordinator.get()?.manifests_of(&meta).await;
            for object in manifests.iter().flatten().flat_map(|it| it.objects()) {
                if live.insert((meta.database, object.path.clone())) {
                    counts.add(meta.database, object, "collections");
                }
            }
            note(&pass.name_of(meta.id), manifests.map(drop));
        }

        let known = self.window.retention().await?;
        let mut window = Checklist::default();
        let mut second = Checklist::default();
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
        let snapshot = self.catalog.snapshot();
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
            let counting = async {
                let mut seen = HashSet::new();
                for name in own.names().await?.0 {
                    let backup = own.read(&name).await?;
                    self.count_backup(&own, &backup, "own backups", &mut seen, &mut counts)
                        .await?;
                }
                Ok(())
            };
            note("own backups", Box::pin(counting).await);
        }
        let mut root_keys = Vec::new();
        // The rows of a dropped database may be in the archive alone, which has no files that are counted.
        let in_window = known
            .collections
            .values()
            .filter_map(|it| Some((it.name.as_ref()?.0, "recovery window")));
        let with_files = counts
            .0
            .keys()
            .map(|(database, _, place)| (*database, place.as_str()));
        let places: BTreeSet<_> = in_window.chain(with_files).collect();
        for (database, place) in places {
            if let (None, Some(keyring)) = (
                snapshot.database_by_id(database),
                snapshot.keyrings().of(database),
            ) {
                for root_key in self.catalog.root_keys_of(keyring).await {
                    let needed_by = format!("a dropped database in the {place}");
                    root_keys.push(usage(root_key, needed_by));
                }
            }
        }
        let used = used_locations(&self.catalog, self.manifests.meta()).await?;
        let remembered = remembered_locations(self.manifests.meta()).await?;
        if remembered.len() >= LOCATIONS_MAX {
            let forgotten = format!("only the last {LOCATIONS_MAX} locations are remembered");
            note("earlier backups", Err(Failure::invalid(forgotten)));
        }
        let mut names = pass.location_names().await;
        names.extend(remembered.into_iter().filter(|name| !name.is_empty()));
        for name in names {
            let place = format!("backups in {name}");
            let counting = async {
                let opened = timeout(ARRIVAL_MAX, self.open_location(&name)).await;
                let location = match opened
                    .map_err(|_| Failure::new(Code::Unavailable, "it does not answer"))?
                {
                    // The settings may name a location that has no backups, such as the second bucket,
                    // and one that is no longer in use may have been removed.
                    Err(empty) if empty.code == Code::InvalidArgument && !used.contains(&name) => {
                        return Ok(());
                    }
                    opened => opened?,
                };
                self.count_location(&location, &place, &mut counts, &mut root_keys)
                    .await
            };
            note(&place, Box::pin(counting).await);
        }
        Ok(KeyUsageReport {
            rows: counts.into_rows(),
            unchecked,
            root_keys,
        })
    }

    /// Counts the files of the backups in a location, and adds the root keys that open them.
    async fn count_location(
        &self,
        location: &Location,
        place: &str,
        counts: &mut Counts,
        root_keys: &mut Vec<RootKeyUsage>,
    ) -> Result<(), Failure> {
        let (complete, unfinished) = location.names().await?;
        let mut by_key: BTreeMap<RootKey, Vec<String>> = BTreeMap::new();
        let mut seen = HashSet::new();
        // Damage ends the counting, but must not hide the root keys of the other backups.
        let mut counted = Ok(());
        for name in complete {
            let backup = match location.read(&name).await {
                Err(damaged) if damaged.code == Code::Corrupt => {
                    counted = counted.and(Err(damaged));
                    continue;
                }
                backup => backup?,
            };
            let mut needed = BTreeSet::new();
            for keyring in backup.decoded_keyrings()? {
                needed.extend(self.catalog.root_keys_of(&keyring).await);
            }
            for root_key in needed {
                by_key.entry(root_key).or_default().push(name.clone());
            }
            if counted.is_ok() {
                counted = self
                    .count_backup(location, &backup, place, &mut seen, counts)
                    .await;
            }
        }
        for (root_key, backups) in by_key {
            let needed_by = format!("{} in {}", describe(&backups), location.name());
            root_keys.push(usage(root_key, needed_by));
        }
        counted?;
        match unfinished.first() {
            Some(name) => Err(Failure::new(
                Code::Conflict,
                format!("backup {name} is unfinished, and may need other root keys"),
            )),
            None => Ok(()),
        }
    }

    /// Counts the files of a backup that were not `seen` in another. It goes by the names of
    /// databases, because a restore gives them new ids.
    async fn count_backup(
        &self,
        location: &Location,
        backup: &Backup,
        place: &str,
        seen: &mut HashSet<(DatabaseId, Digest)>,
        counts: &mut Counts,
    ) -> Result<(), Failure> {
        let snapshot = self.catalog.snapshot();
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
        Ok(())
    }
}

/// Names a few backups, or the first and the last of many.
fn describe(backups: &[String]) -> String {
    match backups {
        [only] => format!("backup {only}"),
        [first, _, _, .., last] => format!("{} backups from {first} to {last}", backups.len()),
        few => format!("backups {}", few.join(", ")),
    }
}
