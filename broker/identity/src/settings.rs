//! The providers' sections of the configuration file. docs/reference/login-settings.md describes
//! each key.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use zeroize::Zeroizing;

use crate::ProviderKind;

/// The providers' sections of a configuration file.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
pub struct Settings {
    pub(crate) oauth: Option<OAuthSettings>,
    pub(crate) ldap: Option<LdapSettings>,
    #[serde(rename = "login-service")]
    pub(crate) login_service: Option<ServiceSettings>,
}

impl Settings {
    pub const SECTIONS: [&str; 3] = ["oauth", "ldap", "login-service"];
    /// The keys whose values must never be shown.
    pub const SECRETS: [&str; 2] = ["ui-client-secret", "bind-password"];

    /// Parses a whole configuration file, and skips its top-level keys.
    ///
    /// # Errors
    /// A key is unknown, missing or of the wrong type. The error's `Display` quotes the line, which
    /// may hold a password, so show only its message and position.
    pub fn parse(text: &str) -> Result<Settings, toml::de::Error> {
        toml::from_str(text)
    }

    /// Takes `text` as the keys of `[login-service]`, unless that section is set.
    ///
    /// # Errors
    /// As for [`Settings::parse`].
    pub fn default_login_service(&mut self, text: &str) -> Result<(), toml::de::Error> {
        self.login_service.get_or_insert(toml::from_str(text)?);
        Ok(())
    }
}

#[derive(Debug, thiserror::Error)]
#[error("[{section}] {reason}")]
pub struct InvalidSettings {
    pub(crate) section: ProviderKind,
    pub(crate) reason: String,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", expecting = "the section [oauth]")]
pub(crate) struct OAuthSettings {
    pub issuer: String,
    pub resource_server_id: String,
    pub audiences: Option<Words>,
    #[serde(default)]
    pub client_ids: Words,
    pub algorithms: Option<Words>,
    #[serde(default)]
    pub require_access_token_type: bool,
    pub discovery_url: Option<String>,
    pub jwks_uri: Option<String>,
    pub tls_ca: Option<PathBuf>,
    pub timeout: Option<String>,
    pub key_refresh: Option<String>,
    pub saved_keys_max_age: Option<String>,
    pub scope_prefix: Option<String>,
    #[serde(default)]
    pub additional_scopes_key: Words,
    #[serde(default)]
    pub preferred_username_claims: Words,
    #[serde(default)]
    pub scope_aliases: BTreeMap<String, Words>,
    pub ui_client_id: Option<String>,
    pub ui_client_secret: Option<Secret>,
    pub ui_client_secret_file: Option<PathBuf>,
    pub ui_scopes: Option<Words>,
    pub ui_origin: Option<String>,
    #[serde(default)]
    pub ui_authorization_parameters: BTreeMap<String, String>,
    #[serde(default)]
    pub ui_token_parameters: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", expecting = "the section [ldap]")]
pub(crate) struct LdapSettings {
    pub servers: Words,
    #[serde(default)]
    pub plaintext: bool,
    pub tls_ca: Option<PathBuf>,
    pub timeout: Option<String>,
    pub recheck: Option<String>,
    pub outage_grace: Option<String>,
    pub bind_dn: Option<String>,
    pub bind_password: Option<Secret>,
    pub bind_password_file: Option<PathBuf>,
    pub user_dn_pattern: Option<String>,
    pub user_base: Option<String>,
    pub user_attribute: Option<String>,
    pub user_filter: Option<String>,
    pub group_base: Option<String>,
    pub group_attribute: Option<String>,
    pub groups: Option<BTreeMap<String, Words>>,
    #[serde(default)]
    pub stored_permissions: bool,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", expecting = "the section [login-service]")]
pub(crate) struct ServiceSettings {
    pub user_path: String,
    pub vhost_path: String,
    pub resource_path: String,
    pub topic_path: Option<String>,
    pub http_method: Option<String>,
    #[serde(default)]
    pub plaintext: bool,
    pub tls_ca: Option<PathBuf>,
    pub timeout: Option<String>,
    pub cache_ttl: Option<String>,
    pub outage_grace: Option<String>,
}

/// A list of strings, or one string with spaces between them as in `rabbitmq.conf`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Words(pub Vec<String>);

impl<'de> Deserialize<'de> for Words {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Words, D::Error> {
        let words: Option<Vec<String>> = match toml::Value::deserialize(deserializer)? {
            toml::Value::String(text) => Some(text.split_whitespace().map(Into::into).collect()),
            toml::Value::Array(list) => {
                list.iter().map(|item| Some(item.as_str()?.trim().to_owned())).collect()
            }
            toml::Value::Table(_) => return Err(D::Error::custom("a key with a dot needs quotes")),
            _ => None,
        };
        let words = words.ok_or_else(|| D::Error::custom("expected a list of strings"))?;
        if words.iter().any(|word| word.is_empty() || word.ends_with(',')) {
            let advice = r#"an entry is empty or ends in a comma; write a list as ["a", "b"]"#;
            return Err(D::Error::custom(advice));
        }
        Ok(Words(words))
    }
}

#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Secret(pub Zeroizing<String>);

impl<'de> Deserialize<'de> for Secret {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Secret, D::Error> {
        // The original error quotes the value.
        let text = String::deserialize(deserializer);
        Ok(Secret(text.map_err(|_| D::Error::custom("a secret needs quotes"))?.into()))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(not shown)")
    }
}

/// The value of `key`, or the first line of the file that `key`-file names.
pub(crate) fn secret(
    key: &str,
    (value, file): (&Option<Secret>, &Option<PathBuf>),
    directory: &Path,
) -> Result<Option<Secret>, String> {
    let secret = match (value, file) {
        (None, None) => return Ok(None),
        (Some(_), Some(_)) => return Err(format!("set only one of {key} and {key}-file")),
        (Some(value), None) => value.clone(),
        (None, Some(file)) => {
            let file = path(file, directory);
            let text = bellwether_text::read_file(&file)
                .map(Zeroizing::new)
                .map_err(|error| format!("cannot read {key}-file {}: {error}", file.display()))?;
            let line = text.split(['\r', '\n']).next().unwrap_or_default();
            if line.ends_with(char::is_whitespace) {
                tracing::warn!(file = %file.display(), "{key} ends in spaces, which count");
            }
            Secret(line.to_owned().into())
        }
    };
    if secret.0.is_empty() { Err(format!("{key} is empty")) } else { Ok(Some(secret)) }
}

pub(crate) fn path(given: &Path, directory: &Path) -> PathBuf {
    match (given.strip_prefix("~"), std::env::home_dir()) {
        (Ok(rest), Some(home)) => home.join(rest),
        _ => directory.join(given),
    }
}

pub(crate) fn timeout(given: Option<&str>) -> Result<Duration, String> {
    duration("timeout", given.unwrap_or("2500ms"), 1..=60)
}

pub(crate) fn duration(
    key: &str,
    text: &str,
    seconds: RangeInclusive<u64>,
) -> Result<Duration, String> {
    let [min, max] = [*seconds.start(), *seconds.end()].map(Duration::from_secs);
    humantime::parse_duration(text).ok().filter(|time| (min..=max).contains(time)).ok_or_else(
        || {
            let [min, max] = [min, max].map(humantime::format_duration);
            format!("{key} is {text:?}; it must be a time from {min} to {max}, with its unit")
        },
    )
}
