//! The privilege that each call needs, and on which target. Every request must implement [`Needs`],
//! so a call that is missing here does not compile.
//!
//! Privileges are those that Milvus requires. Where it requires none, the call either has no
//! target, or shows only what its caller may know, or needs the privilege to know the collection.

use holdfast_access::Privilege;
use holdfast_proto::milvus::milvus;

use crate::{
    Caller, Target,
    audit::{Class, Details},
    details,
};

/// A request that says what its sender must be allowed to do.
pub trait Needs {
    /// The privilege; `None` if every user may send it.
    const PRIVILEGE: Option<Privilege>;
    /// What the call does, for the audit log.
    const CLASS: Class;

    /// The object on which the privilege is needed.
    fn target(&self) -> Target<'_>;

    /// What else the audit log records.
    fn details(&self, _: &Caller) -> Details {
        Details::new()
    }
}

/// Each row has a request, the privilege that it needs (`-` for none), and what it is about: the
/// name of a rule at the end of this macro, or of a function below. Details for the audit log may
/// follow: a function of [`details`], or a key and its field.
macro_rules! needs {
    ($($class:ident { $($request:ident: $privilege:tt $about:ident $(, $details:tt)?;)* })*) => {
        $($(needs!(@row $class milvus::$request, $privilege $about $($details)?);)*)*
    };
    (@row $class:ident $request:ty, $privilege:tt $about:ident $($details:tt)?) => {
        impl Needs for $request {
            const PRIVILEGE: Option<Privilege> = needs!(@privilege $privilege);
            const CLASS: Class = Class::$class;

            fn target(&self) -> Target<'_> {
                needs!(@target self $about)
            }

            $(fn details(&self, caller: &Caller) -> Details {
                needs!(@details self caller $details)
            })?
        }
    };
    (@details $r:ident $caller:ident $function:ident) => { details::$function($r, $caller) };
    (@details $r:ident $caller:ident ($key:ident = $field:ident)) => {
        { let _ = $caller; vec![(stringify!($key), $r.$field.clone())] }
    };
    (@privilege -) => { None };
    (@privilege $privilege:ident) => { Some(Privilege::$privilege) };
    (@target $r:ident nothing) => { { let _ = $r; Target::Nothing } };
    (@target $r:ident cluster) => { { let _ = $r; Target::Cluster } };
    (@target $r:ident database) => { Target::Database(&$r.db_name) };
    (@target $r:ident collection) => { Target::collection(&$r.db_name, &$r.collection_name) };
    (@target $r:ident collection_or_database) => {
        Target::collection_or_database(&$r.db_name, &$r.collection_name)
    };
    (@target $r:ident collection_or_id) => {
        Target::Collection {
            database: &$r.db_name,
            name: &$r.collection_name,
            id: $r.collection_id,
        }
    };
    (@target $r:ident user) => { Target::User(&$r.username) };
    (@target $r:ident privilege_group) => { Target::Named(&$r.group_name) };
    (@target $r:ident resource_group) => { Target::Named(&$r.resource_group) };
    (@target $r:ident $function:ident) => { $function($r) };
}

