//! Configuration layers: flags override the environment, which overrides the config file. The
//! file's values become the flags' defaults, so one parser validates all three.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use bellwether_management::operations::text::suggestion;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command};

use super::identity::IdentitySections;
use super::settings::Settings;
use crate::secrets::{redact, toml_error};

/// `BELLWETHER_` variables that are not broker settings, but belong to other commands or to launch
/// scripts.
const OTHER_VARIABLES: [&str; 15] = [
    "BELLWETHER_CONFIG",
    "BELLWETHER_CONNECT",
    "BELLWETHER_BIN",
    "BELLWETHER_CONNECT_TLS",
    "BELLWETHER_CONNECT_TLS_CA",
    "BELLWETHER_CONNECT_TLS_CERT",
    "BELLWETHER_CONNECT_TLS_CRL",
    "BELLWETHER_CONNECT_TLS_KEY",
    "BELLWETHER_CONNECT_TLS_SERVER_NAME",
    "BELLWETHER_USER",
    "BELLWETHER_PASSWORD",
    "BELLWETHER_PASSWORD_FILE",
    "BELLWETHER_SEND_PASSWORD",
    "BELLWETHER_TOKEN",
    "BELLWETHER_TOKEN_FILE",
];
/// Settings whose values `--print-config` redacts.
const SECRETS: [&str; 3] = ["zookeeper-auth", "metadata-secret", "default-password"];
/// Settings that hold an address, which `--print-config` redacts if it includes a login.
const ADDRESSES: [&str; 2] = ["zookeeper", "otlp-endpoint"];
/// Keyword values of `zookeeper-auth`, which are safe to show.
const NON_SECRET_VALUES: [&str; 2] = ["certificate", "open"];

/// Why the config file or the environment was rejected.
#[derive(Debug, thiserror::Error)]
pub enum LayerError {
    #[error("cannot read the configuration file {}: {source}", path.display())]
    Unreadable { path: PathBuf, source: std::io::Error },
    #[error("{} is not TOML: {message}", path.display())]
    NotToml { path: PathBuf, message: String },
    #[error("{}: unknown key {key:?}{suggestion}", path.display())]
    UnknownKey { path: PathBuf, key: String, suggestion: String },
    #[error("{}: {key:?} is a {found}; it must be a string, a number or true/false{hint}", path.display())]
    NotAValue { path: PathBuf, key: String, found: &'static str, hint: &'static str },
    #[error("{}: {message}", path.display())]
    InSection { path: PathBuf, message: String },
    #[error("unknown environment variable {variable}{suggestion}")]
    UnknownVariable { variable: String, suggestion: String },
}

/// The contents of a config file: known setting keys with their values as text.
#[derive(Debug, PartialEq, Eq)]
pub struct FileLayer {
    values: Vec<(String, String)>,
    pub identity: IdentitySections,
}

impl FileLayer {
    /// Reads the file at `path`.
    pub fn read(path: &Path) -> Result<FileLayer, LayerError> {
        let text = bellwether_text::read_file(path)
            .map_err(|source| LayerError::Unreadable { path: path.to_owned(), source })?;
        FileLayer::parse(path, &text)
    }

    pub fn parse(path: &Path, text: &str) -> Result<FileLayer, LayerError> {
        let mut table: toml::Table = text.parse().map_err(|error: toml::de::Error| {
            LayerError::NotToml { path: path.to_owned(), message: toml_error(text, &error) }
        })?;
        let known = keys();
        let identity = IdentitySections::take(path, text, &mut table, &known)
            .map_err(|message| LayerError::InSection { path: path.to_owned(), message })?;
        let mut values = Vec::new();
        for (key, value) in table {
            if !known.contains(&key) && !matches!(value, toml::Value::Table(_)) {
                let suggestion = suggestion(&key, &known);
                return Err(LayerError::UnknownKey { path: path.to_owned(), key, suggestion });
            }
            let text = as_text(&value).map_err(|(found, hint)| LayerError::NotAValue {
                path: path.to_owned(),
                key: key.clone(),
                found,
                hint,
            })?;
            values.push((key, text));
        }
        Ok(FileLayer { values, identity })
    }

    /// Makes the values the defaults of `serve`'s flags.
    pub fn beneath(&self, serve: Command) -> Command {
        beneath(serve, self.values.iter().map(|(key, value)| (key, value)))
    }

    /// The layer used when there is no config file.
    pub fn empty() -> FileLayer {
        FileLayer { values: Vec::new(), identity: IdentitySections::default() }
    }

    /// Whether the file sets `key`.
    pub fn contains(&self, key: &str) -> bool {
        self.values.iter().any(|(known, _)| known == key)
    }
}

/// Makes `values` the defaults of `serve`'s flags. Every key must be a known setting.
pub fn beneath<'a>(
    mut serve: Command,
    values: impl Iterator<Item = (&'a String, &'a String)>,
) -> Command {
    for (key, value) in values {
        serve = serve.mut_arg(key.replace('-', "_"), |arg| arg.default_value(value.clone()));
    }
    serve
}

