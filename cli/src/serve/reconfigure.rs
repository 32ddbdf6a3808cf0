//! Runtime reconfiguration: re-evaluates the configuration layers on SIGHUP or when a cluster-wide
//! setting changes. Cluster-wide settings are the lowest layer.
//!
//! Dynamic settings are applied, and those that need a restart are reported. An invalid
//! configuration changes nothing.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::Write as _;
use std::sync::Arc;

use bellwether_backup::SettingRules;
use bellwether_cluster::config::reload::{ClusterSettings, RELOADABLE};
use bellwether_cluster::config::{Addresses, BrokerConfig};
use bellwether_management::operations::text::suggestion;
use bellwether_protocol::ids::BrokerId;
use clap::{Args as _, FromArgMatches as _};
use parking_lot::Mutex;
use tokio::sync::watch;
use tracing::{error, info, warn};

use super::identity::IdentitySections;
use super::layers;
use super::log_filter::{self, LogFilter};
use super::logs::LogFilterHandle;
use super::settings::Settings;
use crate::args::{self, Command};
use crate::warnings;

/// The only dynamic setting that belongs to the process instead of `BrokerConfig`.
const LOG: &str = "log";

/// Whether a setting may change while the broker runs.
pub fn is_changeable(key: &str) -> bool {
    key == LOG || RELOADABLE.iter().any(|one| one.key == key)
}

/// Applies configuration changes to a running broker.
pub struct Reconfigurer {
    arguments: Vec<OsString>,
    log: LogFilterHandle,
    config: watch::Sender<Arc<BrokerConfig>>,
    state: Mutex<State>,
    identity: Option<IdentitySections>,
}

struct State {
    /// The cluster-wide settings, as stored in the coordinator.
    cluster: BTreeMap<String, String>,
    /// The effective values. Settings that need a restart keep their startup values.
    values: BTreeMap<String, String>,
}

impl Reconfigurer {
    /// Creates the reconfigurer from the broker's startup `arguments` and the `values` that they
    /// produced.
    pub fn new(
        arguments: Vec<OsString>,
        values: BTreeMap<String, String>,
        log: LogFilterHandle,
        config: BrokerConfig,
    ) -> (Reconfigurer, watch::Receiver<Arc<BrokerConfig>>) {
        let (config, receiver) = watch::channel(Arc::new(config));
        let state = Mutex::new(State { cluster: BTreeMap::new(), values });
        (Reconfigurer { arguments, log, config, state, identity: None }, receiver)
    }

    /// Notes the providers' settings at the start, so that a reload can report a change.
    pub fn with_identity(self, identity: IdentitySections) -> Reconfigurer {
        Reconfigurer { identity: Some(identity), ..self }
    }

    /// The effective configuration.
    pub fn config(&self) -> Arc<BrokerConfig> {
        self.config.borrow().clone()
    }

    /// Rereads the config file and applies any changes.
    pub fn reload(&self) -> Result<String, String> {
        let mut state = self.state.lock();
        let cluster = state.cluster.clone();
        self.apply_layers(&mut state, cluster)
    }

