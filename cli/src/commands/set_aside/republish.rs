//! `bellwether set-aside republish`: imports the messages as a restore does, so that they pass no
//! exchange and keep their times. The queue counts what it has of each file, so a repeated command
//! stores nothing twice (guarantee G7). Messages that the queue has stored again are skipped.

use std::time::{Duration, Instant};

use bellwether_client::admin::BrokerAddress;
use bellwether_client::backup::QueueBackup;
use bellwether_client::recovery::BrokerRecovery;
use bellwether_client::{Client, QueueName};
use bellwether_management::operations::leftovers::Holder;
use bellwether_protocol::client::{LeftoversRequest, RESTORE_HOLDER};
use bellwether_protocol::saved::PAGE_RUNS_MAX;
use bellwether_protocol::topic_log::is_topic_log_id;
use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::files::{self, File, Pages, Seen};
use super::stored_again::StoredAgain;
use crate::commands::ClientArgs;
use crate::commands::table::{counted, grouped, print_json, print_line};
use crate::outcome::Failure;

/// How long the replicas that have just written their files get to join the ISR.
const REJOIN_WAIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// What became of the messages.
#[derive(Default)]
struct Outcome {
    republished: u64,
    /// Those that the queue had stored again.
    skipped: u64,
}

pub async fn run(
    client: &Client,
    holders: &[Holder],
    name: &QueueName,
    args: &ClientArgs,
) -> Result<(), Failure> {
    let files = files::in_order(holders)?;
    let mut queue = target(client, name, files[0]).await?;
    queue.pause(RESTORE_HOLDER).await?;
    let imported = async {
        let leader = BrokerRecovery::new(client, &leader_of(client, name).await?, args.timeout.0);
        import_all(&mut queue, &files, StoredAgain::new(leader, files[0].listed.id)).await
    };
    let imported = imported.await;
    let resumed = queue.resume(RESTORE_HOLDER).await;
    let Outcome { republished, skipped } = imported.map_err(interrupted)?;
    resumed.map_err(|error| interrupted(error.into()))?;
    wait_until_replicated(client, name).await.map_err(interrupted)?;
    // Last file first: a repeated command then gives the remaining files the same ids.
    for file in files.iter().rev() {
        let discard = LeftoversRequest::DiscardFile(file.listed.file.clone());
        file.broker.give_up(discard).await.map_err(|error| interrupted(error.into()))?;
    }
    if args.json {
        return print_json(&json!({
            "queue": name.as_str(), "messages": republished, "skipped": skipped,
            "files": files.len(),
        }));
    }
    let skipped = match skipped {
        0 => String::new(),
        _ => format!(", skipped {} that it had stored again", grouped(skipped)),
    };
    print_line(&format!(
        "republished {} into queue {name}{skipped}, and deleted {}",
        counted(republished, "message", "messages"),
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

async fn leader_of(client: &Client, name: &QueueName) -> Result<BrokerAddress, Failure> {
    let condition = client.queue_condition(name).await?;
    let leader = condition.live.into_iter().find(|live| Some(live.life) == condition.leader);
    let leader = leader.ok_or_else(|| Failure::NotDone(format!("queue {name} has no leader")))?;
    Ok(BrokerAddress { broker: leader.life.broker, address: leader.address })
}

async fn import_all(
    queue: &mut QueueBackup,
    files: &[File<'_>],
    mut stored_again: StoredAgain,
) -> Result<Outcome, Failure> {
    let page_bytes = queue.outline().await?.page_bytes_max as usize;
    let mut seen = Seen::default();
    let mut contents = Sha256::new();
    let mut outcome = Outcome::default();
    for copies in files::copies(files) {
        // What a file adds depends on the files before it and on what is skipped, so its id does
        // too. Otherwise the count of an earlier attempt could stand for other messages.
        contents.update(&copies[0].listed.file);
        let mut pages = Pages::of(copies);
        while let Some(read) = pages.next().await? {
            let found = stored_again.among(&read, copies[0].listed.is_probably_unconfirmed).await?;
            for run in seen.skip(read.epoch, &found).iter() {
                contents
                    .update([read.epoch.0, run.first.0, run.end.0].map(u64::to_be_bytes).concat());
                outcome.skipped += run.count();
            }
            queue.renew(RESTORE_HOLDER).await?;
        }
        let digest = contents.clone().finalize();
        let id = u64::from_be_bytes(digest[..8].try_into().expect("a digest has 32 bytes"));
        outcome.republished += import(queue, id, Pages::of(copies), &mut seen, page_bytes).await?;
    }
    Ok(outcome)
}

/// Returns the number of messages that the queue did not have yet.
async fn import(
    queue: &mut QueueBackup,
    id: u64,
    mut pages: Pages<'_>,
    seen: &mut Seen,
    page_bytes: usize,
) -> Result<u64, Failure> {
    let stored_before = queue.imported(id).await?;
    let mut stored = stored_before;
    let mut read = 0;
    while let Some(mut page) = pages.next_new(seen).await? {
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
