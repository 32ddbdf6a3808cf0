//! The check before a broker leaves for good: its disk may have the only copy of set-aside messages
//! (guarantee G23).

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bellwether_client::admin::ClusterStatus;
use bellwether_client::recovery::BrokerRecovery;
use bellwether_client::{BrokerId, Client, QueueName, VirtualHost};
use bellwether_management::operations::leftovers::{ClusterLeftovers, Holder};
use bellwether_protocol::ids::QueueId;

use crate::commands::table::{counted, print_notice};
use crate::outcome::Failure;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the replicas of an emptied broker get to compare their logs with their leaders'.
const COMPARISON_WAIT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The queues that a refusal names.
const NAMED_MAX: usize = 5;

/// What one broker has set aside.
struct Held {
    /// Its own answer, if it is live.
    holder: Option<Holder>,
    queues: BTreeSet<String>,
}

/// Says what `broker` has set aside, if anything.
pub async fn obstacle(client: &Client, broker: BrokerId) -> Result<Option<String>, Failure> {
    Ok(Held::query(client, broker).await?.describe(broker))
}

/// Like [`obstacle`], once the broker's replicas have moved. A replica sets its messages aside
/// before it is removed, which may be after the move.
pub async fn final_obstacle(client: &Client, broker: BrokerId) -> Result<Option<String>, Failure> {
    let deadline = Instant::now() + COMPARISON_WAIT;
    loop {
        let held = Held::query(client, broker).await?;
        let comparing = held.holder.as_ref().map_or(0, |holder| holder.leftovers.comparing);
        if comparing == 0 || !held.queues.is_empty() {
            return Ok(held.describe(broker));
        }
        if Instant::now() >= deadline {
            return Ok(Some(format!(
                "broker {broker} has {} that may hold messages which their leaders lack. Keep it \
                 running, and repeat the command once all queues have leaders",
                counted(comparing, "replica", "replicas")
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Deletes the files of a live `broker`, or makes the cluster forget those of one that is down.
pub async fn give_up(client: &Client, broker: BrokerId) -> Result<(), Failure> {
    loop {
        let held = Held::query(client, broker).await?;
        if held.queues.is_empty() {
            return Ok(());
        }
        let Some(holder) = &held.holder else {
            forget_files(client, &client.cluster_status().await?, broker).await?;
            print_notice(&format!("Gave up the set-aside messages of {}.", held.names()));
            return Ok(());
        };
        // A listing has a limit, so there may be more.
        super::give_up(holder).await?;
        print_notice(&format!("Discarded the set-aside messages of {}.", held.names()));
    }
}

/// Asks every broker, so that all of their caches show the change when this returns.
async fn forget_files(
    client: &Client,
    status: &ClusterStatus,
    broker: BrokerId,
) -> Result<(), Failure> {
    let all = ClusterLeftovers::query(client, status, None, REQUEST_TIMEOUT).await;
    for holder in all.holders.iter().filter(|holder| !holder.leftovers.offline.is_empty()) {
        let live = status.brokers.iter().find(|live| live.address.broker == holder.broker);
        if let Some(live) = live {
            BrokerRecovery::new(client, &live.address, REQUEST_TIMEOUT)
                .forget_files(broker)
                .await?;
        }
    }
    Ok(())
}

/// A broker that has just stopped is silent until its registration ends. From then on, the others
/// report its recorded files.
async fn leftovers_including(
    client: &Client,
    broker: BrokerId,
) -> Result<ClusterLeftovers, Failure> {
    let began = Instant::now();
    loop {
        let status = client.cluster_status().await?;
        // ZooKeeper rounds an expiry up to its next tick, which is at most half a session timeout.
        let registration_wait = 2 * Duration::from_millis(status.session_timeout_ms.into());
        let is_last_attempt = began.elapsed() >= registration_wait;
        let all = ClusterLeftovers::query(client, &status, None, REQUEST_TIMEOUT).await;
        let is_needed = |silent: &BrokerId| *silent == broker || all.holders.is_empty();
        let Some((silent, error)) = all.failures.iter().find(|(silent, _)| is_needed(silent))
        else {
            return Ok(all);
        };
        if is_last_attempt {
            return Err(Failure::NotDone(format!(
                "broker {silent} did not say what broker {broker} has set aside: {error}. Try \
                 again, or stop broker {silent} first"
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl Held {
    async fn query(client: &Client, broker: BrokerId) -> Result<Held, Failure> {
        let all = leftovers_including(client, broker).await?;
        let offline = all.offline().into_iter().filter(|files| files.broker == broker);
        let mut queues: BTreeSet<String> =
            offline.map(|files| queue_name(files.id, files.queue.as_ref())).collect();
        let holder = all.holders.into_iter().find(|holder| holder.broker == broker);
        if let Some(Holder { leftovers, .. }) = &holder {
            queues.extend(leftovers.files.iter().map(|it| queue_name(it.id, it.queue.as_ref())));
            queues.extend(leftovers.waiting.iter().map(|it| queue_name(it.id, Some(&it.queue))));
        }
        Ok(Held { holder, queues })
    }

    fn describe(&self, broker: BrokerId) -> Option<String> {
        let first = if self.holder.is_some() { "First" } else { "Start the broker, and" };
        (!self.queues.is_empty()).then(|| {
            format!(
                "broker {broker} holds set-aside messages of {}, and may have their only copy. \
                 {first} republish or discard them (see `bellwether set-aside list`), or give them \
                 up with `bellwether cluster retire {broker} --discard-set-aside`",
                self.names()
            )
        })
    }

    fn names(&self) -> String {
        let named: Vec<&str> = self.queues.iter().take(NAMED_MAX).map(String::as_str).collect();
        let noun = if named.len() == 1 { "queue" } else { "queues" };
        let more = if self.queues.len() > NAMED_MAX { " and others" } else { "" };
        format!("{noun} {}{more}", named.join(", "))
    }
}

fn queue_name(id: QueueId, queue: Option<&(VirtualHost, QueueName)>) -> String {
    match queue {
        Some((host, name)) if *host == VirtualHost::default() => name.to_string(),
        Some((host, name)) => format!("{name} in {host}"),
        None => format!("{id} (deleted)"),
    }
}
