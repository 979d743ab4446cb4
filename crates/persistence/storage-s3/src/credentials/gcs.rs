//! The credentials of Google Cloud: the JSON of a service account's key, or of a user's login.

use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};

use super::{Credentials, read_file};
use crate::Options;

const FILE: &str = "GOOGLE_APPLICATION_CREDENTIALS";

/// The variable with the path of a file, which Google's tools read too, and one with a key itself.
const VARIABLES: [(&str, GoogleConfigKey); 2] = [
    (FILE, GoogleConfigKey::ApplicationCredentials),
    (
        "GOOGLE_SERVICE_ACCOUNT_KEY",
        GoogleConfigKey::ServiceAccountKey,
    ),
];

pub(super) fn load(
    options: &Options,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<Credentials, String> {
    Ok(match read_file(options)? {
        // The library takes a user's login only as a path.
        Some(_) => Credentials([(FILE, options.credentials_file.display().to_string())].into()),
        None => Credentials::of_variables(VARIABLES.map(|(name, _)| name), variable),
    })
}

impl Credentials {
    pub(crate) fn for_gcs(&self, builder: GoogleCloudStorageBuilder) -> GoogleCloudStorageBuilder {
        let given = self.values_of(VARIABLES);
        given.fold(builder, |builder, (key, value)| {
            builder.with_config(key, value)
        })
    }
}
