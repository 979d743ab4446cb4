//! Drops a namespace at format level 4, as a delete by filter: a stream-node of release 0.5.0 can't
//! find its keys.

use std::sync::Arc;

use holdfast_expr::Predicate;
use holdfast_meta::CollectionMeta;
use holdfast_types::{Failure, Namespace};

use crate::{
    Proxy,
    write::{
        delete::{BATCH_ROWS_MAX, DeleteByFilter},
        idempotency::Writer,
        request::check_all_loaded,
    },
};

/// Deletes the rows that a namespace has when the call begins.
pub(super) async fn delete_rows(
    proxy: &Proxy,
    meta: &Arc<CollectionMeta>,
    writer: &Writer<'_>,
    namespace: Namespace,
) -> Result<(), Failure> {
    check_all_loaded(meta)?;
    let delete = DeleteByFilter {
        proxy,
        meta,
        partitions: None,
        namespace: Some(namespace),
        filter: Arc::new(Predicate::Const(true)),
        batch_rows: BATCH_ROWS_MAX,
    };
    delete.run_once(writer).await.map(drop)
}
