//! The gRPC calls that the REST API makes.

use holdfast_proto::milvus::{common, milvus};

use crate::grpc::{Answer, Rpc};

/// Each row has the name of a call, its request and its answer.
macro_rules! calls {
    ($($name:ident($request:ident) -> $package:ident::$answer:ident;)*) => {
        $(impl Rpc for milvus::$request {
            const NAME: &'static str = stringify!($name);
            type Answer = $package::$answer;
        })*

        #[cfg(test)]
        const CALLS: &[&str] = &[$(stringify!($name)),*];
    };
}

macro_rules! answers {
    ($($answer:ident,)*) => {
        $(impl Answer for milvus::$answer {
            fn status(&self) -> Option<&common::Status> {
                self.status.as_ref()
            }
        })*
    };
}

calls! {
    CreateDatabase(CreateDatabaseRequest) -> common::Status;
    DropDatabase(DropDatabaseRequest) -> common::Status;
    GetVersion(GetVersionRequest) -> milvus::GetVersionResponse;
    ListDatabases(ListDatabasesRequest) -> milvus::ListDatabasesResponse;
    AlterDatabase(AlterDatabaseRequest) -> common::Status;
    DescribeDatabase(DescribeDatabaseRequest) -> milvus::DescribeDatabaseResponse;
    CreateCollection(CreateCollectionRequest) -> common::Status;
    DropCollection(DropCollectionRequest) -> common::Status;
    HasCollection(HasCollectionRequest) -> milvus::BoolResponse;
    DescribeCollection(DescribeCollectionRequest) -> milvus::DescribeCollectionResponse;
    GetCollectionStatistics(GetCollectionStatisticsRequest) -> milvus::GetCollectionStatisticsResponse;
    ShowCollections(ShowCollectionsRequest) -> milvus::ShowCollectionsResponse;
    AlterCollection(AlterCollectionRequest) -> common::Status;
    AlterCollectionField(AlterCollectionFieldRequest) -> common::Status;
    AddCollectionField(AddCollectionFieldRequest) -> common::Status;
    AddCollectionStructField(AddCollectionStructFieldRequest) -> common::Status;
    AlterCollectionSchema(AlterCollectionSchemaRequest) -> milvus::AlterCollectionSchemaResponse;
    AddCollectionFunction(AddCollectionFunctionRequest) -> common::Status;
    AlterCollectionFunction(AlterCollectionFunctionRequest) -> common::Status;
    DropCollectionFunction(DropCollectionFunctionRequest) -> common::Status;
    TruncateCollection(TruncateCollectionRequest) -> milvus::TruncateCollectionResponse;
    RenameCollection(RenameCollectionRequest) -> common::Status;
    CreateAlias(CreateAliasRequest) -> common::Status;
    DropAlias(DropAliasRequest) -> common::Status;
    AlterAlias(AlterAliasRequest) -> common::Status;
    DescribeAlias(DescribeAliasRequest) -> milvus::DescribeAliasResponse;
    ListAliases(ListAliasesRequest) -> milvus::ListAliasesResponse;
    CreatePartition(CreatePartitionRequest) -> common::Status;
    DropPartition(DropPartitionRequest) -> common::Status;
    HasPartition(HasPartitionRequest) -> milvus::BoolResponse;
    GetPartitionStatistics(GetPartitionStatisticsRequest) -> milvus::GetPartitionStatisticsResponse;
    ShowPartitions(ShowPartitionsRequest) -> milvus::ShowPartitionsResponse;
    CreateNamespace(CreateNamespaceRequest) -> milvus::CreateNamespaceResponse;
    DescribeNamespace(DescribeNamespaceRequest) -> milvus::DescribeNamespaceResponse;
    DropNamespace(DropNamespaceRequest) -> milvus::DropNamespaceResponse;
    GetNamespaceStats(GetNamespaceStatsRequest) -> milvus::GetNamespaceStatsResponse;
    HasNamespace(HasNamespaceRequest) -> milvus::HasNamespaceResponse;
    ListNamespaces(ListNamespacesRequest) -> milvus::ListNamespacesResponse;
    CreateIndex(CreateIndexRequest) -> common::Status;
    AlterIndex(AlterIndexRequest) -> common::Status;
    DescribeIndex(DescribeIndexRequest) -> milvus::DescribeIndexResponse;
    DropIndex(DropIndexRequest) -> common::Status;
    LoadCollection(LoadCollectionRequest) -> common::Status;
    Prewarm(PrewarmRequest) -> milvus::PrewarmResponse;
    DescribePrewarmTask(DescribePrewarmTaskRequest) -> milvus::DescribePrewarmTaskResponse;
    ReleaseCollection(ReleaseCollectionRequest) -> common::Status;
    LoadPartitions(LoadPartitionsRequest) -> common::Status;
    ReleasePartitions(ReleasePartitionsRequest) -> common::Status;
    GetLoadingProgress(GetLoadingProgressRequest) -> milvus::GetLoadingProgressResponse;
    GetLoadState(GetLoadStateRequest) -> milvus::GetLoadStateResponse;
    Insert(InsertRequest) -> milvus::MutationResult;
    Delete(DeleteRequest) -> milvus::MutationResult;
    Update(UpdateRequest) -> milvus::MutationResult;
    Upsert(UpsertRequest) -> milvus::MutationResult;
    Search(SearchRequest) -> milvus::SearchResults;
    HybridSearch(HybridSearchRequest) -> milvus::SearchResults;
    Query(QueryRequest) -> milvus::QueryResults;
    Flush(FlushRequest) -> milvus::FlushResponse;
    ManualCompaction(ManualCompactionRequest) -> milvus::ManualCompactionResponse;
    GetCompactionState(GetCompactionStateRequest) -> milvus::GetCompactionStateResponse;
    CreateCredential(CreateCredentialRequest) -> common::Status;
    UpdateCredential(UpdateCredentialRequest) -> common::Status;
    DeleteCredential(DeleteCredentialRequest) -> common::Status;
    ListCredUsers(ListCredUsersRequest) -> milvus::ListCredUsersResponse;
    CreateRole(CreateRoleRequest) -> common::Status;
    AlterRole(AlterRoleRequest) -> common::Status;
    DropRole(DropRoleRequest) -> common::Status;
    OperateUserRole(OperateUserRoleRequest) -> common::Status;
    SelectRole(SelectRoleRequest) -> milvus::SelectRoleResponse;
    SelectUser(SelectUserRequest) -> milvus::SelectUserResponse;
    OperatePrivilege(OperatePrivilegeRequest) -> common::Status;
    OperatePrivilegeV2(OperatePrivilegeV2Request) -> common::Status;
    SelectGrant(SelectGrantRequest) -> milvus::SelectGrantResponse;
    CreatePrivilegeGroup(CreatePrivilegeGroupRequest) -> common::Status;
    DropPrivilegeGroup(DropPrivilegeGroupRequest) -> common::Status;
    ListPrivilegeGroups(ListPrivilegeGroupsRequest) -> milvus::ListPrivilegeGroupsResponse;
    OperatePrivilegeGroup(OperatePrivilegeGroupRequest) -> common::Status;
    CreateResourceGroup(CreateResourceGroupRequest) -> common::Status;
    DropResourceGroup(DropResourceGroupRequest) -> common::Status;
    UpdateResourceGroups(UpdateResourceGroupsRequest) -> common::Status;
    DescribeResourceGroup(DescribeResourceGroupRequest) -> milvus::DescribeResourceGroupResponse;
    ListResourceGroups(ListResourceGroupsRequest) -> milvus::ListResourceGroupsResponse;
    TransferReplica(TransferReplicaRequest) -> common::Status;
    RunAnalyzer(RunAnalyzerRequest) -> milvus::RunAnalyzerResponse;
    AddFileResource(AddFileResourceRequest) -> common::Status;
    RemoveFileResource(RemoveFileResourceRequest) -> common::Status;
    ListFileResources(ListFileResourcesRequest) -> milvus::ListFileResourcesResponse;
    Import(ImportRequest) -> milvus::ImportResponse;
    GetImportState(GetImportStateRequest) -> milvus::GetImportStateResponse;
    ListImportTasks(ListImportTasksRequest) -> milvus::ListImportTasksResponse;
}

