//! The upkeep for lagging clean sessions, and for the other backlog entries that are evicted first.

use std::convert::Infallible;
use std::time::Duration;

use bellwether_protocol::error::ErrorBody;
use bellwether_telemetry::memory::Pool;
use bellwether_topics::{Command, ConnectionId, End, Event, Limits, Machine, Step};

use super::hub::Hub;
use super::mailboxes::Mailbox;

/// How often the connections that keep places are checked for acknowledgements.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The unappended commands at which a connection is closed instead of keeping more places. That is
/// about a million places, and half of the size at which other commands are refused.
const COMMAND_BYTES_MAX: u64 = 32 * 1024 * 1024;

/// Once the inboxes take half of their memory, each may hold this many sixteenths of an even share.
/// Together with the pages that are read from the log, they then stay below the limit.
const SHARE_SIXTEENTHS: u64 = 3;

/// The memory above which an inbox keeps places although it is not full.
pub(super) fn copies_max(hub: &Hub, used: u64, connections: usize, is_capped: bool) -> u64 {
    // All virtual hosts share the pool. Once it is full, the inboxes with copies have to end.
    let is_pool_half_full =
        hub.service.metrics.memory.held(Pool::Topics).get() > hub.default_memory_limit();
    let budget = if is_pool_half_full {
        hub.account.ledger.inbox_limit()
    } else {
        hub.default_memory_limit()
    };
    // An operator's cap or a full virtual host could end a session whose copies still fit.
    let is_restricted = || is_capped || hub.service.metrics.limits.full_host(&hub.host).is_some();
    if used <= budget / 2 || is_restricted() {
        return u64::MAX;
    }
    budget / 16 * SHARE_SIXTEENTHS / connections.max(1) as u64
}

/// Appends the places that an inbox has kept. Its connection may be blocked, and cannot do that.
pub(super) fn submit(hub: &Hub, id: ConnectionId, mailbox: &Mailbox) {
    hub.mailboxes.update(mailbox, |inbox| {
        if hub.commands.waiting_bytes() >= COMMAND_BYTES_MAX {
            inbox.handle(Event::Ended(End::Overflow), &Limits::default());
            inbox.steps.retain(|step| !matches!(step, Step::Keep(_)));
            mailbox.wake.notify_one();
        }
        for step in std::mem::take(&mut inbox.steps) {
            hub.commands.tell(&Command::Session(id, step));
        }
    });
}

/// Closes the connections that keep places and have stopped acknowledging.
pub(super) async fn watch(hub: &Hub) -> Infallible {
    let mut pacer = hub.activity.pacer(CHECK_INTERVAL);
    loop {
        let lagging: Vec<_> = hub.machine().lagging_connections().collect();
        for id in &lagging {
            let Some(mailbox) = hub.mailboxes.table().get(id).cloned() else { continue };
            hub.mailboxes.update(&mailbox, |inbox| inbox.end_if_stalled(hub.now_ms()));
            mailbox.wake.notify_one();
        }
        pacer.rest(!lagging.is_empty()).await;
    }
}

pub(super) fn is_allowance_due(hub: &Hub) -> bool {
    due_allowance(hub, &hub.machine()).is_some()
}

/// Puts the room that `max-bytes` and the other virtual hosts leave into the state.
pub(super) async fn apply_allowance(hub: &Hub) -> Result<(), ErrorBody> {
    let due = due_allowance(hub, &hub.machine());
    match due {
        Some(command) => hub.commands.ask(&command).await,
        None => Ok(()),
    }
}

fn due_allowance(hub: &Hub, machine: &Machine) -> Option<Command> {
    let free_bytes = hub.service.metrics.limits.free_bytes(&hub.host).unwrap_or(u64::MAX);
    machine.due_allowance(&hub.account.sharing(), free_bytes).map(Command::SetAllowance)
}
