//! A leader that is cut off from ZooKeeper, and misses a change of policy or peers (guarantee G29).

use std::time::Duration;

use anyhow::{Result, ensure};
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::users::run_through;

use super::{TIMEOUT, connect, declare, get, publish, setup};

const QUEUE: &str = "orders";

#[tokio::test(flavor = "multi_thread")]
async fn leader_drops_nothing_for_a_limit_whose_removal_it_has_missed() -> Result<()> {
    let mut setup = Setup { network: true, ..setup() };
    setup.options.session_timeout = Duration::from_secs(20);
    let mut cluster = Cluster::start_with(setup).await?;
    let (leader, follower) = declare(&mut cluster, QUEUE).await?;
    run_through(&cluster.broker(follower).address(), "policy set short orders --max-length 1")
        .await?;
    let mut connection = connect(&mut cluster, follower).await?;

    cluster.network()?.hold_zookeeper(leader, true);
    run_through(&cluster.broker(follower).address(), "policy delete short").await?;
    let bodies = ["first", "second", "third"];
    for body in bodies {
        publish(&mut connection, "", QUEUE, body).await?;
    }
    cluster.network()?.hold_zookeeper(leader, false);
    for body in bodies {
        assert_eq!(get(&mut connection, QUEUE).await?.as_deref(), Some(body));
    }
    Ok(())
}

/// A restart makes a peer forget which brokers its declarations have skipped.
#[tokio::test(flavor = "multi_thread")]
async fn broker_holds_publishes_once_it_has_missed_the_restart_of_a_peer() -> Result<()> {
    let mut setup = Setup { network: true, ..setup() };
    setup.options.session_timeout = Duration::from_secs(20);
    let mut cluster = Cluster::start_with(setup).await?;
    let logged = async |cluster: &mut Cluster, text: &str, more_than: usize| {
        let broker = cluster.broker(3);
        eventually(text, TIMEOUT, async || {
            ensure!(broker.logged()?.matches(text).count() > more_than, "{}", broker.tail());
            Ok(())
        })
        .await
    };
    let earlier = cluster.broker(3).logged()?.matches("holding publishes").count();
    cluster.network()?.hold_zookeeper(3, true);
    cluster.broker(1).terminate()?;
    cluster.broker(1).end(TIMEOUT).await?;
    cluster.broker(1).start()?;
    logged(&mut cluster, "holding publishes", earlier).await?;
    cluster.network()?.hold_zookeeper(3, false);
    logged(&mut cluster, "routes publishes again", earlier).await
}
