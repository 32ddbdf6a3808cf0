//! G24 when a standalone broker's whole directory reverts, including the epochs of its queues.

use std::time::UNIX_EPOCH;

use anyhow::{Result, bail, ensure};
use bellwether_amqp::Method;
use bellwether_integration_tests::amqp::Event;
use bellwether_integration_tests::damage::files::copy_directory;
use bellwether_integration_tests::eventually::eventually;

use super::{FIRST_START, Machine, TIMEOUT};

impl Machine {
    /// The ids that a link gets for the first two messages.
    async fn link_ids(&self, queue: &str) -> Result<Vec<u64>> {
        let mut link = self.connect("admin", "secret").await?;
        link.call(&Method::LinkSelect { name: "test".to_owned() }).await?;
        link.consume(queue, 2).await?;
        let mut ids = Vec::new();
        while ids.len() < 2 {
            match link.expect_event().await? {
                Event::Method(Method::LinkPosition { id, .. }) => ids.push(id),
                other => bail!("a position must precede each run, not {other:?}"),
            }
            link.expect_message().await?;
        }
        Ok(ids)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn message_after_a_revert_does_not_get_the_id_of_a_lost_one() -> Result<()> {
    let machine = Machine::new()?;
    let mut broker = machine.serve(FIRST_START, vec![]).await?;
    machine.fill("orders").await?;
    broker.kill()?;
    copy_directory(&machine.path("data"), &machine.path("backup"))?;

    let mut broker = machine.serve("", vec![]).await?;
    machine.fill("orders").await?;
    let before = machine.link_ids("orders").await?;
    broker.kill()?;
    let killed_s = UNIX_EPOCH.elapsed()?.as_secs();
    copy_directory(&machine.path("backup"), &machine.path("data"))?;
    eventually("the next second, which is the next epoch", TIMEOUT, async || {
        ensure!(UNIX_EPOCH.elapsed()?.as_secs() > killed_s);
        Ok(())
    })
    .await?;

    let _broker = machine.serve("", vec![]).await?;
    machine.fill("orders").await?;
    let after = machine.link_ids("orders").await?;
    assert!(after[0] == before[0] && after[1] > before[1], "{before:?}, then {after:?}");
    Ok(())
}
