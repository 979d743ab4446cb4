//! The ranges of a segment's keys and times, which are the only row values in a manifest. They are
//! encrypted like the segment's Keys file.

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
    /// The deciles of each `Timestamptz` field that the collection had when the segment was
    /// written.
    pub times: Vec<TimeDeciles>,
}

/// [`Bounds`] as a manifest has them. [`Store::bounds`] reads both kinds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoredBounds {
    /// The bounds of a segment whose Keys file is not encrypted.
    Plain(Bounds),
    /// The encrypted bounds, with the hash of the Keys file as associated data.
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
    /// Converts a segment's bounds to their stored form. Encrypts them if the Keys file among
    /// `files` is encrypted.
    ///
    /// # Errors
    /// `Locked` if the key is not available.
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

    /// Returns a segment's bounds, decrypting them if needed. Reads no object.
    ///
    /// # Errors
    /// `Locked` if the key is not available, `Corrupt` if the bounds are damaged.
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
