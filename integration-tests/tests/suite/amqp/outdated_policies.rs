//! A leader that is cut off from ZooKeeper, and misses a change of policy (guarantee G29).

use std::time::Duration;

use anyhow::{Result, ensure};
use bellwether_integration_tests::binary::bellwether;
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::network::{Direction, Station};

use super::{connect, declare, get, publish, setup};

const QUEUE: &str = "orders";

async fn run_cli(cluster: &mut Cluster, broker: u32, line: &str) -> Result<()> {
    let broker = cluster.broker(broker);
    let mut command = tokio::process::Command::new(bellwether()?);
    let output =
        command.args(line.split(' ')).args(["--connect", &broker.address()]).output().await?;
    ensure!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

fn hold_zookeeper(cluster: &Cluster, broker: u32, held: bool) -> Result<()> {
    let is_server = |other| matches!(other, Station::Server(_));
    for direction in [Direction::Out, Direction::In] {
        cluster.network()?.change(broker, is_server, direction, |lane| lane.held = held);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_drops_nothing_for_a_limit_whose_removal_it_has_missed() -> Result<()> {
    let mut setup = Setup { network: true, ..setup() };
    setup.options.session_timeout = Duration::from_secs(20);
    let mut cluster = Cluster::start_with(setup).await?;
    let (leader, follower) = declare(&mut cluster, QUEUE).await?;
    run_cli(&mut cluster, follower, "policy set short orders --max-length 1").await?;
    let mut connection = connect(&mut cluster, follower).await?;

    hold_zookeeper(&cluster, leader, true)?;
    run_cli(&mut cluster, follower, "policy delete short").await?;
    let bodies = ["first", "second", "third"];
    for body in bodies {
        publish(&mut connection, "", QUEUE, body).await?;
    }
    hold_zookeeper(&cluster, leader, false)?;
    for body in bodies {
        assert_eq!(get(&mut connection, QUEUE).await?.as_deref(), Some(body));
    }
    Ok(())
}
