//! Backups and restores that leave out damaged collections, so that one does not hold up the others.

use holdfast_backup::{BackedUpState, Backup, Begun, LeftOut, Location, Progress};
use holdfast_proto::backup::BackupReport;
use holdfast_storage::ObjectPath;
use holdfast_types::{Code, Failure};

use super::{Backups, restore::Selected};
use crate::{exports::leave_out, scrub::Pass};

/// The failure of a task that would leave out everything.
pub(super) fn all_damaged(left_out: &[impl ToString]) -> Failure {
    Failure::new(
        Code::Corrupt,
        Vec::from_iter(left_out.iter().map(ToString::to_string)).join("; "),
    )
}

impl Backups {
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

    /// Copies `state` to a backup location, and leaves out damaged collections. Copying verifies
    /// the objects, so damage is searched for only after a copy fails: first where it is likely,
    /// then in every byte.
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
                    .complete(&begun, &state, &self.store, progress)
                    .await,
                rereads.next(),
            ) {
                (Err(failure), Some(bytes)) if failure.code == Code::Corrupt => {
                    progress.start_over("verifying");
                    self.leave_out_damaged(
                        &self.scrub.verifier().rereading(bytes),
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
    let planner = location.planner().await?;
    let mut plan = Box::pin(planner.plan_some(backup, &all)).await?;
    let mut intact = Vec::new();
    for one in selected {
        match plan.left_out.remove(&one.collection.meta.id) {
            Some(failure) => {
                let left_out = backup.leave_out(one.collection, failure.message);
                report.damage.push(left_out.to_string());
            }
            None => intact.push(one),
        }
    }
    Ok((intact, plan.files.into_iter().map(|it| it.path).collect()))
}

/// Refuses a backup that would leave out everything.
fn check_partial(state: &BackedUpState, left_out: &[LeftOut]) -> Result<(), Failure> {
    if state.collections.is_empty() && !left_out.is_empty() {
        return Err(all_damaged(left_out));
    }
    Ok(())
}
