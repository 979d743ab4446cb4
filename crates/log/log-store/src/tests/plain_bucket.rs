//! Log segments can be uploaded to a bucket that refuses conditional puts.

use holdfast_storage::testing::{Fault, FaultyStore};

use super::*;

#[tokio::test]
async fn segments_are_stored_and_never_replaced() {
    let plain = FaultyStore::new(Arc::new(InMemory::new()));
    plain.fail_puts([Some(Fault::NoConditionalPut); 1_000]);
    let objects: Arc<dyn ObjectStore> = plain;
    let store = LogStore::new(Arc::clone(&objects), CLUSTER, options());
    let first = upload(&store, 1).await;
    let larger = Options {
        object_bytes: 5000,
        ..options()
    };
    let other = LogStore::new(objects, CLUSTER, larger);
    let mut late = other.upload(LOG, SEGMENT, &descriptor(), LAST, attempt(1));
    late.push(entries(30..=129)).await.unwrap_err();
    assert_eq!(read_all(&store, &first).await.unwrap(), entries(30..=129));
}
