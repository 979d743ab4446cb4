// The shapes of the server's answers. Only the type checker reads this file.

/** A value whose shape the server or a user decides. */
// biome-ignore lint/suspicious/noExplicitAny: answers get their types where they are used
type Json = any;
type Child = Node | string | number | false | null | undefined | Child[];
/** An integer of 64 bits: a number if that is exact. */
type Int64 = number | string;
type Row = Record<string, Json>;
type Tone = "good" | "warn" | "bad" | "plain";
type Page = (query: URLSearchParams) => Child;

interface JSON {
  rawJSON(text: string): unknown;
}

interface Session {
  user: string | null;
  /** The name of a user of the identity provider. */
  sso_name: string | null;
  is_admin: boolean;
  sees_status: boolean;
  sees_roles: boolean;
  /** The database that pages begin with. */
  database: string;
  /** Those in which the user may undo and restore. */
  recovers: string[];
  version: string;
  now_ms: number;
}

/** A collection, as REST names it. */
interface Target {
  dbName: string;
  collectionName: string;
  /** The namespace whose rows a page shows. */
  namespace?: string;
}

interface Pair {
  key: string;
  value: string;
}

interface Field {
  name: string;
  description: string;
  type: string;
  elementType?: string;
  primaryKey: boolean;
  partitionKey: boolean;
  clusteringKey: boolean;
  autoId: boolean;
  nullable: boolean;
  isFunctionOutput?: boolean;
  params: Pair[];
}

/** What is needed to show rows. */
interface Schema {
  fields: Pick<Field, "name" | "type" | "primaryKey" | "nullable" | "isFunctionOutput">[];
  structFields: { name: string; fields: Schema["fields"] }[];
  enableDynamicField: boolean;
  enableNamespace?: boolean;
  properties?: Pair[];
}

interface Description extends Schema {
  description: string;
  fields: Field[];
  structFields: { name: string; fields: Field[] }[];
  functions: { name: string; type: number; params: Pair[]; inputFieldNames: string[]; outputFieldNames: string[] }[];
  aliases: string[];
  indexes: { indexName: string; fieldName: string; metricType: string }[];
  load: string;
  createdTime: number;
  shardsNum: number;
  partitionsNum: number;
  consistencyLevel: string;
  properties: Pair[];
}

interface NodeStatus {
  node: string;
  zone: string;
  roles: string[];
  state: string;
  version: string;
  address: string;
  problem?: string | null;
}

interface StoredBytes {
  rows_bytes: number;
  indexes_bytes: number;
  history_bytes: number;
}

interface ClusterStatus {
  nodes: NodeStatus[];
  coordinator: string | null;
  channels: {
    channel: number;
    epoch: number | null;
    owner: string | null;
    applied: number | null;
    archive_lag_ms: number | null;
    standbys: { node: string; hot: boolean; behind: number | null }[];
  }[];
  storage?: {
    live_bytes: number;
    dead_rows_bytes: number;
    window_bytes: number;
    archive_bytes: number;
    backups_bytes: number;
    garbage_bytes: number;
    history_bytes_max: number | null;
    history_from: string | null;
    disk_free_bytes: number;
    disk_bytes: number;
    warning: string | null;
    measured: string;
  };
  second_bucket?: { lag_ms: number; problems: string[] };
  collections: {
    name: string;
    database: string;
    rows: number | null;
    rows_are_estimated: boolean;
    indexing?: { summary: string };
    search_effort?: number;
    stored?: StoredBytes;
    replicas: number;
    nodes: { node: string; segments: number; rows: number; bytes: number; opening: number }[];
  }[];
  rows_problem: string | null;
  problems: { name: string; problem: string }[];
  without_object_store: string[];
  failing_stores: { store: string; problem: string; nodes: string[] }[];
  open_to_all: string[];
  etcd_members?: { name: string; address: string; state: string }[];
  etcd_problem: string | null;
  logs?: { log: number; under_replicated: number[] }[];
  damaged_logs?: Json[];
}

interface GroupStatus {
  group: string;
  role: string;
  phase: string;
  primary: string;
  term: number;
  lag_seconds: number;
  lag_bytes: number;
  arriving: string[];
  incomplete: string[];
  problem: string;
  protection: { is_synchronous: boolean; automatic_failover: boolean; problem: string };
}

interface SiteStatus {
  site: string;
  address: string;
  groups: GroupStatus[];
  problem?: string;
  others?: SiteStatus[];
}

interface Backup {
  name: string;
  timestamp: Int64;
  bytes: number;
  collections: { database: string; name: string; rows: number }[];
}

interface Timeline {
  from: Int64;
  to: Int64;
  events: { timestamp: Int64; what: string; delete_id: string }[];
}

interface DroppedCollection {
  name: string;
  dropped: Int64;
  kept_until: Int64;
}

/** The result of a task of `holdfast.admin.Backups`. */
interface TaskReport {
  backups: Backup[];
  restored: { database: string; name: string; rows: number; previous?: string }[];
  damage: string[];
  notes: string[];
  rows: { deleted: number; changed: number; unchanged: number; added?: number; undo_at_utc?: string };
  history: Timeline;
  dropped: DroppedCollection[];
}

interface ScheduleInfo {
  schedule: { create: { backup: { name: string; location: string }; scopes: Json[] }; when: string; keep: string };
  next_ms: number;
  backup_ms?: number;
  trial_ms?: number;
  problems: string[];
}

interface JobInfo {
  id: Int64;
  kind: string;
  subject: string;
  state: string;
  percent: number;
  detail: string;
  created_ms: number;
  ended_ms?: number;
}

/** What an import makes of its files. */
interface ImportPlan {
  database: string;
  collection: string;
  exists: boolean;
  rows: number;
  /** Whether the rows are passages of documents. */
  passages?: boolean;
  fields: {
    name: string;
    column: string | null;
    type: string;
    dim: number | null;
    key: boolean;
    nullable: boolean;
    note: string;
  }[];
  notes: string[];
  written: number;
  skipped: number;
  /** Only documents are compared with the stored rows. */
  changes?: { added: number; changed: number; deleted: number; unchanged: number; embedded: number };
}
