//! Tests of the files in deploy/ that need no container engine. They run commands, environment
//! variables and config files through this binary's own parser, and check that values repeated
//! across files agree.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command as Process;
use std::time::Duration;

use clap::CommandFactory as _;
use serde_yaml_ng::Value;

use crate::args::{self, CommandLine};
use crate::serve::layers::{self, FileLayer};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn text(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Parses the YAML documents of a file and resolves merge keys.
fn documents(path: &str) -> Vec<Value> {
    let text = text(path);
    let documents = serde_yaml_ng::Deserializer::from_str(&text).map(|document| {
        let mut value: Value = serde::Deserialize::deserialize(document).unwrap();
        value.apply_merge().unwrap();
        value
    });
    documents.collect()
}

fn words(value: &Value) -> Vec<String> {
    let items = value.as_sequence().unwrap_or_else(|| panic!("{value:?} is not a list"));
    items.iter().map(|item| item.as_str().expect("a string").to_owned()).collect()
}

/// Parses a `serve` command line. Panics if it is invalid.
fn serve(arguments: &[String]) -> clap::ArgMatches {
    let line = std::iter::once("bellwether").chain(arguments.iter().map(String::as_str));
    let matches = CommandLine::command()
        .try_get_matches_from(line)
        .unwrap_or_else(|error| panic!("{arguments:?}: {}", args::clap_error_message(&error)));
    matches.subcommand_matches("serve").expect("the subcommand is serve").clone()
}

/// Converts environment variables to flags, so that the parser validates their values too.
fn flags_of_variables<'a>(variables: impl Iterator<Item = (&'a str, &'a str)>) -> Vec<String> {
    let keys = layers::keys();
    let flag = |(variable, value): (&str, &str)| {
        let key = keys.iter().find(|key| layers::variable_of(key) == variable);
        let key = key.unwrap_or_else(|| panic!("{variable} is not a known variable"));
        format!("--{key}={value}")
    };
    variables.map(flag).collect()
}

fn port(matches: &clap::ArgMatches, id: &str) -> u64 {
    let address: &String = matches.get_one(id).unwrap_or_else(|| panic!("{id} is not set"));
    address.rsplit_once(':').unwrap().1.parse().unwrap()
}

/// The default drain timeout of a stopping broker.
fn drain_timeout() -> Duration {
    bellwether_cluster::config::Timing::default().drain_timeout
}

