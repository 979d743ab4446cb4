//! All routes, each with its request, its answer and its function.

use axum::response::Response;
use futures::future::BoxFuture;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::de::DeserializeOwned;

use crate::{
    aliases, analyzers,
    call::Call,
    collections, databases,
    entities::{query, search, update, write},
    indexes, jobs, namespaces, partitions, privilege_groups,
    refusal::Refusal,
    reply::Reply,
    resource_groups, roles, users,
};

/// Routes whose memory is charged to the budget for writes.
pub(crate) const WRITES: [&str; 4] = [
    "entities/insert",
    "entities/upsert",
    "entities/update",
    "entities/delete",
];

type Run = dyn Fn(Call) -> BoxFuture<'static, Result<Response, Refusal>> + Send + Sync;

/// A route.
pub(crate) struct Route {
    /// The path after the common prefix.
    pub(crate) path: &'static str,
    pub(crate) summary: &'static str,
    pub(crate) run: Box<Run>,
    /// Generates the JSON schema of the request.
    pub(crate) request: fn(&mut SchemaGenerator) -> Schema,
    /// Generates the JSON schema of the response.
    pub(crate) answer: fn(&mut SchemaGenerator) -> Schema,
}

/// Builds the route for a handler, whose types determine the request and response schemas.
fn route<Q, A, F>(path: &'static str, handler: fn(Call, Q) -> F, summary: &'static str) -> Route
where
    Q: DeserializeOwned + JsonSchema + Send + 'static,
    A: Reply + 'static,
    F: Future<Output = Result<A, Refusal>> + Send + 'static,
{
    Route {
        path,
        summary,
        run: Box::new(move |call| {
            Box::pin(async move {
                let request = call.parse::<Q>().await?;
                Ok(handler(call, request).await?.respond())
            })
        }),
        request: SchemaGenerator::subschema_for::<Q>,
        answer: A::schema,
    }
}

