//! The REST routes that write, search and read rows.
//!
//! | module        | what it does                                            |
//! |---------------|---------------------------------------------------------|
//! | [`write`]     | insert, upsert, delete                                  |
//! | [`update`]    | update                                                  |
//! | [`columns`]   | the rows of a request as columns                        |
//! | [`search`]    | search and hybrid search                                |
//! | [`search_data`] | the query vectors or texts of a search                |
//! | [`ranking`]   | function chains and highlighters of a search            |
//! | [`aggregation`] | aggregations of searches, and their buckets           |
//! | [`query`]     | query and get                                           |
//! | [`templates`] | values for the placeholders of a filter                 |
//! | [`rows`]      | the rows of an answer as JSON, written as they are sent |
//! | [`cell`]      | one value of them                                       |
//! | [`structs`]   | one that is an array of structs                         |

mod aggregation;
mod cell;
mod columns;
pub(crate) mod query;
mod ranking;
mod rows;
pub(crate) mod search;
mod search_data;
mod structs;
mod templates;
pub(crate) mod update;
pub(crate) mod write;

use holdfast_proto::milvus::{common::ConsistencyLevel, milvus, schema};

use crate::{call::Call, refusal::Refusal};

/// The schema of a collection.
async fn schema(
    call: &Call,
    database: &str,
    collection: &str,
) -> Result<schema::CollectionSchema, Refusal> {
    let request = milvus::DescribeCollectionRequest {
        db_name: database.to_owned(),
        collection_name: collection.to_owned(),
        // 0 would ask for the latest schema, which would put the coordinator on the data path.
        time_stamp: 1,
        ..Default::default()
    };
    Ok(call.grpc(request).await?.schema.unwrap_or_default())
}

/// The primary key of a collection.
fn primary(schema: &schema::CollectionSchema) -> Result<&schema::FieldSchema, Refusal> {
    let primary = schema.fields.iter().find(|field| field.is_primary_key);
    primary.ok_or_else(|| Refusal::key("the collection has none"))
}

/// Parses a consistency level. Without a name, the returned flag selects the collection's default
/// level.
pub(crate) fn consistency(name: Option<&str>) -> Result<(ConsistencyLevel, bool), Refusal> {
    match name.filter(|name| !name.is_empty()) {
        None => Ok((ConsistencyLevel::Bounded, true)),
        Some(name) => match ConsistencyLevel::from_str_name(name) {
            Some(level) => Ok((level, false)),
            None => Err(Refusal::invalid(format!(
                "consistencyLevel can only be [Strong, Session, Bounded, Eventually, Customized], default: Bounded, but it is {name:?}"
            ))),
        },
    }
}
