//! The namespace of each row of a write, and the stored keys that follow from it.

use arrow_array::{UInt32Array, cast::AsArray};
use holdfast_proto::{field_data, milvus::schema::FieldData};
use holdfast_types::{
    CollectionSchema, Failure, FieldSchema, Namespace, PkList, namespace::NAMESPACE_COLUMN,
};

/// The namespaces that the rows of a write go to.
#[derive(Clone, Debug)]
pub(super) enum RowNamespaces {
    /// The collection has no namespaces.
    None,
    /// All rows of the write go to this namespace.
    One(Namespace),
    /// The namespace of each row of an import.
    Each(Vec<Namespace>),
}

impl RowNamespaces {
    /// Combines the namespace that a request has `named` with its `column` of namespaces.
    pub(super) fn of(
        schema: &CollectionSchema,
        named: Option<Namespace>,
        column: Option<FieldData>,
        rows: usize,
    ) -> Result<Self, Failure> {
        if !schema.has_namespaces() {
            return Ok(Self::None);
        }
        let Some(column) = column else {
            return named.map(Self::One).ok_or_else(missing);
        };
        let field = FieldSchema::namespace_column(schema.primary().id);
        let names = field_data::to_column(column, &field, rows)?;
        let mut each: Vec<Namespace> = Vec::new();
        for (row, name) in names.as_string::<i32>().iter().enumerate() {
            let namespace = match each.last() {
                Some(last) if name == Some(last.name()) => Ok(last.clone()),
                _ => of_row(name, named.as_ref()),
            };
            each.push(
                namespace
                    .map_err(|it| Failure::invalid(format!("{}[row number={row}]", it.message)))?,
            );
        }
        Ok(Self::Each(each))
    }

    /// The namespaces of the rows at these indexes.
    pub(super) fn take(&self, rows: &UInt32Array) -> Self {
        let Self::Each(each) = self else {
            return self.clone();
        };
        Self::Each(
            rows.values()
                .iter()
                .map(|row| each[*row as usize].clone())
                .collect(),
        )
    }

    /// How many bytes the namespaces add to the keys of the rows.
    pub(super) fn bytes(&self, rows: usize) -> usize {
        match self {
            Self::None => 0,
            Self::One(namespace) => namespace.prefix().len().saturating_mul(rows),
            Self::Each(each) => each.iter().map(|it| it.prefix().len()).sum(),
        }
    }

    /// The stored key for the client's key of each row.
    pub(super) fn stored_keys(&self, keys: PkList) -> PkList {
        match self {
            Self::None => keys,
            Self::One(namespace) => namespace.stored_keys(&keys),
            Self::Each(each) => keys
                .iter()
                .zip(each)
                .map(|(key, namespace)| namespace.stored_key(&key))
                .collect(),
        }
    }
}

fn of_row(name: Option<&str>, named: Option<&Namespace>) -> Result<Namespace, Failure> {
    match (name, named) {
        // Rows of several namespaces may have the same keys, and would replace each other in one.
        (Some(name), Some(named)) if name != named.name() => Err(Failure::invalid(format!(
            "the import is into namespace {named}, but {NAMESPACE_COLUMN} is {name:?}: name no namespace, or leave out the column"
        ))),
        (_, Some(named)) => Ok(named.clone()),
        (Some(name), None) => Namespace::new(name),
        (None, None) => Err(missing()),
    }
}

fn missing() -> Failure {
    Failure::invalid(format!(
        "the collection has namespaces, but a row names none: give each row a {NAMESPACE_COLUMN}, or the import a namespace"
    ))
}
