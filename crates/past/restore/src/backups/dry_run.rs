//! The plan of a restore of a whole backup into this server.

use holdfast_backup::{Backup, Location};
use holdfast_node_api::coordinator::CollectionName;
use holdfast_proto::backup::BackupReport;
use holdfast_types::{Code, Failure};

use super::Backups;
use crate::plans::plan_backup;

impl Backups {
    /// Reports what the restore would give. What it would not find or would refuse counts as damage.
    pub(super) async fn plan_restore(
        &self,
        location: &Location,
        backup: &Backup,
        with_users: bool,
    ) -> Result<BackupReport, Failure> {
        let planner = location.planner().await?;
        let mut plan = plan_backup(&planner, backup, with_users).await?.recovery;
        for collection in &backup.collections {
            let name = CollectionName {
                database: backup.database_of(collection).to_owned(),
                collection: collection.meta.name.clone(),
            };
            if let Err(refused) = self.check_no_alias(&name) {
                plan.missing.push(refused.message);
            }
            let keys = self.store.keys();
            match Box::pin(location.check_keys(backup, collection, keys)).await {
                Err(locked) if locked.code == Code::Locked => {
                    plan.collections.remove(&collection.meta.id);
                    let name = format!("{}.{}", name.database, name.collection);
                    plan.missing.push(format!("collection {name}: {locked}"));
                }
                checked => checked?,
            }
        }
        let catalog = &self.catalog;
        let snapshot = catalog.snapshot();
        for database in &backup.databases {
            // An encrypted database that exists keeps its keyring.
            if snapshot
                .database(&database.name)
                .is_ok_and(|it| it.is_encrypted())
            {
                continue;
            }
            match catalog.try_wrap(&database.name, &database.properties).await {
                Err(locked) if locked.code == Code::Locked => plan.missing.push(locked.message),
                wrapped => wrapped?,
            }
        }
        Ok(BackupReport {
            backups: vec![backup.summary()],
            plan: plan.to_string().lines().map(str::to_owned).collect(),
            damage: plan.missing,
            ..BackupReport::default()
        })
    }
}
