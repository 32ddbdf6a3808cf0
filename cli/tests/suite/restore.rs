//! Every backup can be restored, a dry run refuses whatever the real run would, and a refused
//! restore changes nothing.

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::local_cluster::{Dev, done, output};

/// A cluster of one broker, and a directory for backups.
struct Cluster {
    dev: Dev,
    dir: TempDir,
}

impl Cluster {
    async fn start() -> Cluster {
        let dir = tempfile::tempdir().unwrap();
        let start = [
            "dev",
            "--brokers",
            "1",
            "--base-port",
            "0",
            "--amqp-base-port",
            "0",
            "--http-base-port",
            "0",
        ];
        Cluster { dev: Dev::start(&start, dir.path()).await, dir }
    }

    /// The words of `line`, with `FILE` replaced by the path of the backup.
    fn arguments(&self, line: &str) -> Vec<String> {
        let file = self.dir.path().join("backup");
        let words = line.split(' ').chain(["--connect", &self.dev.addresses]);
        words.map(|word| word.replace("FILE", file.to_str().unwrap())).collect()
    }

    async fn run(&self, line: &str) -> String {
        let arguments = self.arguments(line);
        done(&arguments.iter().map(String::as_str).collect::<Vec<_>>(), self.dir.path()).await
    }

    /// Asserts that `line` fails for `reason`, with and without `--dry-run`.
    async fn refuses(&self, line: &str, reason: &str) {
        for line in [&format!("{line} --dry-run"), line] {
            let arguments = self.arguments(line);
            let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
            let output = output(&arguments, self.dir.path()).await;
            let error = String::from_utf8_lossy(&output.stderr);
            assert!(
                !output.status.success() && error.contains(reason),
                "{line}: {reason}: {error}"
            );
        }
    }

    fn write(&self, definitions: &Value) {
        std::fs::write(self.dir.path().join("backup"), definitions.to_string()).unwrap();
    }

    async fn definitions(&self) -> Value {
        self.run("backup FILE.json").await;
        let path = self.dir.path().join("backup.json");
        let definitions = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
        std::fs::remove_file(path).unwrap();
        definitions
    }

    async fn ready(&self, queue: &str) -> u64 {
        let described = self.run(&format!("queue describe {queue} --json")).await;
        serde_json::from_str::<Value>(&described).unwrap()["counts"]["ready"].as_u64().unwrap()
    }
}

fn bindings(count: usize, key_bytes: usize) -> Value {
    let binding =
        |at| json!({"exchange": "e", "queue": "q", "routing_key": format!("{at:0key_bytes$}")});
    (0..count).map(binding).collect()
}

/// A backup has format 14, whatever the format of the file that was restored.
pub(super) fn as_saved_today(mut definitions: Value) -> Value {
    definitions["format"] = json!(14);
    definitions
}

fn valid() -> Value {
    json!({
        "format": 7, "virtual_host": "/", "exchanges": {"e": "direct"}, "bindings": bindings(1, 1),
        "queues": {"q": {"replicas": 3, "min_isr": 2, "class": "standard"}}, "settings": {},
    })
}

#[tokio::test]
async fn definitions_that_the_cluster_would_refuse_fail_a_dry_run_and_change_nothing() {
    let cluster = Cluster::start().await;
    cluster.run("cluster config set bindings-per-queue-max 5000").await;
    let before = cluster.definitions().await;
    let policy = |at| (format!("p{at}"), json!({"pattern": "x", "max_length": 1}));
    for (part, value, reason) in [
        ("bindings", bindings(5001, 4), "bindings-per-queue-max allows 5000"),
        ("bindings", bindings(4000, 250), "900000 are allowed"),
        ("bindings", json!([{"exchange": "e", "queue": "gone", "routing_key": ""}]), "neither"),
        ("queues", json!({"q": {"replicas": 3, "min_isr": 3}}), "min_isr 3 was requested"),
        ("queues", json!({"q": {"replicas": 1, "min_isr": 1, "max_length": 0}}), "max_length is 0"),
        ("exchanges", json!({"e": "direct", "z": "hash"}), "not supported"),
        ("policies", json!({"p": {"pattern": "(", "max_length": 1}}), "pattern"),
        ("policies", Value::Object((0..2001).map(policy).collect()), "2001 policies"),
        ("settings", json!({"heartbeat": "20s", "queues-max": "many"}), "queues-max = many"),
    ] {
        let mut definitions = valid();
        definitions[part] = value;
        cluster.write(&definitions);
        cluster.refuses("restore FILE", reason).await;
        assert_eq!(cluster.definitions().await, before, "{reason}");
    }
    cluster.dev.stop().await;
}

