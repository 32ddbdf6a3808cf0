//! The generated files and repeated runs. A process test starts a cluster from such files.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use super::*;

fn hosts(list: &str) -> Vec<Machine> {
    list.split_terminator(',').map(|host| host.parse().unwrap()).collect()
}

fn setup(dir: &Path, brokers: &str, servers: &str, renew: bool) -> Result<(), Failure> {
    let brokers = hosts(brokers);
    let zookeeper_servers = hosts(servers);
    let args = SetupArgs {
        brokers,
        zookeeper_servers,
        dir: dir.to_owned(),
        cluster_id: None,
        days: 30,
        renew,
        replace_zookeeper_server: None,
    };
    write(&args, &Machines::new(&args.brokers, &args.zookeeper_servers)?).map(drop)
}

fn assert_refused(outcome: Result<(), Failure>, cause: &str) {
    assert!(matches!(&outcome, Err(Failure::Usage(text)) if text.contains(cause)), "{outcome:?}");
}

/// Every file's text by its relative path. Also checks that only the owner has access.
fn files(dir: &Path) -> BTreeMap<String, String> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let path = entry.path();
        let name = entry.file_name().into_string().unwrap();
        assert_eq!(entry.metadata().unwrap().permissions().mode() & 0o077, 0, "{path:?}");
        if path.is_dir() {
            all.extend(files(&path).into_iter().map(|(at, text)| (format!("{name}/{at}"), text)));
        } else {
            all.insert(name, fs::read_to_string(path).unwrap());
        }
    }
    all
}

fn changed(before: &BTreeMap<String, String>, dir: &Path) -> Vec<String> {
    let after = files(dir);
    before.keys().filter(|name| before[*name] != after[*name]).cloned().collect()
}

#[test]
fn the_first_configuration_in_the_guide_is_the_generated_one() {
    let guide = include_str!("../../../../docs/operate/deployment.md");
    let shown = guide.split("```").find_map(|block| block.strip_prefix("toml\n")).unwrap();
    let brokers = hosts("mq1.example,mq2.example,mq3.example");
    let machines = Machines::new(&brokers, &[]).unwrap();
    assert_eq!(shown, machines.broker_config(1, &brokers[0], "bellwether:A-RANDOM-PASSWORD", None));
}

#[test]
fn each_secret_goes_only_where_it_is_needed() {
    let dir = tempfile::tempdir().unwrap();
    setup(dir.path(), "a", "z", false).unwrap();
    let all = files(dir.path());
    let holders = |secret: &str| -> Vec<&String> {
        all.keys().filter(|name| all[*name].contains(all[secret].trim())).collect()
    };
    for secret in ["authority/ca.key", "authority/zookeeper-ca.key", "operator/admin.password"] {
        assert_eq!(holders(secret), [secret]);
    }
    let login = "authority/zookeeper-auth";
    assert_eq!(holders(login), [login, "broker-1/bellwether.toml", "operator/env"]);
}

#[test]
fn adding_a_broker_keeps_the_other_machines_files() {
    let dir = tempfile::tempdir().unwrap();
    setup(dir.path(), "a,b,c", "", false).unwrap();
    fs::write(dir.path().join("broker-1/bellwether.toml"), "edited").unwrap();
    let before = files(dir.path());
    setup(dir.path(), "a,b,c,fd00::4", "", false).unwrap();
    assert_eq!(changed(&before, dir.path()), [MACHINES, "operator/env"]);
    let added = &files(dir.path())["broker-4/bellwether.toml"];
    let login = before["authority/zookeeper-auth"].trim();
    for text in ["id = 4", "\"[fd00::4]:7400\"", "\"a:2281,b:2281,c:2281/bellwether\"", login] {
        assert!(added.contains(text), "{added}");
    }
}

#[test]
fn three_sites_get_a_zookeeper_server_each_and_the_rack_floor() {
    let dir = tempfile::tempdir().unwrap();
    setup(dir.path(), "a=east,b=east,c=west,d=north", "", false).unwrap();
    let config = &files(dir.path())["broker-3/bellwether.toml"];
    assert!(config.contains("\"a:2281,c:2281,d:2281/bellwether\""), "{config}");
    assert!(config.ends_with("rack = \"west\"\nmin-racks = 2\n"), "{config}");
}

#[test]
fn two_sites_get_four_replicas() {
    let dir = tempfile::tempdir().unwrap();
    setup(dir.path(), "a=east,b=east,c=west,d=west", "a=east,c=west,z=third", false).unwrap();
    let config = &files(dir.path())["broker-1/bellwether.toml"];
    assert!(config.ends_with("\"east\"\nmin-racks = 2\ndefault-replicas = 4\n"), "{config}");
}

