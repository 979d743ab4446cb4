"""What each call of the public port and of the HTTP port can return. `crashes/test_markers.py` holds every call to that.

A new call needs an entry here. One that can show rows also needs a way in `ways_to_read.py`.
"""

from __future__ import annotations

import json
import urllib.request

from routes import OPENAPI, Route, check_routers, http_routes, public_routes


def milvus(names: str) -> set[str]:
    """Calls of Milvus's service."""
    return {f"GRPC /milvus.proto.milvus.MilvusService/{name}" for name in names.split()}


def services(**calls: str) -> set[str]:
    """Calls of the administrative services."""
    return {f"GRPC /holdfast.admin.{service}/{name}" for service, names in calls.items() for name in names.split()}


def rest(routes: str) -> set[str]:
    """Routes of the REST API."""
    return {f"POST /v2/vectordb/{route}" for route in routes.split()}


def admin(routes: str) -> set[str]:
    """Routes of the administrative API."""
    return {f"POST /v2/admin/{route}" for route in routes.split()}


def pages(method: str, paths: str) -> set[str]:
    """Other routes of either port."""
    return {f"{method} {path}" for path in paths.split()}


#: These answer with rows or with the names of namespaces, or put earlier rows where a query finds them.
SHOW_ROWS = (
    milvus("Query Search HybridSearch ListNamespaces RestoreSnapshot")
    | services(Changes="Read", Backups="Start")
    | rest("entities/query entities/get entities/search entities/hybrid_search entities/advanced_search")
    | rest("namespaces/list")
    | admin("export changes tasks/start branch")
    | admin("restore/at restore/backup restore/dropped restore/rows restore/delete restore/namespace")
)

#: These answer with names, definitions, counts or states. Not even the role `admin` gets a value of a row from them.
DESCRIBE = (
    milvus("""
        AllocTimestamp BackupRBAC BatchDescribeCollection CheckHealth ComputePhraseMatchSlop Connect DescribeAlias
        DescribeCollection DescribeDatabase DescribeIndex DescribeNamespace DescribePrewarmTask DescribeResourceGroup
        DescribeSnapshot Dummy GetCollectionStatistics GetCompactionState GetCompactionStateWithPlans GetComponentStates
        GetFlushAllState GetFlushState GetImportState GetIndexBuildProgress GetIndexState GetIndexStatistics
        GetLoadState GetLoadingProgress GetMetrics GetNamespaceStats GetPartitionStatistics GetPersistentSegmentInfo
        GetQuerySegmentInfo GetReplicas GetReplicateConfiguration GetReplicateInfo GetRestoreSnapshotState GetVersion
        HasCollection HasNamespace HasPartition ListAliases ListCredUsers ListDatabases ListFileResources
        ListImportTasks ListPrivilegeGroups ListResourceGroups ListRestoreSnapshotJobs ListSnapshots RunAnalyzer
        SelectGrant SelectRole SelectUser ShowCollections ShowPartitions
    """)
    | services(
        ApiKeys="List",
        Backups="Get ListLocations",
        Cluster="CheckTier GetBundle GetRowCount GetStatus GetVerdict ListSlowRequests",
        Jobs="Get List",
        Keys="Status",
        Models="GetJob Status",
        Regions="ListSalvage Status Verify",
        Schedules="List",
        Upgrade="Status",
        Wal="CheckCopies GetLog Status",
    )
    | rest("""
        aliases/describe aliases/list collections/describe collections/get_compaction_state collections/get_load_state
        collections/get_prewarm_state collections/get_stats collections/has collections/list common/run_analyzer
        databases/describe databases/list file_resources/list indexes/describe indexes/list jobs/import/describe
        jobs/import/get_progress jobs/import/list namespaces/describe namespaces/get_stats namespaces/has
        partitions/get_stats partitions/has partitions/list privilege_groups/list resource_groups/describe
        resource_groups/list roles/describe roles/list users/describe users/list
    """)
    | admin("""
        api-keys/list backups/list backups/locations bundle check count history history/dropped jobs/get jobs/list
        keys/status models/job models/status region/salvage/list region/status region/verify schedules/list
        slow-requests status tasks/get upgrade/status verdict wal/inspect wal/status wal/verify
    """)
    | pages("GRPC", "/grpc.health.v1.Health/Check /grpc.health.v1.Health/Watch")
    | {f"GRPC /grpc.reflection.{version}.ServerReflection/ServerReflectionInfo" for version in ("v1", "v1alpha")}
    | pages("GET", " ".join(OPENAPI))
    | pages("GET", "/global-cluster/topology /global-cluster/global-cluster/topology")
    | pages("GET", "/ /activity /api-keys /api/v1/health /check /diagnostics /healthz /metrics /readyz /session")
    | pages("GET", "/region/salvage/list /region/status /region/verify /slow-requests /status /verdict /version")
    | pages("GET", "/ui /ui/ /ui/index.html /ui/sso")
)

