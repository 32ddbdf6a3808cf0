//! Barriers: waiting for other brokers through the log. A broker that answers a ping has applied
//! every earlier record, and its own earlier commands are in the log.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::BrokerId;
use bellwether_topics::{Command, NodeId};

use super::hub::Hub;

/// How long another broker has to answer once the log works. It may be frozen.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(5);
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(2);

/// The pauses between checks double from the first to the second.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The result of a hub's last round of pings. Concurrent subscriptions share a round.
#[derive(Default)]
pub(super) struct Propagation {
    /// The nodes that answered have applied the records below this offset.
    offset: u64,
    /// The last ping to each node. Rounds skip a node until it has answered that ping.
    pings: BTreeMap<NodeId, u64>,
}

/// Waits until the other brokers have applied what this one has. A broker that lacks a subscription
/// would return a mandatory message for it (G20).
pub(super) async fn propagate(hub: &Hub) -> Result<(), ErrorBody> {
    let needed = hub.machine().offset();
    let mut last = hub.propagation.lock().await;
    if last.offset >= needed {
        return Ok(());
    }
    let mut round = Propagation { offset: hub.machine().offset(), pings: BTreeMap::new() };
    let nodes = hub.machine().other_nodes();
    let mut awaited = Vec::new();
    let mut commits = Vec::new();
    for (node, broker) in nodes {
        if !is_connected(hub, broker) {
            continue;
        }
        if let Some(&earlier_ping) = last.pings.get(&node)
            && !hub.machine().has_answered(node, earlier_ping)
        {
            round.pings.insert(node, earlier_ping);
            continue;
        }
        let commit = hub.commands.ask(&Command::Ping(node));
        round.pings.insert(node, commit.number()?);
        awaited.push((node, broker));
        commits.push(commit);
    }
    for commit in commits {
        commit.await?;
    }
    let is_done = |(node, broker): &(NodeId, BrokerId)| {
        !is_connected(hub, *broker) || hub.machine().has_answered(*node, round.pings[node])
    };
    wait_until(PROPAGATION_TIMEOUT, || awaited.iter().all(is_done)).await;
    *last = round;
    Ok(())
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

/// The node at which the client is connected with a will, if it is on another, reachable broker.
fn remote_will_holder(hub: &Hub, client_id: &str) -> Option<(NodeId, BrokerId)> {
    let (node, broker) = hub.machine().will_holder(client_id)?;
    if node != hub.node && is_connected(hub, broker) { Some((node, broker)) } else { None }
}

async fn wait_until(timeout: Duration, is_done: impl Fn() -> bool) {
    let deadline = Instant::now() + timeout;
    let mut pause = PAUSE_MIN;
    while !is_done() && Instant::now() < deadline {
        tokio::time::sleep(pause).await;
        pause = PAUSE_MAX.min(2 * pause);
    }
}

fn is_connected(hub: &Hub, broker: BrokerId) -> bool {
    for live in hub.service.catalog.live_brokers() {
        if live.incarnation.broker == broker && hub.service.peers.is_connected(live.incarnation) {
            return true;
        }
    }
    false
}