/// The `BELLWETHER_` variables that the Dockerfile sets.
fn image_variables(dockerfile: &str) -> Vec<(String, String)> {
    let assigned = dockerfile.split_whitespace().filter_map(|word| word.split_once('='));
    let ours = assigned.filter(|(name, _)| name.starts_with("BELLWETHER_"));
    ours.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

#[test]
fn the_image_runs_a_broker_as_a_non_root_user_on_the_exposed_ports() {
    let dockerfile = text("deploy/Dockerfile");
    let variables = image_variables(&dockerfile);
    let mut line = vec!["serve".to_owned()];
    line.extend(flags_of_variables(variables.iter().map(|(n, v)| (n.as_str(), v.as_str()))));
    let matches = serve(&line);
    let ports: BTreeSet<u64> =
        ["listen", "peer_listen", "admin_listen", "amqp_listen", "http_listen"]
            .map(|id| port(&matches, id))
            .into();
    let exposed = dockerfile.lines().find_map(|line| line.strip_prefix("EXPOSE ")).unwrap();
    let exposed: BTreeSet<u64> = exposed.split(' ').map(|port| port.parse().unwrap()).collect();
    // The entry point adds RabbitMQ's metrics port.
    assert_eq!(exposed, &ports | &BTreeSet::from([15692]));
    let admin = port(&matches, "admin_listen");
    assert!(dockerfile.contains(&format!("http://127.0.0.1:{admin}/readyz")));
    let user = dockerfile.lines().rfind(|line| line.starts_with("USER ")).unwrap();
    assert_eq!(user, "USER 10001:10001");
    let entry = dockerfile.lines().find(|line| line.starts_with("COPY --from=build")).unwrap();
    assert!(entry.ends_with("/usr/bin/bellwether"), "{entry}");
    assert!(
        dockerfile
            .contains("ENTRYPOINT [\"/usr/local/bin/bellwether-entrypoint\"]\nCMD [\"serve\"]")
    );
}

#[test]
fn compose_references_resolve_and_published_ports_match_the_listeners() {
    let compose = documents("deploy/compose.yaml").remove(0);
    let services = compose["services"].as_mapping().unwrap();
    let volumes = compose["volumes"].as_mapping().unwrap();
    let image = image_variables(&text("deploy/Dockerfile"));
    let mut brokers = BTreeSet::new();
    for (name, service) in services {
        let name = name.as_str().unwrap();
        for volume in words(&service["volumes"]) {
            let (source, _) = volume.split_once(':').unwrap();
            assert!(volumes.contains_key(source), "{name}: volume {source}");
        }
        if name.starts_with("zk") {
            let hours = service["environment"]["ZOO_AUTOPURGE_PURGEINTERVAL"].as_str();
            assert!(hours.is_some_and(|hours| hours != "0"), "{name} never purges its logs");
            continue;
        }
        assert!(service["image"].is_null(), "{name}: parallel builds of one tag collide");
        let context = root().join("deploy").join(service["build"]["context"].as_str().unwrap());
        assert!(context.join(service["build"]["dockerfile"].as_str().unwrap()).is_file());
        for (needed, _) in service["depends_on"].as_mapping().unwrap() {
            assert!(services.contains_key(needed), "{name} depends on {needed:?}");
        }
        // A flag overrides the variable of the same name.
        let mut line = words(&service["command"]);
        let environment = service["environment"].as_mapping().unwrap();
        let given = environment.iter().map(|(n, v)| (n.as_str().unwrap(), v.as_str().unwrap()));
        let image = image.iter().map(|(n, v)| (n.as_str(), v.as_str()));
        let flags = flags_of_variables(given.chain(image));
        let explicit: Vec<String> =
            line.iter().filter(|word| word.starts_with("--")).cloned().collect();
        line.extend(flags.into_iter().filter(|flag| {
            let (flag, _) = flag.split_once('=').unwrap();
            !explicit.iter().any(|given| given == flag)
        }));
        let matches = serve(&line);
        assert!(
            brokers.insert(*matches.get_one::<u32>("id").unwrap()),
            "{name}: duplicate broker id"
        );
        assert_eq!(matches.get_one::<bool>("standalone"), Some(&false), "{name}");
        let amqp = words(&service["ports"]).remove(1);
        assert!(amqp.ends_with(&format!(":{}", port(&matches, "amqp_listen"))), "{name}: {amqp}");
        let published = words(&service["ports"]).remove(0);
        let mut parts = published.rsplit(':');
        let inside: u64 = parts.next().unwrap().parse().unwrap();
        let outside: u64 = parts.next().unwrap().parse().unwrap();
        assert_eq!(inside, port(&matches, "listen"), "{name}");
        assert_eq!(
            outside,
            port(&matches, "advertise"),
            "{name}: the advertised port must be the published one"
        );
        assert_eq!(matches.get_one::<String>("peer_advertise").unwrap(), name);
        let grace: crate::values::DurationArg =
            service["stop_grace_period"].as_str().unwrap().parse().unwrap();
        assert!(grace.0 > drain_timeout(), "{name} would be killed during its handover");
        let ensemble: &String = matches.get_one("zookeeper").unwrap();
        for server in ensemble.split('/').next().unwrap().split(',') {
            let (host, port) = server.split_once(':').unwrap();
            assert!(services.contains_key(host) && port == "2181", "{server}");
        }
    }
    assert_eq!(brokers, BTreeSet::from([1, 2, 3]));
}

#[test]
fn the_packaged_config_file_parses_with_and_without_its_examples() {
    let written = text("deploy/bellwether.toml");
    let example =
        |line: &str| line.strip_prefix("# ").filter(|line| line.contains(" = ")).map(str::to_owned);
    let whole: Vec<String> =
        written.lines().map(|line| example(line).unwrap_or_else(|| line.to_owned())).collect();
    for text in [written.clone(), whole.join("\n")] {
        let file = FileLayer::parse(Path::new("bellwether.toml"), &text).unwrap();
        let command = CommandLine::command().mut_subcommand("serve", |serve| file.beneath(serve));
        command.try_get_matches_from(["bellwether", "serve"]).unwrap();
    }
}

fn unit() -> String {
    text("deploy/systemd/bellwether.service")
}

fn unit_value(unit: &str, key: &str) -> String {
    let value = unit.lines().find_map(|line| line.strip_prefix(&format!("{key}=")));
    value.unwrap_or_else(|| panic!("{key} is not set")).to_owned()
}

#[test]
fn the_unit_starts_the_packaged_binary_and_waits_for_a_handover() {
    let unit = unit();
    let start = unit_value(&unit, "ExecStart");
    let mut start = start.split(' ').map(str::to_owned);
    assert_eq!(start.next().unwrap(), "/usr/bin/bellwether");
    let line: Vec<String> = start.collect();
    let matches = serve(&line);
    let config: &PathBuf = matches.get_one("config").unwrap();
    let package = text("cli/Cargo.toml");
    assert!(package.contains(&format!("conf-files = [\"{}\"]", config.display())));
    assert!(package.contains("\"../deploy/bellwether.toml\", \"etc/bellwether/bellwether.toml\""));
    let seconds: u64 = unit_value(&unit, "TimeoutStopSec").parse().unwrap();
    assert!(Duration::from_secs(seconds) > drain_timeout());
    assert_eq!(unit_value(&unit, "Type"), "notify");
    // Use the shell builtin: minimal Debian installations lack the package that provides /bin/kill.
    assert_eq!(unit_value(&unit, "ExecReload"), "/bin/sh -c 'kill -HUP \"$MAINPID\"'");
    // Restarting cannot fix an invalid configuration.
    assert_eq!(unit_value(&unit, "RestartPreventExitStatus"), "2");
    // The configured data directory must be the one that the unit makes writable.
    assert!(text("deploy/bellwether.toml").contains("data = \"/var/lib/bellwether/"));
    assert_eq!(unit_value(&unit, "StateDirectory"), "bellwether");
}

#[test]
#[ignore = "needs systemd-analyze; ./test.sh --all runs it where that is installed"]
fn systemd_finds_nothing_wrong_with_the_unit() {
    let dir = tempfile::tempdir().unwrap();
    // The unit's executable must exist, so substitute the test binary.
    let program = std::env::current_exe().unwrap();
    let unit = unit().replace("/usr/bin/bellwether", program.to_str().unwrap());
    let path = dir.path().join("bellwether.service");
    std::fs::write(&path, unit).unwrap();
    let verified =
        Process::new("systemd-analyze").args(["verify", "--man=no"]).arg(&path).output().unwrap();
    let stderr = String::from_utf8_lossy(&verified.stderr);
    let about_it: Vec<&str> =
        stderr.lines().filter(|line| line.contains("bellwether.service")).collect();
    assert!(about_it.is_empty(), "{about_it:#?}");
    assert!(verified.status.success(), "{stderr}");
}

#[test]
fn all_package_assets_exist_and_the_maintainer_scripts_parse() {
    let manifest: toml::Table = text("cli/Cargo.toml").parse().unwrap();
    let deb = &manifest["package"]["metadata"]["deb"];
    let script = text("deploy/package.sh");
    for asset in deb["assets"].as_array().unwrap() {
        let (from, to) = (asset[0].as_str().unwrap(), asset[1].as_str().unwrap());
        let name = if to.ends_with('/') { from.rsplit('/').next().unwrap() } else { "" };
        let is_pattern = name.starts_with('*');
        let listed = if is_pattern { "${file##*/}\"" } else { name };
        // The script finds the manual and its linked files under their paths in the repository.
        let in_repository = from.trim_start_matches("../").trim_end_matches("/**/*");
        let is_manual =
            to.starts_with("usr/share/doc/") && script.contains(&format!(" ./{in_repository} "));
        assert!(
            is_manual || script.contains(&format!(" ./{to}{listed}\n")),
            "package.sh does not expect {from}"
        );
        if !from.starts_with("target/") {
            let path = root().join("cli").join(from.replace("/**/", "/"));
            let exists = if is_pattern { path.parent().unwrap().is_dir() } else { path.is_file() };
            assert!(exists, "{from}");
        }
    }
    let scripts = root().join("cli").join(deb["maintainer-scripts"].as_str().unwrap());
    for script in ["postinst", "postrm"] {
        let checked = Process::new("sh").arg("-n").arg(scripts.join(script)).output().unwrap();
        assert!(checked.status.success(), "{script}: {}", String::from_utf8_lossy(&checked.stderr));
    }
    let units = root().join("cli").join(deb["systemd-units"]["unit-scripts"].as_str().unwrap());
    assert!(units.join("bellwether.service").is_file());
    let changelog = root().join("cli").join(deb["changelog"].as_str().unwrap());
    let changelog = std::fs::read_to_string(changelog).unwrap();
    let newest = format!("bellwether ({}-1) ", env!("CARGO_PKG_VERSION"));
    assert!(changelog.starts_with(&newest), "the package's changelog begins with {newest}");
    // Otherwise upgrading the package on all machines would restart all brokers at once.
    for key in ["start", "restart-after-upgrade", "stop-on-upgrade"] {
        assert_eq!(deb["systemd-units"][key].as_bool(), Some(false), "{key}");
    }
}