answers! {
    BoolResponse,
    CreateNamespaceResponse,
    DescribeAliasResponse,
    DescribeCollectionResponse,
    DescribeDatabaseResponse,
    DescribeIndexResponse,
    DescribeNamespaceResponse,
    DescribePrewarmTaskResponse,
    DescribeResourceGroupResponse,
    DropNamespaceResponse,
    FlushResponse,
    GetCollectionStatisticsResponse,
    GetCompactionStateResponse,
    GetImportStateResponse,
    GetLoadStateResponse,
    GetLoadingProgressResponse,
    GetNamespaceStatsResponse,
    GetPartitionStatisticsResponse,
    GetVersionResponse,
    HasNamespaceResponse,
    ImportResponse,
    ListAliasesResponse,
    ListCredUsersResponse,
    ListDatabasesResponse,
    ListFileResourcesResponse,
    ListImportTasksResponse,
    ListNamespacesResponse,
    ListPrivilegeGroupsResponse,
    ListResourceGroupsResponse,
    ManualCompactionResponse,
    MutationResult,
    PrewarmResponse,
    QueryResults,
    RunAnalyzerResponse,
    SearchResults,
    SelectGrantResponse,
    SelectRoleResponse,
    SelectUserResponse,
    ShowCollectionsResponse,
    ShowPartitionsResponse,
    TruncateCollectionResponse,
}

impl Answer for common::Status {
    fn status(&self) -> Option<&common::Status> {
        Some(self)
    }
}

impl Answer for milvus::AlterCollectionSchemaResponse {
    fn status(&self) -> Option<&common::Status> {
        self.alter_status.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_call_exists_in_the_public_api() {
        let known = holdfast_proto::rpc_names();
        for call in CALLS {
            let name = format!("milvus.proto.milvus.MilvusService/{call}");
            assert!(known.contains(&name), "{call}");
        }
    }
}
