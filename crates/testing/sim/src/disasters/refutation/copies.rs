//! The kinds of copies that a verdict can name, and the classes of their objects.

use std::fmt;

use crate::disasters::objects::Objects;

/// The first bytes of a manifest.
const MANIFEST_MAGIC: &[u8] = b"HFMN";

/// What protects a site.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CopyKind {
    Backup,
    SecondBucket,
    Standby,
}

/// Objects that serve one purpose, and that a lifecycle rule or a careless command hits together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Class {
    Archive,
    Catalog,
    History,
    Manifests,
    /// In a backup, all files that a manifest names.
    Segments,
    DeleteLogs,
    Indexes,
    Documents,
    /// All that belongs to no other class, such as the object that says whose store this is.
    Markers,
}

impl CopyKind {
    pub(super) const ALL: [Self; 3] = [Self::Backup, Self::SecondBucket, Self::Standby];

    pub(super) fn classes(self) -> &'static [Class] {
        use Class::{
            Archive, Catalog, DeleteLogs, Documents, History, Indexes, Manifests, Markers, Segments,
        };
        match self {
            Self::Backup => &[Segments, Manifests, Documents, Markers],
            Self::SecondBucket | Self::Standby => &[
                Archive, Segments, Catalog, History, Manifests, DeleteLogs, Indexes, Markers,
            ],
        }
    }

    /// The class of an object in a copy of this kind.
    pub(super) fn class_of(self, objects: &Objects, name: &str) -> Class {
        let folder = name.split_once('/').map_or("", |(folder, _)| folder);
        match (self, folder) {
            // A backup names its objects by their hashes.
            (Self::Backup, "objects") => match objects.get(name) {
                Some(bytes) if bytes.starts_with(MANIFEST_MAGIC) => Class::Manifests,
                _ => Class::Segments,
            },
            (Self::Backup, _) if name.ends_with("/backup") => Class::Documents,
            (Self::Backup, _) => Class::Markers,
            (_, "archive") => Class::Archive,
            (_, "catalog") => Class::Catalog,
            (_, "history" | "copies") => Class::History,
            (_, "man") => Class::Manifests,
            (_, "data") => Class::Segments,
            (_, "del") => Class::DeleteLogs,
            (_, "idx") => Class::Indexes,
            _ => Class::Markers,
        }
    }
}

impl fmt::Display for CopyKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Backup => "the backup location",
            Self::SecondBucket => "the second bucket",
            Self::Standby => "the standby site",
        })
    }
}