#: These change something, and answer with a status, with ids and counts, or with keys that the caller has sent.
CHANGE = (
    milvus("""
        AddCollectionField AddCollectionFunction AddCollectionStructField AddFileResource AlterAlias AlterCollection
        AlterCollectionField AlterCollectionFunction AlterCollectionSchema AlterDatabase AlterIndex AlterRole
        CreateAlias CreateCollection CreateCredential CreateDatabase CreateIndex CreateNamespace CreatePartition
        CreatePrivilegeGroup CreateResourceGroup CreateRole CreateSnapshot Delete DeleteCredential DropAlias
        DropCollection DropCollectionFunction DropDatabase DropIndex DropNamespace DropPartition DropPrivilegeGroup
        DropResourceGroup DropRole DropSnapshot Flush FlushAll Import Insert LoadBalance LoadCollection LoadPartitions
        ManualCompaction OperatePrivilege OperatePrivilegeGroup OperatePrivilegeV2 OperateUserRole PinSnapshotData
        Prewarm ReleaseCollection ReleasePartitions RemoveFileResource RenameCollection RestoreRBAC TransferNode
        TransferReplica TruncateCollection UnpinSnapshotData UpdateCredential UpdateReplicateConfiguration
        UpdateResourceGroups Update Upsert
    """)
    | services(
        ApiKeys="Create Drop",
        Backups="Cancel EraseRows TrimHistory",
        Cluster="GrowChannels RenewSecondBucket ScrubStore",
        Jobs="Cancel",
        Keys="Encrypt Rewrap Rotate",
        Models="Change Discard Switch",
        Nodes="Drain MoveChannel Rebalance",
        Regions="AcceptLoss AddGroup ApplySalvage DiscardSalvage Failover MoveDatabase Rejoin Remove Switchover",
        Schedules="Add Remove",
        Upgrade="Finish",
        Wal="Drain Forget GiveUp",
    )
    | rest("""
        aliases/alter aliases/create aliases/drop collections/add_function collections/alter_function
        collections/alter_properties collections/compact collections/create collections/drop collections/drop_function
        collections/drop_properties collections/fields/add collections/fields/alter_properties collections/fields/drop
        collections/flush collections/load collections/prewarm collections/refresh_load collections/release
        collections/rename collections/struct_fields/add collections/truncate databases/alter
        databases/alter_properties databases/create databases/drop databases/drop_properties entities/delete
        entities/insert entities/update entities/upsert file_resources/add file_resources/remove indexes/alter_properties
        indexes/create indexes/drop indexes/drop_properties jobs/import/create namespaces/create namespaces/drop
        partitions/create partitions/drop partitions/load partitions/release privilege_groups/add_privileges_to_group
        privilege_groups/create privilege_groups/drop privilege_groups/remove_privileges_from_group
        resource_groups/alter resource_groups/create resource_groups/drop resource_groups/transfer_replica roles/alter
        roles/create roles/drop roles/grant_privilege roles/grant_privilege_v2 roles/revoke_privilege
        roles/revoke_privilege_v2 users/create users/drop users/grant_role users/revoke_role users/update_password
    """)
    | admin("""
        api-keys/create api-keys/drop backups/create backups/delete backups/test-restore backups/verify channels/grow
        channels/move channels/rebalance history/trim import jobs/cancel keys/encrypt keys/rewrap keys/rotate
        models/change models/discard models/switch nodes/drain region/accept-loss region/failover region/move
        region/move/add region/rejoin region/remove region/salvage/apply region/salvage/discard region/switchover
        schedules/add schedules/remove store/erase store/renew-second-bucket store/scrub tasks/cancel upgrade/finish
        wal/drain wal/forget wal/give-up
    """)
    # It exchanges the names of two collections that exist.
    | admin("restore/undo")
    | pages("POST", "/api-keys /channels /channels/move /channels/rebalance /nodes/drain /region/accept-loss /ui/sso")
    | pages("POST", "/region/failover /region/move /region/move/add /region/rejoin /region/remove /region/switchover")
    | pages("POST", "/region/salvage/apply /region/salvage/discard")
    | pages("DELETE", "/api-keys/1")
)