needs! {
    Read {
        GetVersionRequest: - nothing;
        CheckHealthRequest: - nothing;
        ConnectRequest: - nothing;
        AllocTimestampRequest: - nothing;
        GetMetricsRequest: - nothing;
        GetComponentStatesRequest: - nothing;
        DummyRequest: - nothing;
        ListDatabasesRequest: - nothing;
        DescribeDatabaseRequest: DescribeDatabase database;
        HasCollectionRequest: - collection;
        DescribeCollectionRequest: DescribeCollection collection_or_id;
        BatchDescribeCollectionRequest: - database;
        ShowCollectionsRequest: - database;
        GetCollectionStatisticsRequest: GetStatistics collection;
        DescribeAliasRequest: DescribeAlias described_alias;
        ListAliasesRequest: - collection_or_database;
        HasPartitionRequest: HasPartition collection;
        GetPartitionStatisticsRequest: GetStatistics collection;
        ShowPartitionsRequest: ShowPartitions collection_or_id;
        HasNamespaceRequest: HasPartition collection, (namespace = namespace_name);
        DescribeNamespaceRequest: GetStatistics collection, (namespace = namespace_name);
        GetNamespaceStatsRequest: GetStatistics collection, (namespace = namespace_name);
        ListNamespacesRequest: ShowPartitions collection;
        DescribeIndexRequest: IndexDetail collection;
        GetIndexStatisticsRequest: IndexDetail collection;
        GetIndexStateRequest: IndexDetail collection;
        GetIndexBuildProgressRequest: IndexDetail collection;
        GetLoadingProgressRequest: GetLoadState collection;
        GetLoadStateRequest: GetLoadState collection;
        DescribePrewarmTaskRequest: - nothing;
        SearchRequest: Search collection;
        HybridSearchRequest: Search collection;
        QueryRequest: Query collection;
        GetFlushStateRequest: GetFlushState collection_or_database;
        GetFlushAllStateRequest: FlushAll database;
        GetPersistentSegmentInfoRequest: DescribeCollection collection;
        GetQuerySegmentInfoRequest: DescribeCollection collection;
        GetCompactionStateRequest: - nothing;
        GetCompactionPlansRequest: - collection_or_id;
        GetReplicasRequest: DescribeCollection collection_or_id;
        ListResourceGroupsRequest: ListResourceGroups cluster;
        DescribeResourceGroupRequest: DescribeResourceGroup resource_group;
        GetImportStateRequest: - nothing;
        ListImportTasksRequest: ListImport collection_or_database;
        DescribeSnapshotRequest: DescribeSnapshot collection;
        ListSnapshotsRequest: ListSnapshots collection_or_database;
        GetRestoreSnapshotStateRequest: - nothing;
        ListRestoreSnapshotJobsRequest: RestoreSnapshot collection_or_database;
        ComputePhraseMatchSlopRequest: - nothing;
        RunAnalyzerRequest: - nothing;
        ListFileResourcesRequest: ListFileResources cluster;
        GetReplicateConfigurationRequest: GetReplicateConfiguration cluster;
        GetReplicateInfoRequest: GetReplicateConfiguration cluster;
    }
    Write {
        InsertRequest: Insert collection;
        UpsertRequest: Upsert collection;
        DeleteRequest: Delete collection;
    }
    Definition {
        CreateDatabaseRequest: CreateDatabase database;
        DropDatabaseRequest: DropDatabase database;
        AlterDatabaseRequest: AlterDatabase database, altered_database;
        CreateCollectionRequest: CreateCollection collection;
        DropCollectionRequest: DropCollection collection;
        TruncateCollectionRequest: DropCollection collection;
        RenameCollectionRequest: RenameCollection both_names, renamed_collection;
        AlterCollectionRequest: CreateCollection collection_or_id, altered_collection;
        AlterCollectionFieldRequest: CreateCollection collection;
        AlterCollectionSchemaRequest: AlterCollectionSchema collection_or_id;
        AddCollectionFieldRequest: AddCollectionField collection_or_id;
        AddCollectionStructFieldRequest: AddCollectionField collection_or_id;
        AddCollectionFunctionRequest: CreateCollection collection_or_id;
        AlterCollectionFunctionRequest: CreateCollection collection_or_id;
        DropCollectionFunctionRequest: CreateCollection collection_or_id;
        CreateAliasRequest: CreateAlias collection, (alias = alias);
        AlterAliasRequest: CreateAlias both_collections;
        DropAliasRequest: DropAlias dropped_alias;
        CreatePartitionRequest: CreatePartition collection, (partition = partition_name);
        DropPartitionRequest: DropPartition collection, (partition = partition_name);
        CreateNamespaceRequest: CreatePartition collection, (namespace = namespace_name);
        DropNamespaceRequest: DropPartition collection, (namespace = namespace_name);
        CreateIndexRequest: CreateIndex collection, (field = field_name);
        AlterIndexRequest: CreateIndex collection;
        DropIndexRequest: DropIndex collection, (index = index_name);
        LoadCollectionRequest: Load collection;
        LoadPartitionsRequest: Load collection;
        PrewarmRequest: Load collection;
        ReleaseCollectionRequest: Release collection;
        ReleasePartitionsRequest: Release collection;
        LoadBalanceRequest: LoadBalance collection;
        FlushRequest: Flush flushed;
        FlushAllRequest: FlushAll database;
        ManualCompactionRequest: Compaction collection_or_id;
        ImportRequest: Import collection;
        AddFileResourceRequest: AddFileResource cluster, (resource = name);
        RemoveFileResourceRequest: RemoveFileResource cluster, (resource = name);
        CreateSnapshotRequest: CreateSnapshot collection, (snapshot = name);
        DropSnapshotRequest: DropSnapshot collection, (snapshot = name);
        RestoreSnapshotRequest: RestoreSnapshot source_and_target, restored_snapshot;
        PinSnapshotDataRequest: PinSnapshotData cluster;
        UnpinSnapshotDataRequest: UnpinSnapshotData cluster;
        CreateResourceGroupRequest: CreateResourceGroup resource_group;
        UpdateResourceGroupsRequest: UpdateResourceGroups cluster;
        DropResourceGroupRequest: DropResourceGroup resource_group;
        TransferNodeRequest: TransferNode cluster;
        TransferReplicaRequest: TransferReplica cluster;
        UpdateReplicateConfigurationRequest: UpdateReplicateConfiguration cluster;
    }
    Access {
        CreateCredentialRequest: CreateOwnership created_user;
        UpdateCredentialRequest: UpdateUser user, credential;
        DeleteCredentialRequest: DropOwnership dropped_user;
        ListCredUsersRequest: SelectOwnership cluster;
        SelectUserRequest: SelectUser selected_user;
        CreateRoleRequest: CreateOwnership created_role;
        AlterRoleRequest: CreateOwnership named_role;
        DropRoleRequest: DropOwnership dropped_role;
        OperateUserRoleRequest: ManageOwnership user_and_role, membership;
        SelectRoleRequest: SelectOwnership selected_role;
        OperatePrivilegeRequest: ManageOwnership granted_role, grant;
        OperatePrivilegeV2Request: ManageOwnership granted_role_v2, grant_v2;
        SelectGrantRequest: SelectOwnership role_of_grants;
        BackupRbacMetaRequest: BackupRBAC cluster;
        RestoreRbacMetaRequest: RestoreRBAC cluster, restored_access;
        CreatePrivilegeGroupRequest: CreatePrivilegeGroup privilege_group;
        DropPrivilegeGroupRequest: DropPrivilegeGroup privilege_group;
        ListPrivilegeGroupsRequest: ListPrivilegeGroups cluster;
        OperatePrivilegeGroupRequest: OperatePrivilegeGroup privilege_group, group;
    }
}

