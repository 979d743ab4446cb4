//! The kinds of public calls, and the traits of each kind.

use holdfast_admission::{audit::Class, limits::Ddl};
use holdfast_runtime::MemoryKind;

/// What a call does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Searches rows. Its function is a [`ReadHandler`](super::ReadHandler).
    Search,
    /// Queries rows. Its function is a [`ReadHandler`](super::ReadHandler).
    Query,
    /// Changes rows. Its function is a [`WriteHandler`](super::WriteHandler).
    Write,
    /// Lists or counts namespaces. Its function is a [`ReadHandler`](super::ReadHandler).
    NamespaceRead,
    /// Drops a namespace. Its function is a [`WriteHandler`](super::WriteHandler).
    NamespaceDrop,
    /// Shows nothing that the coordinator changes, or must be quick in an outage.
    Probe,
    /// Lists or describes what every site has.
    Description,
    /// Shows jobs or snapshots, which only the primary knows.
    Progress,
    /// Like `Progress`, but may announce a new collection, which the caller's site must then have.
    RestoreProgress,
    /// Changes databases, collections or indexes, or where they are served.
    Definition(Site, Ddl),
    /// Changes or shows users, roles or privileges. Its function takes the `Admission` in place of the
    /// proxy.
    Access(Site),
    /// Only reports that it is not built.
    Unbuilt,
    /// Like `Unbuilt`, but its request never ends, so it is not read.
    UnbuiltStream,
}

/// Which site answers a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Site {
    /// The site that gets the call: it changes nothing, or only what each site has for itself.
    Any,
    Primary,
    /// A primary that is not handing over, because the call flushes or starts a job.
    PrimaryWithJobs,
}

/// What a proxy of a cluster brings up to date before a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Awaited {
    Definitions,
    Access,
}

/// What the console counts a call as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Counted {
    Search,
    Query,
    Write,
}

impl Kind {
    /// The class in the audit log. `None` for a call that is never recorded there.
    pub(crate) fn class(self) -> Option<Class> {
        match self {
            Self::Search
            | Self::Query
            | Self::NamespaceRead
            | Self::Probe
            | Self::Description
            | Self::Progress
            | Self::RestoreProgress => Some(Class::Read),
            Self::Write => Some(Class::Write),
            Self::NamespaceDrop | Self::Definition(..) => Some(Class::Definition),
            Self::Access(_) => Some(Class::Access),
            Self::Unbuilt | Self::UnbuiltStream => None,
        }
    }

    /// The site that answers, unless the request names a moment of the past.
    pub(crate) fn site(self) -> Site {
        match self {
            Self::Definition(site, _) | Self::Access(site) => site,
            Self::Write | Self::NamespaceDrop | Self::Progress | Self::RestoreProgress => {
                Site::Primary
            }
            Self::Search
            | Self::Query
            | Self::NamespaceRead
            | Self::Probe
            | Self::Description
            | Self::Unbuilt
            | Self::UnbuiltStream => Site::Any,
        }
    }

    /// What the call must see the latest of.
    pub(crate) fn awaited(self) -> Option<Awaited> {
        match self {
            Self::NamespaceRead | Self::Description | Self::Progress | Self::RestoreProgress => {
                Some(Awaited::Definitions)
            }
            Self::Access(_) => Some(Awaited::Access),
            // These learn of changes from the nodes that they ask.
            Self::Search | Self::Query | Self::Write => None,
            Self::NamespaceDrop | Self::Definition(..) => None,
            Self::Probe | Self::Unbuilt | Self::UnbuiltStream => None,
        }
    }

    /// Whether a site that has forwarded the call waits for the primary's definitions and users
    /// before it answers.
    pub(crate) fn changes_definitions(self) -> bool {
        self == Self::RestoreProgress
            || matches!(self.class(), Some(Class::Definition | Class::Access))
    }

    /// Which of a database's denials stop the call. Reads and writes of rows check theirs with their
    /// rates.
    pub(crate) fn ddl(self) -> Ddl {
        match self {
            Self::Definition(_, ddl) => ddl,
            Self::NamespaceDrop => Ddl::Partition,
            _ => Ddl::Exempt,
        }
    }

    /// The part of the memory budget that holds the request.
    pub(crate) fn memory(self) -> MemoryKind {
        match self {
            Self::Write => MemoryKind::Incoming,
            _ => MemoryKind::Query,
        }
    }

    /// `Some` for the calls that the console plots. They also have metrics by collection, and
    /// counters for alerts.
    pub(crate) fn counted(self) -> Option<Counted> {
        match self {
            Self::Search => Some(Counted::Search),
            Self::Query => Some(Counted::Query),
            Self::Write => Some(Counted::Write),
            _ => None,
        }
    }
}
