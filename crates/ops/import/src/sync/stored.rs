//! Reads stored rows by their keys.

use anyhow::Context;
use holdfast_client::{request, server::Collection};
use holdfast_copy::Key;
use holdfast_proto::milvus::{common::ConsistencyLevel, schema::FieldData};

use super::values::{Compared, Digest};

/// Maximum number of keys in one query.
const ASKED_KEYS_MAX: usize = 4_096;

/// Where rows are looked for.
#[derive(Clone, Copy)]
pub(crate) struct Place<'a> {
    pub(crate) at: Collection<'a>,
    pub(crate) namespace: Option<&'a str>,
    /// Without one, all partitions are read.
    pub(crate) partition: Option<&'a str>,
}

impl Place<'_> {
    /// The digests of the rows with these keys.
    pub(super) async fn digests(
        self,
        compared: &Compared<'_>,
        keys: &[Key],
    ) -> anyhow::Result<Vec<(Key, Digest)>> {
        let mut stored = Vec::new();
        for keys in keys.chunks(ASKED_KEYS_MAX) {
            let columns = self.rows(keys, &compared.names()).await?;
            let found = compared.keys(&columns)?;
            if !found.is_empty() {
                let digests = compared.digests(&columns, found.len())?;
                stored.extend(found.into_iter().zip(digests));
            }
        }
        Ok(stored)
    }

    /// The columns of these fields, of which the first is the primary key, for the rows with these
    /// keys. There are no columns if there is no such row.
    pub(super) async fn rows(
        self,
        keys: &[Key],
        fields: &[String],
    ) -> anyhow::Result<Vec<FieldData>> {
        let keys = Vec::from_iter(keys.iter().map(Key::to_string));
        let query = request!(QueryRequest, self.at,
            expr: format!("{} in [{}]", fields[0], keys.join(",")),
            namespace: self.namespace.map(str::to_owned),
            partition_names: self.partition.map(str::to_owned).into_iter().collect(),
            output_fields: fields.to_vec(),
            consistency_level: ConsistencyLevel::Strong.into(),
        );
        let mut answer = self.at.server.call(query).await?.fields_data;
        let mut columns = Vec::new();
        for name in fields {
            let place = answer.iter().position(|it| it.field_name == *name);
            let place = place.with_context(|| format!("an answer lacks the field {name}"))?;
            columns.push(answer.swap_remove(place));
            if columns.len() == 1 && holdfast_copy::keys_of(&columns[0])?.is_empty() {
                return Ok(Vec::new());
            }
        }
        Ok(columns)
    }
}