fn described_alias(request: &milvus::DescribeAliasRequest) -> Target<'_> {
    Target::collection(&request.db_name, &request.alias)
}

fn dropped_alias(request: &milvus::DropAliasRequest) -> Target<'_> {
    Target::collection(&request.db_name, &request.alias)
}

/// Moving an alias needs the privilege on both its old and its new collection.
fn both_collections(request: &milvus::AlterAliasRequest) -> Target<'_> {
    let database = &request.db_name;
    Target::Each(vec![
        Target::collection(database, &request.collection_name),
        Target::collection(database, &request.alias),
    ])
}

/// A user who renames a collection needs the privilege for the new name too, because grants are for
/// names.
fn both_names(request: &milvus::RenameCollectionRequest) -> Target<'_> {
    let database = match &*request.new_db_name {
        "" => &request.db_name,
        _ => &request.new_db_name,
    };
    Target::Each(vec![
        Target::collection(&request.db_name, &request.old_name),
        Target::collection(database, &request.new_name),
    ])
}

/// A restore needs the privilege on both collections, because it exposes the source's rows to any
/// user with grants on the target's name.
fn source_and_target(request: &milvus::RestoreSnapshotRequest) -> Target<'_> {
    Target::Each(vec![
        Target::collection(&request.db_name, &request.collection_name),
        Target::collection(&request.target_db_name, &request.target_collection_name),
    ])
}

fn flushed(request: &milvus::FlushRequest) -> Target<'_> {
    let names = request.collection_names.iter();
    Target::Each(
        names
            .map(|name| Target::collection(&request.db_name, name))
            .collect(),
    )
}

fn created_user(request: &milvus::CreateCredentialRequest) -> Target<'_> {
    Target::Named(&request.username)
}

fn dropped_user(request: &milvus::DeleteCredentialRequest) -> Target<'_> {
    Target::Named(&request.username)
}

fn selected_user(request: &milvus::SelectUserRequest) -> Target<'_> {
    Target::User(request.user.as_ref().map_or("", |user| &user.name))
}

fn created_role(request: &milvus::CreateRoleRequest) -> Target<'_> {
    Target::Named(request.entity.as_ref().map_or("", |role| &role.name))
}

fn named_role(request: &milvus::AlterRoleRequest) -> Target<'_> {
    Target::Named(&request.role_name)
}

fn dropped_role(request: &milvus::DropRoleRequest) -> Target<'_> {
    Target::Named(&request.role_name)
}

fn user_and_role(request: &milvus::OperateUserRoleRequest) -> Target<'_> {
    Target::Each(vec![
        Target::Named(&request.username),
        Target::Named(&request.role_name),
    ])
}

/// The users of a role are shown only to those who may see all users.
fn selected_role(request: &milvus::SelectRoleRequest) -> Target<'_> {
    match &request.role {
        Some(role) if !request.include_user_info => Target::Role(&role.name),
        Some(role) => Target::Named(&role.name),
        None => Target::Cluster,
    }
}

fn granted_role(request: &milvus::OperatePrivilegeRequest) -> Target<'_> {
    let role = request.entity.as_ref().and_then(|e| e.role.as_ref());
    Target::Named(role.map_or("", |role| &role.name))
}

fn granted_role_v2(request: &milvus::OperatePrivilegeV2Request) -> Target<'_> {
    Target::Named(request.role.as_ref().map_or("", |role| &role.name))
}

fn role_of_grants(request: &milvus::SelectGrantRequest) -> Target<'_> {
    let role = request.entity.as_ref().and_then(|e| e.role.as_ref());
    Target::Role(role.map_or("", |role| &role.name))
}
