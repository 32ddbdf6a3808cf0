//! Log targets: `tracing` selects by module path, and modules move. A filter is a released setting,
//! so `bellwether_broker::MODULE` selects that module in whichever crate holds it now.

/// The crate that held the whole broker up to release 0.1.3.
const BROKER: &str = "bellwether_broker";

/// The crates that were split off [`BROKER`].
const BROKER_CRATES: &[&str] = &["bellwether_cluster", FRONTENDS, "bellwether_shard"];

/// The crate that held the settings and the metadata in release 0.1.4.
const CLUSTER: &str = "bellwether_cluster";

/// The modules that were split off [`CLUSTER`], with their present paths.
const CLUSTER_MODULES: &[(&str, &str)] = &[
    ("bellwether_cluster::auth::users", "bellwether_metadata::users"),
    ("bellwether_cluster::config", "bellwether_config"),
    ("bellwether_cluster::metadata", "bellwether_metadata"),
];

/// The start of the name of every crate under `broker/frontends`, so that it selects them all. Up
/// to release 0.1.5 they were the modules of one crate with this name.
const FRONTENDS: &str = "bellwether_frontends";

/// The modules of [`BROKER`] in release 0.1.3, with their present paths.
const MODULES: &[(&str, &str)] = &[
    ("amqp", "bellwether_frontends_amqp"),
    ("auth", "bellwether_cluster::auth"),
    ("clients", "bellwether_frontends_common"),
    ("cluster", "bellwether_cluster::membership"),
    ("cluster", "bellwether_cluster::balancer"),
    ("cluster_time", "bellwether_shard::cluster_time"),
    ("config", "bellwether_config"),
    ("dead_letter", "bellwether_cluster::dead_letter"),
    ("gateway", "bellwether_frontends_gateway"),
    ("http", "bellwether_cluster::monitoring"),
    ("links", "bellwether_frontends_links"),
    ("listener", "bellwether_cluster::listener"),
    ("metadata", "bellwether_metadata"),
    ("mqtt", "bellwether_frontends_mqtt"),
    ("names", "bellwether_shard::names"),
    ("native", "bellwether_frontends_native"),
    ("peers", "bellwether_cluster::peers"),
    ("publish", "bellwether_shard::publish"),
    ("relay", "bellwether_cluster::relay"),
    ("salvage", "bellwether_cluster::salvage"),
    ("shard", "bellwether_shard::shard"),
    ("stats", "bellwether_cluster::stats"),
    ("stomp", "bellwether_frontends_stomp"),
    ("telemetry", "bellwether_shard::telemetry"),
    ("topics", "bellwether_frontends_topics"),
    ("server", "bellwether_broker::server"),
];

/// The modules of [`BROKER`] in release 0.1.0 that later had other names.
const FIRST_MODULES: &[(&str, &str)] = &[
    ("admin", "bellwether_cluster::monitoring"),
    ("catalog", "bellwether_metadata"),
    ("connection", "bellwether_frontends_native"),
    ("controller", "bellwether_cluster::balancer::controller"),
    ("descriptors", "bellwether_cluster::listener::fd_limit"),
    ("letters", "bellwether_cluster::dead_letter"),
    ("live", "bellwether_broker::server::reload"),
    ("login", "bellwether_cluster::auth"),
    ("memory", "bellwether_shard::telemetry::memory"),
    ("pulse", "bellwether_broker::server::liveness"),
    ("run", "bellwether_broker::server"),
    ("session", "bellwether_cluster::membership::session"),
    ("stall", "bellwether_broker::server::disk_stall"),
    ("tls", "bellwether_config::tls"),
    ("traces", "bellwether_shard::telemetry::traces"),
];

/// Other paths that were renamed. These apply after the tables above.
const RENAMED_PATHS: &[(&str, &str)] = &[
    ("bellwether_link", "bellwether_shovel"),
    ("bellwether_stream_frontend", "bellwether_frontends_stream"),
    ("bellwether_cluster::peers::link", "bellwether_cluster::peers::connection"),
    (
        "bellwether_cluster::relay::link::connection",
        "bellwether_cluster::relay::connection::socket",
    ),
    ("bellwether_cluster::relay::link", "bellwether_cluster::relay::connection"),
];

/// The part of a directive before its span and its level.
pub fn target_of(directive: &str) -> &str {
    directive.split(['=', '[']).next().unwrap_or_default()
}

/// Whether `bellwether_broker::NAME` selects anything.
pub fn is_broker_module(name: &str) -> bool {
    // A target selects every module whose path starts with it.
    MODULES.iter().any(|(module, _)| module.starts_with(name))
        || FIRST_MODULES.iter().any(|(module, _)| *module == name)
}

/// Adds to each directive the ones that select the same code at its present path.
pub fn with_current_paths(mut directives: Vec<String>) -> Vec<String> {
    // Two targets can have the same present path. The later directive wins then, and must be the
    // more specific one.
    directives.sort_by_key(|directive| {
        let target = target_of(directive);
        let was_split = [BROKER, CLUSTER].contains(&target);
        (!was_split, target.len())
    });
    let mut current = Vec::new();
    for directive in directives {
        let (target, span_and_level) = directive.split_at(target_of(&directive).len());
        for path in current_paths(target) {
            current.push(format!("{}{span_and_level}", renamed(&path)));
            for moved in split_off_cluster(&path) {
                current.push(format!("{moved}{span_and_level}"));
            }
        }
        current.push(directive);
    }
    current
}

