//! The names of the archive's objects.
//!
//! ```text
//! archive/<channel>/<timeline>.<start>/<first>-<last>  records, in a folder that begins at `start`
//! archive/<channel>/<timeline>.<start>/<first>-<last>.filtered  the same, with placeholders for some
//! archive/<channel>/<timeline>.flushed.<position>      a flush mark
//! archive/<channel>/<timeline>.fork.<timeline>.<last>       that timeline's objects up to `last` belong to this one
//! ```
//!
//! Timelines have 10 digits, positions 20, so that names sort in numerical order.

use std::fmt;

use holdfast_types::{ChannelId, Lsn};

/// The folder of the archive in an object store.
pub const FOLDER: &str = "archive";

/// What an object contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Records { start: Lsn, first: Lsn, last: Lsn },
    Filtered { start: Lsn, first: Lsn, last: Lsn },
    Mark(Lsn),
    Fork { parent: u64, last: Lsn },
}

/// An object of the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Name {
    pub(super) channel: ChannelId,
    pub(super) timeline: u64,
    pub(super) kind: Kind,
}

/// A folder with files of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Folder {
    pub(super) channel: ChannelId,
    pub(super) timeline: u64,
    /// No file in the folder has a record before this position.
    pub(super) start: Lsn,
}

/// The folder with all objects of a channel.
pub(super) fn top(channel: ChannelId) -> String {
    format!("{FOLDER}/{channel}")
}

/// The channel and the timeline with which a name begins, and the parts that follow.
fn split(text: &str) -> Option<(ChannelId, u64, Vec<&str>)> {
    let mut parts = text.strip_prefix(FOLDER)?.split(['/', '.', '-']).skip(1);
    let channel = ChannelId(parts.next()?.parse().ok()?);
    Some((channel, parts.next()?.parse().ok()?, parts.collect()))
}

fn position(text: &str) -> Option<Lsn> {
    // Reject the maximum, so that every position has a successor.
    text.parse().ok().filter(|lsn| *lsn < u64::MAX).map(Lsn)
}

impl Name {
    /// Parses an object's name. Returns `None` if the object does not belong to the archive.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (channel, timeline, rest) = split(text)?;
        let kind = match rest[..] {
            ["flushed", lsn] => Kind::Mark(position(lsn)?),
            ["fork", parent, last] => Kind::Fork {
                parent: parent.parse().ok().filter(|parent| *parent < timeline)?,
                last: position(last)?,
            },
            [start, first, last] | [start, first, last, "filtered"] => {
                let start = position(start)?;
                let first = position(first)?;
                let last = position(last)?;
                let is_valid = [Lsn(1), start, first, last].is_sorted();
                is_valid.then_some(match rest.len() {
                    3 => Kind::Records { start, first, last },
                    _ => Kind::Filtered { start, first, last },
                })?
            }
            _ => return None,
        };
        let name = Self {
            channel,
            timeline,
            kind,
        };
        // Only one spelling is valid.
        (name.to_string() == text).then_some(name)
    }

    /// The first and the last position in a file of records.
    pub(super) fn span(self) -> Option<(Lsn, Lsn)> {
        match self.kind {
            Kind::Records { first, last, .. } | Kind::Filtered { first, last, .. } => {
                Some((first, last))
            }
            Kind::Mark(_) | Kind::Fork { .. } => None,
        }
    }

    /// The folder of a file of records.
    pub(super) fn folder(self) -> Option<Folder> {
        let Self {
            channel,
            timeline,
            kind,
        } = self;
        match kind {
            Kind::Records { start, .. } | Kind::Filtered { start, .. } => Some(Folder {
                channel,
                timeline,
                start,
            }),
            Kind::Mark(_) | Kind::Fork { .. } => None,
        }
    }
}

impl Folder {
    /// The folder of this name; `None` if it does not belong to the archive.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (channel, timeline, rest) = split(text)?;
        let start = position(rest.first()?)?;
        let folder = Self {
            channel,
            timeline,
            start,
        };
        (folder.to_string() == text).then_some(folder)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{:010}.", top(self.channel), self.timeline)?;
        match self.kind {
            Kind::Records { start, first, last } => {
                write!(f, "{:020}/{:020}-{:020}", start.0, first.0, last.0)
            }
            Kind::Filtered { start, first, last } => {
                write!(f, "{:020}/{:020}-{:020}.filtered", start.0, first.0, last.0)
            }
            Kind::Mark(lsn) => write!(f, "flushed.{:020}", lsn.0),
            Kind::Fork { parent, last } => write!(f, "fork.{parent:010}.{:020}", last.0),
        }
    }
}

impl fmt::Display for Folder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let top = top(self.channel);
        let timeline = self.timeline;
        let start = self.start.0;
        write!(f, "{top}/{timeline:010}.{start:020}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_read_as_documented() {
        let start = Lsn(4);
        let first = Lsn(5);
        let last = Lsn(17);
        for (kind, file) in [
            (
                Kind::Records { start, first, last },
                "00000000000000000004/00000000000000000005-00000000000000000017",
            ),
            (Kind::Mark(last), "flushed.00000000000000000017"),
            (
                Kind::Fork { parent: 1, last },
                "fork.0000000001.00000000000000000017",
            ),
        ] {
            let name = Name {
                channel: ChannelId(3),
                timeline: 2,
                kind,
            };
            let text = format!("archive/3/0000000002.{file}");
            assert_eq!(name.to_string(), text);
            assert_eq!(Name::parse(&text), Some(name));
            let (folder, _) = text.rsplit_once('/').unwrap();
            assert_eq!(Folder::parse(folder), name.folder());
        }
        for file in [
            "5-17",
            "00000000000000000005.00000000000000000017",
            "00000000000000000017-00000000000000000005",
            "00000000000000000000-00000000000000000005",
            "00000000000000000003-00000000000000000005",
            "00000000000000000005-18446744073709551615",
            "00000000000000000005-00000000000000000017#1",
        ] {
            let text = format!("archive/3/0000000002.00000000000000000004/{file}");
            assert_eq!(Name::parse(&text), None, "{text}");
        }
        let own_parent = "archive/3/0000000002.fork.0000000002.00000000000000000017";
        assert_eq!(Name::parse(own_parent), None);
    }
}
