//! Lets the calls for partitions act on namespaces, for clients that lack the calls for those.

use std::sync::Arc;

use holdfast_meta::CollectionMeta;
use holdfast_node_api::coordinator::CollectionName;
use holdfast_proto::{milvus::milvus, status};
use holdfast_types::Failure;

use super::{Listing, Namespaces, PAGE_MAX, not_found};
use crate::{Proxy, resolve::DEFAULT_PARTITION};

/// The collection of this name, if `partition` means one of its namespaces.
pub(crate) fn collection(
    proxy: &Proxy,
    name: &CollectionName,
    partition: &str,
) -> Option<Arc<CollectionMeta>> {
    let snapshot = proxy.snapshot();
    let meta = snapshot.resolve(&name.database, &name.collection).ok()?;
    (meta.schema.has_namespaces() && partition != DEFAULT_PARTITION).then(|| Arc::clone(meta))
}

/// Lists all namespaces, or checks that those in `names` exist. They have no ids and no times.
pub(crate) async fn show(
    proxy: &Proxy,
    meta: Arc<CollectionMeta>,
    mut names: Vec<String>,
    only_loaded: bool,
) -> Result<milvus::ShowPartitionsResponse, Failure> {
    let namespaces = Namespaces::of(proxy, meta, 0)?;
    check_count(names.len())?;
    for name in &names {
        if !namespaces.has(name).await? {
            return Err(not_found(name));
        }
    }
    if names.is_empty() {
        let all = Listing {
            prefix: "",
            after: None,
            limit: PAGE_MAX + 1,
        };
        let found = namespaces.list(&all).await?;
        check_count(found.len())?;
        names = found.iter().map(|it| it.name().to_owned()).collect();
        names.sort_unstable();
    }
    let count = names.len();
    Ok(milvus::ShowPartitionsResponse {
        status: Some(status::ok()),
        partition_names: names,
        partition_i_ds: vec![0; count],
        created_timestamps: vec![0; count],
        created_utc_timestamps: vec![0; count],
        in_memory_percentages: vec![100; if only_loaded { count } else { 0 }],
    })
}

fn check_count(namespaces: usize) -> Result<(), Failure> {
    if namespaces <= PAGE_MAX {
        return Ok(());
    }
    Err(Failure::invalid(format!(
        "more than {PAGE_MAX} namespaces can't be listed as partitions: page through them with ListNamespaces, or the REST route namespaces/list"
    )))
}
