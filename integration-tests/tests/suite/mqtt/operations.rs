//! Sessions and retained messages through an operator's procedures.

use anyhow::Result;
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::mqtt::{Connect, Publish};

use super::{client, open, subscriber};

#[tokio::test(flavor = "multi_thread")]
async fn sessions_and_retained_messages_survive_a_rebuild_of_zookeeper() -> Result<()> {
    let mut setup = Setup { servers: 1, ..Setup::default() }.with_mqtt_and_stomp();
    setup.options.environment.push(("BELLWETHER_METADATA_SECRET", "a long secret of the copy"));
    let mut cluster = Cluster::start_with(setup).await?;
    let device = Connect::persistent("device");
    let mut reader = open(&mut cluster, 1, &device).await?;
    reader.subscribe("data", 1).await?;
    reader.disconnect().await?;
    client(&mut cluster, 2).await?.publish(Publish::new("data", "before", 1).retained()).await?;

    cluster.kill_all()?;
    cluster.wipe_zookeeper().await?;
    cluster.rebuild().await?;

    assert_eq!(subscriber(&mut cluster, 1, "data").await?.receive().await?.payload, "before");
    client(&mut cluster, 2).await?.publish(Publish::new("data", "after", 1)).await?;
    let mut reader = open(&mut cluster, 3, &device).await?;
    assert_eq!(reader.receive().await?.payload, "before");
    assert_eq!(reader.receive().await?.payload, "after");
    Ok(())
}
