//! A standalone broker: its ports, its metadata under faults, and its move into a cluster.

mod damage;
mod restore;
mod reverted;
mod salvage;

use std::fs;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bellwether_amqp::{BasicProperties, Field, Table};
use bellwether_integration_tests::amqp::{Connection, Endpoint, Route};
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::ports::Port;
use bellwether_integration_tests::preload::{self, Shim, Syncs};
use bellwether_integration_tests::process::Process;
use bellwether_integration_tests::zookeeper::Ensemble;
use bellwether_integration_tests::{binary, http};
use serde_json::json;

const TIMEOUT: Duration = Duration::from_mins(1);
const PAGE: &str = include_str!("../../../docs/start/standalone.md");
const FIRST_START: &str = "--standalone --default-user admin --default-password secret";
const READY: &str = "Server startup complete";

/// A working directory, and the ports of the broker that runs there.
struct Machine {
    dir: tempfile::TempDir,
    native: Port,
    amqp: Port,
    http: Port,
}

impl Machine {
    fn new() -> Result<Machine> {
        let (native, amqp, http) = (Port::take()?, Port::take()?, Port::take()?);
        let machine = Machine { dir: tempfile::tempdir()?, native, amqp, http };
        fs::write(machine.path("password"), "secret")?;
        fs::create_dir(machine.path("data"))?;
        Ok(machine)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn command(&self, program: PathBuf, line: &str) -> Command {
        let mut command = Command::new(program);
        command.args(line.split_whitespace()).current_dir(self.dir.path()).envs([
            ("BELLWETHER_DATA", self.path("data").display().to_string()),
            ("BELLWETHER_PREPARE_BYTES", "0".to_owned()),
            ("BELLWETHER_CONNECT", self.native.address()),
            ("BELLWETHER_LISTEN", self.native.address()),
            ("BELLWETHER_AMQP_LISTEN", self.amqp.address()),
            ("BELLWETHER_HTTP_LISTEN", self.http.address()),
        ]);
        command
    }

    /// Starts `bellwether` with an empty log.
    fn spawn(&self, line: &str, shims: Vec<Shim>) -> Result<Process> {
        fs::write(self.path("log"), "")?;
        let mut command = self.command(binary::bellwether()?, line);
        Process::start("the broker", command.envs(preload::under(shims)), &self.path("log"))
    }

    async fn logged(&self, text: &str) -> Result<String> {
        eventually(text, TIMEOUT, async || {
            let log = fs::read_to_string(self.path("log"))?;
            ensure!(log.contains(text), "{log}");
            Ok(log)
        })
        .await
    }

    async fn serve(&self, flags: &str, shims: Vec<Shim>) -> Result<Process> {
        let broker = self.spawn(&format!("serve {flags}"), shims)?;
        self.logged(READY).await.map(|_| broker)
    }

    async fn refuses(&self, flags: &str, code: i32, text: &str) -> Result<()> {
        let ended = self.spawn(&format!("serve {flags}"), vec![])?.end(TIMEOUT).await?;
        let log = self.logged(text).await?;
        ensure!(ended.code() == Some(code) && !log.contains(READY), "{ended}: {log}");
        Ok(())
    }

    async fn run(&self, line: &str) -> Result<String> {
        let command = self.command(binary::bellwether()?, line);
        let output = tokio::process::Command::from(command).kill_on_drop(true).output().await?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(output.status.success(), "{line}: {text}");
        Ok(text)
    }

    async fn admin(&self, line: &str) -> Result<String> {
        self.run(&format!("{line} --user admin --password-file password")).await
    }

    async fn connect(&self, user: &str, password: &str) -> Result<Connection> {
        Connection::open(&Endpoint::new(&self.amqp.address(), user, password)).await
    }

    /// Binds a new queue to `amq.direct`, and publishes one message to it.
    async fn fill(&self, queue: &str) -> Result<()> {
        let mut connection = self.connect("admin", "secret").await?;
        connection.select_confirms().await?;
        let size = ("x-quorum-initial-group-size", Field::I64(3));
        let arguments = Table::from_iter([("x-queue-type", Field::text("quorum")), size]);
        connection.declare_queue(queue, arguments).await?;
        connection.bind("amq.direct", queue, queue).await?;
        let route = Route::new("amq.direct", queue);
        connection.publish_confirmed(&route, &BasicProperties::default(), b"kept").await
    }

    async fn messages(&self, queue: &str) -> Result<u32> {
        Ok(self.connect("admin", "secret").await?.queue_status(queue).await?.messages)
    }

    fn corrupt(&self, name: &str) -> Result<()> {
        let file = fs::File::options().write(true).open(self.path("data/standalone").join(name))?;
        Ok(file.write_all_at(b"rot", 4100)?)
    }

    async fn move_to_zookeeper(&self, flags: &str) -> Result<Process> {
        let chroot = self.chroot().await?;
        let line = format!("serve --id 1 --peer-listen 127.0.0.1:0 --zookeeper {chroot} {flags}");
        let broker = self.spawn(&line, vec![])?;
        self.logged("the coordinator lacks the state").await?;
        self.run(&format!("cluster rebuild --yes --zookeeper {chroot}")).await?;
        self.logged(READY).await.map(|_| broker)
    }

    async fn chroot(&self) -> Result<String> {
        let name = self.dir.path().file_name().context("the directory has no name")?.display();
        Ok(format!("{}/standalone{name}", Ensemble::shared(1).await?.connect_string()))
    }
}

fn blocks(language: &str) -> String {
    PAGE.split("```").skip(1).step_by(2).filter_map(|it| it.strip_prefix(language)).collect()
}

/// The number of TCP ports that a process listens on.
fn listening_ports(process: &Process) -> Result<usize> {
    let files = fs::read_dir(format!("/proc/{}/fd", process.id()))?.flatten();
    let open = Vec::from_iter(files.flat_map(|file| fs::read_link(file.path())));
    let table = fs::read_to_string("/proc/net/tcp")?;
    let rows = Vec::from_iter(table.lines().map(|row| Vec::from_iter(row.split_whitespace())));
    let listening = rows.iter().filter(|row| row[3] == "0A");
    let listening =
        Vec::from_iter(listening.map(|row| PathBuf::from(format!("socket:[{}]", row[9]))));
    Ok(open.iter().filter(|file| listening.contains(file)).count())
}

#[tokio::test(flavor = "multi_thread")]
async fn three_ports_require_a_login_and_one_replica_is_healthy() -> Result<()> {
    let machine = Machine::new()?;
    let mut broker = machine.serve("--standalone", vec![]).await?;
    machine.logged("start it again with --default-user NAME").await?;
    assert_eq!(listening_ports(&broker)?, 3);
    assert!(machine.run("queue list").await.is_err());
    assert!(machine.connect("guest", "guest").await.is_err());
    assert_eq!(http::get(&machine.http.address(), "/api/queues").await?.0, 401);
    broker.kill()?;

    let mut broker = machine.serve(FIRST_START, vec![]).await?;
    machine.fill("orders").await?;
    assert!(!machine.admin("queue declare three --replicas 3").await?.contains("warning"));
    assert!(machine.admin("queue declare insists --min-isr 2").await.is_err());
    machine.admin("cluster status --check").await?;
    assert!(!machine.admin("queue list").await?.contains("replicated"));
    broker.kill()?;

    let mut broker = machine.serve("--default-user admin --default-password other", vec![]).await?;
    assert_eq!(machine.messages("orders").await?, 1);
    broker.kill()?;

    fs::write(machine.path("reset.json"), blocks("json"))?;
    let _broker = machine.serve("--definitions reset.json", vec![]).await?;
    machine.connect("admin", "a new password").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn confirmed_changes_survive_power_loss_and_reach_the_cluster() -> Result<()> {
    let machine = Machine::new()?;
    let shim = preload::power_loss(&machine.path("data"), Syncs::Kept)?;
    for queue in ["kept", "deleted"] {
        let mut broker = machine.serve(FIRST_START, vec![shim.clone()]).await?;
        machine.fill(queue).await?;
        broker.kill()?;
    }
    // The metadata copy lags, so a crash can take it back to this state.
    let copy = ["data/metadata-0", "data/metadata-1"].map(|it| (it, fs::read(machine.path(it))));
    let mut broker = machine.serve("", vec![shim]).await?;
    assert_eq!(machine.messages("deleted").await?, 1);
    machine.admin("user add late --tag administrator --new-password-file password").await?;
    machine.connect("admin", "secret").await?.delete_queue("deleted").await?;
    broker.kill()?;
    copy.into_iter().try_for_each(|(name, bytes)| fs::write(machine.path(name), bytes?))?;

    let mut broker = machine.move_to_zookeeper("--standalone=false").await?;
    machine.admin("publish --exchange amq.direct --key kept again").await?;
    assert_eq!(machine.messages("kept").await?, 2);
    assert!(!machine.admin("queue list").await?.contains("deleted"));
    machine.run("user list --user late --password-file password").await?;
    broker.kill()?;
    machine.refuses("--standalone", 2, "belongs to a cluster").await?;
    fs::rename(machine.path("data/store.json"), machine.path("store.json"))?;
    machine.refuses("--standalone", 2, "belongs to a cluster").await?;
    fs::rename(machine.path("store.json"), machine.path("data/store.json"))?;
    // As after a crash between the rebuild's fence and the broker's join.
    fs::create_dir(machine.path("data/standalone"))?;
    machine.refuses("--standalone", 1, "has begun to move").await
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_sync_and_corruption_are_reported_and_lose_nothing() -> Result<()> {
    let machine = Machine::new()?;
    fs::create_dir(machine.path("data/standalone"))?;
    let shim = preload::bad_disk(&machine.path("data/standalone"), &machine.path("fault"))?;
    let mut broker = machine.serve(FIRST_START, vec![shim]).await?;
    machine.fill("orders").await?;
    fs::write(machine.path("fault"), "sync")?;
    assert!(machine.fill("unsynced").await.is_err());
    assert_eq!(broker.end(TIMEOUT).await?.code(), Some(1));
    machine.logged("cannot be read or written").await?;

    machine.corrupt("tree-0")?;
    let mut broker = machine.serve("", vec![]).await?;
    machine.logged("a metadata file is damaged").await?;
    assert_eq!(machine.messages("orders").await?, 1);
    let status = machine.admin("cluster status").await?;
    assert!(status.contains("corrupt"), "{status}");
    broker.kill()?;

    machine.corrupt("tree-0").and_then(|()| machine.corrupt("tree-1"))?;
    let _broker = machine.move_to_zookeeper("--standalone=false").await?;
    assert_eq!(machine.messages("orders").await?, 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_whose_only_log_is_corrupt_can_be_deleted_and_declared_again() -> Result<()> {
    let machine = Machine::new()?;
    let mut broker = machine.serve(FIRST_START, vec![]).await?;
    machine.fill("orders").await?;
    machine.fill("other").await?;
    broker.kill()?;
    let files = fs::read_dir(machine.path("data"))?.flatten();
    let segments = files.filter(|file| file.file_name().to_string_lossy().starts_with("segment"));
    let first = segments.map(|file| file.path()).min().context("there is no segment")?;
    let at = fs::read(&first)?.windows(4).position(|it| it == b"kept").context("no message")?;
    fs::File::options().write(true).open(first)?.write_all_at(b"lost", at as u64)?;

    let mut broker = machine.serve("", vec![]).await?;
    machine.logged("log found corrupt").await?;
    assert!(machine.admin("queue delete orders --if-empty --timeout 1s").await.is_err());
    machine.admin("queue delete orders").await?;
    machine.fill("orders").await?;
    broker.kill()?;
    let _broker = machine.serve("", vec![]).await?;
    assert_eq!((machine.messages("orders").await?, machine.messages("other").await?), (1, 1));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_saves_the_other_queues_and_names_a_stopped_one() -> Result<()> {
    let machine = Machine::new()?;
    let mut broker = machine.serve(FIRST_START, vec![]).await?;
    machine.admin("queue declare orders").await?;
    machine.admin("publish --queue orders marked").await?;
    machine.fill("other").await?;
    broker.kill()?;
    let files = fs::read_dir(machine.path("data"))?.flatten();
    let segments = files.filter(|file| file.file_name().to_string_lossy().starts_with("segment"));
    let first = segments.map(|file| file.path()).min().context("there is no segment")?;
    let at = fs::read(&first)?.windows(6).position(|it| it == b"marked").context("no message")?;
    fs::File::options().write(true).open(first)?.write_all_at(b"p", at as u64)?;

    let _broker = machine.serve("", vec![]).await?;
    for (line, result) in [
        ("publish --queue orders more", "queue orders has stopped"),
        ("backup --all nightly", "have stopped: orders in virtual host /"),
        ("backup --data some", "the backup was written, but it is incomplete"),
        ("backup --data none --queue orders", "nothing was written"),
    ] {
        let said = machine.admin(line).await.expect_err(line).to_string();
        assert!(said.contains(result) && said.contains("bellwether queue explain"), "{said}");
    }
    assert!(machine.path("some").exists() && !machine.path("none").exists());
    let manifest = fs::read(machine.path("nightly/manifest.json"))?;
    let manifest: serde_json::Value = serde_json::from_slice(&manifest)?;
    // Older releases refuse a higher format.
    assert_eq!(manifest["format"], 1);
    assert_eq!(manifest["virtual_hosts"][0]["stopped_queues"], json!(["orders"]));

    machine.admin("queue delete orders").await?;
    machine.admin("queue delete other").await?;
    let said = machine.admin("restore --all nightly").await?;
    assert!(said.contains("which it could not read: orders"), "{said}");
    assert_eq!((machine.messages("orders").await?, machine.messages("other").await?), (0, 1));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_of_dev_moves_with_its_messages_and_passwords() -> Result<()> {
    let machine = Machine::new()?;
    let ports = "--base-port 0 --amqp-base-port 0 --http-base-port 0";
    let mut dev = machine.spawn(&format!("dev --brokers 1 --data dev {ports}"), vec![])?;
    let banner = machine.logged("Ctrl-C").await?;
    let (_, rest) = banner.split_once("export BELLWETHER_CONNECT=").context("no address")?;
    let address = rest.split(' ').next().context("no address")?;
    for line in [
        "queue declare orders",
        "publish --queue orders kept",
        "user add admin --new-password-file password",
        "user permit admin --configure .* --write .* --read .*",
    ] {
        machine.run(&format!("{line} --connect {address}")).await?;
    }
    dev.terminate()?;
    dev.end(TIMEOUT).await?;
    let _broker = machine.move_to_zookeeper("--data dev/broker-1 --metadata-secret new").await?;
    assert_eq!(machine.messages("orders").await?, 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn definitions_exist_when_a_cluster_or_a_standalone_broker_is_ready() -> Result<()> {
    let queue = |n| json!({"vhost": "/", "name": format!("q{n}"), "durable": true});
    let mut definitions = json!({
        "users": [{"name": "admin", "password": "secret", "tags": ["administrator"]}],
        "permissions": [{"user": "admin", "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"}],
        "queues": Vec::from_iter((0..20).map(queue)),
    });
    let (single, cluster) = (Machine::new()?, [Machine::new()?, Machine::new()?, Machine::new()?]);
    let (file, backup) = (single.path("definitions.json"), single.path("backup.json"));
    fs::write(&file, definitions.to_string())?;
    let flags = format!("--zookeeper {} --definitions {}", single.chroot().await?, file.display());
    let start = async |(machine, id): (&Machine, u32)| {
        let flags = format!("{flags} --id {id} --peer-listen 127.0.0.1:0 --login required");
        let broker = machine.serve(&flags, vec![]).await?;
        machine.messages("q19").await.map(|_| broker)
    };
    let _brokers = futures::future::try_join_all(cluster.iter().zip(1..).map(start)).await?;

    // The backup lists this exchange's queue under a reserved name.
    cluster[0]
        .admin("exchange declare later --kind x-delayed-message --delayed-type topic")
        .await?;
    cluster[0].admin(&format!("backup --users {}", backup.display())).await?;
    for _ in 0..2 {
        let mut broker = single.serve("--standalone --definitions backup.json", vec![]).await?;
        assert_eq!(single.messages("q19").await?, 0);
        broker.kill()?;
    }
    definitions["queues"][7]["arguments"] = json!({"x-max-length": 5});
    definitions["queues"][8] = queue(20);
    definitions["users"][0] = json!({"name": "admin", "password": "another", "tags": []});
    fs::write(&file, definitions.to_string())?;
    single.refuses("--definitions definitions.json --definitions-strict", 1, "q7").await?;
    let flags = "--definitions definitions.json --definitions-keep-user admin";
    let mut broker = single.serve(flags, vec![]).await?;
    assert_eq!(single.messages("q20").await?, 0);
    let shown = async {
        while !single.admin("cluster status").await?.contains(r#"queue "q7""#) {}
        anyhow::Ok(())
    };
    tokio::time::timeout(TIMEOUT, shown).await??;
    broker.kill()?;
    single.refuses("--definitions password", 2, "error: --definitions password").await
}

#[tokio::test(flavor = "multi_thread")]
async fn tutorial_grows_one_broker_into_three_and_loses_nothing() -> Result<()> {
    let machine = Machine::new()?;
    let mut shell = machine.command("bash".into(), "-euc");
    // The ports come from variables, because a free port's digits may contain a documented port.
    let script = blocks("sh").replace("127.0.0.1:2181/bellwether", "$CHROOT");
    shell.arg(script.replace("127.0.0.1:", "$AT_")).env("CHROOT", machine.chroot().await?);
    let others = [7401, 7402, 7410, 7411, 7412, 5673, 5674];
    let ports: Vec<Port> = others.iter().map(|_| Port::take()).collect::<Result<_>>()?;
    let first = [(7400, &machine.native), (5672, &machine.amqp), (15672, &machine.http)];
    for (documented, port) in others.into_iter().zip(&ports).chain(first) {
        shell.env(format!("AT_{documented}"), port.address());
    }
    // The wrapper makes the brokers die with the shell.
    let wrapper = "#!/bin/sh\nexec setpriv --pdeathsig KILL -- \"$PROGRAM\" \"$@\"\n";
    fs::write(machine.path("bellwether"), wrapper)?;
    fs::set_permissions(machine.path("bellwether"), fs::Permissions::from_mode(0o755))?;
    shell.env("PROGRAM", binary::bellwether()?).env("BELLWETHER_HTTP_LISTEN", "127.0.0.1:0");
    shell.env("PATH", format!("{}:{}", machine.dir.path().display(), std::env::var("PATH")?));

    let mut shell = Process::start("the tutorial", &shell, &machine.path("log"))?;
    let ended = shell.end(TIMEOUT * 2).await.with_context(|| shell.tail())?;
    ensure!(ended.success(), "{}", shell.tail());
    assert_eq!(fs::read_to_string(machine.path("received"))?.lines().count(), 10_000);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn draining_the_only_broker_is_refused() -> Result<()> {
    let machine = Machine::new()?;
    let _broker = machine.serve(FIRST_START, vec![]).await?;
    machine.fill("orders").await?;
    let refused = machine.admin("cluster drain 1").await.unwrap_err();
    ensure!(refused.to_string().contains("is the only broker"), "{refused}");
    Ok(())
}
