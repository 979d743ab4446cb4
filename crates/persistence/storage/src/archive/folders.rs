//! Lists only the folders that matter, so that no listing grows with the archive.
//!
//! Each folder begins where the one before ends. But an owner that was replaced may begin a folder
//! while its successor still fills the previous one, so that one is listed too.

use futures::{StreamExt, TryStreamExt, stream};
use holdfast_types::Lsn;

use super::{
    Archive, Listing,
    listing::ends,
    names::{self, Folder, Name},
};
use crate::StorageError;

/// Folders that are listed concurrently.
const LISTINGS: usize = 16;

/// The top level of a channel's archive, in all timelines.
pub(super) struct Overview {
    /// Flush marks and forks, with their sizes.
    pub(super) names: Vec<(Name, u64)>,
    /// In the order of their positions.
    pub(super) folders: Vec<Folder>,
}

impl Overview {
    /// Returns the folders of a timeline and its ancestors, in order.
    pub(super) fn history(&self, timeline: u64) -> Vec<Folder> {
        let ends = ends(timeline, &self.names);
        let counts = |folder: &Folder| {
            ends.get(&folder.timeline)
                .is_some_and(|end| folder.start <= *end)
        };
        self.folders.iter().copied().filter(counts).collect()
    }
}

/// The index of the first of these folders that may have records from `from` on.
pub(super) fn first_for(folders: &[Folder], from: Lsn) -> usize {
    let begun = folders.partition_point(|folder| folder.start <= from);
    begun.saturating_sub(2)
}

impl Archive {
    /// Lists the whole archive, with one request for each folder.
    ///
    /// # Errors
    /// The object store is unreachable.
    pub async fn list(&self) -> Result<Listing, StorageError> {
        self.list_from(Lsn(0)).await
    }

    /// Lists the archive's flush marks, its forks, and at least the files with records from `from`
    /// on.
    ///
    /// # Errors
    /// The object store is unreachable.
    pub async fn list_from(&self, from: Lsn) -> Result<Listing, StorageError> {
        self.list_some(&self.overview().await?, from, usize::MAX)
            .await
    }

    /// Lists the folder that has `from`, and at most `ahead` later ones.
    pub(super) async fn list_some(
        &self,
        overview: &Overview,
        from: Lsn,
        ahead: usize,
    ) -> Result<Listing, StorageError> {
        let folders = overview.history(self.timeline);
        let mut begin = first_for(&folders, from);
        let end = folders.len().min((begin + 2).saturating_add(ahead));
        let mut names = self.files_in(&folders[begin..end]).await?;
        let reaches_back =
            |(name, _): &(Name, u64)| name.span().is_some_and(|(first, _)| first <= from);
        // A crash may leave an empty directory.
        while begin > 0 && !names.iter().any(reaches_back) {
            begin -= 1;
            names.extend(self.files_in(&folders[begin..=begin]).await?);
        }
        names.extend(&overview.names);
        Ok(Listing {
            has_more: end < folders.len(),
            ..Listing::new(self.timeline, names)
        })
    }

    pub(super) async fn overview(&self) -> Result<Overview, StorageError> {
        let top = names::top(self.channel);
        let (objects, folders) = self.store.list_top(&top).await?;
        let folders = folders.iter().filter_map(|name| Folder::parse(name));
        let mut folders: Vec<Folder> = folders.collect();
        folders.sort_unstable_by_key(|folder| (folder.start, folder.timeline));
        Ok(Overview {
            names: parsed(objects),
            folders,
        })
    }

    /// The files in these folders, with their sizes.
    pub(super) async fn files_in(
        &self,
        folders: &[Folder],
    ) -> Result<Vec<(Name, u64)>, StorageError> {
        let list = |folder: Folder| async move { self.store.list_sizes(&folder.to_string()).await };
        let listings: Vec<_> = folders.iter().copied().map(list).collect();
        let listed = stream::iter(listings).buffer_unordered(LISTINGS);
        Ok(parsed(listed.try_concat().await?))
    }
}

fn parsed(listed: Vec<(String, u64)>) -> Vec<(Name, u64)> {
    let listed = listed.into_iter();
    let parsed = listed.filter_map(|(name, size)| Some((Name::parse(&name)?, size)));
    parsed.collect()
}
