//! The public service, call by call. Wire types end here: one function answers each call.
//!
//! A call reports its failure inside its answer, with gRPC status OK, as Milvus clients expect it.
//! Calls that are not built report that in the same way.

use holdfast_admission::rbac;
use holdfast_proto::milvus::{common, feder, milvus};

use crate::{
    call, ddl,
    ddl::{file_resource, groups},
    imports, info, namespaces, read, replication,
    reply::Reply,
    route::{self, Route},
    session, snapshots, write,
};

/// The service from a table. Each row has the name of a call, its method, the types of its request
/// and answer, the function that answers it, and the part of the proxy that it takes if not the whole.
macro_rules! service {
    (
        built { $($call:ident $method:ident($request:ty) -> $answer:ty = $function:path $(, $part:ident)?;)* }
        unbuilt { $($not:ident $none:ident($asked:ty) -> $nothing:ty;)* }
    ) => {
        /// The calls that are implemented.
        pub const BUILT: &[&str] = &[$(stringify!($call),)* "GetReplicateInfo"];
        /// The calls that only report that they are not implemented.
        pub const UNBUILT: &[&str] = &[
            $(stringify!($not),)*
            "DumpMessages",
            "CreateReplicateStream",
        ];

        /// The route of a call, and its name for metrics and the audit log, which never contain what a
        /// client made up.
        pub(crate) fn route_of(name: &str) -> Option<(&'static str, Route)> {
            Some(match name {
                $(stringify!($call) => {
                    let handler: call::Handler = |proxy, caller, request| {
                        let request: $request = call::typed(request);
                        Box::pin(async move {
                            $(let proxy = &proxy.$part;)?
                            let reply: Reply<$answer> = $function(proxy, caller, request).await?.into();
                            Ok(reply.erase())
                        })
                    };
                    let decode = route::decode::<$request>;
                    let failed = route::failed::<$answer>;
                    (stringify!($call), Route::Built { decode, handler, failed })
                })*
                $(stringify!($not) => {
                    (stringify!($not), Route::Unbuilt { failed: route::failed::<$nothing> })
                })*
                // A stream of one message is sent like a single answer.
                "DumpMessages" => {
                    let failed = route::failed::<milvus::DumpMessagesResponse>;
                    ("DumpMessages", Route::Unbuilt { failed })
                }
                "GetReplicateInfo" => ("GetReplicateInfo", Route::GetReplicateInfo),
                "CreateReplicateStream" => ("CreateReplicateStream", Route::UnbuiltStream),
                _ => return None,
            })
        }

        #[expect(dead_code, reason = "it compiles only if the table has the types of the protocol")]
        fn check_types(service: &impl milvus::milvus_service_server::MilvusService) {
            fn answers<A>(_: impl Future<Output = Result<tonic::Response<A>, tonic::Status>>) {}
            $(answers::<$answer>(service.$method(tonic::Request::new(<$request>::default())));)*
            $(answers::<$nothing>(service.$none(tonic::Request::new(<$asked>::default())));)*
        }
    };
}

