//! Users, roles, privilege groups and API keys in backups.

use holdfast_access::{Access, access::Export};
use holdfast_backup::{BackedUpUsers, Backup};
use holdfast_types::{Code, Failure, backup::Logins};

use super::Backups;

impl Backups {
    /// Returns whether logins are required and, if `with_users` is set, the exported users.
    pub(super) async fn users_now(
        &self,
        with_users: bool,
    ) -> Result<(Logins, Option<BackedUpUsers>), Failure> {
        let access = &self.access;
        let logins = if access.had_logins() {
            Logins::On
        } else {
            Logins::Off
        };
        if !with_users {
            return Ok((logins, None));
        }
        let export = access.export().await;
        let export =
            export.map_err(|f| f.within("users and roles, which --no-users leaves out"))?;
        let users = BackedUpUsers {
            export: export.encode(),
            counts: export.counts(),
        };
        Ok((logins, Some(users)))
    }
}

/// The users of a backup, if it has them.
///
/// # Errors
/// `Corrupt`.
pub fn users_of(backup: &Backup) -> Result<Option<Export>, Failure> {
    let users = backup.users.as_ref();
    let export = users.map(|users| Export::decode(&users.export)).transpose();
    export.map_err(|problem| {
        let name = &backup.name;
        let damaged = format!(
            "the users of backup {name} are damaged, and --no-users leaves them out: {problem}"
        );
        Failure::new(Code::Corrupt, damaged)
    })
}

/// Restores the users that a server lacks, from the result of [`users_of`]. Returns a message for
/// the requester.
///
/// # Errors
/// Any error of the metadata store. Some users may have been restored.
pub async fn restore_users(
    access: &Access,
    users: Option<&Export>,
) -> Result<Vec<String>, Failure> {
    let Some(users) = users else {
        let none = "the backup has no users, roles or API keys, so none are restored";
        return Ok(vec![none.to_owned()]);
    };
    Ok(access.restore_export(users).await?.notes())
}
