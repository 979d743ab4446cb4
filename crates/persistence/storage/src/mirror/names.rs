//! The names of the mirror's objects.
//!
//! ```text
//! catalog/<timeline>/<revision>.<nonce>   changes, the last of them at this revision
//! catalog/<timeline>/<revision>.complete  everything at this revision
//! catalog/<timeline>/disks.<revision>     the disks of log-nodes at this revision
//! catalog/<timeline>/begun                from here on, changes of earlier timelines are refused
//! ```
//!
//! Timelines have 10 digits, revisions 20, so that names sort in numerical order. The nonce has 16
//! hexadecimal digits, and distinguishes what two processes write at the same revision.

use std::fmt;

/// The folder of the mirror's objects.
pub(super) const FOLDER: &str = "catalog";
const COMPLETE: &str = "complete";

/// What an object contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Changes. The number makes the name unique.
    Changes(u64),
    /// All keys.
    Complete,
}

/// An object with keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Name {
    pub(super) timeline: u64,
    pub(super) revision: u64,
    pub(super) kind: Kind,
}

impl Name {
    /// Parses an object's name. Returns `None` unless the object holds changes or a complete copy.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (timeline, file) = split(text)?;
        let (revision, kind) = file.split_once('.')?;
        let kind = match kind {
            COMPLETE => Kind::Complete,
            nonce => Kind::Changes(u64::from_str_radix(nonce, 16).ok()?),
        };
        let name = Self {
            timeline,
            revision: revision.parse().ok()?,
            kind,
        };
        // Only one spelling is valid.
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            timeline,
            revision,
            kind,
        } = self;
        match kind {
            Kind::Changes(nonce) => {
                write!(f, "{FOLDER}/{timeline:010}/{revision:020}.{nonce:016x}")
            }
            Kind::Complete => write!(f, "{FOLDER}/{timeline:010}/{revision:020}.{COMPLETE}"),
        }
    }
}

/// Returns the name of the object that marks the beginning of a timeline.
pub(super) fn begun(timeline: u64) -> String {
    format!("{FOLDER}/{timeline:010}/begun")
}

/// Returns the name of the object that lists the disks of log-nodes.
pub(super) fn disks(timeline: u64, revision: u64) -> String {
    format!("{FOLDER}/{timeline:010}/disks.{revision:020}")
}

/// Whether `text` names an object that lists the disks of log-nodes.
pub(super) fn is_disks(text: &str) -> bool {
    let parsed = split(text).and_then(|(timeline, file)| {
        let revision = file.strip_prefix("disks.")?.parse().ok()?;
        Some(disks(timeline, revision))
    });
    parsed.is_some_and(|name| name == text)
}

/// The timeline of any object of the mirror.
pub(super) fn timeline_of(text: &str) -> Option<u64> {
    split(text).map(|(timeline, _)| timeline)
}

fn split(text: &str) -> Option<(u64, &str)> {
    let (timeline, file) = text
        .strip_prefix(FOLDER)?
        .strip_prefix('/')?
        .split_once('/')?;
    Some((timeline.parse().ok()?, file))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_read_as_documented() {
        let name = |kind| Name {
            timeline: 2,
            revision: 17,
            kind,
        };
        for (name, text) in [
            (
                name(Kind::Changes(0xab)),
                "catalog/0000000002/00000000000000000017.00000000000000ab",
            ),
            (
                name(Kind::Complete),
                "catalog/0000000002/00000000000000000017.complete",
            ),
        ] {
            assert_eq!(name.to_string(), text);
            assert_eq!(Name::parse(text), Some(name));
        }
        assert_eq!(begun(2), "catalog/0000000002/begun");
        assert_eq!(timeline_of(&begun(2)), Some(2));
        for other in [
            "catalog/2/17.complete",
            "catalog/0000000002/begun",
            "catalog/0000000002/disks.00000000000000000017",
            "catalog/0000000002/00000000000000000017.complete#1",
            "data/0000000002/00000000000000000017.complete",
        ] {
            assert_eq!(Name::parse(other), None, "{other}");
        }
    }
}
