//! `bellwether set-aside republish`: imports the messages as a restore does, so that they pass no
//! exchange and keep their times. The queue counts what it has of each file, so a repeated command
//! stores nothing twice (guarantee G7).

use std::time::{Duration, Instant};

use bellwether_client::backup::QueueBackup;
use bellwether_client::{Client, QueueName};
use bellwether_management::operations::leftovers::Holder;
use bellwether_protocol::client::{LeftoversRequest, RESTORE_HOLDER};
use bellwether_protocol::saved::PAGE_RUNS_MAX;
use bellwether_protocol::topic_log::is_topic_log_id;
use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::files::{self, File, Pages, Seen};
use crate::commands::table::{counted, print_json, print_line};
use crate::outcome::Failure;

/// How long the replicas that have just written their files get to join the ISR.
const REJOIN_WAIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub async fn run(
    client: &Client,
    holders: &[Holder],
    name: &QueueName,
    json: bool,
) -> Result<(), Failure> {
    let files = files::in_order(holders)?;
    let mut queue = target(client, name, files[0]).await?;
    queue.pause(RESTORE_HOLDER).await?;
    let imported = import_all(&mut queue, &files).await;
    let resumed = queue.resume(RESTORE_HOLDER).await;
    let messages = imported.map_err(interrupted)?;
    resumed.map_err(|error| interrupted(error.into()))?;
    wait_until_replicated(client, name).await.map_err(interrupted)?;
    // Last file first: a repeated command then gives the remaining files the same ids.
    for file in files.iter().rev() {
        let discard = LeftoversRequest::DiscardFile(file.listed.file.clone());
        file.broker.give_up(discard).await.map_err(|error| interrupted(error.into()))?;
    }
    if json {
        return print_json(
            &json!({ "queue": name.as_str(), "messages": messages, "files": files.len() }),
        );
    }
    print_line(&format!(
        "republished {} into queue {name}, and deleted {}",
        counted(messages, "message", "messages"),
        counted(files.len() as u64, "set-aside file", "set-aside files"),
    ))
}

/// The file's own queue, never a later one of the same name (guarantee G8).
async fn target(client: &Client, name: &QueueName, file: File<'_>) -> Result<QueueBackup, Failure> {
    let refused = |why| Failure::NotDone(format!("{why}, so they can only be shown or discarded"));
    if is_topic_log_id(file.listed.id) {
        return Err(refused(
            "a topic log's messages are changes to MQTT sessions that have moved on",
        ));
    }
    if file.listed.queue.is_some() {
        let queue = client.describe(name).await?.queue;
        if queue.id == file.listed.id {
            return Ok(QueueBackup::new(client, &queue));
        }
    }
    Err(refused("the queue of these messages was deleted"))
}

/// Returns the number of messages that the queue did not have yet.
async fn import_all(queue: &mut QueueBackup, files: &[File<'_>]) -> Result<u64, Failure> {
    let page_bytes = queue.outline().await?.page_bytes_max as usize;
    let mut seen = Seen::default();
    let mut names = Sha256::new();
    let mut messages = 0;
    for copies in files::copies(files) {
        // What a file adds depends on the files before it, so its id does too.
        names.update(&copies[0].listed.file);
        let digest = names.clone().finalize();
        let id = u64::from_be_bytes(digest[..8].try_into().expect("a digest has 32 bytes"));
        messages += import(queue, id, Pages::of(copies, &mut seen), page_bytes).await?;
    }
    Ok(messages)
}

async fn import(
    queue: &mut QueueBackup,
    id: u64,
    mut pages: Pages<'_>,
    page_bytes: usize,
) -> Result<u64, Failure> {
    let stored_before = queue.imported(id).await?;
    let mut stored = stored_before;
    let mut read = 0;
    while let Some(mut page) = pages.next().await? {
        read += page.count();
        while stored < read {
            page.skip(page.count() - (read - stored));
            let mut front = page.front(page_bytes);
            front.0.truncate(PAGE_RUNS_MAX);
            let keeps_offsets = false;
            let stored_now = queue.import(id, stored, keeps_offsets, front).await?;
            if stored_now <= stored {
                return Err(Failure::not_done("the queue has lost republished messages"));
            }
            stored = stored_now;
        }
    }
    Ok(stored - stored_before)
}

/// A recovery lowers `min-isr` to 1, so the files may be the only copies outside the leader's disk
/// (guarantee G23). Every in-sync replica has all committed messages.
async fn wait_until_replicated(client: &Client, name: &QueueName) -> Result<(), Failure> {
    let deadline = Instant::now() + REJOIN_WAIT;
    loop {
        let condition = client.queue_condition(name).await?;
        let needed = usize::from(condition.min_isr_wanted.max(condition.replicas_wanted.min(2)));
        if condition.fresh && condition.isr.len() >= needed {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(Failure::NotDone(format!(
                "queue {name} has the messages, but their files are kept until {needed} of its \
                 replicas are known to be in sync; see `bellwether queue explain`"
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The queue may have a part of the messages (guarantee G11).
fn interrupted(failure: Failure) -> Failure {
    match failure {
        Failure::NotDone(why) | Failure::Unknown(why) => {
            Failure::Unknown(format!("{why}; repeat the command to continue"))
        }
        other => other,
    }
}