/// The effective settings as text, by key. Unset settings are omitted.
pub fn values(matches: &ArgMatches) -> BTreeMap<String, String> {
    let value = |key: String| {
        let value = matches.get_raw(&key.replace('-', "_"))?.next()?.to_string_lossy().into_owned();
        Some((key, value))
    };
    keys().into_iter().filter_map(value).collect()
}

/// Formats a value for display, redacting secrets.
pub fn display_value(key: &str, value: Option<&String>) -> String {
    match value {
        Some(value) if is_secret(key, value) => "(not shown)".to_owned(),
        Some(value) => value.clone(),
        None => "(not set)".to_owned(),
    }
}

fn is_secret(key: &str, value: &str) -> bool {
    (SECRETS.contains(&key) && !(key == "zookeeper-auth" && NON_SECRET_VALUES.contains(&value)))
        || (ADDRESSES.contains(&key) && value.contains('@'))
        || redact(value) != value
}

fn as_text(value: &toml::Value) -> Result<String, (&'static str, &'static str)> {
    match value {
        toml::Value::String(text) => Ok(text.clone()),
        toml::Value::Integer(number) => Ok(number.to_string()),
        toml::Value::Float(number) => Ok(number.to_string()),
        toml::Value::Boolean(truth) => Ok(truth.to_string()),
        toml::Value::Datetime(_) => Err(("date", "")),
        toml::Value::Array(_) => Err(("list", "")),
        toml::Value::Table(_) => Err((
            "section",
            "; all keys belong at the top level, except those of [oauth], [ldap] and [login-service]",
        )),
    }
}

/// Rejects environment variables that look like misspelled settings, which would otherwise be
/// silently ignored. Other `BELLWETHER_` variables are allowed, because Kubernetes sets
/// `BELLWETHER_SERVICE_HOST` and others for a service of that name.
pub fn check_environment(names: impl Iterator<Item = String>) -> Result<(), LayerError> {
    let known: Vec<String> = keys().iter().map(|key| variable_of(key)).collect();
    for variable in names {
        let ours = variable.starts_with("BELLWETHER_");
        if !ours || known.contains(&variable) || OTHER_VARIABLES.contains(&variable.as_str()) {
            continue;
        }
        if let Some(meant) = known.iter().find(|known| strsim::osa_distance(known, &variable) <= 2)
        {
            let suggestion = format!("; did you mean {meant}?");
            return Err(LayerError::UnknownVariable { variable, suggestion });
        }
    }
    Ok(())
}

/// Returns a warning if `variable` is no setting but extends the name of one, as
/// `BELLWETHER_DATA_DIR` and `BELLWETHER_NODE_ID` do. `known` are the variables of all settings.
fn warn_if_ignored(variable: &str, known: &[String]) -> Option<String> {
    let name = variable.strip_prefix("BELLWETHER")?;
    let from_kubernetes = name.contains("_SERVICE_") || name.contains("_PORT");
    if from_kubernetes || OTHER_VARIABLES.contains(&variable) {
        return None;
    }
    let is_part = |known: &&String| {
        let known = known.trim_start_matches("BELLWETHER");
        name.starts_with(&format!("{known}_")) || name.ends_with(known)
    };
    let meant = known.iter().filter(is_part).max_by_key(|known| known.len())?;
    (meant != variable)
        .then(|| format!("ignoring unknown environment variable {variable}; did you mean {meant}?"))
}

/// The warnings for variables that [`check_environment`] allows but that were probably meant as
/// settings.
pub fn environment_warnings(names: impl Iterator<Item = String>) -> Vec<String> {
    let known: Vec<String> = keys().iter().map(|key| variable_of(key)).collect();
    names.filter_map(|variable| warn_if_ignored(&variable, &known)).collect()
}

pub fn variable_of(key: &str) -> String {
    match key {
        "log" => "BELLWETHER_LOG".to_owned(),
        key => format!("BELLWETHER_{}", key.to_uppercase().replace('-', "_")),
    }
}

/// The names of all settings, in the order of the help.
pub fn keys() -> Vec<String> {
    let command = Settings::augment_args(Command::new("settings"));
    command.get_arguments().filter_map(|arg| arg.get_long()).map(str::to_owned).collect()
}

