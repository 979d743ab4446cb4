//! Several collections in one call.

use holdfast_meta::{NameOf, check_name};
use holdfast_proto::{milvus::milvus, status};
use holdfast_types::Failure;
use prost::Message;

use crate::{Proxy, answer::CanFail, ddl, session::Caller};

/// Minimum memory of a description, in bytes.
const DESCRIPTION_BYTES: usize = 4 << 10;

/// Describes several collections. Each has its own answer, so a missing one does not fail the
/// others.
pub(crate) async fn describe(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::BatchDescribeCollectionRequest,
) -> Result<milvus::BatchDescribeCollectionResponse, Failure> {
    if request.collection_name.is_empty() && request.collection_id.is_empty() {
        return Err(Failure::invalid("collection names cannot be empty"));
    }
    check_name(NameOf::Database, caller.database(&request.db_name))?;
    let by_name = request.collection_name.into_iter().map(|name| (name, 0));
    let by_id = request.collection_id.into_iter();
    let mut responses = Vec::new();
    let mut bytes = 0;
    for (collection_name, collection_id) in by_name.chain(by_id.map(|id| (String::new(), id))) {
        let request = milvus::DescribeCollectionRequest {
            db_name: request.db_name.clone(),
            collection_name,
            collection_id,
            ..Default::default()
        };
        let described = ddl::collection::describe(proxy, caller, request).await;
        let response = described.unwrap_or_else(|f| CanFail::failed(status::from_failure(&f)));
        // An id takes one byte of the request, and may be repeated millions of times.
        bytes += response.encoded_len().max(DESCRIPTION_BYTES);
        if bytes > proxy.options.answer_bytes_max {
            return Err(Failure::invalid(
                "collection_name, collection_id: too many collections for proxy.answer_bytes_max, ask for fewer at a time",
            ));
        }
        responses.push(response);
    }
    Ok(milvus::BatchDescribeCollectionResponse {
        status: Some(status::ok()),
        responses,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fakes;

    #[tokio::test]
    async fn each_collection_has_its_own_answer() {
        let (proxy, _) = fakes::proxy().await;
        let id = fakes::collection(&proxy, "a").await.id.0;
        let ask = |names: &[&str], ids: &[i64]| {
            let request = milvus::BatchDescribeCollectionRequest {
                db_name: String::new(),
                collection_name: names.iter().map(|n| (*n).to_owned()).collect(),
                collection_id: ids.to_vec(),
            };
            let proxy = proxy.clone();
            let caller = fakes::caller("");
            async move { describe(&proxy, &caller, request).await }
        };
        let answer = ask(&["a", "b"], &[id]).await.unwrap();
        let seen = answer.responses.iter().map(|one| {
            let code = one.status.as_ref().unwrap().code;
            (one.collection_name.as_str(), code)
        });
        assert_eq!(seen.collect::<Vec<_>>(), [("a", 0), ("", 100), ("a", 0)]);
        assert!(ask(&[], &[]).await.is_err());
    }
}
