//! All privileges, and the built-in groups. Only `RecoverDatabase` and `ReadHistory` are not Milvus's.

use std::fmt;

use crate::model::ObjectType;

/// The kind of scope to which a privilege applies, and which its grants name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// The whole server or cluster.
    Cluster,
    /// A database, or what it contains.
    Database,
    /// One collection.
    Collection,
}

/// The smallest built-in group of its level that a privilege belongs to. Larger groups contain the
/// smaller ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    /// `ClusterReadOnly`, `DatabaseReadOnly` or `CollectionReadOnly`.
    ReadOnly,
    /// `ClusterReadWrite`, `DatabaseReadWrite` or `CollectionReadWrite`.
    ReadWrite,
    /// `ClusterAdmin`, `DatabaseAdmin` or `CollectionAdmin`.
    Admin,
}

macro_rules! privileges {
    ($($level:ident $rank:ident { $($name:ident)* })*) => {
        /// Something that a role may allow.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[expect(missing_docs, reason = "Milvus documents its privileges under these names")]
        pub enum Privilege {
            $($($name,)*)*
        }

        impl Privilege {
            /// Every privilege.
            pub const ALL: &[Self] = &[$($(Self::$name,)*)*];

            /// The privilege's name in grants.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $($(Self::$name => stringify!($name),)*)*
                }
            }

            /// The kind of scope to which the privilege applies.
            #[must_use]
            pub fn level(self) -> Level {
                match self {
                    $($(Self::$name)|* => Level::$level,)*
                }
            }

            /// The smallest built-in group that contains the privilege.
            #[must_use]
            pub fn rank(self) -> Rank {
                match self {
                    $($(Self::$name)|* => Rank::$rank,)*
                }
            }
        }
    };
}

privileges! {
    Cluster ReadOnly {
        ListDatabases SelectOwnership SelectUser DescribeResourceGroup ListResourceGroups
        ListPrivilegeGroups GetReplicateConfiguration ListFileResources
    }
    Cluster ReadWrite {
        FlushAll TransferNode TransferReplica UpdateResourceGroups AddFileResource
        RemoveFileResource PinSnapshotData UnpinSnapshotData
    }
    Cluster Admin {
        BackupRBAC RestoreRBAC CreateDatabase DropDatabase CreateOwnership DropOwnership
        ManageOwnership CreateResourceGroup DropResourceGroup UpdateUser CreatePrivilegeGroup
        DropPrivilegeGroup OperatePrivilegeGroup UpdateReplicateConfiguration
        RestoreExternalSnapshot ExportSnapshot
    }
    Database ReadOnly { ShowCollections DescribeDatabase }
    Database ReadWrite { AlterDatabase }
    Database Admin { CreateCollection DropCollection RenameCollection RecoverDatabase }
    Collection ReadOnly {
        Query Search IndexDetail GetFlushState GetLoadState GetLoadingProgress HasPartition
        ShowPartitions DescribeCollection DescribeAlias GetStatistics ListAliases
        GetImportProgress ListImport DescribeSnapshot ListSnapshots
    }
    Collection ReadWrite {
        Load Release Insert Delete Upsert Import Flush Compaction LoadBalance CreateIndex
        DropIndex CreatePartition DropPartition AddCollectionField AlterCollectionSchema
        RefreshExternalCollection CreateSnapshot DropSnapshot
    }
    Collection Admin { CreateAlias DropAlias RestoreSnapshot ReadHistory }
}

impl Privilege {
    /// The privilege of this name.
    #[must_use]
    pub fn of(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|p| p.name() == name)
    }

    /// The object type that Milvus's v1 grant API uses for this privilege.
    #[must_use]
    pub fn object_type(self) -> ObjectType {
        match self {
            Self::UpdateUser | Self::SelectUser => ObjectType::User,
            Self::DescribeCollection
            | Self::DescribeAlias
            | Self::ListAliases
            | Self::CreateAlias
            | Self::DropAlias => ObjectType::Global,
            _ if self.level() == Level::Collection => ObjectType::Collection,
            _ => ObjectType::Global,
        }
    }

    /// The privileges that this one implies.
    fn implied(self) -> &'static [Self] {
        match self {
            Self::Load => &[Self::GetLoadState, Self::GetLoadingProgress],
            Self::Flush => &[Self::GetFlushState],
            _ => &[],
        }
    }
}

impl fmt::Display for Privilege {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A set of privileges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PrivilegeSet(u128);

const _: () = assert!(Privilege::ALL.len() <= 128, "one bit for each privilege");

impl PrivilegeSet {
    /// The set of privileges that satisfy `has`, plus the privileges that they imply.
    pub(crate) fn which(has: impl Fn(Privilege) -> bool) -> Self {
        let all = Privilege::ALL.iter().copied();
        all.filter(|privilege| has(*privilege)).collect()
    }

    /// Whether the set contains this privilege.
    #[must_use]
    pub fn contains(self, privilege: Privilege) -> bool {
        self.0 & (1 << privilege as u32) != 0
    }