    /// Applies all layers on top of `cluster`, atomically. Returns a description of the changes.
    fn apply_layers(
        &self,
        state: &mut State,
        cluster: BTreeMap<String, String>,
    ) -> Result<String, String> {
        let known = known(&cluster);
        let understood = args::parse_args_with_defaults(&known, &self.arguments)
            .map_err(|error| args::clap_error_message(&error))?;
        let Command::Serve(serve) = &understood.command else {
            return Err("the command line no longer parses as `serve`".to_owned());
        };
        let matches = understood.matches.subcommand_matches("serve").ok_or("no matches")?;
        let values = layers::values(matches);

        let running = self.config();
        let wanted = serve.settings.broker(running.id, running.addresses.clone());
        let mut next = (*running).clone();
        for one in RELOADABLE {
            (one.copy_from)(&mut next, &wanted);
        }
        next.check().map_err(|error| error.to_string())?;
        let filter = log_filter(serve.settings.log.as_deref())?;

        let outcome = describe_changes(&state.values, &values);
        if state.values.get(LOG) != values.get(LOG) {
            self.log.set(filter)?;
        }
        if state.values != values {
            understood.warnings.iter().for_each(|warning| warn!("{warning}"));
        }
        if self.identity.as_ref().is_some_and(|running| *running != understood.file.identity) {
            warn!(
                "[oauth], [ldap] or [login-service] has changed, which takes effect only after a restart"
            );
        }
        if next != *running {
            self.config.send_replace(Arc::new(next));
        }
        for key in layers::keys().into_iter().filter(|key| is_changeable(key)) {
            match values.get(&key) {
                Some(value) => drop(state.values.insert(key, value.clone())),
                None => drop(state.values.remove(&key)),
            }
        }
        state.cluster = cluster;
        Ok(outcome)
    }
}

impl ClusterSettings for Reconfigurer {
    fn validate(&self, key: &str, value: Option<&str>) -> Result<(), String> {
        let state = self.state.lock();
        let cluster = known(&state.cluster);
        drop(state);
        judge(cluster, key, value)
    }

    fn apply(&self, settings: BTreeMap<String, String>) {
        let mut state = self.state.lock();
        if state.cluster == settings {
            return;
        }
        for key in settings.keys().filter(|key| !is_changeable(key)) {
            warn!(
                key,
                "ignoring a cluster-wide setting that this version cannot change at runtime"
            );
        }
        match self.apply_layers(&mut state, settings) {
            Ok(outcome) => info!(outcome, "applied cluster-wide settings"),
            Err(why) => {
                error!(
                    why,
                    "cluster-wide settings are invalid for this broker; keeping the previous \
                     configuration"
                )
            }
        }
    }
}

/// Validates setting `key` to `value`, or unsetting it, given the existing cluster-wide settings in
/// `cluster`.
pub fn judge(
    mut cluster: BTreeMap<String, String>,
    key: &str,
    value: Option<&str>,
) -> Result<(), String> {
    check_changeable(key)?;
    let Some(value) = value else { return Ok(()) };
    cluster.insert(key.to_owned(), value.to_owned());
    validate_values(&cluster)
}

/// Warnings for the operator about the value of `cluster config set`. An invalid key or value is
/// left for the broker to refuse.
pub fn cluster_value_warnings(key: &str, value: &str) -> Vec<String> {
    let parser = settings_parser_without_env();
    let Some(arg) = parser.get_arguments().find(|arg| arg.get_long() == Some(key)) else {
        return Vec::new();
    };
    match key {
        LOG => log_filter(Some(value)).map(|filter| filter.warnings).unwrap_or_default(),
        _ => warnings::for_value(arg, value).into_iter().collect(),
    }
}

/// The entries of `cluster` that this version can change at runtime.
fn known(cluster: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let changeable = cluster.iter().filter(|(key, _)| is_changeable(key));
    changeable.map(|(key, value)| (key.clone(), value.clone())).collect()
}

/// The rules of [`judge`], for the settings in a backup.
pub struct ChangeableSettings;

impl SettingRules for ChangeableSettings {
    fn is_changeable(&self, key: &str) -> bool {
        check_changeable(key).is_ok()
    }

    fn check(
        &self,
        others: BTreeMap<String, String>,
        key: &str,
        value: &str,
    ) -> Result<(), String> {
        judge(others, key, Some(value))
    }
}

/// Checks that `key` is a known, dynamic setting.
pub fn check_changeable(key: &str) -> Result<(), String> {
    let keys = layers::keys();
    if !keys.iter().any(|known| known == key) {
        let changeable: Vec<String> = keys.into_iter().filter(|key| is_changeable(key)).collect();
        return Err(format!("unknown key {key:?}{}", suggestion(key, &changeable)));
    }
    if !is_changeable(key) {
        return Err(format!(
            "{key} cannot change while brokers run: set it in each broker's config file and do a \
             rolling restart"
        ));
    }
    Ok(())
}

