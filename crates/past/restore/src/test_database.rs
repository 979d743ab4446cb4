//! The database in which test restores run. Backups and the verdict ignore it.

use holdfast_meta::DatabaseMeta;

/// The name of the database.
pub(crate) const DATABASE: &str = "holdfast_trial_restore";

/// Returns the property that marks the test restore database, in case a user's database has the
/// same name.
pub(crate) fn mark() -> (String, String) {
    ("holdfast.trial_restore".to_owned(), "true".to_owned())
}

/// Whether this is the database of test restores.
pub(crate) fn is_test_database(database: &DatabaseMeta) -> bool {
    database.name == DATABASE && database.properties.contains(&mark())
}