#[test]
fn a_layout_that_one_lost_site_would_stop_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let two_sites = "a=east,b=east,c=west,d=west";
    for (brokers, servers, cause) in [
        ("a=east,b=west,c", "", "c has no site"),
        ("a=east,b=east,c=east", "", "in one site"),
        ("a=east,b=east,c=west", "x=east,y=west,z=third", "at least two"),
        (two_sites, "", "quorum with site east"),
        (two_sites, "a=west,c=west,z=third", "a is named in two sites"),
    ] {
        assert_refused(setup(dir.path(), brokers, servers, false), cause);
    }
    assert!(files(dir.path()).is_empty());
    assert!("a=e\"ast".parse::<Machine>().is_err());
}

#[test]
fn renewing_replaces_only_the_certificates_and_their_keys() {
    let dir = tempfile::tempdir().unwrap();
    setup(dir.path(), "a", "", false).unwrap();
    let before = files(dir.path());
    setup(dir.path(), "a", "", true).unwrap();
    let expected = [
        "broker-1/broker.crt",
        "broker-1/broker.key",
        "operator/zookeeper-client.crt",
        "operator/zookeeper-client.key",
        "zookeeper-1/server.pem",
    ];
    assert_eq!(changed(&before, dir.path()), expected);
}

#[test]
fn a_run_that_would_not_fit_the_cluster_writes_nothing() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    assert_refused(setup(dir, "a,b,A", "", false), "names a twice");
    assert_refused(setup(dir, "a", "x,y", false), "odd number");
    assert_refused(setup(dir, "a", "", true), "--renew needs");
    setup(dir, "a,b", "z", false).unwrap();
    fs::remove_dir_all(dir.join("authority")).unwrap();
    let before = files(dir);
    for (brokers, servers) in [("b,a", "z"), ("a", "z"), ("a,bb", "z"), ("a,b", "z,y,x")] {
        assert_refused(setup(dir, brokers, servers, false), "other machines");
    }
    assert_refused(setup(dir, "a,b,c", "z", false), "put its directory back");
    assert_refused(setup(&dir.join("operator"), "a", "", false), "has other files");
    assert_eq!(files(dir), before);
}

#[test]
fn a_given_cluster_id_is_used_and_cannot_change() {
    let dir = tempfile::tempdir().unwrap();
    let with_id = |id| {
        let dir = dir.path().to_owned();
        let cluster_id = Some(Uuid::from_u128(id));
        let brokers = hosts("a");
        let zookeeper_servers = Vec::new();
        let args = SetupArgs {
            replace_zookeeper_server: None,
            brokers,
            zookeeper_servers,
            cluster_id,
            dir,
            days: 1,
            renew: false,
        };
        write(&args, &Machines::new(&args.brokers, &[])?).map(drop)
    };
    with_id(7).unwrap();
    assert_refused(with_id(8), &format!("written for cluster {}", Uuid::from_u128(7)));
}

#[test]
fn a_zookeeper_server_never_resolves_its_own_name() {
    let all = hosts("a,b,10.0.0.3");
    let config = Machines::new(&all, &[]).unwrap().server_config(&all[1].host);
    let servers = "server.1=a:2888:3888\nserver.2=0.0.0.0:2888:3888\nserver.3=10.0.0.3:2888:3888\n";
    assert!(config.ends_with(servers), "{config}");
}

#[test]
fn only_host_names_and_addresses_are_hosts() {
    for wrong in ["", "a:7400", "a b", "a\"", "a\nb", "-a", "a..b", "10.0.0.256", "0.0.0.0", "::"] {
        assert!(wrong.parse::<Host>().is_err(), "{wrong:?}");
    }
    assert_eq!(hosts("[::1]")[0].host.certified(), "::1");
}

#[test]
fn a_shell_reads_the_operators_settings_in_any_directory() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path().join("it's $HOME");
    setup(&dir, "a", "", false).unwrap();
    let mut shell = std::process::Command::new("sh");
    shell.args(["-c", r#". "$0/operator/env"; cat "$BELLWETHER_PASSWORD_FILE""#]).arg(&dir);
    assert_eq!(shell.output().unwrap().stdout, files(&dir)["operator/admin.password"].as_bytes());
}

#[test]
fn existing_machines_get_their_sites_once() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    setup(dir, "a,b,c", "", false).unwrap();
    let before = files(dir).remove("broker-2/bellwether.toml").unwrap();
    for _ in 0..2 {
        setup(dir, "a=x,b=y,c=z", "", false).unwrap();
        assert_eq!(files(dir)["broker-2/bellwether.toml"], format!("rack = \"y\"\n{before}"));
    }
    assert_refused(setup(dir, "a=y,b=x,c=z", "", false), "other machines");
}

#[test]
fn a_replacement_site_keeps_the_default_replicas() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    for brokers in ["a=x,b=x,c=y,d=y", "a=x,b=x,c=y,d=y,e=new,f=new"] {
        setup(dir, brokers, "a=x,c=y,zk=z", false).unwrap();
    }
    assert!(files(dir)["broker-6/bellwether.toml"].ends_with("default-replicas = 4\n"));
}
