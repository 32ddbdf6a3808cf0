//! Runs the Python programs of the manual, and compares their output with the manual's.

use std::path::Path;

use anyhow::{Result, ensure};
use bellwether_integration_tests::amqp::third_party::PYTHON;
use bellwether_integration_tests::cluster::Cluster;
use bellwether_integration_tests::eventually::eventually;
use futures::future::try_join_all;
use tokio::process::Command;

use super::{TIMEOUT, connect, get, start};

#[allow(dead_code, reason = "the test calls `run`, not `main`")]
#[path = "../../../../client/examples/groups.rs"]
mod groups_example;
#[allow(dead_code, reason = "the test calls `run`, not `main`")]
#[path = "../../../../client/examples/partitions.rs"]
mod partitions_example;
#[allow(dead_code, reason = "the test calls `run`, not `main`")]
#[path = "../../../../client/examples/scheduled.rs"]
mod scheduled_example;
#[allow(dead_code, reason = "the test calls `run`, not `main`")]
#[path = "../../../../client/examples/stream.rs"]
mod stream_example;

pub(super) const TUTORIALS: &str = include_str!("../../../../docs/start/tutorials.md");
const AMQP: &str = include_str!("../../../../docs/use/amqp.md");

/// The contents of a page's code blocks in one language.
pub(super) fn blocks<'a>(page: &'a str, language: &str) -> Vec<&'a str> {
    let fenced = page.split("```").skip(1).step_by(2);
    fenced.filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n')).collect()
}

/// Replaces the development cluster's URLs with those of the test's brokers.
fn with_urls(program: &str, cluster: &mut Cluster) -> String {
    (1..=3).fold(program.to_owned(), |program, broker| {
        let at = cluster.broker(broker).amqp_endpoint();
        let documented = format!("guest:guest@127.0.0.1:{}", 5671 + broker);
        program.replace(&documented, &format!("{}:{}@{}", at.user, at.password, at.address))
    })
}

/// Runs a program with `directory` on its import path, and returns what it printed.
async fn run(program: &str, directory: &Path) -> Result<String> {
    ensure!(!program.contains("127.0.0.1:567"), "a URL was not replaced in:\n{program}");
    let mut python = Command::new(PYTHON);
    python.args(["-B", "-c", program]).current_dir(directory).kill_on_drop(true);
    let output = tokio::time::timeout(TIMEOUT * 3, python.output()).await??;
    ensure!(output.status.success(), "{program}\n{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

#[tokio::test(flavor = "multi_thread")]
async fn python_programs_in_the_manual_print_what_it_says() -> Result<()> {
    let (mut cluster, directory) = (start().await?, tempfile::tempdir()?);
    let (programs, outputs) = (blocks(TUTORIALS, "python"), blocks(TUTORIALS, "text"));
    let [library, tutorials @ .., failover] = &programs[..] else { panic!("too few programs") };
    // A loaded test machine can pause for longer than a reader would wait for the next message.
    let library = with_urls(library, &mut cluster).replace("timeout=2", "timeout=6");
    std::fs::write(directory.path().join("broker.py"), library)?;

    let mut printed = try_join_all(tutorials.iter().map(|one| run(one, directory.path()))).await?;

    let mut connection = connect(&mut cluster, 2).await?;
    super::declare(&mut cluster, "orders").await?;
    run(&with_urls(blocks(AMQP, "python")[0], &mut cluster), directory.path()).await?;
    assert_eq!(get(&mut connection, "orders").await?.as_deref(), Some("42 apples"));

    // Broker 1 is the program's own broker, whether or not it leads the queue.
    super::declare(&mut cluster, "ticks").await?;
    let kill = async {
        eventually("the first publishes", TIMEOUT, async || {
            ensure!(connection.queue_status("ticks").await?.messages >= 10, "too few so far");
            Ok(())
        })
        .await?;
        cluster.broker(1).kill()
    };
    printed.push(tokio::try_join!(run(failover, directory.path()), kill)?.0);
    assert_eq!(printed, outputs);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn rust_tutorials_print_what_their_python_versions_do() -> Result<()> {
    let cluster = start().await?;
    let client = bellwether_client::Client::connect(cluster.addresses()).await?;
    let (mut scheduled, mut groups, mut stream) = (Vec::new(), Vec::new(), Vec::new());
    let mut partitions = Vec::new();
    let all = async {
        tokio::try_join!(
            scheduled_example::run(&client, &mut scheduled),
            groups_example::run(&client, &mut groups),
            partitions_example::run(&client, &mut partitions),
            stream_example::run(&client, &mut stream)
        )
    };
    tokio::time::timeout(TIMEOUT, all).await?.map_err(|error| anyhow::anyhow!("{error}"))?;
    assert_eq!(String::from_utf8(scheduled)?, "cancelled 1\ntea\ndentist\n");
    assert_eq!(String::from_utf8(partitions)?, "billing: created\nbilling: paid\n");
    assert_eq!(String::from_utf8(stream)?, "billing: created\nbilling: paid\nreplay: created\n");
    assert!(blocks(TUTORIALS, "text").contains(&std::str::from_utf8(&groups)?), "{groups:?}");
    Ok(())
}