/// Renders the effective settings as a config file, with the source of each value. Defaults are
/// commented out, because setting them in a file would override the cluster-wide values.
pub fn print(matches: &ArgMatches, file: &FileLayer) -> String {
    let mut text = String::from(
        "# This broker's settings from flags, environment and file. Usable as a config file once \
         secrets are added.\n\
         # Defaults are commented out, so that cluster-wide values apply (`bellwether cluster \
         config list`).\n",
    );
    for key in keys() {
        let id = key.replace('-', "_");
        let Some(value) = matches.get_raw(&id).and_then(|mut values| values.next()) else {
            writeln!(text, "# {key} is not set").expect("writing to a String cannot fail");
            continue;
        };
        let origin = match matches.value_source(&id) {
            Some(ValueSource::CommandLine) => "flag",
            Some(ValueSource::EnvVariable) => "environment",
            _ if file.contains(&key) => "file",
            _ => "default",
        };
        let value = value.to_string_lossy();
        let line = match origin {
            _ if is_secret(&key, &value) => {
                format!("# {key} is set and not shown (from the {origin})")
            }
            "default" => format!("# {key} = {}", literal(&value)),
            _ => format!("{key} = {} # {origin}", literal(&value)),
        };
        writeln!(text, "{line}").expect("writing to a String cannot fail");
    }
    text + file.identity.shown()
}

/// Formats a TOML value. Integers and booleans are unquoted only if they round-trip to the same
/// text, which `0x10` and `+1` do not.
fn literal(value: &str) -> String {
    match value.parse::<toml::Value>() {
        Ok(plain @ (toml::Value::Integer(_) | toml::Value::Boolean(_)))
            if plain.to_string() == value =>
        {
            value.to_owned()
        }
        _ => toml::Value::String(value.to_owned()).to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(text: &str) -> String {
        FileLayer::parse(Path::new("b.toml"), text).unwrap_err().to_string()
    }

    #[test]
    fn an_unknown_key_is_refused_with_a_suggestion() {
        assert_eq!(
            refused("sesion-timeout = 5"),
            "b.toml: unknown key \"sesion-timeout\"; did you mean \"session-timeout-ms\"?"
        );
        assert_eq!(
            refused("peer_listen = \"a:1\""),
            "b.toml: unknown key \"peer_listen\"; did you mean \"peer-listen\"?"
        );
        assert!(
            refused("wibble = 1")
                .contains("known keys are id, rack, cluster-name, balance, default-replicas")
        );
    }

    #[test]
    fn a_section_or_a_list_is_refused_with_an_explanation() {
        assert_eq!(
            refused("[limits]\nconnections-max = 5"),
            "b.toml: \"limits\" is a section; it must be a string, a number or true/false; all \
             keys belong at the top level, except those of [oauth], [ldap] and [login-service]"
        );
        assert!(refused("listen = [\"a\"]").contains("\"listen\" is a list"));
        assert!(refused("id = ").contains("is not TOML"));
    }

    #[test]
    fn a_misspelt_variable_is_refused_and_a_foreign_one_is_left_alone() {
        let check = |name: &str| check_environment([name.to_owned()].into_iter());
        assert_eq!(
            check("BELLWETHER_ADVERTISED").unwrap_err().to_string(),
            "unknown environment variable BELLWETHER_ADVERTISED; did you mean BELLWETHER_ADVERTISE?"
        );
        for fine in [
            "BELLWETHER_SERVICE_HOST",
            "BELLWETHER_PORT_7400_TCP",
            "BELLWETHER_CONNECT",
            "HOME",
            "BELLWETHER_ID",
        ] {
            check(fine).unwrap();
        }
    }

    #[test]
    fn a_variable_that_extends_the_name_of_a_setting_gets_a_warning() {
        let warnings =
            |name: &str| environment_warnings([format!("BELLWETHER_{name}")].into_iter());
        for (given, meant) in
            [("DATA_DIR", "DATA"), ("TLS_CERT_FILE", "TLS_CERT"), ("NODE_ID", "ID")]
        {
            assert!(warnings(given)[0].ends_with(&format!("BELLWETHER_{meant}?")), "{given}");
        }
        let others = ["ZOOKEEPER_SERVICE_HOST", "CONNECT_TLS_CRL", "VHOST"].map(str::to_owned);
        for fine in keys().iter().map(|key| key.to_uppercase().replace('-', "_")).chain(others) {
            assert!(warnings(&fine).is_empty(), "{fine}");
        }
    }

    /// Unquoted, the rack name 0x10 would be read back as 16, which is another rack.
    #[test]
    fn a_string_that_looks_like_a_number_is_quoted() {
        for (value, shown) in [
            ("16", "16"),
            ("true", "true"),
            ("0x10", "\"0x10\""),
            ("+1", "\"+1\""),
            ("1_000", "\"1_000\""),
            ("1 # one", "\"1 # one\""),
            ("007", "\"007\""),
        ] {
            assert_eq!(literal(value), shown);
        }
    }

    #[test]
    fn every_setting_can_be_given_in_the_environment_under_its_own_name() {
        let command = Settings::augment_args(Command::new("settings"));
        for arg in command.get_arguments() {
            let (key, variable) = (arg.get_long().unwrap(), arg.get_env().unwrap());
            assert_eq!(variable.to_str(), Some(variable_of(key).as_str()));
        }
    }
}
