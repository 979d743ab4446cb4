//! Backups and restores that leave out damaged collections, so that one does not hold up the others.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use holdfast_backup::{BackedUpState, Backup, Begun, LeftOut, Location, Progress};
use holdfast_meta::{CollectionMeta, DatabaseMeta, Retention};
use holdfast_storage::ObjectPath;
use holdfast_types::{Code, Failure, backup::BackupReport};

use super::restore::Selected;
use crate::{RestoreService, scrub::Pass};

/// Says that a collection is left out, if it is damaged or locked. Any other failure is passed on.
pub(super) fn leave_out(
    databases: &[Arc<DatabaseMeta>],
    meta: &CollectionMeta,
    failure: Failure,
) -> Result<LeftOut, Failure> {
    match databases.iter().find(|it| it.id == meta.database) {
        Some(database) if matches!(failure.code, Code::Corrupt | Code::Locked) => Ok(LeftOut {
            database: database.name.clone(),
            collection: meta.name.clone(),
            reason: failure.message,
        }),
        _ => Err(failure),
    }
}

/// The failure of a task that would leave out everything.
pub(super) fn all_damaged(left_out: &[impl ToString]) -> Failure {
    Failure::new(
        Code::Corrupt,
        Vec::from_iter(left_out.iter().map(ToString::to_string)).join("; "),
    )
}

impl RestoreService {
    /// Moves the collections whose files are lost from the state to `left_out`.
    pub(super) async fn leave_out_damaged(
        &self,
        verifier: &Pass<'_>,
        state: &mut BackedUpState,
        left_out: &mut Vec<LeftOut>,
    ) -> Result<(), Failure> {
        for mut collection in std::mem::take(&mut state.collections) {
            match verifier.verify_export(&mut collection).await {
                Ok(()) => state.collections.push(collection),
                Err(failure) => {
                    left_out.push(leave_out(&state.databases, &collection.meta, failure)?);
                }
            }
        }
        check_partial(state, left_out)
    }

    /// Copies a state. Copying verifies, so damage is looked for only once it has shown: first where
    /// it is likely, then in every byte.
    pub(super) async fn copy_intact(
        &self,
        location: &Location,
        mut begun: Begun,
        mut state: BackedUpState,
        progress: &Progress,
    ) -> Result<Backup, Failure> {
        check_partial(&state, &begun.left_out)?;
        let mut rereads = [0, u64::MAX].into_iter();
        loop {
            match (
                location
                    .complete(&begun, &state, &self.parts.store, progress)
                    .await,
                rereads.next(),
            ) {
                (Err(failure), Some(bytes)) if failure.code == Code::Corrupt => {
                    progress.start_over("verifying");
                    self.leave_out_damaged(
                        &self.verifier().rereading(bytes),
                        &mut state,
                        &mut begun.left_out,
                    )
                    .await?;
                }
                (made, _) => return made,
            }
        }
    }
}

/// Reports the collections that a backup has lost, before anything is copied. Returns the others, and
/// their objects. Files in the own store are verified later, when they can be repaired.
pub(super) async fn check_selected<'b>(
    location: &Location,
    backup: &Backup,
    selected: Vec<Selected<'b>>,
    report: &mut BackupReport,
) -> Result<(Vec<Selected<'b>>, Vec<ObjectPath>), Failure> {
    let all = Vec::from_iter(selected.iter().map(|it| it.collection));
    match location.check_objects(backup, &all).await {
        Err(failure) if failure.code == Code::Corrupt => {}
        objects => return Ok((selected, objects?)),
    }
    let (mut intact, mut objects) = (Vec::new(), Vec::new());
    for one in selected {
        let paths = match location.is_own() {
            true => location
                .files(one.collection)
                .await
                .map(|files| files.into_iter().map(|it| it.path).collect()),
            false => location.check_objects(backup, &[one.collection]).await,
        };
        match paths {
            Err(failure) if failure.code == Code::Corrupt => report.damage.push(
                backup
                    .leave_out(one.collection, failure.message)
                    .to_string(),
            ),
            paths => {
                objects.extend(paths?);
                intact.push(one);
            }
        }
    }
    Ok((intact, objects))
}

/// The database and the name of each collection that a backup has, and of each that it lacks.
#[derive(Debug, Default)]
pub(super) struct Coverage {
    has: BTreeSet<(String, String)>,
    lacks: BTreeSet<(String, String)>,
}

impl Coverage {
    pub(super) fn of(backup: &Backup) -> Self {
        Self {
            has: backup
                .collections
                .iter()
                .map(|it| (backup.database_of(it).to_owned(), it.meta.name.clone()))
                .collect(),
            lacks: backup
                .left_out
                .iter()
                .map(|it| (it.database.clone(), it.collection.clone()))
                .collect(),
        }
    }

    pub(super) fn is_partial(&self) -> bool {
        !self.lacks.is_empty()
    }
}

/// The times of the backups that have expired. A partial backup displaces no whole one, nor the last
/// one that has a collection which it lacks.
pub(super) fn expired(retention: &Retention, backups: &BTreeMap<u64, Coverage>) -> Vec<u64> {
    let whole = backups
        .iter()
        .filter(|(_, it)| !it.is_partial())
        .map(|(ms, _)| *ms);
    let whole = retention.expired(&whole.collect());
    let mut expired = retention.expired(&backups.keys().copied().collect());
    expired.retain(|ms| backups[ms].is_partial() || whole.contains(ms));
    for name in backups.values().next_back().iter().flat_map(|it| &it.lacks) {
        let last = backups.iter().rfind(|(_, it)| it.has.contains(name));
        expired.retain(|ms| last.is_none_or(|(last, _)| last != ms));
    }
    expired
}

/// Refuses a backup that would leave out everything.
fn check_partial(state: &BackedUpState, left_out: &[LeftOut]) -> Result<(), Failure> {
    if state.collections.is_empty() && !left_out.is_empty() {
        return Err(all_damaged(left_out));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_copy_of_a_collection_outlives_partial_backups() {
        let names = |text: &str| {
            text.chars()
                .map(|it| (String::new(), it.to_string()))
                .collect()
        };
        let series = [
            ("abc", ""),
            ("abc", ""),
            ("ab", "c"),
            ("ab", "c"),
            ("a", "bc"),
            ("a", "bc"),
            ("abc", ""),
        ];
        let series = series.map(|(has, lacks)| Coverage {
            has: names(has),
            lacks: names(lacks),
        });
        let (mut backups, last) = (
            BTreeMap::from_iter((1..).zip(series)),
            "last=1".parse().unwrap(),
        );
        assert_eq!(expired(&last, &backups), [1, 2, 3, 4, 5, 6]);
        backups.pop_last();
        assert_eq!(expired(&last, &backups), [1, 3, 5]);
    }
}
