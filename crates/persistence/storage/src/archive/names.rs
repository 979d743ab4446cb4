//! The names of the archive's objects.
//!
//! ```text
//! archive/<channel>/<era>/<first>-<last>        records
//! archive/<channel>/<era>/flushed.<position>    a flush mark
//! archive/<channel>/<era>/fork.<era>.<last>     that era's objects up to `last` belong to this one
//! ```
//!
//! Eras have 10 digits, positions 20, so that names sort in numerical order.

use std::fmt;

use holdfast_types::{ChannelId, Lsn};

/// The folder of the archive in an object store.
pub const FOLDER: &str = "archive";

/// What an object contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Records { first: Lsn, last: Lsn },
    Mark(Lsn),
    Fork { parent: u64, last: Lsn },
}

/// An object of the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Name {
    pub(super) channel: ChannelId,
    pub(super) era: u64,
    pub(super) kind: Kind,
}

/// The folder with all objects of a channel.
pub(super) fn folder(channel: ChannelId) -> String {
    format!("{FOLDER}/{channel}")
}

impl Name {
    /// What the object of this name is; `None` if it does not belong to the archive.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let [FOLDER, channel, era, file] = text.split('/').collect::<Vec<_>>()[..] else {
            return None;
        };
        let era = era.parse().ok()?;
        // Every position has one after it.
        let position = |text: &str| text.parse().ok().filter(|lsn| *lsn < u64::MAX).map(Lsn);
        let kind = match file.split(['.', '-']).collect::<Vec<_>>()[..] {
            ["flushed", lsn] => Kind::Mark(position(lsn)?),
            ["fork", parent, last] => Kind::Fork {
                parent: parent.parse().ok().filter(|parent| *parent < era)?,
                last: position(last)?,
            },
            [first, last] => {
                let last = position(last)?;
                let first = position(first).filter(|first| (Lsn(1)..=last).contains(first))?;
                Kind::Records { first, last }
            }
            _ => return None,
        };
        let name = Self {
            channel: ChannelId(channel.parse().ok()?),
            era,
            kind,
        };
        // Only one spelling is valid.
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{:010}/", folder(self.channel), self.era)?;
        match self.kind {
            Kind::Records { first, last } => write!(f, "{:020}-{:020}", first.0, last.0),
            Kind::Mark(lsn) => write!(f, "flushed.{:020}", lsn.0),
            Kind::Fork { parent, last } => write!(f, "fork.{parent:010}.{:020}", last.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_read_as_documented() {
        let (first, last) = (Lsn(5), Lsn(17));
        for (kind, file) in [
            (
                Kind::Records { first, last },
                "00000000000000000005-00000000000000000017",
            ),
            (Kind::Mark(last), "flushed.00000000000000000017"),
            (
                Kind::Fork { parent: 1, last },
                "fork.0000000001.00000000000000000017",
            ),
        ] {
            let name = Name {
                channel: ChannelId(3),
                era: 2,
                kind,
            };
            let text = format!("archive/3/0000000002/{file}");
            assert_eq!(name.to_string(), text);
            assert_eq!(Name::parse(&text), Some(name));
        }
        for file in [
            "5-17",
            "00000000000000000005.00000000000000000017",
            "00000000000000000017-00000000000000000005",
            "00000000000000000000-00000000000000000005",
            "00000000000000000005-18446744073709551615",
            "00000000000000000005-00000000000000000017#1",
            "fork.0000000002.00000000000000000017",
        ] {
            let text = format!("archive/3/0000000002/{file}");
            assert_eq!(Name::parse(&text), None, "{text}");
        }
    }
}
