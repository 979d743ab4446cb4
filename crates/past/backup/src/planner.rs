//! Plans the restore of a backup: reads its manifests, and looks for their objects. It reads no rows,
//! so it does not find altered bytes.

use std::collections::BTreeMap;

use futures::{StreamExt, TryStreamExt, stream};
use holdfast_storage::ObjectInfo;
use holdfast_types::{ChannelId, Code, CollectionId, Failure};

use crate::{
    BackedUpCollection, Backup, Location, PlannedCollection, RecoveryPlan, contents::Contents,
    location::REQUESTS,
};

/// Plans restores from a location, with one listing of its objects.
pub struct Planner<'l> {
    location: &'l Location,
    /// Empty for the server's own store, where each object is asked for.
    contents: Contents,
}

/// The plan of a restore from a backup.
#[derive(Clone, Debug, Default)]
pub struct RestorePlan {
    /// What the restore would give. The caller adds the users, and what it knows about root keys.
    pub recovery: RecoveryPlan,
    /// The collections that the restore leaves out, each with the reason. It tries the others, even
    /// if the plan is incomplete: an object may be repaired meanwhile.
    pub left_out: BTreeMap<CollectionId, Failure>,
    /// The files of the other collections.
    pub files: Vec<ObjectInfo>,
}

/// The first object of a collection that can't be relied on.
enum Flaw {
    /// The object is certain to fail the restore.
    Lost(String),
    /// The object may be intact by the time that it is read.
    Suspect(String),
}

impl Location {
    /// Lists the objects, in order to plan restores of backups that were complete before.
    ///
    /// # Errors
    /// The location is unreachable.
    pub async fn planner(&self) -> Result<Planner<'_>, Failure> {
        let contents = if self.is_own() {
            Contents::default()
        } else {
            self.contents().await?
        };
        Ok(Planner {
            location: self,
            contents,
        })
    }
}

