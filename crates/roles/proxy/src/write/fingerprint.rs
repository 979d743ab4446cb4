//! Hashes of requests, which tell a repeated one from another with the same idempotency key.
//!
//! The hashes are stored in the log, so they must not change. They leave out what may differ in a
//! retry: the name of the collection, the order of columns, and the column of a field that was
//! added meanwhile.

use holdfast_proto::milvus::{milvus, schema::FieldData};
use prost::Message;

/// A request that changes rows.
pub(super) trait Fingerprint: Message + 'static {
    fn fingerprint(&self) -> u64;
}

impl Fingerprint for milvus::InsertRequest {
    fn fingerprint(&self) -> u64 {
        let head = format!("insert {} {}", self.num_rows, self.partition_name);
        hash(&head, self.namespace.as_deref(), columns(&self.fields_data))
    }
}

impl Fingerprint for milvus::UpsertRequest {
    fn fingerprint(&self) -> u64 {
        let head = format!(
            "upsert {} {} {}",
            self.num_rows, self.partial_update, self.partition_name
        );
        let operations = self.field_ops.iter().map(Message::encode_to_vec);
        hash(
            &head,
            self.namespace.as_deref(),
            columns(&self.fields_data).chain(operations),
        )
    }
}

impl Fingerprint for milvus::UpdateRequest {
    fn fingerprint(&self) -> u64 {
        let head = format!(
            "update {} {} {}",
            self.dry_run, self.partition_name, self.filter
        );
        let values = self.filter_values.iter();
        let values = values.map(|(name, value)| [name.as_bytes(), &value.encode_to_vec()].concat());
        let items = (self.primary_keys.iter().map(Message::encode_to_vec))
            .chain(self.assignments.iter().map(Message::encode_to_vec))
            .chain(self.changes.iter().map(Message::encode_to_vec))
            .chain(values);
        hash(&head, self.namespace.as_deref(), items)
    }
}

impl Fingerprint for milvus::DeleteRequest {
    fn fingerprint(&self) -> u64 {
        let head = format!("delete {} {}", self.partition_name, self.expr);
        let values = self.expr_template_values.iter();
        hash(
            &head,
            self.namespace.as_deref(),
            values.map(|(name, value)| [name.as_bytes(), &value.encode_to_vec()].concat()),
        )
    }
}

fn columns(data: &[FieldData]) -> impl Iterator<Item = Vec<u8>> {
    let has_values = |it: &&FieldData| it.valid_data.is_empty() || it.valid_data.contains(&true);
    data.iter().filter(has_values).map(Message::encode_to_vec)
}

/// Hashes `head`, the namespace and `items`, ignoring the order of the items.
fn hash(head: &str, namespace: Option<&str>, items: impl Iterator<Item = Vec<u8>>) -> u64 {
    let one = |bytes: &[u8]| words(blake3::hash(bytes)).0;
    let namespace = namespace
        .filter(|name| !name.is_empty())
        .map(|name| format!("namespace {name}").into_bytes());
    items
        .chain(namespace)
        .fold(one(head.as_bytes()), |sum, item| {
            sum.wrapping_add(one(&item))
        })
}

/// The first 128 bits of a hash.
pub(super) fn words(hash: blake3::Hash) -> (u64, u64) {
    let (words, _) = hash.as_bytes().as_chunks::<8>();
    (u64::from_le_bytes(words[0]), u64::from_le_bytes(words[1]))
}
