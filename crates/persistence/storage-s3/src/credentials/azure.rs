//! The credentials of Azure: a key, a SAS token, a connection string, or an identity of Entra ID.

use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};

use super::{Credentials, read_file};
use crate::Options;

const KEY: &str = "AZURE_STORAGE_KEY";
const SAS_TOKEN: &str = "AZURE_STORAGE_SAS_TOKEN";
const CONNECTION_STRING: &str = "AZURE_STORAGE_CONNECTION_STRING";

/// Variables that contain a secret or say where to get one. Azure's tools read the same.
const VARIABLES: [(&str, AzureConfigKey); 9] = [
    ("AZURE_STORAGE_ACCOUNT_KEY", AzureConfigKey::AccessKey),
    (KEY, AzureConfigKey::AccessKey),
    (SAS_TOKEN, AzureConfigKey::SasKey),
    ("AZURE_CLIENT_ID", AzureConfigKey::ClientId),
    ("AZURE_TENANT_ID", AzureConfigKey::AuthorityId),
    ("AZURE_CLIENT_SECRET", AzureConfigKey::ClientSecret),
    (
        "AZURE_FEDERATED_TOKEN_FILE",
        AzureConfigKey::FederatedTokenFile,
    ),
    ("AZURE_AUTHORITY_HOST", AzureConfigKey::AuthorityHost),
    ("IDENTITY_ENDPOINT", AzureConfigKey::MsiEndpoint),
];

pub(super) fn load(
    options: &Options,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<Credentials, String> {
    if let Some(text) = read_file(options)? {
        let origin = format!("credentials_file {}", options.credentials_file.display());
        return connection_string(&text, &options.account).map_err(|e| format!("{origin} {e}"));
    }
    if let Some(text) = variable(CONNECTION_STRING).filter(|text| !text.is_empty()) {
        let found = connection_string(&text, &options.account);
        return found.map_err(|e| format!("{CONNECTION_STRING} {e}"));
    }
    let found = Credentials::of_variables(VARIABLES.map(|(name, _)| name), variable);
    let has = |name| found.0.contains_key(name);
    // The library would ignore half of an identity, and use that of the machine.
    for secret in ["AZURE_CLIENT_SECRET", "AZURE_FEDERATED_TOKEN_FILE"] {
        if has(secret) && !(has("AZURE_CLIENT_ID") && has("AZURE_TENANT_ID")) {
            return Err(format!(
                "{secret} needs AZURE_CLIENT_ID and AZURE_TENANT_ID"
            ));
        }
    }
    Ok(found)
}

/// The key or the token of a connection string. Its endpoints are ignored.
fn connection_string(text: &str, account: &str) -> Result<Credentials, String> {
    let mut found = Credentials::default();
    for (key, value) in text.split(';').filter_map(|part| part.split_once('=')) {
        let name = match (key.trim(), value.trim()) {
            (_, "") => continue,
            ("AccountName", name) if name != account => {
                return Err(format!("is that of another account than {account:?}"));
            }
            ("AccountKey", _) => KEY,
            ("SharedAccessSignature", _) => SAS_TOKEN,
            _ => continue,
        };
        found.0.insert(name, value.trim().to_owned());
    }
    if found.is_empty() {
        Err("is no connection string with an AccountKey or a SharedAccessSignature".into())
    } else {
        Ok(found)
    }
}

impl Credentials {
    pub(crate) fn for_azure(&self, builder: MicrosoftAzureBuilder) -> MicrosoftAzureBuilder {
        let given = self.values_of(VARIABLES);
        let builder = given.fold(builder, |builder, (key, value)| {
            builder.with_config(key, value)
        });
        // The library prefers an identity to a token, and Kubernetes gives one to the whole pod.
        let has_key = builder.get_config_value(&AzureConfigKey::AccessKey);
        if has_key.is_none() && self.0.contains_key(SAS_TOKEN) {
            builder.with_credential_type("sas_token")
        } else {
            builder
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Provider;

    fn load(variables: &[(&str, &str)]) -> Result<Credentials, String> {
        let options = Options {
            provider: Provider::Azure,
            account: "shelf".to_owned(),
            ..Options::default()
        };
        let variable = |name: &str| {
            let found = variables.iter().find(|(known, _)| *known == name);
            found.map(|(_, value)| (*value).to_owned())
        };
        Credentials::load(&options, variable)
    }

    #[test]
    fn a_connection_string_gives_its_key_or_its_token() {
        let key = "DefaultEndpointsProtocol=https;AccountName=shelf;AccountKey=hunter2==\n";
        let found = load(&[(CONNECTION_STRING, key), (KEY, "other")]).unwrap();
        assert_eq!(found.0[KEY], "hunter2==");
        let token = "BlobEndpoint=https://here;SharedAccessSignature=sv=1&sig=hunter2";
        let found = load(&[(CONNECTION_STRING, token)]).unwrap();
        assert_eq!(found.0[SAS_TOKEN], "sv=1&sig=hunter2");
        assert!(load(&[("AWS_ACCESS_KEY_ID", "x")]).unwrap().is_empty());
    }

    #[test]
    fn the_error_names_what_is_wrong_and_no_secret() {
        for (name, value, expect) in [
            (CONNECTION_STRING, "hunter2", "no connection string"),
            (CONNECTION_STRING, "AccountName=hunter2", "another account"),
            ("AZURE_CLIENT_SECRET", "hunter2", "needs AZURE_CLIENT_ID"),
        ] {
            let error = load(&[(name, value)]).unwrap_err();
            assert!(error.contains(expect), "{error}");
            assert!(!error.contains("hunter2"), "{error}");
        }
    }
}
