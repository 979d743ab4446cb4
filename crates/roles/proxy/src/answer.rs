//! How each answer carries a failure.

use holdfast_proto::milvus::{
    common::{ErrorCode, Status},
    feder, milvus,
};
use serde_json::json;

/// An answer that can carry a failure.
pub(crate) trait CanFail {
    /// An answer with this failure and nothing else.
    fn failed(status: Status) -> Self;
}

impl CanFail for Status {
    fn failed(status: Status) -> Self {
        status
    }
}

impl CanFail for milvus::AlterCollectionSchemaResponse {
    fn failed(status: Status) -> Self {
        Self {
            alter_status: Some(status),
        }
    }
}

/// Clients that predate numbered error codes use this call to find out whether a collection exists.
/// They read the code `UnexpectedError` with the text "can't find collection" as a no.
impl CanFail for milvus::DescribeCollectionResponse {
    fn failed(mut status: Status) -> Self {
        if status.error_code() == ErrorCode::CollectionNotExists {
            status.set_error_code(ErrorCode::UnexpectedError);
        }
        Self {
            status: Some(status),
            ..Default::default()
        }
    }
}

impl CanFail for milvus::TruncateCollectionResponse {
    fn failed(status: Status) -> Self {
        Self {
            status: Some(status),
        }
    }
}

impl CanFail for milvus::DummyResponse {
    fn failed(status: Status) -> Self {
        Self {
            response: json!({ "status": "fail", "reason": status.reason }).to_string(),
        }
    }
}

impl CanFail for milvus::DumpMessagesResponse {
    fn failed(status: Status) -> Self {
        Self {
            response: Some(milvus::dump_messages_response::Response::Status(status)),
        }
    }
}

macro_rules! failed {
    ($($answer:ty,)*) => {
        $(impl CanFail for $answer {
            fn failed(status: Status) -> Self {
                Self { status: Some(status), ..Default::default() }
            }
        })*
    };
}

failed! {
    feder::DescribeSegmentIndexDataResponse,
    feder::ListIndexedSegmentResponse,
    milvus::AllocTimestampResponse,
    milvus::BackupRbacMetaResponse,
    milvus::BatchDescribeCollectionResponse,
    milvus::BoolResponse,
    milvus::CalcDistanceResults,
    milvus::CheckHealthResponse,
    milvus::ComponentStates,
    milvus::ComputePhraseMatchSlopResponse,
    milvus::ConnectResponse,
    milvus::CreateNamespaceResponse,
    milvus::DescribeAliasResponse,
    milvus::DescribeDatabaseResponse,
    milvus::DescribeIndexResponse,
    milvus::DescribeNamespaceResponse,
    milvus::DescribePrewarmTaskResponse,
    milvus::DescribeResourceGroupResponse,
    milvus::DescribeSnapshotResponse,
    milvus::DropNamespaceResponse,
    milvus::ExportSnapshotResponse,
    milvus::FlushAllResponse,
    milvus::FlushResponse,
    milvus::GetCollectionStatisticsResponse,
    milvus::GetCompactionPlansResponse,
    milvus::GetCompactionStateResponse,
    milvus::GetExportSnapshotStateResponse,
    milvus::GetFlushAllStateResponse,
    milvus::GetFlushStateResponse,
    milvus::GetImportStateResponse,
    milvus::GetIndexBuildProgressResponse,
    milvus::GetIndexStateResponse,
    milvus::GetIndexStatisticsResponse,
    milvus::GetLoadStateResponse,
    milvus::GetLoadingProgressResponse,
    milvus::GetMetricsResponse,
    milvus::GetNamespaceStatsResponse,
    milvus::GetPartitionStatisticsResponse,
    milvus::GetPersistentSegmentInfoResponse,
    milvus::GetQuerySegmentInfoResponse,
    milvus::GetRefreshExternalCollectionProgressResponse,
    milvus::GetReplicasResponse,
    milvus::GetReplicateConfigurationResponse,
    milvus::GetRestoreSnapshotStateResponse,
    milvus::GetUserTagsResponse,
    milvus::GetVersionResponse,
    milvus::HasNamespaceResponse,
    milvus::ImportResponse,
    milvus::ListAliasesResponse,
    milvus::ListCredUsersResponse,
    milvus::ListDatabasesResponse,
    milvus::ListFileResourcesResponse,
    milvus::ListImportTasksResponse,
    milvus::ListNamespacesResponse,
    milvus::ListPrivilegeGroupsResponse,
    milvus::ListRefreshExternalCollectionJobsResponse,
    milvus::ListResourceGroupsResponse,
    milvus::ListRestoreSnapshotJobsResponse,
    milvus::ListRowPoliciesResponse,
    milvus::ListRlsPrincipalsResponse,
    milvus::GetRlsPrincipalTagsResponse,
    milvus::ListSnapshotsResponse,
    milvus::ListUsersWithTagResponse,
    milvus::ManualCompactionResponse,
    milvus::MutationResult,
    milvus::PinSnapshotDataResponse,
    milvus::PrewarmResponse,
    milvus::QueryResults,
    milvus::RefreshExternalCollectionResponse,
    milvus::RegisterLinkResponse,
    milvus::ReplicateMessageResponse,
    milvus::RestoreExternalSnapshotResponse,
    milvus::RestoreSnapshotResponse,
    milvus::RunAnalyzerResponse,
    milvus::SearchResults,
    milvus::SelectGrantResponse,
    milvus::SelectRoleResponse,
    milvus::SelectUserResponse,
    milvus::ShowCollectionsResponse,
    milvus::ShowPartitionsResponse,
}