service! {
    built {
        GetVersion get_version(milvus::GetVersionRequest)
            -> milvus::GetVersionResponse = session::version;
        CheckHealth check_health(milvus::CheckHealthRequest)
            -> milvus::CheckHealthResponse = session::check_health;
        Connect connect(milvus::ConnectRequest)
            -> milvus::ConnectResponse = session::connect;
        AllocTimestamp alloc_timestamp(milvus::AllocTimestampRequest)
            -> milvus::AllocTimestampResponse = session::alloc_timestamp;
        GetMetrics get_metrics(milvus::GetMetricsRequest)
            -> milvus::GetMetricsResponse = info::system::metrics;
        GetComponentStates get_component_states(milvus::GetComponentStatesRequest)
            -> milvus::ComponentStates = info::system::states;
        Dummy dummy(milvus::DummyRequest)
            -> milvus::DummyResponse = info::system::dummy;
        CreateDatabase create_database(milvus::CreateDatabaseRequest)
            -> common::Status = ddl::database::create;
        DropDatabase drop_database(milvus::DropDatabaseRequest)
            -> common::Status = ddl::database::drop;
        ListDatabases list_databases(milvus::ListDatabasesRequest)
            -> milvus::ListDatabasesResponse = ddl::database::list;
        AlterDatabase alter_database(milvus::AlterDatabaseRequest)
            -> common::Status = ddl::database::alter;
        DescribeDatabase describe_database(milvus::DescribeDatabaseRequest)
            -> milvus::DescribeDatabaseResponse = ddl::database::describe;
        CreateCollection create_collection(milvus::CreateCollectionRequest)
            -> common::Status = ddl::collection::create;
        DropCollection drop_collection(milvus::DropCollectionRequest)
            -> common::Status = ddl::collection::drop;
        HasCollection has_collection(milvus::HasCollectionRequest)
            -> milvus::BoolResponse = ddl::collection::has;
        DescribeCollection describe_collection(milvus::DescribeCollectionRequest)
            -> milvus::DescribeCollectionResponse = ddl::collection::describe;
        BatchDescribeCollection batch_describe_collection(milvus::BatchDescribeCollectionRequest)
            -> milvus::BatchDescribeCollectionResponse = info::collections::describe;
        GetCollectionStatistics get_collection_statistics(milvus::GetCollectionStatisticsRequest)
            -> milvus::GetCollectionStatisticsResponse = info::statistics::collection;
        ShowCollections show_collections(milvus::ShowCollectionsRequest)
            -> milvus::ShowCollectionsResponse = ddl::collection::show;
        AlterCollection alter_collection(milvus::AlterCollectionRequest)
            -> common::Status = ddl::collection::alter;
        AlterCollectionField alter_collection_field(milvus::AlterCollectionFieldRequest)
            -> common::Status = ddl::field::alter;
        TruncateCollection truncate_collection(milvus::TruncateCollectionRequest)
            -> milvus::TruncateCollectionResponse = ddl::collection::truncate;
        AddCollectionField add_collection_field(milvus::AddCollectionFieldRequest)
            -> common::Status = ddl::field::add;
        AddCollectionStructField add_collection_struct_field(milvus::AddCollectionStructFieldRequest)
            -> common::Status = ddl::field::add_struct;
        RenameCollection rename_collection(milvus::RenameCollectionRequest)
            -> common::Status = ddl::collection::rename;
        AlterCollectionSchema alter_collection_schema(milvus::AlterCollectionSchemaRequest)
            -> milvus::AlterCollectionSchemaResponse = ddl::field::alter_schema;
        AddCollectionFunction add_collection_function(milvus::AddCollectionFunctionRequest)
            -> common::Status = ddl::function::add;
        AlterCollectionFunction alter_collection_function(milvus::AlterCollectionFunctionRequest)
            -> common::Status = ddl::function::alter;
        DropCollectionFunction drop_collection_function(milvus::DropCollectionFunctionRequest)
            -> common::Status = ddl::function::drop;
        CreateAlias create_alias(milvus::CreateAliasRequest)
            -> common::Status = ddl::alias::create;
        DropAlias drop_alias(milvus::DropAliasRequest)
            -> common::Status = ddl::alias::drop;
        AlterAlias alter_alias(milvus::AlterAliasRequest)
            -> common::Status = ddl::alias::alter;
        DescribeAlias describe_alias(milvus::DescribeAliasRequest)
            -> milvus::DescribeAliasResponse = ddl::alias::describe;
        ListAliases list_aliases(milvus::ListAliasesRequest)
            -> milvus::ListAliasesResponse = ddl::alias::list;
        CreatePartition create_partition(milvus::CreatePartitionRequest)
            -> common::Status = ddl::partition::create;
        DropPartition drop_partition(milvus::DropPartitionRequest)
            -> common::Status = ddl::partition::drop;
        HasPartition has_partition(milvus::HasPartitionRequest)
            -> milvus::BoolResponse = ddl::partition::has;
        GetPartitionStatistics get_partition_statistics(milvus::GetPartitionStatisticsRequest)
            -> milvus::GetPartitionStatisticsResponse = info::statistics::partition;
        ShowPartitions show_partitions(milvus::ShowPartitionsRequest)
            -> milvus::ShowPartitionsResponse = ddl::partition::show;
        CreateNamespace create_namespace(milvus::CreateNamespaceRequest) -> milvus::CreateNamespaceResponse = namespaces::calls::create;
        DescribeNamespace describe_namespace(milvus::DescribeNamespaceRequest) -> milvus::DescribeNamespaceResponse = namespaces::calls::describe;
        ListNamespaces list_namespaces(milvus::ListNamespacesRequest) -> milvus::ListNamespacesResponse = namespaces::calls::list;
        DropNamespace drop_namespace(milvus::DropNamespaceRequest) -> milvus::DropNamespaceResponse = namespaces::calls::drop;
        HasNamespace has_namespace(milvus::HasNamespaceRequest) -> milvus::HasNamespaceResponse = namespaces::calls::has;
        GetNamespaceStats get_namespace_stats(milvus::GetNamespaceStatsRequest) -> milvus::GetNamespaceStatsResponse = namespaces::calls::stats;
        CreateIndex create_index(milvus::CreateIndexRequest)
            -> common::Status = ddl::index::create;
        AlterIndex alter_index(milvus::AlterIndexRequest)
            -> common::Status = ddl::index::alter;
        DescribeIndex describe_index(milvus::DescribeIndexRequest)
            -> milvus::DescribeIndexResponse = ddl::index::describe;
        GetIndexStatistics get_index_statistics(milvus::GetIndexStatisticsRequest)
            -> milvus::GetIndexStatisticsResponse = ddl::index::statistics;
        GetIndexState get_index_state(milvus::GetIndexStateRequest)
            -> milvus::GetIndexStateResponse = ddl::index::state;
        GetIndexBuildProgress get_index_build_progress(milvus::GetIndexBuildProgressRequest)
            -> milvus::GetIndexBuildProgressResponse = ddl::index::build_progress;
        DropIndex drop_index(milvus::DropIndexRequest)
            -> common::Status = ddl::index::drop;
        LoadCollection load_collection(milvus::LoadCollectionRequest)
            -> common::Status = ddl::load::collection;
        Prewarm prewarm(milvus::PrewarmRequest)
            -> milvus::PrewarmResponse = ddl::prewarm::start;
        DescribePrewarmTask describe_prewarm_task(milvus::DescribePrewarmTaskRequest)
            -> milvus::DescribePrewarmTaskResponse = ddl::prewarm::describe;
        ReleaseCollection release_collection(milvus::ReleaseCollectionRequest)
            -> common::Status = ddl::load::release_collection;
        LoadPartitions load_partitions(milvus::LoadPartitionsRequest)
            -> common::Status = ddl::load::partitions;
        ReleasePartitions release_partitions(milvus::ReleasePartitionsRequest)
            -> common::Status = ddl::load::release_partitions;
        GetLoadingProgress get_loading_progress(milvus::GetLoadingProgressRequest)
            -> milvus::GetLoadingProgressResponse = ddl::load::progress;
        GetLoadState get_load_state(milvus::GetLoadStateRequest)
            -> milvus::GetLoadStateResponse = ddl::load::state;
        Insert insert(milvus::InsertRequest)
            -> milvus::MutationResult = write::insert::insert;
        Delete delete(milvus::DeleteRequest)
            -> milvus::MutationResult = write::delete::delete;
        Upsert upsert(milvus::UpsertRequest)
            -> milvus::MutationResult = write::upsert::upsert;
        Search search(milvus::SearchRequest)
            -> milvus::SearchResults = read::search::search;
        HybridSearch hybrid_search(milvus::HybridSearchRequest)
            -> milvus::SearchResults = read::hybrid::hybrid_search;
        Query query(milvus::QueryRequest)
            -> milvus::QueryResults = read::query::query;
        Flush flush(milvus::FlushRequest)
            -> milvus::FlushResponse = info::flush::flush;
        FlushAll flush_all(milvus::FlushAllRequest)
            -> milvus::FlushAllResponse = info::flush::flush_all;
        GetFlushState get_flush_state(milvus::GetFlushStateRequest)
            -> milvus::GetFlushStateResponse = info::flush::state;
        GetFlushAllState get_flush_all_state(milvus::GetFlushAllStateRequest)
            -> milvus::GetFlushAllStateResponse = info::flush::all_state;
        GetPersistentSegmentInfo get_persistent_segment_info(milvus::GetPersistentSegmentInfoRequest)
            -> milvus::GetPersistentSegmentInfoResponse = info::segments::persistent;
        GetQuerySegmentInfo get_query_segment_info(milvus::GetQuerySegmentInfoRequest)
            -> milvus::GetQuerySegmentInfoResponse = info::segments::loaded;
        GetCompactionState get_compaction_state(milvus::GetCompactionStateRequest)
            -> milvus::GetCompactionStateResponse = info::compaction::state;
        ManualCompaction manual_compaction(milvus::ManualCompactionRequest)
            -> milvus::ManualCompactionResponse = info::compaction::compact;
        GetCompactionStateWithPlans get_compaction_state_with_plans(milvus::GetCompactionPlansRequest)
            -> milvus::GetCompactionPlansResponse = info::compaction::state_with_plans;
        Import import(milvus::ImportRequest)
            -> milvus::ImportResponse = imports::calls::start;
        GetImportState get_import_state(milvus::GetImportStateRequest)
            -> milvus::GetImportStateResponse = imports::calls::state;
        ListImportTasks list_import_tasks(milvus::ListImportTasksRequest)
            -> milvus::ListImportTasksResponse = imports::calls::list;
        RunAnalyzer run_analyzer(milvus::RunAnalyzerRequest)
            -> milvus::RunAnalyzerResponse = info::analyzer::run;
        AddFileResource add_file_resource(milvus::AddFileResourceRequest)
            -> common::Status = file_resource::add;
        RemoveFileResource remove_file_resource(milvus::RemoveFileResourceRequest)
            -> common::Status = file_resource::remove;
        ListFileResources list_file_resources(milvus::ListFileResourcesRequest)
            -> milvus::ListFileResourcesResponse = file_resource::list;
        ComputePhraseMatchSlop compute_phrase_match_slop(milvus::ComputePhraseMatchSlopRequest)
            -> milvus::ComputePhraseMatchSlopResponse = info::analyzer::phrase_slop;
        GetReplicas get_replicas(milvus::GetReplicasRequest)
            -> milvus::GetReplicasResponse = ddl::load::replicas;
        LoadBalance load_balance(milvus::LoadBalanceRequest)
            -> common::Status = ddl::load::balance;
        CreateResourceGroup create_resource_group(milvus::CreateResourceGroupRequest)
            -> common::Status = groups::create;
        DropResourceGroup drop_resource_group(milvus::DropResourceGroupRequest)
            -> common::Status = groups::drop;
        UpdateResourceGroups update_resource_groups(milvus::UpdateResourceGroupsRequest)
            -> common::Status = groups::update;
        TransferNode transfer_node(milvus::TransferNodeRequest)
            -> common::Status = groups::transfer_node;
        TransferReplica transfer_replica(milvus::TransferReplicaRequest)
            -> common::Status = groups::transfer_replica;
        ListResourceGroups list_resource_groups(milvus::ListResourceGroupsRequest)
            -> milvus::ListResourceGroupsResponse = groups::list;
        DescribeResourceGroup describe_resource_group(milvus::DescribeResourceGroupRequest)
            -> milvus::DescribeResourceGroupResponse = groups::describe;
        CreateSnapshot create_snapshot(milvus::CreateSnapshotRequest)
            -> common::Status = snapshots::create;
        DropSnapshot drop_snapshot(milvus::DropSnapshotRequest)
            -> common::Status = snapshots::drop;
        ListSnapshots list_snapshots(milvus::ListSnapshotsRequest)
            -> milvus::ListSnapshotsResponse = snapshots::list;
        DescribeSnapshot describe_snapshot(milvus::DescribeSnapshotRequest)
            -> milvus::DescribeSnapshotResponse = snapshots::describe;
        RestoreSnapshot restore_snapshot(milvus::RestoreSnapshotRequest)
            -> milvus::RestoreSnapshotResponse = snapshots::restore;
        GetRestoreSnapshotState get_restore_snapshot_state(milvus::GetRestoreSnapshotStateRequest)
            -> milvus::GetRestoreSnapshotStateResponse = snapshots::restore_state;
        ListRestoreSnapshotJobs list_restore_snapshot_jobs(milvus::ListRestoreSnapshotJobsRequest)
            -> milvus::ListRestoreSnapshotJobsResponse = snapshots::list_restores;
        PinSnapshotData pin_snapshot_data(milvus::PinSnapshotDataRequest)
            -> milvus::PinSnapshotDataResponse = snapshots::pin;
        UnpinSnapshotData unpin_snapshot_data(milvus::UnpinSnapshotDataRequest)
            -> common::Status = snapshots::unpin;
        CreateCredential create_credential(milvus::CreateCredentialRequest)
            -> common::Status = rbac::users::create, admission;
        UpdateCredential update_credential(milvus::UpdateCredentialRequest)
            -> common::Status = rbac::users::update, admission;
        DeleteCredential delete_credential(milvus::DeleteCredentialRequest)
            -> common::Status = rbac::users::drop, admission;
        ListCredUsers list_cred_users(milvus::ListCredUsersRequest)
            -> milvus::ListCredUsersResponse = rbac::users::list, admission;
        CreateRole create_role(milvus::CreateRoleRequest)
            -> common::Status = rbac::roles::create, admission;
        AlterRole alter_role(milvus::AlterRoleRequest)
            -> common::Status = rbac::roles::alter, admission;
        DropRole drop_role(milvus::DropRoleRequest)
            -> common::Status = rbac::roles::drop, admission;
        OperateUserRole operate_user_role(milvus::OperateUserRoleRequest)
            -> common::Status = rbac::roles::operate, admission;
        SelectRole select_role(milvus::SelectRoleRequest)
            -> milvus::SelectRoleResponse = rbac::roles::select, admission;
        SelectUser select_user(milvus::SelectUserRequest)
            -> milvus::SelectUserResponse = rbac::users::select, admission;
        OperatePrivilege operate_privilege(milvus::OperatePrivilegeRequest)
            -> common::Status = rbac::grants::operate, admission;
        OperatePrivilegeV2 operate_privilege_v2(milvus::OperatePrivilegeV2Request)
            -> common::Status = rbac::grants::operate_v2, admission;
        SelectGrant select_grant(milvus::SelectGrantRequest)
            -> milvus::SelectGrantResponse = rbac::grants::select, admission;
        BackupRBAC backup_rbac(milvus::BackupRbacMetaRequest)
            -> milvus::BackupRbacMetaResponse = rbac::backup::back_up, admission;
        RestoreRBAC restore_rbac(milvus::RestoreRbacMetaRequest)
            -> common::Status = rbac::backup::restore, admission;
        CreatePrivilegeGroup create_privilege_group(milvus::CreatePrivilegeGroupRequest)
            -> common::Status = rbac::groups::create, admission;
        DropPrivilegeGroup drop_privilege_group(milvus::DropPrivilegeGroupRequest)
            -> common::Status = rbac::groups::drop, admission;
        ListPrivilegeGroups list_privilege_groups(milvus::ListPrivilegeGroupsRequest)
            -> milvus::ListPrivilegeGroupsResponse = rbac::groups::list, admission;
        OperatePrivilegeGroup operate_privilege_group(milvus::OperatePrivilegeGroupRequest)
            -> common::Status = rbac::groups::operate, admission;
        UpdateReplicateConfiguration update_replicate_configuration(milvus::UpdateReplicateConfigurationRequest)
            -> common::Status = replication::update;
        GetReplicateConfiguration get_replicate_configuration(milvus::GetReplicateConfigurationRequest)
            -> milvus::GetReplicateConfigurationResponse = replication::configuration;
    }
    unbuilt {
        RegisterLink register_link(milvus::RegisterLinkRequest) -> milvus::RegisterLinkResponse;
        CalcDistance calc_distance(milvus::CalcDistanceRequest) -> milvus::CalcDistanceResults;
        ListIndexedSegment list_indexed_segment(feder::ListIndexedSegmentRequest) -> feder::ListIndexedSegmentResponse;
        DescribeSegmentIndexData describe_segment_index_data(feder::DescribeSegmentIndexDataRequest)
            -> feder::DescribeSegmentIndexDataResponse;
        AddUserTags add_user_tags(milvus::AddUserTagsRequest) -> common::Status;
        DeleteUserTags delete_user_tags(milvus::DeleteUserTagsRequest) -> common::Status;
        GetUserTags get_user_tags(milvus::GetUserTagsRequest) -> milvus::GetUserTagsResponse;
        ListUsersWithTag list_users_with_tag(milvus::ListUsersWithTagRequest) -> milvus::ListUsersWithTagResponse;
        CreateRowPolicy create_row_policy(milvus::CreateRowPolicyRequest) -> common::Status;
        DropRowPolicy drop_row_policy(milvus::DropRowPolicyRequest) -> common::Status;
        ListRowPolicies list_row_policies(milvus::ListRowPoliciesRequest) -> milvus::ListRowPoliciesResponse;
        UpdateRowPolicy update_row_policy(milvus::UpdateRowPolicyRequest) -> common::Status;
        SetRLSPrincipalTags set_rls_principal_tags(milvus::SetRlsPrincipalTagsRequest) -> common::Status;
        GetRLSPrincipalTags get_rls_principal_tags(milvus::GetRlsPrincipalTagsRequest) -> milvus::GetRlsPrincipalTagsResponse;
        ListRLSPrincipals list_rls_principals(milvus::ListRlsPrincipalsRequest) -> milvus::ListRlsPrincipalsResponse;
        DeleteRLSPrincipalTags delete_rls_principal_tags(milvus::DeleteRlsPrincipalTagsRequest) -> common::Status;
        RestoreExternalSnapshot restore_external_snapshot(milvus::RestoreExternalSnapshotRequest)
            -> milvus::RestoreExternalSnapshotResponse;
        ExportSnapshot export_snapshot(milvus::ExportSnapshotRequest) -> milvus::ExportSnapshotResponse;
        GetExportSnapshotState get_export_snapshot_state(milvus::GetExportSnapshotStateRequest)
            -> milvus::GetExportSnapshotStateResponse;
        BatchUpdateManifest batch_update_manifest(milvus::BatchUpdateManifestRequest) -> common::Status;
        RefreshExternalCollection refresh_external_collection(milvus::RefreshExternalCollectionRequest)
            -> milvus::RefreshExternalCollectionResponse;
        GetRefreshExternalCollectionProgress get_refresh_external_collection_progress(milvus::GetRefreshExternalCollectionProgressRequest)
            -> milvus::GetRefreshExternalCollectionProgressResponse;
        ListRefreshExternalCollectionJobs list_refresh_external_collection_jobs(milvus::ListRefreshExternalCollectionJobsRequest)
            -> milvus::ListRefreshExternalCollectionJobsResponse;
        ReplicateMessage replicate_message(milvus::ReplicateMessageRequest) -> milvus::ReplicateMessageResponse;
    }
}

#[cfg(test)]
mod access_tests;
#[cfg(test)]
mod compatibility;
#[cfg(test)]
mod limit_tests;
#[cfg(test)]
mod tests;
