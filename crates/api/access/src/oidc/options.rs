//! Settings of single sign-on.

use std::{collections::BTreeSet, net::IpAddr, path::PathBuf, time::Duration};

use reqwest::Url;
use serde::{Deserialize, Serialize};

use crate::names::check_name;

/// The parameters of the login page on which the safety of a login depends.
const OWN_PARAMETERS: [&str; 8] = [
    "response_type",
    "client_id",
    "redirect_uri",
    "scope",
    "state",
    "code_challenge",
    "code_challenge_method",
    "nonce",
];

/// Settings of single sign-on with OpenID Connect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct OidcOptions {
    /// URL of the OpenID Connect provider, exactly as in the claim `iss` of its tokens. Empty: no
    /// single sign-on.
    pub issuer: String,
    /// Values of the claim `aud` that are accepted, besides `client_id`.
    pub audiences: Vec<String>,
    /// The roles of the provider's groups, each as `GROUP=ROLE`. A token without a role is refused.
    pub group_roles: Vec<String>,
    /// The roles of single accounts by their claim `sub`, each as `SUBJECT=ROLE`.
    pub subject_roles: Vec<String>,
    /// The claim with the groups. Dots lead into objects, as in `realm_access.roles`.
    pub groups_claim: String,
    /// The claim with the name that the console and the audit log show.
    pub name_claim: String,
    /// The console's client ID at the provider. Empty: the console has no single sign-on.
    pub client_id: String,
    /// File with that client's secret. Empty: it is a public client.
    pub client_secret_file: PathBuf,
    /// The scopes that the console asks for.
    pub scopes: Vec<String>,
    /// Further parameters of the provider's login page, each as `NAME=VALUE`, such as
    /// `access_type=offline`.
    pub login_parameters: Vec<String>,
    /// File with a bearer token for reading the provider's discovery document and keys, as Kubernetes
    /// demands. It is read for each request. Empty: none is sent.
    pub token_file: PathBuf,
    /// CAs of the provider's certificate, in PEM. Empty: those of the system.
    pub ca_file: PathBuf,
    /// How often the provider's keys are fetched, and so how long a withdrawn key still works.
    #[serde(with = "humantime_serde")]
    pub keys_refresh_interval: Duration,
    /// How long the last keys stay in use while the provider is unreachable.
    #[serde(with = "humantime_serde")]
    pub keys_age_max: Duration,
}

impl Default for OidcOptions {
    fn default() -> Self {
        Self {
            issuer: String::new(),
            audiences: Vec::new(),
            group_roles: Vec::new(),
            subject_roles: Vec::new(),
            groups_claim: "groups".to_owned(),
            name_claim: "email".to_owned(),
            client_id: String::new(),
            client_secret_file: PathBuf::new(),
            scopes: ["openid", "email", "profile"].map(str::to_owned).into(),
            login_parameters: Vec::new(),
            token_file: PathBuf::new(),
            ca_file: PathBuf::new(),
            keys_refresh_interval: Duration::from_secs(5 * 60),
            keys_age_max: Duration::from_secs(24 * 3_600),
        }
    }
}

