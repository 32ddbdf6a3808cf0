//! The takeover of a connection that has a will on another broker. The client may have sent
//! DISCONNECT there. After an outage, that command and the new connect race into the log, and a
//! connect that won would publish the will (MQTT-3.14.4-3).

use std::time::{Duration, Instant};

use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::BrokerId;
use bellwether_topics::Command;

use super::hub::Hub;

/// How long the other broker has to answer once the log works. It may be frozen.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// The pauses between checks double from the first to the second.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Waits until the log has the commands that the client's previous broker has submitted so far.
pub(super) async fn wait_for_previous_broker(hub: &Hub, client_id: &str) -> Result<(), ErrorBody> {
    let holder = || {
        let holder = hub.machine().will_holder(client_id);
        holder.filter(|(node, broker)| *node != hub.node && is_linked(hub, *broker))
    };
    let Some((node, broker)) = holder() else { return Ok(()) };
    let ping = hub.commands.ask(&Command::Ping(node));
    let number = ping.number()?;
    ping.await?;
    let (deadline, mut pause) = (Instant::now() + ANSWER_TIMEOUT, PAUSE_MIN);
    while holder() == Some((node, broker))
        && !hub.machine().has_answered(node, number)
        && Instant::now() < deadline
    {
        tokio::time::sleep(pause).await;
        pause = PAUSE_MAX.min(2 * pause);
    }
    Ok(())
}

fn is_linked(hub: &Hub, broker: BrokerId) -> bool {
    let mut lives = hub.service.catalog.live_brokers().into_iter().map(|it| it.incarnation);
    lives.any(|life| life.broker == broker && hub.service.peers.is_linked(life))
}
