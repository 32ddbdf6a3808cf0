//! Follows "Setting up a cluster" in `docs/operate/deployment.md`, then loses and rebuilds the
//! ensemble. Also follows "Growing a standalone broker".
//!
//! Each machine is a loopback address and a directory that stands for `/`. The test moves the
//! generated files to those directories and to free ports, and starts the units in place of systemd.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bellwether_integration_tests::binary;
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::ports::Port;
use bellwether_integration_tests::process::Process;
use serde_json::{Value, json};

const GUIDE: &str = include_str!("../../../../docs/operate/deployment.md");
const RUNBOOKS: &str = include_str!("../../../../docs/runbooks.md");
const FAILOVER: &str = include_str!("../../../../docs/use/test-a-failover.md");
const BROKER_UNIT: &str = include_str!("../../../../deploy/systemd/bellwether.service");
const PORTS: [u16; 7] = [7400, 7410, 5671, 15671, 2281, 2888, 3888];
const TIMEOUT: Duration = Duration::from_mins(2);
/// Saves start-up time and disk space.
const JAVA_OPTIONS: &str =
    "-Xmx256m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Dzookeeper.preAllocSize=1024";

#[tokio::test(flavor = "multi_thread")]
async fn secure_cluster_of_the_guide_starts_and_is_rebuilt_with_its_passwords() -> Result<()> {
    let [setup, server, broker, administrator, application] = &blocks("Setting up a cluster")[..]
    else {
        panic!("the guide has other steps")
    };
    let site = Site::new()?;
    site.shell(setup).await?;
    site.relocate()?;
    let servers = site.install(server).await?;
    let brokers = site.install(broker).await?;
    await_ready(&brokers, &servers).await?;
    let status = site.shell(administrator).await?;
    ensure!(status.contains("The cluster is healthy") && !status.contains("No login"), "{status}");
    site.operate(&format!("echo plums | {{\n{application}}}")).await?;
    site.as_shop("plums", "queue declare orders").await?;
    site.as_shop("plums", "publish --queue orders kept").await?;
    let saved = site.operate("bellwether backup --all nightly").await?;
    ensure!(saved.contains("2 users and 1 message"), "{saved}");
    assert_refused(site.operate("bellwether get orders").await, "may not read");
    check_logins(&site).await?;
    check_ensemble_certificates(&site).await?;

    drop(servers);
    for id in 1..=3 {
        fs::remove_dir_all(site.root(id).join("var/lib/zookeeper/version-2"))?;
    }
    let _servers = site.install(server).await?;
    let rebuild = &blocks("Rebuilding a cluster from setup or Helm")[0];
    let (preview, _) = rebuild.trim_end().rsplit_once('\n').context("no preview")?;
    eventually("all brokers to wait for the rebuild", TIMEOUT, async || {
        let shown = site.shell(preview).await?;
        ensure!(shown.contains("repeat this command with --yes"), "{shown}");
        Ok(())
    })
    .await?;
    let rebuilt = site.shell(rebuild).await?;
    ensure!(rebuilt.contains("was rebuilt") && !rebuilt.contains("No password"), "{rebuilt}");
    eventually("a healthy cluster", TIMEOUT, async || {
        let status = site.operate("bellwether cluster status --check --json").await?;
        let status: Value = serde_json::from_str(&status)?;
        ensure!(status["brokers"][2]["id"] == 3 && status["open_ports"] == json!([]), "{status}");
        Ok(())
    })
    .await?;
    assert_eq!(site.as_shop("plums", "get orders --wait 30s").await?.trim(), "kept");
    check_logins(&site).await
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_zookeeper_server_is_replaced_by_one_with_another_address() -> Result<()> {
    let [replace, server, broker] = &blocks("Replacing a ZooKeeper server")[..] else {
        panic!("the guide has other steps")
    };
    let usual = blocks("Setting up a cluster");
    let (site, mut servers, mut brokers) = start_cluster().await?;
    servers.remove(0);
    site.await_status("2 of 3 servers serving; unknown (no answer): 127.0.0.1:").await?;

    fs::remove_dir_all(site.root(1).join("var/lib/zookeeper/version-2"))?;
    site.shell(&replace.replace("zk4.example", "127.0.0.4")).await?;
    site.relocate()?;
    site.run_on(1, &usual[1], &mut servers).await?;
    for id in 2..=3 {
        servers.rotate_left(1);
        site.run_on(id, server, &mut servers).await?;
        site.await_status("2 of 3 servers serving").await?;
    }
    for id in 1..=3 {
        brokers.rotate_left(1);
        site.run_on(id, broker, &mut brokers).await?;
        site.await_status("The cluster is healthy").await?;
    }
    site.await_status("3 of 3 servers serving").await
}

#[tokio::test(flavor = "multi_thread")]
async fn attached_chaos_kills_a_leader_of_the_secure_cluster_over_ssh() -> Result<()> {
    let (site, _servers, mut brokers) = start_cluster().await?;
    let dir = site.dir.path();
    let faults = concat!(env!("CARGO_MANIFEST_DIR"), "/faults");
    std::os::unix::fs::symlink(format!("{faults}/stand-in.sh"), dir.join("ssh"))?;
    for (id, broker) in (1..).zip(&brokers) {
        fs::write(dir.join(format!("{id}.pid")), broker.id().to_string())?;
    }
    let script = blocks("Your cluster")[0]
        .replace("integration-tests/chaos.sh", concat!("exec ", env!("CARGO_BIN_EXE_chaos")))
        .replace("integration-tests/faults", faults)
        .replace("--minutes 2", "--minutes 0.05 --seed 1 --rate 5");
    let script = format!("export STAND_IN_DIR=$PWD PATH=$PWD:$PATH\n{script}");
    let systemd = async {
        let id = eventually("the start of a unit", TIMEOUT, async || {
            (1..=3).find(|id| dir.join(format!("{id}.start")).exists()).context("none so far")
        })
        .await?;
        brokers.push(site.start(id, "bellwether")?);
        Ok(id)
    };
    let (output, killed) = tokio::try_join!(site.shell(&script), systemd)?;
    let report: Value = serde_json::from_str(output.lines().last().context("no report")?)?;
    let failover = &report["failovers"][0];
    ensure!(failover["broker"] == killed && failover["leader_changes"] != 0, "{output}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn standalone_broker_grows_into_the_secure_cluster_without_logging_an_error() -> Result<()> {
    let [setup, restart, rebuild] = &blocks("Growing a standalone broker")[..] else {
        panic!("the guide has other steps")
    };
    let usual = blocks("Setting up a cluster");
    let site = Site::new()?;
    let (standalone, cluster) = start_standalone(&site).await?;
    site.shell(&format!("CLUSTER_ID={cluster}\n{setup}")).await?;
    site.relocate()?;
    let _servers = site.install(&usual[1]).await?;
    let mut brokers = vec![standalone];
    site.run_on(1, restart, &mut brokers).await?;
    site.logged(1, "ready to move into the cluster").await?;
    site.shell(rebuild).await?;
    for id in 2..=3 {
        site.run_on(id, &usual[2], &mut brokers).await?;
        site.logged(id, "is ready").await?;
    }
    let check = async || site.operate("bellwether cluster status --check").await;
    eventually("a healthy cluster", TIMEOUT, check).await?;
    for id in 1..=3 {
        let log = site.logged(id, "is ready").await?;
        ensure!(!log.contains("ERROR"), "{log}");
    }

    brokers[0].kill()?;
    let get = "echo plums | bellwether get orders --wait 30s --user admin --password-file -";
    assert_eq!(site.operate(get).await?.trim(), "kept");
    // A later run, as for a renewal, keeps the administrator's name.
    site.shell(&usual[0]).await?;
    assert_eq!(site.operate("echo $BELLWETHER_USER").await?.trim(), "cluster-admin");
    Ok(())
}

/// Starts a standalone broker with one message on the first machine. Also returns its cluster id.
async fn start_standalone(site: &Site) -> Result<(Process, String)> {
    let address = format!("127.0.0.1:{}", site.port(7400).context("no such port")?);
    let config = format!(
        "standalone = true\ndata = '/var/lib/bellwether/data'\nlisten = '{address}'\n\
         amqp-listen = '127.0.0.1:0'\nhttp-listen = '127.0.0.1:0'\n\
         default-user = 'admin'\ndefault-password = 'plums'\n"
    );
    fs::write(site.root(1).join("etc/bellwether/bellwether.toml"), site.on_machine(1, &config))?;
    let broker = site.start(1, "bellwether")?;
    site.logged(1, "Server startup complete").await?;
    let login = format!("--connect {address} --user admin --password-file -");
    let run = async |command: &str| {
        site.shell(&format!("echo plums | bellwether {command} {login}")).await
    };
    run("queue declare orders").await?;
    run("publish --queue orders kept").await?;
    let status: Value = serde_json::from_str(&run("cluster status --json").await?)?;
    Ok((broker, status["cluster"].as_str().context("no cluster id")?.to_owned()))
}

/// The guide's cluster with its administrator. Also returns the servers and the brokers.
async fn start_cluster() -> Result<(Site, Vec<Process>, Vec<Process>)> {
    let steps = blocks("Setting up a cluster");
    let site = Site::new()?;
    site.shell(&steps[0]).await?;
    site.relocate()?;
    let servers = site.install(&steps[1]).await?;
    let brokers = site.install(&steps[2]).await?;
    await_ready(&brokers, &servers).await?;
    site.shell(&steps[3]).await?;
    Ok((site, servers, brokers))
}

/// The shell blocks between `heading` and the next heading, with loopback addresses as hosts.
fn blocks(heading: &str) -> Vec<String> {
    let pages = [GUIDE, RUNBOOKS, FAILOVER].concat();
    let (_, rest) = pages.split_once(&format!("## {heading}\n")).expect("no such heading");
    let section = rest.split("\n##").next().unwrap_or_default();
    let blocks = section.split("```").filter_map(|block| block.strip_prefix("sh\n"));
    let local =
        |text: String, id| text.replace(&format!("mq{id}.example"), &format!("127.0.0.{id}"));
    blocks.map(|block| (1..=3).fold(block.to_owned(), local)).collect()
}

async fn await_ready(brokers: &[Process], servers: &[Process]) -> Result<()> {
    let ready = eventually("the brokers", TIMEOUT, async || {
        brokers.iter().map(Process::tail).try_for_each(|log| {
            ensure!(log.contains("is ready") && log.contains(", amqps "), "{log}");
            ensure!(log.contains(", https ") && !log.contains("without a login"), "{log}");
            Ok(())
        })
    });
    ready.await.with_context(|| servers[0].tail())
}

fn assert_refused(outcome: Result<String>, cause: &str) {
    let error = outcome.expect_err(cause).root_cause().to_string();
    assert!(error.contains(cause), "{error}");
}

/// Neither the brokers nor ZooKeeper serve a caller who lacks the password.
async fn check_logins(site: &Site) -> Result<()> {
    assert_refused(site.as_shop("pears", "queue list").await, "password");
    let add = "echo secret | bellwether user add other --tag administrator";
    let anonymous = format!("unset BELLWETHER_USER BELLWETHER_PASSWORD_FILE; {add}");
    assert_refused(site.operate(&anonymous).await, "requires a login; log in with --user");
    let direct =
        format!("unset BELLWETHER_ZOOKEEPER_AUTH; {add} --zookeeper $BELLWETHER_ZOOKEEPER");
    assert_refused(site.operate(&direct).await, "zookeeper-auth");
    let users = site.operate("bellwether user list --zookeeper $BELLWETHER_ZOOKEEPER").await?;
    ensure!(users.contains("shop") && !users.contains("other"), "{users}");
    Ok(())
}

/// ZooKeeper's client and election ports speak TLS, and each admits only its own CA's certificates.
async fn check_ensemble_certificates(site: &Site) -> Result<()> {
    let server = "-cert zookeeper-2/server.pem";
    let broker = "-cert broker-1/broker.crt -key broker-1/broker.key";
    for (port, admitted, other) in [(2281, broker, server), (3888, server, broker)] {
        // With TLS 1.2, a refused certificate fails the client's handshake.
        let dial = format!(
            "cd cluster; openssl s_client -tls1_2 -brief -verify_return_error \
             -CAfile operator/zookeeper-ca.crt -connect 127.0.0.1:{}",
            site.port(port).context("no such port")?
        );
        for identity in [other, "", admitted] {
            let shown = site.shell(&format!("{dial} {identity} 2>&1 || true")).await?;
            let is_admitted = shown.contains("CONNECTION ESTABLISHED");
            ensure!(is_admitted == (identity == admitted), "port {port}, {identity:?}: {shown}");
        }
    }
    Ok(())
}

/// The operator's working directory and the three machines.
struct Site {
    dir: tempfile::TempDir,
    ports: Vec<Port>,
    binary: PathBuf,
}

impl Site {
    fn new() -> Result<Site> {
        let ports = PORTS.iter().map(|_| Port::take()).collect::<Result<_>>()?;
        let binary = binary::bellwether()?.canonicalize()?;
        let site = Site { dir: tempfile::tempdir()?, ports, binary };
        // What the Debian packages install.
        for root in (1..=3).map(|id| site.root(id)) {
            for dir in ["etc/bellwether", "etc/zookeeper/conf", "etc/systemd/system"] {
                fs::create_dir_all(root.join(dir))?;
            }
            fs::create_dir_all(root.join("var/lib/zookeeper"))?;
            let id = root.join("etc/zookeeper/conf/myid");
            std::os::unix::fs::symlink(id, root.join("var/lib/zookeeper/myid"))?;
            fs::write(root.join("etc/systemd/system/bellwether.service"), BROKER_UNIT)?;
        }
        Ok(site)
    }

    fn root(&self, id: u32) -> PathBuf {
        self.dir.path().join(format!("machine-{id}"))
    }

    fn port(&self, documented: u16) -> Option<u16> {
        PORTS.iter().position(|port| *port == documented).map(|at| self.ports[at].number())
    }

    fn on_machine(&self, id: u32, text: &str) -> String {
        let root = self.root(id).display().to_string();
        text.replace("/var/lib/", &format!("{root}/var/lib/"))
            .replace("/etc/", &format!("{root}/etc/"))
    }

    fn with_free_ports(&self, file: &Path) -> Result<String> {
        let is_separator = |letter: char| !letter.is_ascii_alphanumeric();
        let replace = |piece: &str| {
            let word = piece.trim_end_matches(is_separator);
            let port = word.parse().ok().and_then(|port| self.port(port));
            port.map_or_else(|| piece.to_owned(), |port| piece.replace(word, &port.to_string()))
        };
        let text = fs::read_to_string(file)?.replace("127.0.0.1:7420", "127.0.0.1:0");
        Ok(text.split_inclusive(is_separator).map(replace).collect())
    }

    fn relocate(&self) -> Result<()> {
        let generated = self.dir.path().join("cluster");
        for id in 1..=3 {
            for name in [format!("broker-{id}/bellwether.toml"), format!("zookeeper-{id}/zoo.cfg")]
            {
                let file = generated.join(name);
                let text = self.with_free_ports(&file)?;
                let is_relocated = text.contains("/machine-");
                if !is_relocated {
                    fs::write(&file, self.on_machine(id, &text))?;
                }
            }
        }
        let file = generated.join("operator/env");
        Ok(fs::write(&file, self.with_free_ports(&file)?)?)
    }

    /// Runs a block on each machine as the current user, and returns the services that it enables.
    async fn install(&self, block: &str) -> Result<Vec<Process>> {
        let mut services = Vec::new();
        for id in 1..=3 {
            self.run_on(id, block, &mut services).await?;
        }
        Ok(services)
    }

    /// Runs a block on one machine. A stop applies to the last of `services`.
    async fn run_on(&self, id: u32, block: &str, services: &mut Vec<Process>) -> Result<()> {
        for line in block.trim().lines() {
            let line = line.trim().strip_prefix("sudo ").context("a command without sudo")?;
            let words: Vec<&str> = line.split(' ').collect();
            match words[..] {
                ["systemctl", "enable", "--now", unit]
                | ["systemctl", "start", "--no-block", unit] => {
                    services.push(self.start(id, unit)?)
                }
                ["systemctl", "stop", _] => {
                    let mut service = services.pop().context("nothing is running")?;
                    service.terminate()?;
                    ensure!(service.end(TIMEOUT).await?.success(), "{}", service.tail());
                }
                ["systemctl", "restart", unit] => {
                    let mut service = services.pop().context("nothing is running")?;
                    service.terminate()?;
                    service.end(TIMEOUT).await?;
                    services.push(self.start(id, unit)?);
                }
                ["install", ..] => {
                    let line = line.replace("-g zookeeper", "").replace("-g bellwether", "");
                    let line = line.replace("-2/", "-1/").replace("-1/", &format!("-{id}/"));
                    let line = self.on_machine(id, &line);
                    self.shell(&format!("cd cluster; {line}")).await?;
                }
                _ => ensure!(line.starts_with("apt-get install "), "an unknown step: {line}"),
            }
        }
        Ok(())
    }

    async fn await_status(&self, text: &str) -> Result<()> {
        eventually(text, TIMEOUT, async || {
            let status = self.operate("bellwether cluster status").await?;
            ensure!(status.contains(text), "{status}");
            Ok(())
        })
        .await
    }

    /// Waits until a broker has logged `text`, and returns its whole log.
    async fn logged(&self, id: u32, text: &str) -> Result<String> {
        eventually(text, TIMEOUT, async || {
            let log = fs::read_to_string(self.root(id).join("bellwether.log"))?;
            ensure!(log.contains(text), "{log}");
            Ok(log)
        })
        .await
    }

    fn start(&self, id: u32, unit: &str) -> Result<Process> {
        let root = self.root(id);
        let text = fs::read_to_string(root.join(format!("etc/systemd/system/{unit}.service")))?;
        let line = text.lines().find_map(|line| line.strip_prefix("ExecStart="));
        let mut words = line.context("no ExecStart")?.split(' ');
        let mut command = match words.next().context("no program")? {
            "/usr/bin/bellwether" => Command::new(&self.binary),
            program => Command::new(program),
        };
        command.args(words.map(|word| self.on_machine(id, word)));
        command.env("BELLWETHER_PREPARE_BYTES", "0").env("JAVA_TOOL_OPTIONS", JAVA_OPTIONS);
        Process::start(unit, &command, &root.join(format!("{unit}.log")))
    }

    /// Returns the script's standard output, or fails with all its output.
    async fn shell(&self, script: &str) -> Result<String> {
        let mut shell = tokio::process::Command::new("sh");
        shell.args(["-euc", &format!("bellwether() {{ \"$0\" \"$@\"; }}\n{script}")]);
        shell.arg(&self.binary).current_dir(self.dir.path()).stdin(Stdio::null());
        let output = tokio::time::timeout(TIMEOUT, shell.kill_on_drop(true).output()).await??;
        let (out, error) = (String::from_utf8(output.stdout)?, String::from_utf8(output.stderr)?);
        match output.status.success() {
            true => Ok(out),
            false => Err(anyhow::anyhow!("{out}{error}").context(script.to_owned())),
        }
    }

    async fn operate(&self, script: &str) -> Result<String> {
        self.shell(&format!(". cluster/operator/env\n{script}")).await
    }

    async fn as_shop(&self, password: &str, command: &str) -> Result<String> {
        self.operate(&format!(
            "echo {password} | bellwether {command} --user shop --password-file -"
        ))
        .await
    }
}