impl OidcOptions {
    /// Validates the settings. An error message begins with the setting's key.
    pub(crate) fn validate(&self) -> Result<(), String> {
        let ensure = |holds: bool, problem: &str| holds.then_some(()).ok_or(problem.to_owned());
        if self.issuer.is_empty() {
            return ensure(
                *self == Self::default(),
                "issuer: the other settings need the URL of the provider",
            );
        }
        let url = secure_url(&self.issuer).map_err(|problem| format!("issuer: {problem}"))?;
        ensure(
            url.query().is_none() && url.fragment().is_none(),
            "issuer: it can't have a query or a fragment",
        )?;
        ensure(
            !self.accepted_audiences().is_empty(),
            "audiences: set it or client_id, so that tokens for other services are refused",
        )?;
        ensure(
            !self.group_roles.is_empty() || !self.subject_roles.is_empty(),
            "group_roles: nobody could log in; add an entry such as \"db-admins=admin\"",
        )?;
        for (key, entries) in [
            ("group_roles", &self.group_roles),
            ("subject_roles", &self.subject_roles),
        ] {
            for entry in entries {
                let (_, role) =
                    split(entry).ok_or_else(|| format!("{key}: {entry:?} is not NAME=ROLE"))?;
                check_name("role name", role).map_err(|problem| format!("{key}: {problem}"))?;
            }
        }
        ensure(
            self.client_secret_file.as_os_str().is_empty() || !self.client_id.is_empty(),
            "client_secret_file: needs client_id",
        )?;
        for entry in &self.login_parameters {
            let (name, _) = entry
                .split_once('=')
                .ok_or_else(|| format!("login_parameters: {entry:?} is not NAME=VALUE"))?;
            ensure(
                !OWN_PARAMETERS.contains(&name),
                &format!("login_parameters: Holdfast sets {name} itself: remove it"),
            )?;
        }
        ensure(
            self.scopes.iter().any(|scope| scope == "openid"),
            "scopes: it must contain openid",
        )?;
        ensure(
            !self.keys_refresh_interval.is_zero() && self.keys_refresh_interval < self.keys_age_max,
            "keys_refresh_interval: it must be above 0s and below keys_age_max",
        )
    }

    pub(super) fn accepted_audiences(&self) -> Vec<&String> {
        let all = self.audiences.iter().chain([&self.client_id]);
        all.filter(|audience| !audience.is_empty()).collect()
    }

    /// The names of the roles of an account in these groups.
    pub(super) fn roles_of(&self, subject: &str, groups: &[&str]) -> BTreeSet<String> {
        let by_group = self.group_roles.iter().filter_map(|entry| split(entry));
        let by_subject = self.subject_roles.iter().filter_map(|entry| split(entry));
        by_group
            .filter(|(group, _)| groups.contains(group))
            .chain(by_subject.filter(|(name, _)| *name == subject))
            .map(|(_, role)| role.to_owned())
            .collect()
    }
}

/// Splits `NAME=ROLE` at its last `=`, because the groups of LDAP have one in their names.
fn split(entry: &str) -> Option<(&str, &str)> {
    let (name, role) = entry.rsplit_once('=')?;
    Some((name.trim(), role.trim())).filter(|(name, _)| !name.is_empty())
}

/// Parses a URL of the provider. Without TLS, anybody on the way could add a key of their own.
pub(super) fn secure_url(text: &str) -> Result<Url, &'static str> {
    let url = Url::parse(text).map_err(|_| "it is not a URL")?;
    if !url.username().is_empty() || url.password().is_some() {
        return Err("it can't contain a login");
    }
    match url.scheme() {
        "https" => Ok(url),
        "http" if is_local(&url) => Ok(url),
        _ => Err("it must begin with https://, unless its host is localhost"),
    }
}

pub(super) fn is_local(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(change: fn(&mut OidcOptions), expect: &str) {
        let mut options = OidcOptions {
            issuer: "https://id.example/realms/shop".to_owned(),
            client_id: "console".to_owned(),
            group_roles: vec!["cn=dba,dc=shop=admin".to_owned()],
            ..OidcOptions::default()
        };
        assert_eq!(options.validate(), Ok(()));
        change(&mut options);
        let problem = options.validate().unwrap_err();
        assert!(problem.starts_with(expect), "{problem}");
    }

    #[test]
    fn unsafe_or_useless_settings_are_refused() {
        check(|it| it.issuer.clear(), "issuer:");
        check(|it| it.issuer = "http://id.example".into(), "issuer:");
        check(|it| it.issuer = "https://a:b@id.example".into(), "issuer:");
        check(|it| it.client_id.clear(), "audiences:");
        check(|it| it.group_roles.clear(), "group_roles:");
        check(|it| it.group_roles.push("=admin".into()), "group_roles:");
        check(|it| it.subject_roles.push("a=b c".into()), "subject_roles:");
        check(|it| it.scopes.clear(), "scopes:");
        check(
            |it| it.keys_age_max = Duration::ZERO,
            "keys_refresh_interval:",
        );
    }
}
