//! The table of public calls. All that the server does with a call follows from its row:
//!
//! ```text
//! Name method(Request) -> Answer = the function that answers it,
//!     is its Kind, about its target, needs a Privilege or only a login[, records details];
//! ```
//!
//! [`Kind`] decides where the call runs, what it waits for, how it is limited and counted, and which
//! arguments its function takes. The target is a rule of [`declare`] or a function of [`targets`].
//! The audit log records the target, and the details: `(key = field)`, or a function of [`details`].
//!
//! Privileges are those that Milvus requires. Where it requires none, the call either has no
//! target, or shows only what its caller may know, or needs the privilege to know the collection.

#[macro_use]
mod declare;
mod details;
mod targets;

use holdfast_access::Privilege;
use holdfast_admission::{Target, audit::Details, limits::Ddl, rbac};

use crate::{
    call::{self, AnyRequest, Call, Handler, Kind, Site},
    ddl,
    ddl::{file_resource, groups},
    imports, info, namespaces, read, replication,
    session::{self, Caller},
    snapshots, write,
};

/// The messages of the service.
mod wire {
    pub(super) use holdfast_proto::milvus::{common::Status, feder::*, milvus::*};
}

calls! {
    built {
        // Rows
        Search search(SearchRequest) -> SearchResults = read::search::search,
            is Search, about collection, needs Search;
        HybridSearch hybrid_search(HybridSearchRequest) -> SearchResults
            = read::hybrid::hybrid_search,
            is Search, about collection, needs Search;
        Query query(QueryRequest) -> QueryResults = read::query::query,
            is Query, about collection, needs Query;
        Insert insert(InsertRequest) -> MutationResult = write::insert::insert,
            is Write, about collection, needs Insert;
        Upsert upsert(UpsertRequest) -> MutationResult = write::upsert::upsert,
            is Write, about collection, needs Upsert;
        Update update(UpdateRequest) -> MutationResult = write::update::update,
            is Write, about collection, needs Upsert;
        Delete delete(DeleteRequest) -> MutationResult = write::delete::delete,
            is Write, about collection, needs Delete;

        // Connections and the server
        GetVersion get_version(GetVersionRequest) -> GetVersionResponse = session::version,
            is Probe, about nothing, needs login;
        CheckHealth check_health(CheckHealthRequest) -> CheckHealthResponse = session::check_health,
            is Probe, about nothing, needs login;
        Connect connect(ConnectRequest) -> ConnectResponse = session::connect,
            is Description, about nothing, needs login;
        AllocTimestamp alloc_timestamp(AllocTimestampRequest) -> AllocTimestampResponse
            = session::alloc_timestamp,
            is Probe, about nothing, needs login;
        GetMetrics get_metrics(GetMetricsRequest) -> GetMetricsResponse = info::system::metrics,
            is Probe, about nothing, needs login;
        GetComponentStates get_component_states(GetComponentStatesRequest) -> ComponentStates
            = info::system::states,
            is Probe, about nothing, needs login;
        Dummy dummy(DummyRequest) -> DummyResponse = info::system::dummy,
            is Probe, about nothing, needs login;

        // Databases
        CreateDatabase create_database(CreateDatabaseRequest) -> Status = ddl::database::create,
            is Definition(Site::Primary, Ddl::Exempt), about database, needs CreateDatabase;
        DropDatabase drop_database(DropDatabaseRequest) -> Status = ddl::database::drop,
            is Definition(Site::Primary, Ddl::Exempt), about database, needs DropDatabase;
        ListDatabases list_databases(ListDatabasesRequest) -> ListDatabasesResponse
            = ddl::database::list,
            is Description, about nothing, needs login;
        AlterDatabase alter_database(AlterDatabaseRequest) -> Status = ddl::database::alter,
            is Definition(Site::Primary, Ddl::Exempt), about database, needs AlterDatabase,
            records altered_database;
        DescribeDatabase describe_database(DescribeDatabaseRequest) -> DescribeDatabaseResponse
            = ddl::database::describe,
            is Description, about database, needs DescribeDatabase;

        // Collections
        CreateCollection create_collection(CreateCollectionRequest) -> Status
            = ddl::collection::create,
            is Definition(Site::Primary, Ddl::Collection), about collection, needs CreateCollection;
        DropCollection drop_collection(DropCollectionRequest) -> Status = ddl::collection::drop,
            is Definition(Site::Primary, Ddl::Removal), about collection, needs DropCollection;
        HasCollection has_collection(HasCollectionRequest) -> BoolResponse = ddl::collection::has,
            is Description, about collection, needs login;
        DescribeCollection describe_collection(DescribeCollectionRequest)
            -> DescribeCollectionResponse = ddl::collection::describe,
            is Description, about collection_or_id, needs DescribeCollection;
        BatchDescribeCollection batch_describe_collection(BatchDescribeCollectionRequest)
            -> BatchDescribeCollectionResponse = info::collections::describe,
            is Description, about database, needs login;
        GetCollectionStatistics get_collection_statistics(GetCollectionStatisticsRequest)
            -> GetCollectionStatisticsResponse = info::statistics::collection,
            is Description, about collection, needs GetStatistics;
        ShowCollections show_collections(ShowCollectionsRequest) -> ShowCollectionsResponse
            = ddl::collection::show,
            is Description, about database, needs login;
        AlterCollection alter_collection(AlterCollectionRequest) -> Status = ddl::collection::alter,
            is Definition(Site::Primary, Ddl::Collection), about collection_or_id,
            needs CreateCollection, records altered_collection;
        AlterCollectionField alter_collection_field(AlterCollectionFieldRequest) -> Status
            = ddl::field::alter,
            is Definition(Site::Primary, Ddl::Collection), about collection, needs CreateCollection;
        TruncateCollection truncate_collection(TruncateCollectionRequest)
            -> TruncateCollectionResponse = ddl::collection::truncate,
            is Definition(Site::Primary, Ddl::Truncation), about collection, needs DropCollection;
        AddCollectionField add_collection_field(AddCollectionFieldRequest) -> Status
            = ddl::field::add,
            is Definition(Site::Primary, Ddl::Collection), about collection_or_id,
            needs AddCollectionField;
        AddCollectionStructField add_collection_struct_field(AddCollectionStructFieldRequest)
            -> Status = ddl::field::add_struct,
            is Definition(Site::Primary, Ddl::Collection), about collection_or_id,
            needs AddCollectionField;
        RenameCollection rename_collection(RenameCollectionRequest) -> Status
            = ddl::collection::rename,
            is Definition(Site::Primary, Ddl::Collection), about both_names, needs RenameCollection,
            records renamed_collection;
        AlterCollectionSchema alter_collection_schema(AlterCollectionSchemaRequest)
            -> AlterCollectionSchemaResponse = ddl::field::alter_schema,
            is Definition(Site::Primary, Ddl::Collection), about collection_or_id,
            needs AlterCollectionSchema;
        AddCollectionFunction add_collection_function(AddCollectionFunctionRequest) -> Status
            = ddl::function::add,
            is Definition(Site::Primary, Ddl::Collection), about collection_or_id,
            needs CreateCollection;
        AlterCollectionFunction alter_collection_function(AlterCollectionFunctionRequest) -> Status
            = ddl::function::alter,
            is Definition(Site::Primary, Ddl::Collection), about collection_or_id,
            needs CreateCollection;
        DropCollectionFunction drop_collection_function(DropCollectionFunctionRequest) -> Status
            = ddl::function::drop,
            is Definition(Site::Primary, Ddl::Collection), about collection_or_id,
            needs CreateCollection;

        // Aliases
        CreateAlias create_alias(CreateAliasRequest) -> Status = ddl::alias::create,
            is Definition(Site::Primary, Ddl::Exempt), about collection, needs CreateAlias,
            records (alias = alias);
        DropAlias drop_alias(DropAliasRequest) -> Status = ddl::alias::drop,
            is Definition(Site::Primary, Ddl::Exempt), about dropped_alias, needs DropAlias;
        AlterAlias alter_alias(AlterAliasRequest) -> Status = ddl::alias::alter,
            is Definition(Site::Primary, Ddl::Exempt), about both_collections, needs CreateAlias;
        DescribeAlias describe_alias(DescribeAliasRequest) -> DescribeAliasResponse
            = ddl::alias::describe,
            is Description, about described_alias, needs DescribeAlias;
        ListAliases list_aliases(ListAliasesRequest) -> ListAliasesResponse = ddl::alias::list,
            is Description, about collection_or_database, needs login;

        // Partitions and namespaces
        CreatePartition create_partition(CreatePartitionRequest) -> Status = ddl::partition::create,
            is Definition(Site::Primary, Ddl::Partition), about collection, needs CreatePartition,
            records (partition = partition_name);
        DropPartition drop_partition(DropPartitionRequest) -> Status = ddl::partition::drop,
            is Definition(Site::Primary, Ddl::Partition), about collection, needs DropPartition,
            records (partition = partition_name);
        HasPartition has_partition(HasPartitionRequest) -> BoolResponse = ddl::partition::has,
            is Description, about collection, needs HasPartition;
        GetPartitionStatistics get_partition_statistics(GetPartitionStatisticsRequest)
            -> GetPartitionStatisticsResponse = info::statistics::partition,
            is Description, about collection, needs GetStatistics;
        ShowPartitions show_partitions(ShowPartitionsRequest) -> ShowPartitionsResponse
            = ddl::partition::show,
            is Description, about collection_or_id, needs ShowPartitions;
        CreateNamespace create_namespace(CreateNamespaceRequest) -> CreateNamespaceResponse
            = namespaces::calls::create,
            is Definition(Site::Primary, Ddl::Partition), about collection, needs CreatePartition,
            records (namespace = namespace_name);
        DescribeNamespace describe_namespace(DescribeNamespaceRequest) -> DescribeNamespaceResponse
            = namespaces::calls::describe,
            is NamespaceRead, about collection, needs GetStatistics,
            records (namespace = namespace_name);
        ListNamespaces list_namespaces(ListNamespacesRequest) -> ListNamespacesResponse
            = namespaces::calls::list,
            is NamespaceRead, about collection, needs ShowPartitions;
        DropNamespace drop_namespace(DropNamespaceRequest) -> DropNamespaceResponse
            = namespaces::calls::drop,
            is NamespaceDrop, about collection, needs DropPartition,
            records (namespace = namespace_name);
        HasNamespace has_namespace(HasNamespaceRequest) -> HasNamespaceResponse
            = namespaces::calls::has,
            is NamespaceRead, about collection, needs HasPartition,
            records (namespace = namespace_name);
        GetNamespaceStats get_namespace_stats(GetNamespaceStatsRequest) -> GetNamespaceStatsResponse
            = namespaces::calls::stats,
            is NamespaceRead, about collection, needs GetStatistics,
            records (namespace = namespace_name);

        // Indexes
        CreateIndex create_index(CreateIndexRequest) -> Status = ddl::index::create,
            is Definition(Site::Primary, Ddl::Index), about collection, needs CreateIndex,
            records (field = field_name);
        AlterIndex alter_index(AlterIndexRequest) -> Status = ddl::index::alter,
            is Definition(Site::Primary, Ddl::Index), about collection, needs CreateIndex;
        DescribeIndex describe_index(DescribeIndexRequest) -> DescribeIndexResponse
            = ddl::index::describe,
            is Description, about collection, needs IndexDetail;
        GetIndexStatistics get_index_statistics(GetIndexStatisticsRequest)
            -> GetIndexStatisticsResponse = ddl::index::statistics,
            is Description, about collection, needs IndexDetail;
        GetIndexState get_index_state(GetIndexStateRequest) -> GetIndexStateResponse
            = ddl::index::state,
            is Description, about collection, needs IndexDetail;
        GetIndexBuildProgress get_index_build_progress(GetIndexBuildProgressRequest)
            -> GetIndexBuildProgressResponse = ddl::index::build_progress,
            is Description, about collection, needs IndexDetail;
        DropIndex drop_index(DropIndexRequest) -> Status = ddl::index::drop,
            is Definition(Site::Primary, Ddl::Index), about collection, needs DropIndex,
            records (index = index_name);

        // Load and release
        LoadCollection load_collection(LoadCollectionRequest) -> Status = ddl::load::collection,
            is Definition(Site::Primary, Ddl::Collection), about collection, needs Load;
        Prewarm prewarm(PrewarmRequest) -> PrewarmResponse = ddl::prewarm::start,
            is Definition(Site::Any, Ddl::Exempt), about collection, needs Load;
        DescribePrewarmTask describe_prewarm_task(DescribePrewarmTaskRequest)
            -> DescribePrewarmTaskResponse = ddl::prewarm::describe,
            is Description, about nothing, needs login;
        ReleaseCollection release_collection(ReleaseCollectionRequest) -> Status
            = ddl::load::release_collection,
            is Definition(Site::Primary, Ddl::Removal), about collection, needs Release;
        LoadPartitions load_partitions(LoadPartitionsRequest) -> Status = ddl::load::partitions,
            is Definition(Site::Primary, Ddl::Partition), about collection, needs Load;
        ReleasePartitions release_partitions(ReleasePartitionsRequest) -> Status
            = ddl::load::release_partitions,
            is Definition(Site::Primary, Ddl::Partition), about collection, needs Release;
        GetLoadingProgress get_loading_progress(GetLoadingProgressRequest)
            -> GetLoadingProgressResponse = ddl::load::progress,
            is Description, about collection, needs GetLoadState;
        GetLoadState get_load_state(GetLoadStateRequest) -> GetLoadStateResponse = ddl::load::state,
            is Description, about collection, needs GetLoadState;

        // Flush, segments and compaction
        Flush flush(FlushRequest) -> FlushResponse = info::flush::flush,
            is Definition(Site::PrimaryWithJobs, Ddl::Flush), about flushed, needs Flush;
        FlushAll flush_all(FlushAllRequest) -> FlushAllResponse = info::flush::flush_all,
            is Definition(Site::PrimaryWithJobs, Ddl::Exempt), about database, needs FlushAll;
        GetFlushState get_flush_state(GetFlushStateRequest) -> GetFlushStateResponse
            = info::flush::state,
            is Progress, about collection_or_database, needs GetFlushState;
        GetFlushAllState get_flush_all_state(GetFlushAllStateRequest) -> GetFlushAllStateResponse
            = info::flush::all_state,
            is Progress, about database, needs FlushAll;
        GetPersistentSegmentInfo get_persistent_segment_info(GetPersistentSegmentInfoRequest)
            -> GetPersistentSegmentInfoResponse = info::segments::persistent,
            is Description, about collection, needs DescribeCollection;
        GetQuerySegmentInfo get_query_segment_info(GetQuerySegmentInfoRequest)
            -> GetQuerySegmentInfoResponse = info::segments::loaded,
            is Description, about collection, needs DescribeCollection;
        GetCompactionState get_compaction_state(GetCompactionStateRequest)
            -> GetCompactionStateResponse = info::compaction::state,
            is Progress, about nothing, needs login;
        ManualCompaction manual_compaction(ManualCompactionRequest) -> ManualCompactionResponse
            = info::compaction::compact,
            is Definition(Site::PrimaryWithJobs, Ddl::Compaction), about collection_or_id,
            needs Compaction;
        GetCompactionStateWithPlans get_compaction_state_with_plans(GetCompactionPlansRequest)
            -> GetCompactionPlansResponse = info::compaction::state_with_plans,
            is Progress, about collection_or_id, needs login;

        // Imports
        Import import(ImportRequest) -> ImportResponse = imports::calls::start,
            is Definition(Site::PrimaryWithJobs, Ddl::Exempt), about collection, needs Import;
        GetImportState get_import_state(GetImportStateRequest) -> GetImportStateResponse
            = imports::calls::state,
            is Progress, about nothing, needs login;
        ListImportTasks list_import_tasks(ListImportTasksRequest) -> ListImportTasksResponse
            = imports::calls::list,
            is Progress, about collection_or_database, needs ListImport;

        // Analyzers
        RunAnalyzer run_analyzer(RunAnalyzerRequest) -> RunAnalyzerResponse = info::analyzer::run,
            is Description, about nothing, needs login;
        AddFileResource add_file_resource(AddFileResourceRequest) -> Status = file_resource::add,
            is Definition(Site::Primary, Ddl::Exempt), about cluster, needs AddFileResource,
            records (resource = name);
        RemoveFileResource remove_file_resource(RemoveFileResourceRequest) -> Status
            = file_resource::remove,
            is Definition(Site::Primary, Ddl::Exempt), about cluster, needs RemoveFileResource,
            records (resource = name);
        ListFileResources list_file_resources(ListFileResourcesRequest) -> ListFileResourcesResponse
            = file_resource::list,
            is Description, about cluster, needs ListFileResources;
        ComputePhraseMatchSlop compute_phrase_match_slop(ComputePhraseMatchSlopRequest)
            -> ComputePhraseMatchSlopResponse = info::analyzer::phrase_slop,
            is Probe, about nothing, needs login;

        // Replicas and resource groups
        GetReplicas get_replicas(GetReplicasRequest) -> GetReplicasResponse = ddl::load::replicas,
            is Description, about collection_or_id, needs DescribeCollection;
        LoadBalance load_balance(LoadBalanceRequest) -> Status = ddl::load::balance,
            is Definition(Site::Any, Ddl::Exempt), about collection, needs LoadBalance;
        CreateResourceGroup create_resource_group(CreateResourceGroupRequest) -> Status
            = groups::create,
            is Definition(Site::Any, Ddl::Exempt), about resource_group, needs CreateResourceGroup;
        DropResourceGroup drop_resource_group(DropResourceGroupRequest) -> Status = groups::drop,
            is Definition(Site::Any, Ddl::Exempt), about resource_group, needs DropResourceGroup;
        UpdateResourceGroups update_resource_groups(UpdateResourceGroupsRequest) -> Status
            = groups::update,
            is Definition(Site::Any, Ddl::Exempt), about cluster, needs UpdateResourceGroups;
        TransferNode transfer_node(TransferNodeRequest) -> Status = groups::transfer_node,
            is Definition(Site::Any, Ddl::Exempt), about cluster, needs TransferNode;
        TransferReplica transfer_replica(TransferReplicaRequest) -> Status
            = groups::transfer_replica,
            is Definition(Site::Any, Ddl::Exempt), about cluster, needs TransferReplica;
        ListResourceGroups list_resource_groups(ListResourceGroupsRequest)
            -> ListResourceGroupsResponse = groups::list,
            is Description, about cluster, needs ListResourceGroups;
        DescribeResourceGroup describe_resource_group(DescribeResourceGroupRequest)
            -> DescribeResourceGroupResponse = groups::describe,
            is Description, about resource_group, needs DescribeResourceGroup;

        // Snapshots
        CreateSnapshot create_snapshot(CreateSnapshotRequest) -> Status = snapshots::create,
            is Definition(Site::PrimaryWithJobs, Ddl::Exempt), about collection,
            needs CreateSnapshot, records (snapshot = name);
        DropSnapshot drop_snapshot(DropSnapshotRequest) -> Status = snapshots::drop,
            is Definition(Site::Primary, Ddl::Exempt), about collection, needs DropSnapshot,
            records (snapshot = name);
        ListSnapshots list_snapshots(ListSnapshotsRequest) -> ListSnapshotsResponse
            = snapshots::list,
            is Progress, about collection_or_database, needs ListSnapshots;
        DescribeSnapshot describe_snapshot(DescribeSnapshotRequest) -> DescribeSnapshotResponse
            = snapshots::describe,
            is Progress, about collection, needs DescribeSnapshot;
        RestoreSnapshot restore_snapshot(RestoreSnapshotRequest) -> RestoreSnapshotResponse
            = snapshots::restore,
            is Definition(Site::PrimaryWithJobs, Ddl::Collection), about source_and_target,
            needs RestoreSnapshot, records restored_snapshot;
        GetRestoreSnapshotState get_restore_snapshot_state(GetRestoreSnapshotStateRequest)
            -> GetRestoreSnapshotStateResponse = snapshots::restore_state,
            is RestoreProgress, about nothing, needs login;
        ListRestoreSnapshotJobs list_restore_snapshot_jobs(ListRestoreSnapshotJobsRequest)
            -> ListRestoreSnapshotJobsResponse = snapshots::list_restores,
            is Progress, about collection_or_database, needs RestoreSnapshot;
        PinSnapshotData pin_snapshot_data(PinSnapshotDataRequest) -> PinSnapshotDataResponse
            = snapshots::pin,
            is Definition(Site::Primary, Ddl::Exempt), about cluster, needs PinSnapshotData;
        UnpinSnapshotData unpin_snapshot_data(UnpinSnapshotDataRequest) -> Status
            = snapshots::unpin,
            is Definition(Site::Primary, Ddl::Exempt), about cluster, needs UnpinSnapshotData;

        // Users, roles and privileges
        CreateCredential create_credential(CreateCredentialRequest) -> Status = rbac::users::create,
            is Access(Site::Primary), about created_user, needs CreateOwnership;
        UpdateCredential update_credential(UpdateCredentialRequest) -> Status = rbac::users::update,
            is Access(Site::Primary), about user, needs UpdateUser, records credential;
        DeleteCredential delete_credential(DeleteCredentialRequest) -> Status = rbac::users::drop,
            is Access(Site::Primary), about dropped_user, needs DropOwnership;
        ListCredUsers list_cred_users(ListCredUsersRequest) -> ListCredUsersResponse
            = rbac::users::list,
            is Access(Site::Any), about cluster, needs SelectOwnership;
        CreateRole create_role(CreateRoleRequest) -> Status = rbac::roles::create,
            is Access(Site::Primary), about created_role, needs CreateOwnership;
        AlterRole alter_role(AlterRoleRequest) -> Status = rbac::roles::alter,
            is Access(Site::Primary), about named_role, needs CreateOwnership;
        DropRole drop_role(DropRoleRequest) -> Status = rbac::roles::drop,
            is Access(Site::Primary), about dropped_role, needs DropOwnership;
        OperateUserRole operate_user_role(OperateUserRoleRequest) -> Status = rbac::roles::operate,
            is Access(Site::Primary), about user_and_role, needs ManageOwnership,
            records membership;
        SelectRole select_role(SelectRoleRequest) -> SelectRoleResponse = rbac::roles::select,
            is Access(Site::Any), about selected_role, needs SelectOwnership;
        SelectUser select_user(SelectUserRequest) -> SelectUserResponse = rbac::users::select,
            is Access(Site::Any), about selected_user, needs SelectUser;
        OperatePrivilege operate_privilege(OperatePrivilegeRequest) -> Status
            = rbac::grants::operate,
            is Access(Site::Primary), about granted_role, needs ManageOwnership, records grant;
        OperatePrivilegeV2 operate_privilege_v2(OperatePrivilegeV2Request) -> Status
            = rbac::grants::operate_v2,
            is Access(Site::Primary), about granted_role_v2, needs ManageOwnership,
            records grant_v2;
        SelectGrant select_grant(SelectGrantRequest) -> SelectGrantResponse = rbac::grants::select,
            is Access(Site::Any), about role_of_grants, needs SelectOwnership;
        BackupRBAC backup_rbac(BackupRbacMetaRequest) -> BackupRbacMetaResponse
            = rbac::backup::back_up,
            is Access(Site::Any), about cluster, needs BackupRBAC;
        RestoreRBAC restore_rbac(RestoreRbacMetaRequest) -> Status = rbac::backup::restore,
            is Access(Site::Primary), about cluster, needs RestoreRBAC, records restored_access;
        CreatePrivilegeGroup create_privilege_group(CreatePrivilegeGroupRequest) -> Status
            = rbac::groups::create,
            is Access(Site::Primary), about privilege_group, needs CreatePrivilegeGroup;
        DropPrivilegeGroup drop_privilege_group(DropPrivilegeGroupRequest) -> Status
            = rbac::groups::drop,
            is Access(Site::Primary), about privilege_group, needs DropPrivilegeGroup;
        ListPrivilegeGroups list_privilege_groups(ListPrivilegeGroupsRequest)
            -> ListPrivilegeGroupsResponse = rbac::groups::list,
            is Access(Site::Any), about cluster, needs ListPrivilegeGroups;
        OperatePrivilegeGroup operate_privilege_group(OperatePrivilegeGroupRequest) -> Status
            = rbac::groups::operate,
            is Access(Site::Primary), about privilege_group, needs OperatePrivilegeGroup,
            records group;

        // Sites
        UpdateReplicateConfiguration update_replicate_configuration(UpdateReplicateConfigurationRequest)
            -> Status = replication::update,
            is Definition(Site::Any, Ddl::Exempt), about cluster,
            needs UpdateReplicateConfiguration;
        GetReplicateConfiguration get_replicate_configuration(GetReplicateConfigurationRequest)
            -> GetReplicateConfigurationResponse = replication::configuration,
            is Probe, about cluster, needs GetReplicateConfiguration;
        GetReplicateInfo get_replicate_info(GetReplicateInfoRequest) -> GetReplicateInfoResponse
            = replication::info,
            is Probe, about cluster, needs GetReplicateConfiguration;
    }
    unbuilt {
        RegisterLink register_link(RegisterLinkRequest) -> RegisterLinkResponse;
        CalcDistance calc_distance(CalcDistanceRequest) -> CalcDistanceResults;
        ListIndexedSegment list_indexed_segment(ListIndexedSegmentRequest)
            -> ListIndexedSegmentResponse;
        DescribeSegmentIndexData describe_segment_index_data(DescribeSegmentIndexDataRequest)
            -> DescribeSegmentIndexDataResponse;
        AddUserTags add_user_tags(AddUserTagsRequest) -> Status;
        DeleteUserTags delete_user_tags(DeleteUserTagsRequest) -> Status;
        GetUserTags get_user_tags(GetUserTagsRequest) -> GetUserTagsResponse;
        ListUsersWithTag list_users_with_tag(ListUsersWithTagRequest) -> ListUsersWithTagResponse;
        CreateRowPolicy create_row_policy(CreateRowPolicyRequest) -> Status;
        DropRowPolicy drop_row_policy(DropRowPolicyRequest) -> Status;
        ListRowPolicies list_row_policies(ListRowPoliciesRequest) -> ListRowPoliciesResponse;
        UpdateRowPolicy update_row_policy(UpdateRowPolicyRequest) -> Status;
        SetRLSPrincipalTags set_rls_principal_tags(SetRlsPrincipalTagsRequest) -> Status;
        GetRLSPrincipalTags get_rls_principal_tags(GetRlsPrincipalTagsRequest)
            -> GetRlsPrincipalTagsResponse;
        ListRLSPrincipals list_rls_principals(ListRlsPrincipalsRequest)
            -> ListRlsPrincipalsResponse;
        DeleteRLSPrincipalTags delete_rls_principal_tags(DeleteRlsPrincipalTagsRequest) -> Status;
        RestoreExternalSnapshot restore_external_snapshot(RestoreExternalSnapshotRequest)
            -> RestoreExternalSnapshotResponse;
        ExportSnapshot export_snapshot(ExportSnapshotRequest) -> ExportSnapshotResponse;
        GetExportSnapshotState get_export_snapshot_state(GetExportSnapshotStateRequest)
            -> GetExportSnapshotStateResponse;
        BatchUpdateManifest batch_update_manifest(BatchUpdateManifestRequest) -> Status;
        RefreshExternalCollection refresh_external_collection(RefreshExternalCollectionRequest)
            -> RefreshExternalCollectionResponse;
        GetRefreshExternalCollectionProgress get_refresh_external_collection_progress(GetRefreshExternalCollectionProgressRequest)
            -> GetRefreshExternalCollectionProgressResponse;
        ListRefreshExternalCollectionJobs list_refresh_external_collection_jobs(ListRefreshExternalCollectionJobsRequest)
            -> ListRefreshExternalCollectionJobsResponse;
        ReplicateMessage replicate_message(ReplicateMessageRequest) -> ReplicateMessageResponse;
    }
    unbuilt_streams {
        // A stream of one message is sent like a single answer.
        DumpMessages -> DumpMessagesResponse, is Unbuilt;
        CreateReplicateStream -> ReplicateResponse, is UnbuiltStream;
    }
}

#[cfg(test)]
pub(crate) mod access_tests;
#[cfg(test)]
mod compatibility;
#[cfg(test)]
mod limit_tests;
#[cfg(test)]
mod tests;
