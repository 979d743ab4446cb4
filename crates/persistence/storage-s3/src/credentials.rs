//! The credentials for the bucket, from the environment or a file.

mod azure;
mod gcs;

use std::{collections::BTreeMap, fmt, fs};

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredentialProvider};

use crate::{Options, Provider};

/// Variables that contain a secret or say where to get one. The AWS tools read the same.
const VARIABLES: [(&str, AmazonS3ConfigKey); 10] = [
    ("AWS_ACCESS_KEY_ID", AmazonS3ConfigKey::AccessKeyId),
    ("AWS_SECRET_ACCESS_KEY", AmazonS3ConfigKey::SecretAccessKey),
    ("AWS_SESSION_TOKEN", AmazonS3ConfigKey::Token),
    (
        "AWS_WEB_IDENTITY_TOKEN_FILE",
        AmazonS3ConfigKey::WebIdentityTokenFile,
    ),
    ("AWS_ROLE_ARN", AmazonS3ConfigKey::RoleArn),
    ("AWS_ROLE_SESSION_NAME", AmazonS3ConfigKey::RoleSessionName),
    ("AWS_ENDPOINT_URL_STS", AmazonS3ConfigKey::StsEndpoint),
    (
        "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
        AmazonS3ConfigKey::ContainerCredentialsRelativeUri,
    ),
    (
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        AmazonS3ConfigKey::ContainerCredentialsFullUri,
    ),
    (
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
        AmazonS3ConfigKey::ContainerAuthorizationTokenFile,
    ),
];

/// Keys of a profile in a file, with the variables that mean the same.
const PROFILE_KEYS: [(&str, &str); 3] = [
    ("aws_access_key_id", "AWS_ACCESS_KEY_ID"),
    ("aws_secret_access_key", "AWS_SECRET_ACCESS_KEY"),
    ("aws_session_token", "AWS_SESSION_TOKEN"),
];

