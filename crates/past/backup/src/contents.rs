//! Which objects a location holds, and which of them were found to be damaged.
//!
//! Objects are looked up by their expected hash. Without a damage note, a damaged object would pass
//! for a good one, and no later backup would replace it.

use std::collections::HashMap;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_storage::{
    Digest,
    transfer::{self, Content, Place},
};
use holdfast_types::Failure;
use object_store::path::Path;

use crate::{
    Location, Progress,
    create::VERIFIED_BYTES_MAX,
    layout::{OBJECTS, ObjectFile, damage_note},
    location::REQUESTS,
    verify::is_of_object,
};

/// A listing of the objects at a backup location.
#[derive(Debug, Default)]
pub(crate) struct Contents {
    objects: HashMap<Digest, Stored>,
    /// The copies of an object other than its newest.
    older: HashMap<Digest, Vec<Path>>,
    /// When each note about damage was written.
    notes: HashMap<Digest, i64>,
}

#[derive(Clone, Copy, Debug)]
struct Stored {
    size: u64,
    /// When the object was written, by the location's clock.
    written_ms: i64,
}

impl Contents {
    /// Whether the object is there, has the right size and was not found damaged since it was
    /// written.
    pub(crate) fn has(&self, content: Content) -> bool {
        self.size(content.blake3) == Some(content.size) && !self.is_damaged(content.blake3)
    }

    /// The size of an object.
    pub(crate) fn size(&self, digest: Digest) -> Option<u64> {
        self.objects.get(&digest).map(|stored| stored.size)
    }

    /// All objects with their sizes.
    pub(crate) fn objects(&self) -> impl Iterator<Item = (Digest, u64)> {
        self.objects.iter().map(|(digest, o)| (*digest, o.size))
    }

    /// The copies of an object other than its newest.
    pub(crate) fn older_copies(&self, digest: Digest) -> impl Iterator<Item = Path> {
        self.older.get(&digest).into_iter().flatten().cloned()
    }

    /// Whether an object has a damage note, even an outdated one.
    pub(crate) fn has_note(&self, digest: Digest) -> bool {
        self.notes.contains_key(&digest)
    }

    /// Returns the damage notes that don't apply to any existing object.
    pub(crate) fn outdated_notes(&self) -> impl Iterator<Item = Digest> {
        let notes = self.notes.keys().copied();
        notes.filter(|digest| !self.is_damaged(*digest))
    }

    /// Whether an object has a damage note and was not rewritten after it. Some locations have
    /// one-second timestamps, so on a tie the object counts as damaged and is copied again.
    fn is_damaged(&self, digest: Digest) -> bool {
        match (self.objects.get(&digest), self.notes.get(&digest)) {
            (Some(object), Some(noted_ms)) => object.written_ms <= *noted_ms,
            _ => false,
        }
    }
}

impl Location {
    /// The objects of all backups.
    pub(crate) async fn contents(&self) -> Result<Contents, Failure> {
        let mut contents = Contents::default();
        let files = self.list(&Path::from(OBJECTS)).await?;
        self.note_renewed(&files);
        for found in files {
            let written_ms = found.last_modified.timestamp_millis();
            match found.location.filename().and_then(ObjectFile::parse) {
                Some(ObjectFile::Object(digest) | ObjectFile::Renewed(digest, _)) => {
                    if found.location != self.object(digest) {
                        contents
                            .older
                            .entry(digest)
                            .or_default()
                            .push(found.location);
                        continue;
                    }
                    let size = found.size;
                    let stored = Stored { size, written_ms };
                    contents.objects.insert(digest, stored);
                }
                Some(ObjectFile::DamageNote(digest)) => {
                    contents.notes.insert(digest, written_ms);
                }
                None => {}
            }
        }
        Ok(contents)
    }

    /// The objects of all backups, without those among `needed` that are altered or can't be read. The
    /// first [`VERIFIED_BYTES_MAX`] are verified, and of the others one byte is read: a bucket still
    /// lists objects that it has moved to archival storage.
    pub(crate) async fn reusable_contents(&self, needed: &[Content]) -> Result<Contents, Failure> {
        let mut contents = self.contents().await?;
        let mut bytes_left = VERIFIED_BYTES_MAX;
        let mut looks = Vec::new();
        for content in needed.iter().filter(|c| c.size > 0 && contents.has(**c)) {
            let left = bytes_left.checked_sub(content.size);
            bytes_left = left.unwrap_or(bytes_left);
            looks.push(self.unusable(*content, left.is_some()));
        }
        let mut looks = stream::iter(looks).buffer_unordered(REQUESTS);
        while let Some(found) = looks.try_next().await? {
            if let Some(digest) = found {
                contents.objects.remove(&digest);
            }
        }
        Ok(contents)
    }

    /// Returns the digest of an object that must be copied again.
    async fn unusable(&self, content: Content, verifies: bool) -> Result<Option<Digest>, Failure> {
        let path = self.object(content.blake3);
        if !verifies {
            return Ok((!self.is_readable(&path).await?).then_some(content.blake3));
        }
        let place = Place {
            objects: &*self.objects,
            location: &path,
        };
        let verified = transfer::verify(place, content, &Progress::new(None)).await;
        match verified.map_err(|error| self.failure(error)) {
            Ok(()) => Ok(None),
            Err(failure) if is_of_object(&failure) => {
                tracing::warn!(error = %failure, "an object of earlier backups is copied again");
                Ok(Some(content.blake3))
            }
            Err(unreachable) => Err(unreachable),
        }
    }

    pub(crate) async fn has_damage_note(&self, digest: Digest) -> Result<bool, Failure> {
        self.exists(&damage_note(digest)).await
    }

    /// Marks an object as damaged, so that the next backup copies it again.
    pub(crate) async fn note_damage(&self, digest: Digest) -> Result<(), Failure> {
        let text = Bytes::from_static(b"damaged");
        self.put(&damage_note(digest), text).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_is_damaged_until_it_is_written_again() {
        let content = Content {
            size: 7,
            blake3: Digest::of(b"x"),
        };
        let with = |written_ms, noted: Option<i64>| Contents {
            objects: HashMap::from([(
                content.blake3,
                Stored {
                    size: 7,
                    written_ms,
                },
            )]),
            older: HashMap::new(),
            notes: noted.map(|ms| (content.blake3, ms)).into_iter().collect(),
        };
        assert!(with(5, None).has(content));
        assert!(!with(5, Some(6)).has(content));
        assert!(!with(5, Some(5)).has(content));
        assert!(with(5, Some(4)).has(content));
        assert_eq!(with(5, Some(4)).outdated_notes().count(), 1);
        assert_eq!(with(5, Some(6)).outdated_notes().count(), 0);
        assert!(!with(5, None).has(Content { size: 8, ..content }));
    }
}