/// The table of routes.
#[rustfmt::skip]
pub(crate) fn all() -> Vec<Route> {
    vec![
        route("entities/search", search::search, "Finds the nearest rows for each query vector"),
        route("entities/hybrid_search", search::hybrid, "Searches several vector fields and ranks the hits together"),
        route("entities/advanced_search", search::hybrid, "The earlier name of hybrid_search"),
        route("entities/query", query::query, "Returns the rows that pass a filter, or their number"),
        route("entities/get", query::get, "Returns the rows with these primary keys"),
        route("entities/insert", write::insert, "Inserts rows"),
        route("entities/update", update::update, "Changes some fields of the rows that have given keys or pass a filter"),
        route("entities/upsert", write::upsert, "Inserts rows, and replaces those with the same primary keys"),
        route("entities/delete", write::delete, "Deletes rows by a filter or by primary keys"),

        route("collections/list", collections::list, "Lists the collections of a database"),
        route("collections/has", collections::has, "Says whether a collection exists"),
        route("collections/describe", collections::describe::describe, "Describes a collection with its fields and indexes"),
        route("collections/create", collections::create::create, "Creates a collection; with a dimension or indexes, also loads it"),
        route("collections/drop", collections::drop, "Drops a collection"),
        route("collections/truncate", collections::truncate, "Deletes all rows of a collection"),
        route("collections/rename", collections::rename, "Renames a collection, or moves it to another database"),
        route("collections/load", collections::load::load, "Loads a collection, so that it can be searched"),
        route("collections/refresh_load", collections::load::refresh, "Loads what was added to a loaded collection"),
        route("collections/release", collections::load::release, "Ends serving a collection"),
        route("collections/get_load_state", collections::load::state, "Says how far a collection is loaded"),
        route("collections/prewarm", collections::load::prewarm, "Fetches a collection or a namespace in advance, for a limited time"),
        route("collections/get_prewarm_state", collections::load::prewarm_state, "Says how far a prewarm has come"),
        route("collections/get_stats", collections::stats, "Returns the number of rows"),
        route("collections/flush", collections::flush, "Writes rows in memory as segments"),
        route("collections/compact", collections::compact, "Starts merging the segments of a collection"),
        route("collections/get_compaction_state", collections::compaction_state, "Says whether a compaction is done"),
        route("collections/alter_properties", collections::alter, "Sets properties of a collection"),
        route("collections/drop_properties", collections::drop_properties, "Removes properties of a collection"),
        route("collections/add_function", collections::functions::add, "Adds a function to a collection"),
        route("collections/alter_function", collections::functions::alter, "Changes a function of a collection"),
        route("collections/drop_function", collections::functions::drop, "Removes a function of a collection"),
        route("collections/fields/add", collections::fields::add, "Adds a field to a collection"),
        route("collections/struct_fields/add", collections::structs::add, "Adds an array of structs to a collection"),
        route("collections/fields/drop", collections::fields::drop, "Removes a field of a collection"),
        route("collections/fields/alter_properties", collections::fields::alter, "Sets properties of a field"),

        route("indexes/list", indexes::list, "Lists the indexes of a collection"),
        route("indexes/describe", indexes::describe, "Describes an index"),
        route("indexes/create", indexes::create, "Creates indexes"),
        route("indexes/drop", indexes::drop, "Drops an index"),
        route("indexes/alter_properties", indexes::alter, "Sets properties of an index"),
        route("indexes/drop_properties", indexes::drop_properties, "Removes properties of an index"),

        route("partitions/list", partitions::list, "Lists the partitions of a collection"),
        route("partitions/has", partitions::has, "Says whether a partition exists"),
        route("partitions/create", partitions::create, "Creates a partition"),
        route("partitions/drop", partitions::drop, "Drops a partition"),
        route("partitions/load", partitions::load, "Loads partitions"),
        route("partitions/release", partitions::release, "Ends serving partitions"),
        route("partitions/get_stats", partitions::stats, "Returns the number of rows of a partition"),

        route("namespaces/list", namespaces::list, "Lists the namespaces of a collection, page by page"),
        route("namespaces/has", namespaces::has, "Says whether a namespace has rows"),
        route("namespaces/describe", namespaces::describe, "Describes a namespace that has rows"),
        route("namespaces/create", namespaces::create, "Checks the name of a namespace, which begins with its first row"),
        route("namespaces/drop", namespaces::drop, "Deletes all rows of a namespace"),
        route("namespaces/get_stats", namespaces::stats, "Returns the number of rows of a namespace"),

        route("aliases/list", aliases::list, "Lists the aliases of a database or a collection"),
        route("aliases/describe", aliases::describe, "Says which collection an alias means"),
        route("aliases/create", aliases::create, "Gives a collection another name"),
        route("aliases/drop", aliases::drop, "Drops an alias"),
        route("aliases/alter", aliases::alter, "Makes an alias mean another collection"),

        route("databases/list", databases::list, "Lists the databases"),
        route("databases/describe", databases::describe, "Describes a database"),
        route("databases/create", databases::create, "Creates a database"),
        route("databases/drop", databases::drop, "Drops a database"),
        route("databases/alter", databases::alter, "Sets properties of a database"),
        route("databases/alter_properties", databases::alter, "Sets properties of a database"),
        route("databases/drop_properties", databases::drop_properties, "Removes properties of a database"),

        route("users/list", users::list, "Lists the users"),
        route("users/describe", users::describe, "Lists the roles of a user"),
        route("users/create", users::create, "Creates a user"),
        route("users/update_password", users::update_password, "Changes a password"),
        route("users/drop", users::drop, "Drops a user"),
        route("users/grant_role", users::grant_role, "Gives a user a role"),
        route("users/revoke_role", users::revoke_role, "Takes a role from a user"),

        route("roles/list", roles::list, "Lists the roles"),
        route("roles/describe", roles::describe, "Lists the privileges of a role"),
        route("roles/create", roles::create, "Creates a role"),
        route("roles/alter", roles::alter, "Changes the description of a role"),
        route("roles/drop", roles::drop, "Drops a role"),
        route("roles/grant_privilege", roles::grant, "Gives a role a privilege on an object"),
        route("roles/revoke_privilege", roles::revoke, "Takes a privilege on an object from a role"),
        route("roles/grant_privilege_v2", roles::grant_v2, "Gives a role a privilege on a collection or database"),
        route("roles/revoke_privilege_v2", roles::revoke_v2, "Takes a privilege on a collection or database from a role"),

        route("privilege_groups/list", privilege_groups::list, "Lists the privilege groups"),
        route("privilege_groups/create", privilege_groups::create, "Creates a privilege group"),
        route("privilege_groups/drop", privilege_groups::drop, "Drops a privilege group"),
        route("privilege_groups/add_privileges_to_group", privilege_groups::add, "Adds privileges to a group"),
        route("privilege_groups/remove_privileges_from_group", privilege_groups::remove, "Removes privileges from a group"),

        route("resource_groups/list", resource_groups::list, "Lists the resource groups"),
        route("resource_groups/describe", resource_groups::describe, "Describes a resource group"),
        route("resource_groups/create", resource_groups::create, "Creates a resource group"),
        route("resource_groups/drop", resource_groups::drop, "Drops a resource group"),
        route("resource_groups/alter", resource_groups::alter, "Changes the sizes of resource groups"),
        route("resource_groups/transfer_replica", resource_groups::transfer_replica, "Moves replicas to another resource group"),

        route("common/run_analyzer", analyzers::run, "Splits texts into terms"),
        route("file_resources/add", analyzers::add_file, "Gives a file of words a name, for analyzers"),
        route("file_resources/remove", analyzers::remove_file, "Removes a file resource"),
        route("file_resources/list", analyzers::list_files, "Lists the file resources"),

        route("jobs/import/create", jobs::create, "Imports files into a collection"),
        route("jobs/import/list", jobs::list, "Lists the imports"),
        route("jobs/import/describe", jobs::describe, "Says how far an import is"),
        route("jobs/import/get_progress", jobs::describe, "The earlier name of describe"),
    ]
}
