//! The keys of the properties that some part of Holdfast reads or writes.

/// Collection property: rows may bring their own keys, although the server generates them.
pub const GIVEN_KEYS: &str = "allow_insert_auto_id";
/// Collection property: each search must name exactly one value of the partition key.
pub const ISOLATION: &str = "partitionkey.isolation";
/// Collection property: whether there is a dynamic field. Clients set it, but it is stored in the
/// schema, not among the properties.
pub const DYNAMIC: &str = "dynamicfield.enabled";
/// Collection property: generated keys are not below this number. Client-supplied keys raise it.
pub const KEY_FLOOR: &str = "auto_id.floor";
/// Maximum [`KEY_FLOOR`]. It leaves another 2^52 ids that JavaScript can represent exactly.
pub const KEY_FLOOR_MAX: i64 = 1 << 52;
/// Collection property: a range like `5..9` in which no key is generated. It covers the
/// client-supplied keys between [`KEY_FLOOR_MAX`] and [`GENERATED_KEYS_END`].
pub const HIGH_KEYS: &str = "auto_id.reserved";
/// All generated keys are below this.
pub const GENERATED_KEYS_END: i64 = 1 << 53;
/// Collection property: with the value [`LARGE_TOP_K`], reads may have much larger limits.
pub const QUERY_MODE: &str = "query_mode";
/// The only value of [`QUERY_MODE`].
pub const LARGE_TOP_K: &str = "large_topk";
/// Collection property: in filters, a missing JSON key differs from every value, instead of being
/// unknown.
pub const MISSING_KEYS_DIFFER: &str = "filter.missing_keys_differ";
/// Collection property: the default recall target of searches.
pub const RECALL: &str = "search.recall";
/// Collection property: how many times wider than calibrated searches with a recall target are. The server
/// raises it if they miss their target.
pub const EFFORT: &str = "search.effort";
/// Maximum [`EFFORT`], at which searches scan all rows.
pub const EFFORT_MAX: f32 = 64.0;
/// Collection property: the time to live of all rows, in seconds.
pub const TTL: &str = "collection.ttl.seconds";
/// Collection property: the name of the `Timestamptz` field that says when each row expires.
pub const TTL_FIELD: &str = "ttl_field";
/// Collection property: the zone in which times are read and shown. On a database, it is the
/// default for new collections.
pub const TIMEZONE: &str = "timezone";
/// Field property: a load that lists no fields does not prefetch this field.
pub const SKIP_LOAD: &str = "field.skipLoad";
/// Database property: the maximum number of collections.
pub const COLLECTIONS_MAX: &str = "database.max.collections";
/// Collection property: the collection's own recovery window.
pub const WINDOW: &str = "recovery.window";
/// Collection property: whether merges divide large shards by vector.
pub const DIVIDE_BY_VECTOR: &str = "collection.divide_by_vector";
/// Collection property: whether new segments have compressed texts, documents and terms.
pub const COMPRESSION: &str = "collection.compression.enabled";
/// Collection property: how long deleted rows may stay in a segment, however few they are.
pub const ERASE_AFTER: &str = "collection.erase_after";
/// Sets a collection's consistency level.
pub const CONSISTENCY: &str = "consistency_level";
/// Sets a collection's description.
pub const DESCRIPTION: &str = "collection.description";
/// Whether segments are merged automatically.
pub const AUTO_MERGE: &str = "collection.autocompaction.enabled";
/// Whether columns are memory-mapped. Holdfast always maps them; the setting is only stored and
/// shown.
pub const MMAP: &str = "mmap.enabled";
/// When query-nodes load a field or an index.
pub const WARMUP: &str = "warmup";
/// Database property: the number of replicas of a collection, if a load does not specify it.
pub const DATABASE_REPLICAS: &str = "database.replica.number";
/// Database property: the default resource groups for replicas.
pub const DATABASE_RESOURCE_GROUPS: &str = "database.resource_groups";
/// Collection property: overrides [`DATABASE_REPLICAS`].
pub const COLLECTION_REPLICAS: &str = "collection.replica.number";
/// Collection property: overrides [`DATABASE_RESOURCE_GROUPS`].
pub const COLLECTION_RESOURCE_GROUPS: &str = "collection.resource_groups";
/// Collection property: [`WARMUP`] for scalar fields.
pub const WARMUP_SCALAR_FIELD: &str = "warmup.scalarField";
/// Collection property: [`WARMUP`] for the indexes of scalar fields.
pub const WARMUP_SCALAR_INDEX: &str = "warmup.scalarIndex";
/// Collection property: [`WARMUP`] for vector fields.
pub const WARMUP_VECTOR_FIELD: &str = "warmup.vectorField";
/// Collection property: [`WARMUP`] for the indexes of vector fields.
pub const WARMUP_VECTOR_INDEX: &str = "warmup.vectorIndex";
/// The legacy collection property that means `warmup=disable`.
pub const LAZY_LOAD: &str = "lazyload.enabled";
/// Collection property: skips the test call that checks whether a model's vectors fit their field.
pub const NO_FUNCTION_CHECK: &str = "disable_func_runtime_check";
/// With `true`, a new collection has namespaces. It stands for the schema's `enable_namespace`, which
/// some clients can't send, and is not stored.
pub const NAMESPACE_ENABLED: &str = "namespace.enabled";
/// Collection property: how Milvus lays out namespaces. Holdfast has one layout for both modes.
pub const NAMESPACE_MODE: &str = "namespace.mode";
/// Collection property: with `false`, the rows of a namespace are spread over all shards by key. It
/// is fixed when the collection is created.
pub const NAMESPACE_SHARDING: &str = "namespace.sharding.enabled";
/// Property of a database: whether its rows are encrypted.
pub const CIPHER_ENABLED: &str = "cipher.enabled";
/// Property of a database: its root keys, separated by commas.
pub const CIPHER_KEY: &str = "cipher.key";
/// Collection property: the first key of each file that an import has created the collection from, or
/// `none` if those files had keys.
pub const IMPORT_FIRST_KEYS: &str = "import.first_keys";
/// Collection property: an import has set [`GIVEN_KEYS`], and removes it at its end.
pub const IMPORT_ALLOWS_KEYS: &str = "import.allows_keys";
/// Collection property that an interrupted import of release 0.6.0 or earlier leaves behind.
pub const IMPORT_CHECKPOINT: &str = "import.checkpoint";
/// Collection property: the size of the passages that documents were cut into.
pub const IMPORT_PASSAGE_TOKENS: &str = "import.passage_tokens";
/// Collection property: the version of the rules by which documents became passages. Release 0.6.0 sets
/// none, and has the first.
pub const IMPORT_READING: &str = "import.reading";
/// Collection property: the folders that documents were imported from. Those of a namespace or a
/// partition are under this key with a dot and its name.
pub const IMPORT_FOLDERS: &str = "import.folders";
/// Collection property: the value of `--decimal` for syncs and replacements that name none.
pub const IMPORT_DECIMAL: &str = "import.decimal";
/// Collection property: the value of `--date-order` for syncs and replacements that name none.
pub const IMPORT_DATE_ORDER: &str = "import.date_order";
/// Collection property: the id of the collection that an import has replaced by this one, and kept.
pub const IMPORT_REPLACED: &str = "import.replaced";
