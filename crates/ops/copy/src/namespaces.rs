//! The namespaces of a copy, and their rows in the source. Each one is copied and compared by itself,
//! like a partition.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use holdfast_client::{namespaces, server::Collection};
use holdfast_proto::milvus::schema::{CollectionSchema, DataType};

use crate::{
    pages::{Pages, Part, Rows},
    rows::{Key, keys_of, list},
};

/// Where the namespaces of a copy come from.
pub(crate) enum Namespaces {
    /// The source has them too.
    Same,
    /// Each value of a field of the source becomes one.
    Of(NamingField),
}

/// A field whose values name namespaces.
pub struct NamingField {
    pub(crate) name: String,
    is_text: bool,
}

impl Namespaces {
    /// The namespaces of the copy of a collection, if it gets any. `chosen` has `COLLECTION.FIELD`
    /// for any collections.
    pub(crate) fn choose(
        collection: &str,
        schema: &CollectionSchema,
        chosen: &[String],
    ) -> anyhow::Result<Option<Self>> {
        let mut names = chosen
            .iter()
            .filter_map(|it| it.strip_prefix(collection)?.strip_prefix('.'));
        let Some(name) = names.next() else {
            return Ok(schema.enable_namespace.then_some(Self::Same));
        };
        let flag = format!("--namespaces-from {collection}.{name}");
        ensure!(
            names.next().is_none(),
            "{flag}: give only one field of a collection"
        );
        ensure!(
            !schema.enable_namespace,
            "{flag}: it has namespaces already, so leave the flag out"
        );
        let field = schema
            .fields
            .iter()
            .find(|it| it.name == name)
            .with_context(|| format!("{flag}: it has no such field"))?;
        ensure!(
            !field.is_primary_key,
            "{flag}: choose another field than the primary key"
        );
        let is_text = field.data_type() == DataType::VarChar;
        let integers = [
            DataType::Int8,
            DataType::Int16,
            DataType::Int32,
            DataType::Int64,
        ];
        ensure!(
            is_text || integers.contains(&field.data_type()),
            "{flag}: choose a VarChar or integer field"
        );
        Ok(Some(Self::Of(NamingField {
            name: name.to_owned(),
            is_text,
        })))
    }

    /// The sorted names of the namespaces that have rows in the source, whose primary key is `key`.
    pub(crate) async fn names(
        &self,
        source: Collection<'_>,
        key: &str,
    ) -> anyhow::Result<Vec<String>> {
        match self {
            Self::Same => namespaces::list(source, "").await,
            Self::Of(field) => field.values(source, key).await,
        }
    }

    /// The rows of the source that belong to a namespace.
    pub(crate) fn in_source<'a>(&'a self, name: &'a str) -> Part<'a> {
        match self {
            Self::Same => Part::Namespace(name),
            Self::Of(field) => Part::Value(field, name),
        }
    }
}

impl NamingField {
    /// The filter for the rows of a namespace.
    pub(crate) fn filter(&self, namespace: &str) -> String {
        let field = &self.name;
        if self.is_text {
            format!("{field} == {}", Key::Text(namespace.to_owned()))
        } else if namespace
            .parse::<i64>()
            .is_ok_and(|it| it.to_string() == namespace)
        {
            format!("{field} == {namespace}")
        } else {
            // Only the target can have this namespace.
            format!("{field} < 0 and {field} > 0")
        }
    }

    async fn values(&self, of: Collection<'_>, key: &str) -> anyhow::Result<Vec<String>> {
        let field = &self.name;
        let fields = [key.to_owned(), field.clone()];
        let all = Rows {
            of,
            part: Part::Partition(""),
            fields: &fields,
        };
        let mut pages = Pages::new(all);
        let mut names = BTreeSet::new();
        let mut after = None;
        loop {
            let (mut page, hidden) = pages.read_all(after.as_ref()).await?;
            let Some(last) = page.last().cloned() else {
                return Ok(names.into_iter().collect());
            };
            let mut values = BTreeSet::new();
            while let Some(column) = page.columns.get(1) {
                let known = values.len();
                values.extend(keys_of(column)?);
                ensure!(
                    !column.valid_data.contains(&false)
                        && !values.contains(&Key::Text(String::new())),
                    "the field {field} is null or empty in some rows, and a namespace needs a name: give them a value in the source"
                );
                if hidden == 0 || values.len() == known {
                    break;
                }
                // Milvus returns one row for each key, which may hide all rows of another tenant.
                let filter = format!("{field} not in [{}]", list(&values));
                let others = Rows {
                    part: Part::Matching(&filter),
                    ..all
                };
                page = Pages::new(others).read(after.as_ref(), Some(&last)).await?;
            }
            names.extend(values.into_iter().map(|value| match value {
                Key::Number(number) => number.to_string(),
                Key::Text(text) => text,
            }));
            after = Some(last);
        }
    }
}
