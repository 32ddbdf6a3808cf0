//! Fuzzing entry points: the parsers of external input (configuration and backups), as functions
//! that need no files, environment or cluster.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

use bellwether_backup::{data, definitions};
use bellwether_cluster::config::Addresses;
use bellwether_protocol::ids::BrokerId;
use clap::FromArgMatches as _;

use crate::args::clap_error_message;
use crate::serve::layers::{self, FileLayer};
use crate::serve::reconfigure;
use crate::serve::settings::Settings;

/// A parsed and validated configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Understood {
    /// The effective settings by key, including secrets.
    pub values: BTreeMap<String, String>,
    /// The output of `--print-config`.
    pub printed: String,
}

/// The keys of all settings.
#[must_use]
pub fn keys() -> Vec<String> {
    layers::keys()
}

/// Validates a configuration as `serve` does, from the text of a config file, the names of
/// environment variables, and flags.
///
/// # Errors
/// The message that the operator would see.
pub fn configuration(
    file: &str,
    variables: &[String],
    flags: &[String],
) -> Result<Understood, String> {
    layers::check_environment(variables.iter().cloned()).map_err(|error| error.to_string())?;
    let layer =
        FileLayer::parse(Path::new("bellwether.toml"), file).map_err(|error| error.to_string())?;
    let line = std::iter::once("serve").chain(flags.iter().map(String::as_str));
    let matches = layer
        .beneath(reconfigure::settings_parser_without_env())
        .try_get_matches_from(line.map(OsString::from))
        .map_err(|error| clap_error_message(&error))?;
    let settings =
        Settings::from_arg_matches(&matches).map_err(|error| clap_error_message(&error))?;
    let nowhere = Addresses { client: String::new(), peer: String::new() };
    let broker = settings.broker(BrokerId(settings.id.unwrap_or(0)), nowhere);
    broker.check().map_err(|error| error.to_string())?;
    reconfigure::log_filter(settings.log.as_deref())?;
    let values = layers::values(&matches);
    Ok(Understood { values, printed: layers::print(&matches, &layer) })
}

/// Validates a cluster-wide setting as a broker does for `cluster config set`. `None` unsets it.
///
/// # Errors
/// The message that the operator would see.
pub fn setting(key: &str, value: Option<&str>) -> Result<(), String> {
    reconfigure::judge(BTreeMap::new(), key, value)
}

/// Validates a data backup and returns its numbers of queues and messages.
///
/// # Errors
/// Describes the corruption and its position.
pub fn backup_of_data(bytes: &[u8]) -> Result<(u64, u64), String> {
    let data::End { queues, messages } = data::Reader::new(bytes)?.check(|_| ())?;
    Ok((queues, messages))
}

/// Validates a definitions backup.
///
/// # Errors
/// Describes why the backup is invalid.
pub fn backup_of_definitions(bytes: &[u8]) -> Result<(), String> {
    definitions::check(bytes)
}