fn current_paths(target: &str) -> Vec<String> {
    if target == BROKER {
        return BROKER_CRATES.iter().map(|name| (*name).to_owned()).collect();
    }
    if let Some(path) = target.strip_prefix(FRONTENDS).and_then(|rest| rest.strip_prefix("::")) {
        return vec![format!("{FRONTENDS}_{path}")];
    }
    let Some(path) = target.strip_prefix(BROKER).and_then(|rest| rest.strip_prefix("::")) else {
        return vec![target.to_owned()];
    };
    let mut paths = Vec::new();
    for (old, new) in MODULES.iter().chain(FIRST_MODULES) {
        if let Some(below) = below(path, old) {
            paths.push(format!("{new}{below}"));
        }
    }
    for (old, new) in MODULES {
        if old.starts_with(path) {
            paths.push((*new).to_owned());
        }
    }
    paths
}

/// The present paths of the code that `path` selected in [`CLUSTER`] and that has left it.
fn split_off_cluster(path: &str) -> Vec<String> {
    let mut paths = Vec::new();
    for (old, new) in CLUSTER_MODULES {
        if let Some(below) = below(path, old) {
            paths.push(format!("{new}{below}"));
        } else if path.starts_with(CLUSTER) && old.starts_with(path) {
            paths.push((*new).to_owned());
        }
    }
    paths
}

fn renamed(path: &str) -> String {
    for (old, new) in RENAMED_PATHS {
        if let Some(below) = below(path, old) {
            return format!("{new}{below}");
        }
    }
    path.to_owned()
}

/// What follows `module` in `path`, if `path` names that module or something in it.
fn below<'a>(path: &'a str, module: &str) -> Option<&'a str> {
    path.strip_prefix(module).filter(|rest| rest.is_empty() || rest.starts_with("::"))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn translated(filter: &str) -> Vec<String> {
        with_current_paths(filter.split(',').map(str::to_owned).collect())
    }

    #[test]
    fn a_released_target_selects_the_moved_code() {
        for (released, current) in [
            ("bellwether_broker::native=debug", "bellwether_frontends_native=debug"),
            ("bellwether_broker::shard::log=trace", "bellwether_shard::shard::log=trace"),
            ("bellwether_broker::admin=off", "bellwether_cluster::monitoring=off"),
            ("bellwether_broker::peers::link=warn", "bellwether_cluster::peers::connection=warn"),
            ("bellwether_broker::amqp[channel]=debug", "bellwether_frontends_amqp[channel]=debug"),
            ("bellwether_broker::cluster=debug", "bellwether_shard::cluster_time=debug"),
            ("bellwether_broker=debug", "bellwether_shard=debug"),
            ("bellwether_broker", "bellwether_cluster"),
            ("bellwether_broker=debug", "bellwether_metadata=debug"),
            ("bellwether_cluster=debug", "bellwether_config=debug"),
            ("bellwether_cluster::auth=off", "bellwether_metadata::users=off"),
            ("bellwether_cluster::metadata::copy=off", "bellwether_metadata::copy=off"),
            ("bellwether_link=debug", "bellwether_shovel=debug"),
            ("bellwether_frontends::amqp::channel=off", "bellwether_frontends_amqp::channel=off"),
            ("bellwether_stream_frontend=debug", "bellwether_frontends_stream=debug"),
        ] {
            let directives = translated(released);
            assert!(directives.contains(&current.to_owned()), "{released}: {directives:?}");
        }
    }

    #[test]
    fn the_more_specific_of_two_targets_wins() {
        let directives =
            translated("bellwether_broker::cluster_time=off,bellwether_broker::cluster=debug");
        let last = directives.iter().rfind(|one| one.starts_with("bellwether_shard::cluster_time"));
        assert_eq!(last.unwrap(), "bellwether_shard::cluster_time=off");

        let directives = translated("bellwether_config=off,bellwether_cluster=debug");
        let last = directives.iter().rfind(|one| one.starts_with("bellwether_config"));
        assert_eq!(last.unwrap(), "bellwether_config=off");
    }

    #[test]
    fn every_present_path_is_a_module() {
        let broker = Path::new(env!("CARGO_MANIFEST_DIR")).join("../broker");
        for (_, path) in MODULES.iter().chain(FIRST_MODULES).chain(CLUSTER_MODULES) {
            let (name, modules) = path.split_once("::").unwrap_or((path, "lib"));
            let directory =
                if name == BROKER { "" } else { name.trim_start_matches("bellwether_") };
            let directory = directory.replace("frontends_", "frontends/");
            let module = broker.join(directory).join("src").join(modules.replace("::", "/"));
            assert!(module.is_dir() || module.with_extension("rs").is_file(), "{path}");
        }
    }
}
