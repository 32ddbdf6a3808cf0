//! The `log` setting: a level or a `tracing` filter. `tracing` takes any unknown word for a target
//! and then logs nothing else, so this module translates other systems' level names and reports
//! the words that select nothing.

use tracing::level_filters::LevelFilter;
use tracing::warn;
use tracing_subscriber::EnvFilter;

use super::log_targets;

/// Added to a bare log level to limit libraries to errors. The broker logs the same events with
/// more context.
const LIBRARY_DIRECTIVES: &str = "zookeeper=error,zookeeper_client=error,hyper=error,ldap3=error";

/// The level names of syslog, RabbitMQ and log4j, with their equivalents.
const LEVEL_ALIASES: &[(&str, &str)] = &[
    ("none", "off"),
    ("fatal", "error"),
    ("critical", "error"),
    ("err", "error"),
    ("warning", "warn"),
    ("notice", "info"),
];

/// The targets that log, apart from the modules below them.
const TARGETS: &[&str] = &[
    "audit",
    "bellwether",
    "bellwether_admission",
    "bellwether_backup",
    "bellwether_broker",
    "bellwether_cli",
    "bellwether_client",
    "bellwether_cluster",
    "bellwether_config",
    "bellwether_coordinator",
    "bellwether_definitions",
    "bellwether_frontends",
    "bellwether_frontends_amqp",
    "bellwether_frontends_amqp10",
    "bellwether_frontends_common",
    "bellwether_frontends_gateway",
    "bellwether_frontends_links",
    "bellwether_frontends_mqtt",
    "bellwether_frontends_native",
    "bellwether_frontends_stomp",
    "bellwether_frontends_stream",
    "bellwether_frontends_topics",
    "bellwether_identity",
    "bellwether_journal",
    "bellwether_management",
    "bellwether_metadata",
    "bellwether_migrate",
    "bellwether_shard",
    "bellwether_shovel",
    "bellwether_telemetry",
    "bellwether_tls",
    "hyper",
    "hyper_util",
    "rustls",
    "tokio",
    "zookeeper",
    "zookeeper_client",
];

/// A parsed `log` setting.
pub struct LogFilter {
    pub filter: EnvFilter,
    /// One warning for each word that is no level or known target.
    pub warnings: Vec<String>,
}

/// Parses the `log` setting, falling back to `RUST_LOG` and then `info`. An error message starts
/// with the invalid value.
pub fn parse(given: Option<&str>) -> Result<LogFilter, String> {
    let text = given.map(str::to_owned).or_else(|| std::env::var("RUST_LOG").ok());
    let text = text.unwrap_or_default();
    let given = text.split(',').map(str::trim).filter(|directive| !directive.is_empty());
    let given: Vec<String> = given.map(with_standard_level).collect();
    let warnings: Vec<String> = given.iter().filter_map(|one| warn_if_unknown(one)).collect();
    // A filter that selects nothing would silence the broker.
    let selects_nothing = warnings.len() == given.len();
    let mut directives = log_targets::with_crate_paths(given);
    if selects_nothing {
        directives.push("info".to_owned());
    }
    if selects_nothing || !text.contains(['=', ',']) {
        directives.push(LIBRARY_DIRECTIVES.to_owned());
    }
    if !warnings.is_empty() {
        directives.push(format!("{}=warn", module_path!()));
    }
    match EnvFilter::try_new(directives.join(",")) {
        Ok(filter) => Ok(LogFilter { filter, warnings }),
        Err(error) => Err(format!("{text}: {error}; give a level such as info or debug")),
    }
}

/// Logs the warnings of a filter. That filter lets them pass, whatever its level.
pub fn log_warnings(warnings: &[String]) {
    for warning in warnings {
        warn!("{warning}");
    }
}

/// Replaces a level from [`LEVEL_ALIASES`] in one directive.
fn with_standard_level(directive: &str) -> String {
    let (target, level) = directive.split_at(directive.rfind('=').map_or(0, |at| at + 1));
    let alias = LEVEL_ALIASES.iter().find(|(alias, _)| alias.eq_ignore_ascii_case(level));
    format!("{target}{}", alias.map_or(level, |(_, standard)| standard))
}

fn warn_if_unknown(directive: &str) -> Option<String> {
    let target = log_targets::target_of(directive);
    let mut path = target.split("::");
    let is_known = match (path.next(), path.next()) {
        _ if target.is_empty() || directive.parse::<LevelFilter>().is_ok() => true,
        (Some("bellwether_broker"), Some(module)) => log_targets::is_broker_module(module),
        // This is only the start of the frontends' crate names, so it has no modules.
        (Some("bellwether_frontends"), Some(_)) => false,
        (root, _) => root.is_some_and(|root| TARGETS.contains(&root)),
    };
    (!is_known).then(|| {
        format!(
            "log: {target:?} is not a level (error, warn, info, debug or trace) or a known \
             target, such as bellwether_broker::peers"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn directives(given: &str) -> Vec<String> {
        parse(Some(given)).unwrap().filter.to_string().split(',').map(str::to_owned).collect()
    }

    #[test]
    fn a_filter_selects_a_module_of_the_broker_in_the_crate_that_holds_it() {
        let given = "info,bellwether_broker::native=debug,bellwether_broker::running=trace";
        let parsed = directives(given).join(",");
        assert!(parsed.contains("bellwether_frontends_native=debug"), "{parsed}");
        assert!(parsed.contains("bellwether_broker::running=trace"), "{parsed}");
    }

    #[test]
    fn level_names_of_other_systems_are_understood() {
        for (given, standard) in [
            ("warning", "warn"),
            (" WARNING ", "warn"),
            ("critical", "error"),
            ("", "info"),
            ("Notice, audit=warning", "info,audit=warn"),
        ] {
            assert_eq!(directives(given), directives(standard), "{given}");
            assert!(parse(Some(given)).unwrap().warnings.is_empty(), "{given}");
        }
    }

    #[test]
    fn an_unknown_word_is_reported_and_does_not_silence_the_log() {
        for given in [
            "verbose",
            "peers=debug",
            "info,bellwether_broker::raft=debug",
            "bellwether_frontends::amqp=debug",
        ] {
            assert_eq!(parse(Some(given)).unwrap().warnings.len(), 1, "{given}");
            assert!(directives(given).contains(&"info".to_owned()), "{given}");
        }
    }
}