#: These are for other sites, which get the log and the files as they are stored. Only the role `admin` may call them.
FOR_SITES = (
    services(
        Regions="ReadForVerify Run",
        Replication="""
            EraseCopies Follow Join ListHistory Point Prefetch Protect ReadArchive ReadHistory ReadModel ReadObject
            ReadSnapshot
        """,
        Terms="""
            ApplySalvage CheckKeyrings Confirm DiscardSalvage Exchange HandOver ListRootKeys ListSalvages ReadRecords
            ReadSalvage
        """,
    )
    | admin("region/verify/read")
    | pages("GET", "/region/verify/read")
)

#: These are refused for everybody.
UNBUILT = (
    milvus("""
        AddUserTags BatchUpdateManifest CalcDistance CreateReplicateStream CreateRowPolicy DeleteRLSPrincipalTags
        DeleteUserTags DescribeSegmentIndexData DropRowPolicy DumpMessages ExportSnapshot GetExportSnapshotState
        GetRLSPrincipalTags GetRefreshExternalCollectionProgress GetUserTags ListIndexedSegment ListRLSPrincipals
        ListRefreshExternalCollectionJobs ListRowPolicies ListUsersWithTag RefreshExternalCollection RegisterLink
        ReplicateMessage RestoreExternalSnapshot SetRLSPrincipalTags UpdateRowPolicy
    """)
    | {
        f"GRPC /milvus.proto.milvus.ClientTelemetryService/{name}"
        for name in ("ClientHeartbeat", "DeleteClientCommand", "GetClientTelemetry", "PushClientCommand")
    }
    | pages("GRPC", "/milvus.proto.milvus.ProxyService/RegisterLink")
)


def name_of(route: Route) -> str:
    """The route as the sets above name it."""
    return f"{route.method} {route.path}"


def known_routes(server) -> tuple[list[Route], list[Route]]:
    """The routes of the public port and of the HTTP port. Fails unless exactly one of the sets above has each."""
    check_routers()
    documents = []
    for path in OPENAPI:
        with urllib.request.urlopen(server.uri + path, timeout=60) as answer:
            documents.append(json.load(answer))
    ports = public_routes(*documents), http_routes()
    served = {name_of(route) for routes in ports for route in routes}
    known = sorted(name for kind in (SHOW_ROWS, DESCRIBE, CHANGE, FOR_SITES, UNBUILT) for name in kind)
    assert served - set(known) == set(), "public_calls.py must say whether these calls can show rows"
    assert known == sorted(served), "public_calls.py has a call twice, or one that does not exist"
    return ports