impl Planner<'_> {
    /// Plans the restore of a whole backup.
    ///
    /// # Errors
    /// As [`Self::plan_some`].
    pub async fn plan(&self, backup: &Backup) -> Result<RestorePlan, Failure> {
        let all = Vec::from_iter(&backup.collections);
        let mut plan = self.plan_some(backup, &all).await?;
        plan.recovery.missing.extend(backup.lacks(None));
        Ok(plan)
    }

    /// Plans the restore of some collections of a backup.
    ///
    /// # Errors
    /// The location is unreachable, or has archived a manifest.
    pub async fn plan_some(
        &self,
        backup: &Backup,
        collections: &[&BackedUpCollection],
    ) -> Result<RestorePlan, Failure> {
        let mut plan = RestorePlan::default();
        let positions = (0..)
            .map(ChannelId)
            .zip(backup.last_records.iter().copied());
        plan.recovery.last_records = positions.collect();
        plan.recovery.objects = Some(collections.iter().map(|it| it.objects).sum());
        // Whoever unwraps the keyrings reports a damaged one.
        for keyring in backup.decoded_keyrings().unwrap_or_default() {
            plan.recovery.root_keys.extend(keyring.root_keys());
        }
        for collection in collections {
            self.add(backup, collection, &mut plan).await?;
        }
        Ok(plan)
    }

    async fn add(
        &self,
        backup: &Backup,
        collection: &BackedUpCollection,
        plan: &mut RestorePlan,
    ) -> Result<(), Failure> {
        let meta = &collection.meta;
        let name = format!("{}.{}", backup.database_of(collection), meta.name);
        let place = self.location.name();
        let of = format!(
            "backup {} in {place}, collection {}",
            backup.name, meta.name
        );
        let (files, flaw) = match self.location.files(collection).await {
            Ok(files) => {
                let flaw = self.first_flaw(&files).await?;
                (files, flaw)
            }
            Err(failure) if failure.code == Code::Corrupt => {
                (Vec::new(), Some(Flaw::Lost(failure.message)))
            }
            Err(failure) => return Err(failure.within(of)),
        };
        if let Some(Flaw::Lost(problem) | Flaw::Suspect(problem)) = &flaw {
            let missing = format!("collection {name}: {problem}");
            plan.recovery.missing.push(missing);
        }
        for model in backup.models_of(meta).filter(|it| !self.contents.has(*it)) {
            plan.recovery.missing.push(format!(
                "collection {name}: its local model {} is missing, so it takes no texts until a node has that model's files",
                model.blake3
            ));
        }
        if let Some(Flaw::Lost(problem)) = flaw {
            let failure = Failure::new(Code::Corrupt, problem).within(of);
            plan.left_out.insert(meta.id, failure);
            return Ok(());
        }
        let rows = Some(collection.rows);
        let planned = PlannedCollection { name, rows };
        plan.recovery.collections.insert(meta.id, planned);
        plan.files.extend(files);
        Ok(())
    }

    async fn first_flaw(&self, files: &[ObjectInfo]) -> Result<Option<Flaw>, Failure> {
        let describe =
            |file: &ObjectInfo, problem: &str| format!("{} ({}) {problem}", file.path, file.blake3);
        for (file, size) in files.iter().zip(self.sizes(files).await?) {
            let problem = match size {
                Some(size) if size == file.size => continue,
                Some(size) => format!("has {size} bytes, not {}", file.size),
                None => "is missing: somebody has deleted it, or a lifecycle rule of its bucket"
                    .to_owned(),
            };
            // A restore repairs the files of the server's own store, if it can.
            return Ok(Some(if self.location.is_own() {
                Flaw::Suspect(describe(file, &problem))
            } else {
                Flaw::Lost(describe(file, &problem))
            }));
        }
        let noted = files
            .iter()
            .find(|file| !self.location.is_own() && !self.contents.has((*file).into()));
        Ok(noted.map(|file| Flaw::Suspect(describe(file, "was found damaged"))))
    }

    /// Returns the stored size of each file, or `None` for a missing one.
    async fn sizes(&self, files: &[ObjectInfo]) -> Result<Vec<Option<u64>>, Failure> {
        let Some(store) = &self.location.kept_in else {
            let files = files.iter();
            return Ok(files.map(|it| self.contents.size(it.blake3)).collect());
        };
        let looks: Vec<_> = files.iter().map(|it| store.size(&it.path)).collect();
        let sizes = stream::iter(looks).buffered(REQUESTS);
        sizes.try_collect().await.map_err(Failure::from)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use holdfast_storage::{
        Store,
        metered::{Meter, Requests},
    };
    use holdfast_types::{Lsn, Timestamp, backup::Logins};
    use object_store::{ObjectStoreExt, memory::InMemory};

    use super::*;
    use crate::{BackedUpState, Progress, layout::OBJECTS};

    #[tokio::test]
    async fn a_plan_takes_one_request_for_a_thousand_objects_and_writes_nothing() {
        let objects = Arc::new(InMemory::new());
        let location = Location::open_or_create(objects.clone(), "far")
            .await
            .unwrap();
        let mut begun = location.begin("b").await.unwrap();
        begun.last_records = vec![Lsn(7), Lsn(9)];
        let state = BackedUpState {
            ts: Timestamp(1),
            release: String::new(),
            server: None,
            databases: Vec::new(),
            collections: Vec::new(),
            logins: Logins::Off,
            users: None,
            next_id: 1,
        };
        let store = Arc::new(Store::without_cache(objects.clone()));
        let progress = Progress::new(None);
        let made = location.complete(&begun, &state, &store, &progress);
        made.await.unwrap();
        for number in 0..100_000 {
            let path = format!("{OBJECTS}/00/{number}").into();
            objects.put(&path, "x".into()).await.unwrap();
        }

        let meter = Meter::default();
        let location = Location::open(meter.view(store), "far").await.unwrap();
        let backup = location.read("b").await.unwrap();
        let planner = location.planner().await.unwrap();
        let plan = planner.plan(&backup).await.unwrap().recovery;
        assert_eq!(plan.last_records[&ChannelId(1)], Lsn(9));
        let (lists, reads) = (101, 3);
        assert_eq!(meter.requests(), Requests { lists, reads });
        assert!(location.begin("other").await.is_err());
    }
}
