//! The only values of rows that a manifest has. They are encrypted like the segment's Keys file.

use std::borrow::Cow;

use bytes::Bytes;
use holdfast_types::{Code, Failure, FileRole, Pk, TimeDeciles};

use crate::{FileEntry, ObjectInfo, SegmentEntry, Store, codec};

/// The ranges of a segment's keys and times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// Smallest key.
    pub pk_min: Pk,
    /// Largest key.
    pub pk_max: Pk,
    /// One for each `Timestamptz` field that the collection had when the segment was written.
    pub times: Vec<TimeDeciles>,
}

/// [`Bounds`] as a manifest has them. [`Store::bounds`] reads both kinds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoredBounds {
    /// Those of a segment whose Keys file is plain.
    Plain(Bounds),
    /// A message whose associated data are the hash of the Keys file.
    Encrypted(Bytes),
}

impl StoredBounds {
    /// Plain bounds without times.
    #[must_use]
    pub fn of_keys(pk_min: Pk, pk_max: Pk) -> Self {
        Self::Plain(Bounds {
            pk_min,
            pk_max,
            times: Vec::new(),
        })
    }
}

impl Bounds {
    fn check(&self) -> Result<(), String> {
        let one_kind = std::mem::discriminant(&self.pk_min) == std::mem::discriminant(&self.pk_max);
        if !one_kind || self.pk_min > self.pk_max {
            return Err("its smallest key is not at or before its largest".to_owned());
        }
        Ok(())
    }
}

impl SegmentEntry {
    pub(super) fn check_bounds(&self) -> Result<(), String> {
        match (&self.bounds, encrypted_keys(&self.files)) {
            (StoredBounds::Plain(bounds), None) => bounds.check(),
            (StoredBounds::Encrypted(_), Some(_)) => Ok(()),
            _ => Err("only one of its bounds and its Keys file is encrypted".to_owned()),
        }
    }
}

impl Store {
    /// The bounds for the entry of a segment with these files.
    ///
    /// # Errors
    /// `Locked`.
    pub async fn stored_bounds(
        &self,
        files: &[FileEntry],
        bounds: Bounds,
    ) -> Result<StoredBounds, Failure> {
        if let Some(keys) = encrypted_keys(files)
            && let Some(key) = self.read_key(keys).await?
        {
            let message = key.encrypt(&keys.blake3.0, &codec::encode_bounds(&bounds));
            return Ok(StoredBounds::Encrypted(message.into()));
        }
        Ok(StoredBounds::Plain(bounds))
    }

    /// The bounds of a segment. It reads no object.
    ///
    /// # Errors
    /// `Locked`, `Corrupt`.
    pub async fn bounds<'s>(&self, segment: &'s SegmentEntry) -> Result<Cow<'s, Bounds>, Failure> {
        let message = match &segment.bounds {
            StoredBounds::Plain(bounds) => return Ok(Cow::Borrowed(bounds)),
            StoredBounds::Encrypted(message) => message,
        };
        let hash = encrypted_keys(&segment.files).map(|keys| keys.blake3.0);
        let plain = self
            .keys()
            .decrypt(&hash.unwrap_or_default(), message)
            .await?;
        let bounds = codec::decode_bounds(&plain).and_then(|it| it.check().map(|()| it));
        let damaged =
            |problem| Failure::new(Code::Corrupt, format!("segment {}: {problem}", segment.id));
        bounds.map(Cow::Owned).map_err(damaged)
    }
}

fn encrypted_keys(files: &[FileEntry]) -> Option<&ObjectInfo> {
    let keys = files.iter().find(|file| file.role == FileRole::Keys)?;
    keys.object.key().map(|_| &keys.object)
}
