//! Log targets: `tracing` selects by module path, and the broker consists of many crates.
//! `bellwether_broker::MODULE` selects that part of the broker in whichever crate holds it.

/// The target that selects the whole broker.
const BROKER: &str = "bellwether_broker";

/// The other crates that [`BROKER`] selects. `bellwether_frontends` is the start of the name of
/// every crate under `broker/frontends`, so it selects them all.
const BROKER_CRATES: &[&str] = &[
    "bellwether_cluster",
    "bellwether_config",
    "bellwether_frontends",
    "bellwether_metadata",
    "bellwether_shard",
    "bellwether_telemetry",
];

/// The names below [`BROKER`], with the paths that they select.
const MODULES: &[(&str, &str)] = &[
    ("amqp", "bellwether_frontends_amqp"),
    ("auth", "bellwether_cluster::auth"),
    ("auth::users", "bellwether_metadata::users"),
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
    ("telemetry", "bellwether_telemetry"),
    ("topics", "bellwether_frontends_topics"),
    ("server", "bellwether_broker::server"),
];

/// The part of a directive before its span and its level.
pub fn target_of(directive: &str) -> &str {
    directive.split(['=', '[']).next().unwrap_or_default()
}

/// Whether `bellwether_broker::NAME` selects anything.
pub fn is_broker_module(name: &str) -> bool {
    // A target selects every module whose path starts with it.
    MODULES.iter().any(|(module, _)| module.starts_with(name))
}

/// Adds to each directive for [`BROKER`] the ones that select its code in the other crates.
pub fn with_crate_paths(mut directives: Vec<String>) -> Vec<String> {
    // Two targets can select the same path. The later directive wins then, and must be the more
    // specific one.
    directives.sort_by_key(|directive| {
        let target = target_of(directive);
        (target != BROKER, target.len())
    });
    let mut all = Vec::new();
    for directive in directives {
        let (target, span_and_level) = directive.split_at(target_of(&directive).len());
        for path in crate_paths(target) {
            all.push(format!("{path}{span_and_level}"));
        }
        all.push(directive);
    }
    all
}

fn crate_paths(target: &str) -> Vec<String> {
    if target == BROKER {
        return BROKER_CRATES.iter().map(|name| (*name).to_owned()).collect();
    }
    let Some(path) = target.strip_prefix(BROKER).and_then(|rest| rest.strip_prefix("::")) else {
        return Vec::new();
    };
    let mut paths = Vec::new();
    for (name, module) in MODULES {
        if let Some(below) = below(path, name) {
            paths.push(format!("{module}{below}"));
        } else if name.starts_with(path) {
            paths.push((*module).to_owned());
        }
    }
    paths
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
        with_crate_paths(filter.split(',').map(str::to_owned).collect())
    }

    #[test]
    fn a_target_below_the_broker_selects_the_crate_that_holds_the_code() {
        for (given, selected) in [
            ("bellwether_broker::native=debug", "bellwether_frontends_native=debug"),
            ("bellwether_broker::shard::log=trace", "bellwether_shard::shard::log=trace"),
            ("bellwether_broker::amqp[channel]=debug", "bellwether_frontends_amqp[channel]=debug"),
            ("bellwether_broker::cluster=debug", "bellwether_shard::cluster_time=debug"),
            ("bellwether_broker::auth=off", "bellwether_metadata::users=off"),
            ("bellwether_broker=debug", "bellwether_shard=debug"),
            ("bellwether_broker", "bellwether_cluster"),
            ("bellwether_broker=debug", "bellwether_metadata=debug"),
        ] {
            let directives = translated(given);
            assert!(directives.contains(&selected.to_owned()), "{given}: {directives:?}");
        }
    }

    #[test]
    fn the_more_specific_of_two_targets_wins() {
        let directives =
            translated("bellwether_broker::cluster_time=off,bellwether_broker::cluster=debug");
        let last = directives.iter().rfind(|one| one.starts_with("bellwether_shard::cluster_time"));
        assert_eq!(last.unwrap(), "bellwether_shard::cluster_time=off");

        let directives = translated("bellwether_config=off,bellwether_broker=debug");
        let last = directives.iter().rfind(|one| one.starts_with("bellwether_config"));
        assert_eq!(last.unwrap(), "bellwether_config=off");
    }

    #[test]
    fn every_selected_path_is_a_module() {
        let broker = Path::new(env!("CARGO_MANIFEST_DIR")).join("../broker");
        for (_, path) in MODULES {
            let (name, modules) = path.split_once("::").unwrap_or((path, "lib"));
            let directory =
                if name == BROKER { "" } else { name.trim_start_matches("bellwether_") };
            let directory = directory.replace("frontends_", "frontends/");
            let module = broker.join(directory).join("src").join(modules.replace("::", "/"));
            assert!(module.is_dir() || module.with_extension("rs").is_file(), "{path}");
        }
    }
}