    /// Whether the set is empty.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// The privileges of both sets.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// The privileges in the set, in the order of [`Privilege::ALL`].
    pub fn iter(self) -> impl Iterator<Item = Privilege> {
        let all = Privilege::ALL.iter().copied();
        all.filter(move |privilege| self.contains(*privilege))
    }
}

impl FromIterator<Privilege> for PrivilegeSet {
    fn from_iter<I: IntoIterator<Item = Privilege>>(privileges: I) -> Self {
        let mut bits = 0;
        for privilege in privileges {
            for has in [privilege].iter().chain(privilege.implied()) {
                bits |= 1 << *has as u32;
            }
        }
        Self(bits)
    }
}

/// The wildcard for any name. In the v1 grant API it also means every privilege of an object.
pub const ANY: &str = "*";
/// Stands for every privilege.
pub const ALL: &str = "All";

/// The built-in groups of the v2 grant API, each with its level and rank.
pub const BUILT_IN_GROUPS: [(&str, Level, Rank); 9] = [
    ("ClusterReadOnly", Level::Cluster, Rank::ReadOnly),
    ("ClusterReadWrite", Level::Cluster, Rank::ReadWrite),
    ("ClusterAdmin", Level::Cluster, Rank::Admin),
    ("DatabaseReadOnly", Level::Database, Rank::ReadOnly),
    ("DatabaseReadWrite", Level::Database, Rank::ReadWrite),
    ("DatabaseAdmin", Level::Database, Rank::Admin),
    ("CollectionReadOnly", Level::Collection, Rank::ReadOnly),
    ("CollectionReadWrite", Level::Collection, Rank::ReadWrite),
    ("CollectionAdmin", Level::Collection, Rank::Admin),
];

/// The built-in groups of the v1 grant API.
pub const FIRST_GROUPS: [&str; 3] = ["ReadOnly", "ReadWrite", "Admin"];

/// The privileges of a built-in group of the v1 or v2 grant API.
#[must_use]
pub fn built_in_group(name: &str) -> Option<PrivilegeSet> {
    if let Some((_, level, rank)) = BUILT_IN_GROUPS.iter().find(|(known, ..)| *known == name) {
        let is_in = |p: Privilege| p.level() == *level && p.rank() <= *rank;
        return Some(PrivilegeSet::which(is_in));
    }
    match name {
        "ReadOnly" => Some(PrivilegeSet::which(reads)),
        "ReadWrite" => Some(PrivilegeSet::which(|p| reads(p) || writes(p))),
        "Admin" | ALL => Some(PrivilegeSet::which(|_| true)),
        _ => None,
    }
}

/// Whether the group `ReadOnly` has this privilege.
fn reads(privilege: Privilege) -> bool {
    use Privilege::{GetImportProgress, ListDatabases, ListImport};
    let is_reading = privilege.level() != Level::Cluster && privilege.rank() == Rank::ReadOnly;
    privilege == ListDatabases || is_reading && !matches!(privilege, GetImportProgress | ListImport)
}

/// Whether the group `ReadWrite` has this privilege in addition to those of `ReadOnly`.
fn writes(privilege: Privilege) -> bool {
    use Privilege::{AddCollectionField, AlterCollectionSchema, CreateAlias, DropAlias};
    let is_writing = privilege.level() == Level::Collection && privilege.rank() == Rank::ReadWrite;
    matches!(privilege, CreateAlias | DropAlias)
        || is_writing && !matches!(privilege, AddCollectionField | AlterCollectionSchema)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_larger_group_contains_the_smaller_ones() {
        for groups in BUILT_IN_GROUPS.chunks(3) {
            let sets = groups
                .iter()
                .map(|(name, ..)| built_in_group(name).unwrap());
            let sets: Vec<_> = sets.collect();
            assert!(sets.is_sorted_by(|a, b| a.union(*b) == *b && a != b));
        }
        let of = |name| built_in_group(name).unwrap();
        assert!(of("ReadWrite").contains(Privilege::Insert));
        assert!(!of("ReadOnly").contains(Privilege::Insert));
        assert!(!of("CollectionAdmin").contains(Privilege::CreateCollection));
        assert!(of("DatabaseAdmin").contains(Privilege::DropCollection));
        assert_eq!(built_in_group("Search"), None);
    }

    #[test]
    fn every_privilege_is_found_by_its_name() {
        for privilege in Privilege::ALL {
            assert_eq!(Privilege::of(privilege.name()), Some(*privilege));
            assert_eq!(built_in_group(privilege.name()), None);
        }
        assert_eq!(Privilege::of("search"), None);
    }

    #[test]
    fn loading_implies_to_see_how_far_it_is() {
        let set: PrivilegeSet = [Privilege::Load].into_iter().collect();
        assert!(set.contains(Privilege::GetLoadState));
        assert!(!set.contains(Privilege::Release));
        assert_eq!(set.iter().count(), 3);
    }
}
