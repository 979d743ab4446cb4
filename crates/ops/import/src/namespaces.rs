//! Which namespace each row goes to: that of the options, or the one that a column names.
//!
//! Such a column is read like a required field, and sent with the inserts.

use anyhow::{bail, ensure};
use holdfast_proto::milvus::schema::{FieldData, field_data::Field, scalar_field::Data};
use holdfast_types::{Failure, Namespace, namespace::NAMESPACE_COLUMN};

use crate::{Options, collection::Existing, profile::Profile};

/// Whether a column of the files names the namespaces, by its own name or by a new one.
pub(crate) fn is_column(name: &str, options: &Options) -> bool {
    options.rename.get(name).map_or(name, String::as_str) == NAMESPACE_COLUMN
        && options.exclude.iter().all(|it| it != name)
}

/// Finds the column that names the namespaces. Refuses files and options that disagree with each
/// other, or with the collection, on whether rows have a namespace.
pub(crate) fn find_column(
    profile: &Profile,
    existing: Option<&Existing>,
    options: &Options,
) -> anyhow::Result<Option<String>> {
    let column = profile
        .columns
        .iter()
        .find(|it| is_column(&it.name, options));
    if let Some(column) = column {
        let name = &column.name;
        ensure!(
            options.namespace.is_none(),
            "the column {name:?} names the namespace of each row. Leave --namespace out, or give the column to --exclude"
        );
    }
    let are_named = column.is_some() || options.namespace.is_some();
    match existing.map(|it| it.has_namespaces) {
        Some(true) if !are_named && profile.rows > 0 => bail!(
            "the collection has namespaces. Name one with --namespace, or give the files a column {NAMESPACE_COLUMN}"
        ),
        Some(false) if are_named => bail!(
            "the collection exists, and has no namespaces. Name a new --collection for rows that have one"
        ),
        _ => {}
    }
    ensure!(
        !are_named || options.partition.is_none(),
        "a collection with namespaces has no partitions, so leave --partition out"
    );
    Ok(column.map(|it| it.name.clone()))
}

/// Checks the names in the column of namespaces, if it is among these.
pub(crate) fn check_names(columns: &[FieldData]) -> Result<(), Failure> {
    if let Some(column) = columns.iter().find(|it| it.field_name == NAMESPACE_COLUMN)
        && let Some(Field::Scalars(scalars)) = &column.field
        && let Some(Data::StringData(names)) = &scalars.data
    {
        for (row, name) in names.data.iter().enumerate() {
            Namespace::new(name).map_err(|failure| {
                Failure::invalid(format!("{}, row number: {row}", failure.message))
            })?;
        }
    }
    Ok(())
}
