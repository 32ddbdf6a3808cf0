//! The workload of retained messages: one client replaces and deletes them, and another reads them
//! all with one new subscription after another.

use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use rand::RngExt;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::client::{Client, REPLY_TIMEOUT};
use super::workload::DONE_WITHIN;
use crate::checker::RetainedTopics;
use crate::load::background::RecoveryTimeout;
use crate::mqtt::{Connection, Publish};
use crate::stamp;

const NAME: &str = "mqtt-retained";
/// Each topic is written half as often as the one before, so the last ones keep their first message
/// while the log that held it is trimmed.
const TOPICS: u32 = 24;
const BYTES: usize = 4_096;
const WRITE_INTERVAL: Duration = Duration::from_millis(20);
const READ_INTERVAL: Duration = Duration::from_millis(200);

struct Retained {
    history: Mutex<RetainedTopics>,
    stop: CancellationToken,
}

pub async fn run(mut writer: Client, mut reader: Client, stop: CancellationToken) -> Result<()> {
    let history = Mutex::new(RetainedTopics::new(NAME, TOPICS as usize));
    let retained = Retained { history, stop };
    let ((), checked) = tokio::join!(retained.write(&mut writer), retained.read(&mut reader));
    reader.recorder.checked(NAME, checked);
    Ok(())
}

impl Retained {
    async fn write(&self, client: &mut Client) {
        let mut unwritten = 0..TOPICS;
        while !self.stop.is_cancelled() {
            let ended = async {
                let (mut connection, departure) = (client.connect().await?, client.departure());
                while !self.stop.is_cancelled() && Instant::now() < departure {
                    let drawn = client.random.random::<u32>().trailing_zeros() % TOPICS;
                    let topic = unwritten.next().unwrap_or(drawn);
                    self.write_one(client, &mut connection, topic).await?;
                    sleep(WRITE_INTERVAL).await;
                }
                anyhow::Ok(())
            };
            let ended = ended.await;
            client.disconnected(ended).await;
        }
    }

    async fn write_one(&self, client: &mut Client, to: &mut Connection, topic: u32) -> Result<()> {
        // An unacknowledged deletion excuses any later absence, so even topics are never deleted.
        let deletes = !topic.is_multiple_of(2) && client.random.random_ratio(1, 4);
        let write = self.history().write(topic, deletes);
        client.event(&format!("write {write} deletes {deletes}"));
        let body = if deletes { Bytes::new() } else { stamp::body(write, BYTES) };
        let message = Publish::new(&topic_name(topic), body, client.random.random_range(1..=2));
        timeout(REPLY_TIMEOUT, to.publish(message.retained())).await??;
        self.history().acknowledged(write);
        client.progress(&format!("written {write} to the topic"));
        Ok(())
    }

    /// Ends with a read that began after the faults. Returns the number of messages checked.
    async fn read(&self, client: &mut Client) -> u64 {
        let (mut checked, mut recovery) = (0, RecoveryTimeout::new(self.stop.clone(), DONE_WITHIN));
        while !recovery.is_over() {
            let is_last = self.stop.is_cancelled();
            let read = timeout(REPLY_TIMEOUT, self.read_all(client)).await;
            match read.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok(messages) if is_last => return checked + messages,
                Ok(messages) => checked += messages,
                Err(error) => client.disconnected(Err(error)).await,
            }
            sleep(READ_INTERVAL).await;
        }
        client.report("stuck", "the retained messages cannot be read".to_owned());
        checked
    }

    async fn read_all(&self, client: &mut Client) -> Result<u64> {
        let mut connection = client.connect().await?;
        let (oldest, mut seen) = (self.history().begin_read(), Vec::new());
        connection.subscribe(&format!("{NAME}/#"), 1).await?;
        // Retained messages precede newer ones, so this message arrives after the last of them.
        connection.publish(Publish::new(NAME, "end", 1)).await?;
        loop {
            let message = connection.receive().await?;
            if message.topic == NAME {
                break;
            }
            match stamp::read(&message.payload) {
                _ if !message.retain => {}
                Ok(write) if message.topic == topic_name(write.producer) => seen.push(write),
                other => client.report("invented", format!("{} holds {other:?}", message.topic)),
            }
        }
        let listed: Vec<String> = seen.iter().map(ToString::to_string).collect();
        client.progress(&format!("read {} as retained", listed.join(" ")));
        for violation in self.history().read(&oldest, &seen) {
            client.recorder.broken(violation);
        }
        Ok(seen.len() as u64)
    }

    fn history(&self) -> MutexGuard<'_, RetainedTopics> {
        self.history.lock()
    }
}

fn topic_name(topic: u32) -> String {
    format!("{NAME}/{topic}")
}
