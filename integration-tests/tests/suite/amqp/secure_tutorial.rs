//! Runs the commands of the tutorial "A secure cluster on one machine", on free ports.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bellwether_integration_tests::amqp::third_party::PYTHON;
use bellwether_integration_tests::binary;
use bellwether_integration_tests::ports::Port;
use bellwether_integration_tests::process::Process;

use super::tutorials::{TUTORIALS, blocks};

const TIMEOUT: Duration = Duration::from_mins(4);

/// The waits that the tutorial leaves to its reader.
const AWAIT_ZOOKEEPER: &str =
    "until grep -q 'bound to port' zookeeper.log; do kill -0 $(cat zookeeper.pid); sleep 0.1; done";
const AWAIT_BROKERS: &str = "until [ $(grep -l 'is ready' broker-*.log | wc -l) = 3 ]; do
    for id in 1 2 3; do kill -0 $(cat broker-$id.pid); done; sleep 0.1
done";

/// The tutorial's last paragraph, and a check that a client without a login is refused.
const KILL_LEADER: &str = r#"program=$!
describe() { bellwether queue describe ticks --json | python -c "import json, sys; print($1)"; }
until [ "$(describe 'json.load(sys.stdin)["counts"]["ready"] >= 10')" = True ]; do
    kill -0 $program
done
kill -9 $(cat broker-$(describe 'json.load(sys.stdin)["leader"]').pid)
wait $program
if env -u BELLWETHER_USER -u BELLWETHER_PASSWORD bellwether queue list; then exit 1; fi"#;

/// Puts `program` on the tutorial's `PATH` as `name`, so that it dies with the shell.
fn install(directory: &Path, name: &str, program: &str) -> Result<()> {
    let path = directory.join("target/release").join(name);
    fs::create_dir_all(directory.join("target/release"))?;
    let path_without_this = "PATH=${PATH#*:}";
    let text = format!("{path_without_this} exec setpriv --pdeathsig KILL -- '{program}' \"$@\"");
    fs::write(&path, format!("#!/bin/sh\n{text}\n"))?;
    Ok(fs::set_permissions(path, Permissions::from_mode(0o755))?)
}

#[tokio::test(flavor = "multi_thread")]
async fn secure_cluster_of_the_tutorial_survives_a_killed_leader() -> Result<()> {
    let (earlier, section) = TUTORIALS.split_once("## A secure cluster").context("no tutorial")?;
    let [certificates, zookeeper, administrator, brokers, user, program] =
        blocks(section, "sh")[..]
    else {
        panic!("the tutorial has other steps")
    };
    let certificates = certificates.split_once("libnetty-java\n").context("no installation")?.1;
    let mut script = [
        "set -eu",
        certificates,
        zookeeper,
        AWAIT_ZOOKEEPER,
        administrator,
        brokers,
        AWAIT_BROKERS,
        user,
        program,
        KILL_LEADER,
    ]
    .join("\n");
    let programs = blocks(earlier, "python");
    let mut library = programs[0].replace("timeout=2", "timeout=6");

    // The ports come from variables, because a free port's digits may contain a documented port.
    let documented = [2281, 7400, 7401, 7402, 7410, 7411, 7412, 5672, 5673, 5674];
    let ports: Vec<Port> = documented.iter().map(|_| Port::take()).collect::<Result<_>>()?;
    let mut shell = Command::new("bash");
    // Preparing segments would write 640 MiB per broker, and delay the syncs of other tests.
    shell.env("BELLWETHER_PREPARE_BYTES", "0");
    for (documented, port) in documented.iter().zip(&ports) {
        shell.env(format!("PORT_{documented}"), port.number().to_string());
        script = script.replace(&format!(":{documented}"), &format!(":$PORT_{documented}"));
        library = library.replace(&format!(":{documented}\""), &format!(":{}\"", port.number()));
    }
    let script = script.replace("=2281", "=$PORT_2281").replace("$((", "$(printenv PORT_$((");
    let script = script.replace("+ id))", "+ id)))");

    let directory = tempfile::tempdir()?;
    fs::write(directory.path().join("broker.py"), library)?;
    fs::write(directory.path().join("ticks.py"), programs.last().context("no program")?)?;
    install(directory.path(), "bellwether", &binary::bellwether()?.to_string_lossy())?;
    install(directory.path(), "java", "java")?;
    install(directory.path(), "python", PYTHON)?;
    shell.args(["-c", &script]).current_dir(directory.path());

    let mut shell = Process::start("the tutorial", &shell, &directory.path().join("output"))?;
    let ended = shell.end(TIMEOUT).await.with_context(|| shell.tail())?;
    let output = shell.tail();
    ensure!(ended.success() && output.contains("500 confirmed, 500 received"), "{output}");
    Ok(())
}