/// Validates cluster-wide settings as they would apply to a broker with no configuration of its
/// own.
fn validate_values(cluster: &BTreeMap<String, String>) -> Result<(), String> {
    let flags = cluster.iter().map(|(key, value)| OsString::from(format!("--{key}={value}")));
    let line = std::iter::once(OsString::from("serve")).chain(flags);
    let matches = settings_parser_without_env()
        .try_get_matches_from(line)
        .map_err(|error| setting_error_message(&error))?;
    let settings =
        Settings::from_arg_matches(&matches).map_err(|error| setting_error_message(&error))?;
    let nowhere = Addresses { client: String::new(), peer: String::new() };
    settings.broker(BrokerId(0), nowhere).check().map_err(|error| error.to_string())?;
    log_filter(settings.log.as_deref()).map(drop)
}

pub fn log_filter(given: Option<&str>) -> Result<LogFilter, String> {
    log_filter::parse(given).map_err(|why| format!("{LOG} = {why}"))
}

/// Rephrases a clap error in terms of the setting's key, since the operator did not pass a flag.
fn setting_error_message(error: &clap::Error) -> String {
    use clap::error::{ContextKind, ContextValue};
    let text = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => Some(text.as_str()),
        _ => None,
    };
    let (Some(flag), Some(value)) =
        (text(ContextKind::InvalidArg), text(ContextKind::InvalidValue))
    else {
        return args::clap_error_message(error);
    };
    let key = flag.trim_start_matches("--").split([' ', '=', '[']).next().unwrap_or(flag);
    let why = match (error.get(ContextKind::ValidValue), std::error::Error::source(error)) {
        (Some(ContextValue::Strings(allowed)), _) if !allowed.is_empty() => {
            format!("allowed values are {}", allowed.join(", "))
        }
        (_, Some(source)) => source.to_string(),
        (_, None) => "invalid value for this setting".to_owned(),
    };
    match value {
        "" => format!("{key} needs a value: {why}"),
        value => format!("{key} = {value}: {why}"),
    }
}

/// A settings parser that ignores the environment, so that every broker validates a cluster-wide
/// value the same way.
pub fn settings_parser_without_env() -> clap::Command {
    Settings::augment_args(clap::Command::new("serve"))
        .mut_args(|argument| argument.env(clap::builder::Resettable::Reset))
}

