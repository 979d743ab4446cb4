//! The locations to which this server has written backups, as the metadata remember them.

use std::collections::BTreeSet;

use holdfast_meta::{Catalog, MetaStore, Txn, TxnOutcome, Versioned, envelope, keys};
use holdfast_types::Failure;

/// Number of backup locations that are remembered.
pub(crate) const LOCATIONS_MAX: usize = 256;

/// The locations that were used last, up to this number, count as being in use.
const USED_MAX: usize = 16;

/// Remembers a backup location, whose backups may repair a file or need a root key, and which
/// must not be created anew.
pub(crate) async fn remember_location(meta: &dyn MetaStore, location: &str) -> Result<(), Failure> {
    let key = keys::BACKUP_LOCATIONS;
    loop {
        let stored = meta.get(key).await?;
        let mut known = decode(stored.as_ref());
        known.retain(|other| other != location);
        known.insert(0, location.to_owned());
        known.truncate(LOCATIONS_MAX);
        let txn = remembering(&known);
        if meta.txn(txn.expect_unchanged(key, stored.as_ref())).await? != TxnOutcome::Failed {
            return Ok(());
        }
    }
}

/// The locations of the schedules and of the latest backups.
///
/// # Errors
/// The metadata store does not answer.
pub async fn used_locations(
    catalog: &Catalog,
    meta: &dyn MetaStore,
) -> Result<BTreeSet<String>, Failure> {
    let (schedules, _) = catalog.schedules().await?;
    let remembered = remembered_locations(meta).await?.into_iter().take(USED_MAX);
    let scheduled = schedules
        .into_iter()
        .map(|it| it.schedule.template.backup().location.clone());
    Ok(scheduled.chain(remembered).collect())
}

/// The locations to which this server has written backups, the latest first.
pub(crate) async fn remembered_locations(meta: &dyn MetaStore) -> Result<Vec<String>, Failure> {
    Ok(decode(meta.get(keys::BACKUP_LOCATIONS).await?.as_ref()))
}

fn remembering(locations: &[String]) -> Txn {
    let key = keys::BACKUP_LOCATIONS;
    Txn::new().put(key, envelope::seal(key, locations.join("\0").as_bytes()))
}

/// The remembered locations, the newest first. The next backup replaces a damaged value.
fn decode(stored: Option<&Versioned>) -> Vec<String> {
    let payload = stored
        .and_then(|it| envelope::open(&it.key, &it.value).ok())
        .unwrap_or_default();
    String::from_utf8_lossy(&payload)
        .split_terminator('\0')
        .map(str::to_owned)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_locations_keep_their_bytes() {
        let locations = ["/a", "s3://b"].map(str::to_owned);
        let (key, value) = remembering(&locations).puts.remove(0);
        assert_eq!(
            value,
            envelope::seal("coordinator/backup-locations", b"/a\0s3://b")
        );
        assert_eq!(
            decode(Some(&Versioned {
                key,
                value,
                mod_revision: 1
            })),
            locations
        );
    }
}