/// A cluster reaches each of these states by ordinary commands, but not in the backup's order.
#[tokio::test]
async fn lowered_quotas_dependent_settings_and_cycles_of_alternates_are_restored() {
    let cluster = Cluster::start().await;
    let mut definitions = valid();
    definitions["format"] = json!(3);
    definitions["bindings"] = bindings(3, 1);
    definitions["bindings"][0]["arguments"] = json!({"x-stream-partition-order": 0});
    definitions["settings"] = json!({
        "bindings-per-queue-max": "2", "frame-bytes-max": "2MiB", "message-bytes-max": "1MiB",
    });
    for (name, alternate) in [("a", "b"), ("b", "c"), ("c", "b")] {
        definitions["exchanges"][name] = json!({"kind": "topic", "alternate": alternate});
    }
    cluster.write(&definitions);
    cluster.run("restore FILE --dry-run").await;
    cluster.run("restore FILE").await;
    assert_eq!(cluster.definitions().await, as_saved_today(definitions));
    cluster.dev.stop().await;
}

#[tokio::test]
async fn a_maximum_size_dead_letter_is_restored_and_a_backup_over_a_limit_is_refused() {
    let cluster = Cluster::start().await;
    cluster.run("queue declare dead").await;
    cluster.run("queue declare work --dead-letter-exchange= --dead-letter-routing-key dead").await;
    cluster.run("publish --queue work small").await;
    cluster.run("publish --queue work --count 1 --size 16MiB").await;
    cluster.run("get work -n 2 --reject --wait 30s").await;
    let arrived = async { while cluster.ready("dead").await < 2 {} };
    tokio::time::timeout(std::time::Duration::from_mins(1), arrived).await.unwrap();
    cluster.run("backup --data FILE --queue dead").await;
    cluster.run("queue purge dead").await;
    cluster.run("restore --data FILE").await;
    assert_eq!(cluster.ready("dead").await, 2);

    cluster.run("queue delete dead").await;
    cluster.run("queue declare dead --max-length 1").await;
    cluster.refuses("restore --data FILE", "max_length of 2").await;
    cluster.run("cluster config set message-bytes-max 1MiB").await;
    // The broker applies a setting shortly after the command has stored it.
    let dry_run = cluster.arguments("restore --data FILE --dry-run");
    let dry_run: Vec<_> = dry_run.iter().map(String::as_str).collect();
    let names_setting =
        |error: Vec<u8>| String::from_utf8_lossy(&error).contains("message-bytes-max");
    let applied =
        async { while !names_setting(output(&dry_run, cluster.dir.path()).await.stderr) {} };
    tokio::time::timeout(std::time::Duration::from_mins(1), applied).await.unwrap();
    cluster.refuses("restore --data FILE", "message-bytes-max of 16777216").await;
    assert_eq!(cluster.ready("dead").await, 0);
    cluster.dev.stop().await;
}

#[tokio::test]
async fn hash_exchange_is_restored_listed_and_backed_up_with_its_type() {
    let cluster = Cluster::start().await;
    let fixture: Value = serde_json::from_str(include_str!(
        "../../../management/backup/fixtures/definitions-format-10.json"
    ))
    .unwrap();
    let mut unweighted = fixture.clone();
    unweighted["bindings"][0]["routing_key"] = "orders".into();
    cluster.write(&unweighted);
    cluster.refuses("restore FILE", "weight").await;
    cluster.write(&fixture);
    cluster.run("restore FILE").await;
    cluster.run("exchange declare shards --kind x-consistent-hash --hash-header tenant").await;
    assert_eq!(cluster.definitions().await, as_saved_today(fixture));
    let described = cluster.run("exchange describe shards").await;
    assert!(described.contains("x-consistent-hash, hash-header tenant"), "{described}");
}

#[tokio::test]
async fn imported_users_and_policies_survive_a_backup_and_their_virtual_host_can_be_deleted() {
    let cluster = Cluster::start().await;
    let fixture: Value = serde_json::from_str(include_str!(
        "../../../management/backup/fixtures/definitions-format-9.json"
    ))
    .unwrap();
    cluster.write(&fixture);
    let json = async |line| serde_json::from_str::<Value>(&cluster.run(line).await).unwrap();
    for users in [3, 0] {
        assert_eq!(json("restore FILE --users --vhost shop --json").await["users"], users);
    }
    cluster.run("backup FILE.again --users --vhost shop").await;
    let again = std::fs::read(cluster.dir.path().join("backup.again")).unwrap();
    assert_eq!(serde_json::from_slice::<Value>(&again).unwrap(), as_saved_today(fixture));

    cluster.run("user tags certificate policymaker").await;
    cluster.run("user loopback guest off").await;
    assert_eq!(json("vhost add shop --tag test --json").await["changed"], true);
    cluster.run("queue declare orders --vhost shop").await;
    let shop = &json("vhost list --json").await[1];
    assert_eq!([&shop["description"], &shop["queues"]], [&json!("The shop"), &json!(1)]);
    cluster.run("vhost delete shop --yes --vhost shop").await;
    assert_eq!(json("vhost list --json").await.as_array().unwrap().len(), 1);
    let users = json("user list --json").await;
    assert_eq!(
        [&users[0]["tags"], &users[0]["permissions"]],
        [&json!(["policymaker"]), &json!([])]
    );
    assert_eq!(users[1]["loopback_only"], false);
}