/// Describes the differences between `before` and `now`, and which of them need a restart.
fn describe_changes(before: &BTreeMap<String, String>, now: &BTreeMap<String, String>) -> String {
    let (mut changed, mut restart) = (String::new(), String::new());
    for key in layers::keys() {
        let (from, to) = (before.get(&key), now.get(&key));
        if from == to {
            continue;
        }
        let list = if is_changeable(&key) { &mut changed } else { &mut restart };
        let comma = if list.is_empty() { "" } else { ", " };
        let (from, to) = (layers::display_value(&key, from), layers::display_value(&key, to));
        write!(list, "{comma}{key} from {from} to {to}").expect("writing to a String cannot fail");
    }
    match (changed.is_empty(), restart.is_empty()) {
        (true, true) => "nothing has changed".to_owned(),
        (false, true) => format!("changed: {changed}"),
        (true, false) => format!("needs a restart: {restart}"),
        (false, false) => format!("changed: {changed}; needs a restart: {restart}"),
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;
    use std::time::Duration;

    use super::*;

    #[test]
    fn cluster_settings_are_validated_without_the_brokers_environment() {
        let reads = Settings::augment_args(clap::Command::new("serve"));
        assert!(reads.get_arguments().all(|argument| argument.get_env().is_some()));
        assert!(
            settings_parser_without_env()
                .get_arguments()
                .all(|argument| argument.get_env().is_none())
        );
    }

    struct Running {
        dir: tempfile::TempDir,
        reconfigurer: Reconfigurer,
    }

    impl Running {
        /// A broker with this configuration file, and these flags.
        fn with(file: &str, flags: &[&str]) -> Running {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("b.toml");
            std::fs::write(&path, file).unwrap();
            let mut arguments: Vec<OsString> =
                ["bellwether", "serve", "--config"].map(OsString::from).to_vec();
            arguments.push(path.into_os_string());
            arguments.extend(flags.iter().map(OsString::from));
            let parsed = args::parse_args(&arguments).unwrap();
            let Command::Serve(serve) = &parsed.command else {
                panic!("the command must be serve")
            };
            let addresses = Addresses { client: "h:1".into(), peer: "h:2".into() };
            let config = serve.settings.broker(BrokerId(1), addresses);
            let values = layers::values(parsed.matches.subcommand_matches("serve").unwrap());
            let (reconfigurer, _) =
                Reconfigurer::new(arguments, values, LogFilterHandle::none(), config);
            Running { dir, reconfigurer }
        }

        fn write(&self, file: &str) -> &Running {
            std::fs::write(self.dir.path().join("b.toml"), file).unwrap();
            self
        }

        fn cluster(&self, settings: &[(&str, &str)]) -> &Running {
            let owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
            self.reconfigurer.apply(settings.iter().map(owned).collect());
            self
        }

        fn heartbeat_s(&self) -> u64 {
            self.reconfigurer.config().timing.heartbeat.as_secs()
        }
    }

    #[test]
    fn a_reload_applies_reloadable_settings_and_names_those_that_need_a_restart() {
        let broker = Running::with("heartbeat = \"11s\"\ndata = \"a\"", &[]);
        broker.write("heartbeat = \"12s\"\ndata = \"b\"\nreplace-after = \"off\"\nlog = \"warn\"");
        let message = broker.reconfigurer.reload().unwrap();
        assert_eq!(
            message,
            "changed: log from (not set) to warn, replace-after from 10m to off, heartbeat from \
             11s to 12s; needs a restart: data from a to b"
        );
        let config = broker.reconfigurer.config();
        assert_eq!(config.timing.heartbeat, Duration::from_secs(12));
        assert_eq!(config.timing.replace_after, None);
        assert_eq!(config.data, PathBuf::from("a"), "a running broker keeps its data directory");
        // A second reload reports only the change that still needs a restart.
        assert_eq!(broker.reconfigurer.reload().unwrap(), "needs a restart: data from a to b");
    }

    #[test]
    fn a_bad_file_changes_nothing_and_says_why() {
        let broker = Running::with("heartbeat = \"11s\"", &[]);
        for (file, why) in [
            (
                "heartbeat = \"12s\"\nprefetch-max = 0",
                "prefetch-max = 0: the allowed range is 1 to 1000000",
            ),
            ("heartbeat = \"12s\"\nprefech-max = 5", "did you mean \"prefetch-max\"?"),
            ("heartbeat = \"12s\"\nprefetch-max = \"many\"", "b.toml: invalid value 'many'"),
            ("heartbeat = \"12s\"\nlog = \"a=b=c\"", "log = a=b=c"),
            ("heartbeat = ", "is not TOML"),
        ] {
            let message = broker.write(file).reconfigurer.reload().unwrap_err();
            assert!(message.contains(why), "{message}");
            assert_eq!(broker.heartbeat_s(), 11, "{file}");
        }
        std::fs::remove_file(broker.dir.path().join("b.toml")).unwrap();
        assert!(broker.reconfigurer.reload().unwrap_err().contains("cannot read"));
        assert_eq!(broker.heartbeat_s(), 11);
    }

    #[test]
    fn the_file_and_the_flags_override_cluster_settings() {
        let broker = Running::with("", &["--prefetch-max", "5"]);
        broker.cluster(&[("heartbeat", "20s"), ("prefetch-max", "9")]);
        assert_eq!(broker.heartbeat_s(), 20);
        assert_eq!(
            broker.reconfigurer.config().limits.prefetch_max,
            5,
            "the flag takes precedence"
        );
        broker.write("heartbeat = \"12s\"").reconfigurer.reload().unwrap();
        assert_eq!(broker.heartbeat_s(), 12, "the file takes precedence");
        broker.write("").reconfigurer.reload().unwrap();
        assert_eq!(broker.heartbeat_s(), 20, "the cluster setting applies again");
        broker.cluster(&[]);
        assert_eq!(broker.heartbeat_s(), 10, "the default applies again");
    }

    #[test]
    fn invalid_cluster_settings_change_nothing() {
        let broker = Running::with("", &[]);
        broker.cluster(&[("heartbeat", "20s")]);
        broker.cluster(&[("heartbeat", "21s"), ("prefetch-max", "0")]);
        assert_eq!(broker.heartbeat_s(), 20);
        // Keys that are unknown or need a restart are ignored.
        broker.cluster(&[("heartbeat", "22s"), ("wibble", "1"), ("data", "elsewhere")]);
        assert_eq!(broker.heartbeat_s(), 22);
        assert_ne!(broker.reconfigurer.config().data, PathBuf::from("elsewhere"));
    }

    #[test]
    fn a_cluster_setting_is_validated_before_it_is_written() {
        let broker = Running::with("", &["--heartbeat", "3s"]);
        let validate = |key: &str, value: &str| broker.reconfigurer.validate(key, Some(value));
        validate("heartbeat", "20s").unwrap();
        validate("log", "debug").unwrap();
        for (key, value, why) in [
            ("hartbeat", "20s", "did you mean \"heartbeat\"?"),
            ("data", "x", "cannot change while brokers run"),
            ("promise", "100ms", "cannot change while brokers run"),
            ("heartbeat", "soon", "heartbeat = soon: \"soon\" is not a valid duration"),
            ("heartbeat", "", "is not a valid duration"),
            ("leader-settle", "0s", "leader-settle = 0s: the allowed range is 100ms to 86400s"),
            // The value is validated although a flag of this broker overrides it.
            ("heartbeat", "1ms", "the allowed range is 100ms to 600s"),
            ("log", "a=b=c", "give a level"),
        ] {
            let message = validate(key, value).unwrap_err();
            assert!(message.contains(why), "{message}");
            assert!(!message.contains("--"), "no flag was given: {message}");
        }
        // Only a known key can be unset.
        broker.reconfigurer.validate("heartbeat", None).unwrap();
        let message = broker.reconfigurer.validate("hartbeat", None).unwrap_err();
        assert!(message.contains("did you mean \"heartbeat\"?"), "{message}");
        let message = broker.reconfigurer.validate("wibble", None).unwrap_err();
        assert!(
            message.contains("known keys are") && message.contains("replace-after"),
            "{message}"
        );
        assert!(!message.contains("zookeeper"), "only those that can be set: {message}");
    }

    #[test]
    fn an_ambiguous_or_unknown_cluster_wide_value_gets_a_warning() {
        for (key, given, warnings) in [
            ("disk-free-min", "1.5Gi", 0),
            ("disk-free-min", "512M", 0),
            ("replace-after", "10M", 1),
            ("log", "verbose", 1),
        ] {
            assert_eq!(cluster_value_warnings(key, given).len(), warnings, "{given}");
        }
    }

    #[test]
    fn every_reloadable_key_is_a_known_setting() {
        let keys = layers::keys();
        for one in RELOADABLE {
            assert!(keys.iter().any(|key| key == one.key), "{}", one.key);
        }
    }
}
