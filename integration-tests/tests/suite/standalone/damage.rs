//! Damage to a stopped standalone broker's journal: it is noticed, and stops only the queues that need
//! the data.

use super::*;

const SEGMENT: &str = "data/segment-00000000";

impl Machine {
    /// The open segment file, and the position of `text` in it.
    fn find(&self, text: &str) -> Result<(fs::File, u64)> {
        let content = fs::read(self.path(SEGMENT))?;
        let at = content.windows(text.len()).position(|bytes| bytes == text.as_bytes());
        let file = fs::File::options().write(true).open(self.path(SEGMENT))?;
        Ok((file, at.context("the text is not in the segment")? as u64))
    }

    /// Leaves one acked message and one waiting message in `orders`, and one in `other`.
    async fn ack_one_and_keep_two(&self) -> Result<()> {
        self.admin("queue declare orders").await?;
        self.admin("publish --queue orders long-gone").await?;
        self.admin("consume orders --count 1").await?;
        self.admin("publish --queue orders waiting").await?;
        self.fill("other").await
    }

    async fn reports_damage(&self) -> Result<()> {
        eventually("the status check to fail", TIMEOUT, async || {
            let status = self.admin("cluster status --check").await.err().context("it passes")?;
            ensure!(status.to_string().contains("corrupt"), "{status}");
            Ok(())
        })
        .await
    }
}

async fn stop(mut broker: Process) -> Result<()> {
    broker.terminate()?;
    ensure!(broker.end(TIMEOUT).await?.success());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn short_segment_is_reported_and_stops_only_the_queue_that_lost_messages() -> Result<()> {
    let machine = Machine::new()?;
    let broker = machine.serve(FIRST_START, vec![]).await?;
    machine.ack_one_and_keep_two().await?;
    machine.admin("publish --queue orders cut-off").await?;
    stop(broker).await?;
    let (file, at) = machine.find("cut-off")?;
    file.set_len(at / 512 * 512)?;

    let _broker = machine.serve("", vec![]).await?;
    let log = machine.logged("but it was synced up to").await?;
    assert_eq!(log.matches("log found corrupt").count(), 1, "{log}");
    machine.reports_damage().await?;
    assert_eq!(machine.messages("other").await?, 1);
    Ok(())
}

/// After a kill, the replay reads the damaged record. After a clean stop, a checkpoint covers it.
#[tokio::test(flavor = "multi_thread")]
async fn zeroed_sector_of_an_acked_message_stops_no_queue() -> Result<()> {
    for is_killed in [false, true] {
        let machine = Machine::new()?;
        let mut broker = machine.serve(FIRST_START, vec![]).await?;
        machine.ack_one_and_keep_two().await?;
        if is_killed {
            broker.kill()?
        } else {
            stop(broker).await?
        }
        let (file, at) = machine.find("long-gone")?;
        file.write_all_at(&[0; 512], at / 512 * 512)?;

        let mut broker = machine.serve("", vec![]).await?;
        machine.reports_damage().await?;
        let log = machine.logged(READY).await?;
        assert_eq!(log.contains("continues without them"), is_killed, "{log}");
        machine.admin("publish --queue orders later").await?;
        broker.kill()?;
        let _broker = machine.serve("", vec![]).await?;
        assert_eq!((machine.messages("orders").await?, machine.messages("other").await?), (2, 1));
    }
    Ok(())
}
