//! A leader that is cut off from ZooKeeper, and misses a change of policy (guarantee G29).

use std::time::Duration;

use anyhow::Result;
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::users::run_through;

use super::{connect, declare, get, publish, setup};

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
