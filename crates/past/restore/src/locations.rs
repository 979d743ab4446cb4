//! Opens locations for writing, and refuses a folder that was used and has vanished.
//!
//! If a disk is not mounted, its folders are missing or empty, and whatever is written there ends up
//! on the server's own disk. So the metadata remember which folders were used, and only an operator
//! can begin anew in one. A bucket needs no such care, because its URL leads to no other place.

mod own_disk;
mod remembered;
mod second_bucket;

use std::{path::Path, sync::Arc};

use futures::StreamExt;
use holdfast_backup::{Location, OpenLocation, OwnBackups};
use holdfast_meta::MetaStore;
use holdfast_types::{Code, Failure, shell::operand};

pub(crate) use self::own_disk::is_on_own_disk;
pub use self::own_disk::own_disk_note;
pub use self::remembered::used_locations;
pub(crate) use self::remembered::{LOCATIONS_MAX, remember_location, remembered_locations};
pub use self::second_bucket::SecondFolder;

/// The location that means the server's own store.
pub(crate) const OWN_STORE: &str = "";

/// Opens an existing backup location.
pub(crate) async fn open_existing(
    locations: &Arc<dyn OpenLocation>,
    own_backups: &OwnBackups,
    location: &str,
) -> Result<Location, Failure> {
    if location == OWN_STORE {
        return own_backups.place().await;
    }
    let locations = Arc::clone(locations);
    let place = location.to_owned();
    let objects = may_block(move || locations.existing(&place)).await?;
    Location::open(objects, location).await
}

/// Opens a location for new backups. Creates it, unless it is a folder that has had backups.
///
/// # Errors
/// `InvalidArgument` if the location can't have backups, or has vanished; or it is unreachable.
pub(crate) async fn open_for_backups(
    locations: &Arc<dyn OpenLocation>,
    meta: &dyn MetaStore,
    location: &str,
) -> Result<Location, Failure> {
    let is_used = is_used_folder(meta, location).await?;
    let locations = Arc::clone(locations);
    let place = location.to_owned();
    if !is_used {
        let objects = may_block(move || locations.for_backups(&place)).await?;
        return Location::open_or_create(objects, location).await;
    }
    let objects = may_block(move || {
        if is_missing(&place) {
            return Err(vanished(&place));
        }
        locations.existing(&place)
    });
    let objects = objects.await?;
    match Location::open(Arc::clone(&objects), location).await {
        Err(no_backups) if no_backups.code == Code::InvalidArgument => Err(vanished(location)),
        // This also replaces a marker that is missing or damaged.
        Ok(_) => Location::open_or_create(objects, location).await,
        Err(failure) => Err(failure),
    }
}

/// Checks that backups can go to a location, and leaves it as it was.
///
/// # Errors
/// The error that the next backup would meet when it opens the location.
pub async fn check_for_backups(
    locations: Arc<dyn OpenLocation>,
    meta: &dyn MetaStore,
    location: &str,
) -> Result<(), Failure> {
    if is_used_folder(meta, location).await? {
        return open_for_backups(&locations, meta, location).await.map(drop);
    }
    let place = location.to_owned();
    let objects = may_block(move || {
        let is_new = is_missing(&place);
        let opened = locations.for_backups(&place);
        if !is_new {
            return opened.map(Some);
        }
        // This fails only if the folder was not created, or a backup has just begun to use it.
        drop(std::fs::remove_dir(&place));
        opened.map(|_| None)
    });
    let Some(objects) = objects.await? else {
        return Ok(());
    };
    match Location::open(Arc::clone(&objects), location).await {
        Err(no_backups) if no_backups.code == Code::InvalidArgument => {}
        opened => return opened.map(drop),
    }
    if objects.list(None).next().await.is_some_and(|it| it.is_ok()) {
        // This refuses the files, and names one of them.
        Location::open_or_create(objects, location).await?;
    }
    Ok(())
}

/// Resolves a location on a dedicated thread. A network folder whose server is gone answers after
/// minutes, and the coordinator's other work must continue meanwhile.
pub(crate) async fn may_block<T: Send + 'static>(
    look: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let found = tokio::task::spawn_blocking(look).await;
    found.map_err(|e| Failure::internal(format!("looking for a backup location: {e}")))?
}

/// Whether a location is a folder that does not exist. Blocks.
#[must_use]
pub fn is_missing(location: &str) -> bool {
    let folder = Path::new(location);
    folder.is_absolute() && matches!(folder.try_exists(), Ok(false))
}

/// Whether a location is a folder to which this server has written a backup.
async fn is_used_folder(meta: &dyn MetaStore, location: &str) -> Result<bool, Failure> {
    // As paths, so that a slash at the end makes no difference.
    let folder = Path::new(location);
    if !folder.is_absolute() {
        return Ok(false);
    }
    let used = remembered_locations(meta).await?;
    Ok(used.iter().any(|it| Path::new(it) == folder))
}

fn vanished(folder: &str) -> Failure {
    Failure::invalid(format!(
        "this server has written backups to {folder}, and they have vanished: mount the disk that has them. If they \
         are gone for good, run this on the server's machine, as the server's user: holdfast backup init {}",
        operand(folder)
    ))
}
