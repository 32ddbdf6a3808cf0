//! Barriers: waiting for other brokers. A *question* asks one directly whether it has applied the
//! log up to an offset. A *ping* goes through the log: a broker that answers it has applied every
//! earlier record, and its own earlier commands are in the log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation};
use bellwether_topics::{Command, NodeId};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::hub::Hub;
use super::skipping::LEASE_HONOURED;
use super::{TopicLog, steward};

/// How long another broker has to answer once the log works. It may be frozen.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(5);
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a takeover gives this broker's previous connection to read a DISCONNECT that has arrived.
const LAST_PACKETS_TIMEOUT: Duration = Duration::from_millis(100);

/// How long a question stays open, and so how often a broker that lags delays a subscription.
const QUESTION_TIMEOUT: Duration = Duration::from_mins(1);

/// The pauses between checks double from the first to the second.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The result of a hub's last round of questions. Concurrent subscriptions share a round.
#[derive(Default)]
pub(super) struct Propagation {
    /// The nodes that answered have applied the records below this offset.
    offset: u64,
    /// The questions that the round has left open. Rounds skip a node until its question has ended.
    questions: BTreeMap<NodeId, JoinHandle<()>>,
}

/// Waits until the other brokers have applied what this one has. A broker that lacks a subscription
/// would return a mandatory message for it (G20).
pub(super) async fn propagate(hub: &Arc<Hub>) {
    let needed = hub.machine().offset();
    let mut last = hub.propagation.lock().await;
    if last.offset >= needed {
        return;
    }
    let offset = hub.machine().offset();
    ask_nodes(hub, offset, &mut last.questions).await;
    last.offset = offset;
}

/// Waits until no broker can skip a message for a subscription below `offset`. Unlike
/// [`propagate`], this gives up on no broker that may be running (G20).
pub(super) async fn await_skipping_brokers(hub: &Hub, offset: u64) {
    let is_done = || {
        let unaware = hub.skipping.brokers_unaware_of(offset, Instant::now());
        if unaware.is_empty() {
            return true;
        }
        let dead = steward::dead_brokers(&hub.service);
        unaware.iter().all(|broker| dead.contains(broker))
    };
    // A lease that is announced later begins with the subscription.
    wait_until(LEASE_HONOURED, is_done).await;
}

/// Answers another broker's question: whether this one applies the records below `end` in time.
pub(super) async fn await_own_hub(mut slot: watch::Receiver<Option<TopicLog>>, end: u64) -> bool {
    let applied = async {
        let log = slot.wait_for(Option::is_some).await.ok()?.clone()?;
        log.hub.full_sessions.await_applied(end).await;
        Some(())
    };
    matches!(timeout(PROPAGATION_TIMEOUT, applied).await, Ok(Some(())))
}

/// Waits briefly for the client's previous connection to this broker to end by itself. A client that
/// reconnects at once would otherwise overtake its own last acknowledgements and its DISCONNECT,
/// and the takeover would publish its will (MQTT-3.14.4-3).
pub(super) async fn wait_for_previous_connection(hub: &Hub, client_id: &str) {
    let Some(previous) = hub.machine().own_connection(client_id) else { return };
    wait_until(LAST_PACKETS_TIMEOUT, || !hub.mailboxes.table().contains_key(&previous)).await;
}

/// Waits until the log has the commands that the client's previous broker has submitted so far, if
/// the client has a will there. After an outage, its DISCONNECT and its new connect race into the
/// log, and a connect that won would publish the will (MQTT-3.14.4-3).
pub(super) async fn wait_for_previous_broker(hub: &Hub, client_id: &str) -> Result<(), ErrorBody> {
    let Some((node, broker)) = remote_will_holder(hub, client_id) else { return Ok(()) };
    let ping = hub.commands.ask(&Command::Ping(node));
    let number = ping.number()?;
    ping.await?;
    let is_done = || {
        let still_holds_will = remote_will_holder(hub, client_id) == Some((node, broker));
        !still_holds_will || hub.machine().has_answered(node, number)
    };
    wait_until(TAKEOVER_TIMEOUT, is_done).await;
    Ok(())
}

/// Asks the other brokers directly, which takes no commit.
async fn ask_nodes(hub: &Arc<Hub>, offset: u64, open: &mut BTreeMap<NodeId, JoinHandle<()>>) {
    open.retain(|_, question| !question.is_finished());
    let nodes = hub.machine().other_nodes();
    let mut asked = Vec::new();
    for (node, broker) in nodes {
        if let Some(peer) = connected_incarnation(hub, broker)
            && !open.contains_key(&node)
        {
            asked.push((node, broker, tokio::spawn(ask(Arc::clone(hub), peer, offset))));
        }
    }
    let deadline = Instant::now() + PROPAGATION_TIMEOUT;
    for (node, broker, mut question) in asked {
        while timeout(PAUSE_MAX, &mut question).await.is_err() {
            if Instant::now() >= deadline || !is_connected(hub, broker) {
                open.insert(node, question);
                break;
            }
        }
    }
}

async fn ask(hub: Arc<Hub>, peer: BrokerIncarnation, offset: u64) {
    let answer = hub.service.relay.await_topic_log(peer, hub.queue, offset);
    if timeout(QUESTION_TIMEOUT, answer).await == Ok(true) {
        hub.skipping.note_applied(peer.broker, offset);
    }
}

/// The node at which the client is connected with a will, if it is on another, reachable broker.
fn remote_will_holder(hub: &Hub, client_id: &str) -> Option<(NodeId, BrokerId)> {
    let (node, broker) = hub.machine().will_holder(client_id)?;
    if node != hub.node && is_connected(hub, broker) { Some((node, broker)) } else { None }
}

async fn wait_until(limit: Duration, is_done: impl Fn() -> bool) {
    let deadline = Instant::now() + limit;
    let mut pause = PAUSE_MIN;
    while !is_done() && Instant::now() < deadline {
        tokio::time::sleep_until(deadline.min(Instant::now() + pause).into()).await;
        pause = PAUSE_MAX.min(2 * pause);
    }
}

fn is_connected(hub: &Hub, broker: BrokerId) -> bool {
    connected_incarnation(hub, broker).is_some()
}

fn connected_incarnation(hub: &Hub, broker: BrokerId) -> Option<BrokerIncarnation> {
    let mut live = hub.service.catalog.live_brokers().into_iter().map(|it| it.incarnation);
    live.find(|peer| peer.broker == broker && hub.service.peers.is_connected(*peer))
}