/// Credentials, or where to get them. `Debug` shows only their names.
#[derive(Clone, Default)]
pub struct Credentials(BTreeMap<&'static str, String>);

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

impl Credentials {
    /// Loads the credentials from the file in the options, or else from the environment. `variable`
    /// reads an environment variable. If there are none, the client uses the identity that the
    /// provider gives the machine.
    ///
    /// # Errors
    /// A message that says which part of the credentials is missing, or what is wrong with the
    /// file. It never shows the file's contents.
    pub fn load(
        options: &Options,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, String> {
        match options.provider {
            Provider::S3 => Self::load_s3(options, variable),
            Provider::Gcs => gcs::load(options, variable),
            Provider::Azure => azure::load(options, variable),
        }
    }

    fn load_s3(
        options: &Options,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, String> {
        let file = &options.credentials_file;
        let (found, origin) = if let Some(text) = read_file(options)? {
            let origin = format!("profile {:?} of {}", options.profile, file.display());
            let found = profile(&text, &options.profile).ok_or_else(|| {
                format!(
                    "profile: {} has no profile {:?}",
                    file.display(),
                    options.profile
                )
            })?;
            if found.0.is_empty() {
                return Err(format!("{origin} has no aws_access_key_id"));
            }
            (found, origin)
        } else {
            let found = Self::of_variables(VARIABLES.map(|(name, _)| name), variable);
            (found, "the environment".to_owned())
        };
        let has = |name| found.0.contains_key(name);
        match (has("AWS_ACCESS_KEY_ID"), has("AWS_SECRET_ACCESS_KEY")) {
            (true, false) => Err(format!("{origin} has an access key but no secret key")),
            (false, true) => Err(format!("{origin} has a secret key but no access key")),
            _ => Ok(found),
        }
    }

    /// Whether there are no credentials.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The source of credentials for another service of AWS. It renews those that expire.
    ///
    /// # Errors
    /// Fails if the provider's HTTP client can't be created.
    pub fn aws_provider(&self, region: &str) -> Result<AwsCredentialProvider, String> {
        // The library creates a credential provider only for a bucket. This bucket is never
        // contacted.
        let builder = AmazonS3Builder::new()
            .with_bucket_name("unused")
            .with_region(region);
        let client = self.for_s3(builder).build().map_err(|it| it.to_string())?;
        Ok(client.credentials().clone())
    }

    pub(crate) fn for_s3(&self, builder: AmazonS3Builder) -> AmazonS3Builder {
        let given = self.values_of(VARIABLES);
        given.fold(builder, |builder, (key, value)| {
            builder.with_config(key, value)
        })
    }

    /// Collects the values of the named environment variables that are set.
    fn of_variables(
        names: impl IntoIterator<Item = &'static str>,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Self {
        let given = names.into_iter().filter_map(|name| {
            let value = variable(name)?;
            (!value.is_empty()).then_some((name, value))
        });
        Self(given.collect())
    }

    /// The values that are known, each with the library's key for its variable.
    fn values_of<K, const N: usize>(
        &self,
        variables: [(&'static str, K); N],
    ) -> impl Iterator<Item = (K, &String)> {
        let variables = variables.into_iter();
        variables.filter_map(|(name, key)| Some((key, self.0.get(name)?)))
    }
}

/// The text of `credentials_file`, if that is set.
fn read_file(options: &Options) -> Result<Option<String>, String> {
    let file = &options.credentials_file;
    if file.as_os_str().is_empty() {
        return Ok(None);
    }
    let text = fs::read_to_string(file).map(Some);
    text.map_err(|e| format!("credentials_file {}: {e}", file.display()))
}

/// The keys of one profile. `None` if the text does not contain the profile.
fn profile(text: &str, wanted: &str) -> Option<Credentials> {
    let mut inside = false;
    let mut found = None;
    for line in text.lines().map(str::trim) {
        if let Some(name) = line.strip_prefix('[').and_then(|l| l.strip_suffix(']')) {
            let name = name.trim();
            inside = name == wanted || name.strip_prefix("profile ").map(str::trim) == Some(wanted);
            if inside {
                found.get_or_insert_with(Credentials::default);
            }
        } else if let (true, Some((key, value))) = (inside, line.split_once('='))
            && let Some((_, name)) = PROFILE_KEYS.iter().find(|(known, _)| *known == key.trim())
            && let Some(found) = &mut found
            && !value.trim().is_empty()
        {
            found.0.insert(name, value.trim().to_owned());
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "\
# a comment
[default]
aws_access_key_id = AKIADEFAULT
aws_secret_access_key=hunter2=
[profile other]
  aws_access_key_id = AKIAOTHER
  aws_secret_access_key = hunter3
  aws_session_token = token
  region = elsewhere
[empty]
[half]
aws_access_key_id = AKIAHALF
";

    fn load(name: &str) -> Result<Credentials, String> {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("credentials");
        std::fs::write(&file, FILE).unwrap();
        let options = Options {
            credentials_file: file,
            profile: name.to_owned(),
            ..Options::default()
        };
        Credentials::load(&options, |_| panic!("the environment must not be read"))
    }

    #[test]
    fn a_profile_is_read_and_never_shown() {
        let default = load("default").unwrap();
        assert_eq!(default.0["AWS_SECRET_ACCESS_KEY"], "hunter2=");
        assert_eq!(default.0.len(), 2);
        let shown = format!("{default:?}");
        assert!(
            !shown.contains("hunter2") && !shown.contains("AKIA"),
            "{shown}"
        );
        let other = load("other").unwrap();
        assert_eq!(other.0["AWS_ACCESS_KEY_ID"], "AKIAOTHER");
        assert_eq!(other.0["AWS_SESSION_TOKEN"], "token");
    }

    #[test]
    fn the_error_names_what_is_missing() {
        for (name, expect) in [
            ("none", "no profile \"none\""),
            ("empty", "no aws_access_key_id"),
            ("half", "no secret key"),
        ] {
            let error = load(name).unwrap_err();
            assert!(error.contains(expect), "{error}");
            assert!(!error.contains("AKIA"), "{error}");
        }
        let options = Options {
            credentials_file: "/no/such/file".into(),
            ..Options::default()
        };
        let error = Credentials::load(&options, |_| None).unwrap_err();
        assert!(
            error.starts_with("credentials_file /no/such/file"),
            "{error}"
        );
    }

    #[test]
    fn the_environment_is_read_when_no_file_is_set() {
        let options = Options::default();
        let both = |name: &str| match name {
            "AWS_ACCESS_KEY_ID" | "AWS_SECRET_ACCESS_KEY" => Some("x".to_owned()),
            "AWS_SESSION_TOKEN" => Some(String::new()),
            _ => None,
        };
        assert_eq!(Credentials::load(&options, both).unwrap().0.len(), 2);
        let half = |name: &str| (name == "AWS_SECRET_ACCESS_KEY").then(|| "x".to_owned());
        let error = Credentials::load(&options, half).unwrap_err();
        assert_eq!(error, "the environment has a secret key but no access key");
        assert!(Credentials::load(&options, |_| None).unwrap().is_empty());
    }
}
