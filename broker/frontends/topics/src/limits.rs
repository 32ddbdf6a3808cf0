//! The state's limits, as this broker's settings, memory and disk give them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_cluster::config::{SessionLimits, file_system_bytes};
use bellwether_protocol::error::ErrorBody;
use bellwether_telemetry::memory::Pool;
use bellwether_topics::{Command, Limits, Rules};
use futures::future::try_join_all;

use super::hub::Hub;
use super::ledger::Ledger;
use super::quota;
use bellwether_frontends_common::Service;

/// By default, messages take one part in this many of the disk. The log can be twice their size.
const DISK_DIVISOR: u64 = 4;

/// How long a request waits for changed settings to reach the state, and how often it checks.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(3);
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The default for the disk follows its size and not its free space, so that another queue's growth
/// costs no session a message.
pub(super) fn new_ledger(service: &Service) -> Arc<Ledger> {
    let memory = service.metrics.memory.limit_of(Pool::Topics).unwrap_or(u64::MAX);
    let disk = file_system_bytes(&service.catalog.broker_config().data).unwrap_or(u64::MAX);
    Ledger::new(memory / 2, disk / DISK_DIVISOR)
}

/// Puts this broker's limits into the state, and switches to the newest rules.
pub(super) async fn apply(hub: &Hub) -> Result<(), ErrorBody> {
    let commits: Vec<_> = due_commands(hub).iter().map(|it| hub.commands.ask(it)).collect();
    try_join_all(commits).await.map(drop)
}

/// Switches to the newest rules. Unlike [`apply`], it leaves the steward's
/// limits in a log that already uses the disk.
pub(super) async fn upgrade(hub: &Hub) -> Result<(), ErrorBody> {
    let uses_disk = hub.machine().uses_disk();
    if !uses_disk {
        apply(hub).await?;
        quota::apply(hub).await?;
    } else {
        for command in due_rules(hub) {
            hub.commands.ask(&command).await?;
        }
    }
    Ok(())
}

/// Gives the steward time to apply the settings, which an operator may just have raised.
pub(super) async fn await_settings(hub: &Hub) {
    let deadline = Instant::now() + UPDATE_TIMEOUT;
    hub.service.catalog.try_catch_up(UPDATE_TIMEOUT).await;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if due_commands(hub).is_empty() || Instant::now() >= deadline {
            return;
        }
    }
}

pub(super) fn are_due(hub: &Hub) -> bool {
    !due_commands(hub).is_empty()
}

/// The limits of a connection's unsent messages under an operator's cap, if there is one. The cap
/// concerns stored messages, and must not disconnect a client for a burst.
pub(super) fn without_cap(hub: &Hub) -> Option<Limits> {
    hub.service.catalog.operator_cap(hub.queue)?;
    let settings = hub.service.catalog.broker_config().protocols.sessions;
    Some(Limits {
        session_messages: settings.messages_max,
        session_bytes: settings.bytes_max,
        state_bytes: settings.state_bytes_max,
    })
}

fn due_commands(hub: &Hub) -> Vec<Command> {
    let catalog = &hub.service.catalog;
    let settings = catalog.broker_config().protocols.sessions;
    let mut limits = Limits {
        session_messages: settings.messages_max,
        session_bytes: settings.bytes_max,
        state_bytes: settings.state_bytes_max.min(hub.default_memory_limit()),
    };
    let mut commands = Vec::new();
    let uses_disk = hub.machine().uses_disk();
    let totals = hub.machine().totals();
    let memory = without_loss(hub.default_memory_limit(), totals.bytes_max, totals.bytes);
    limits.state_bytes = settings.state_bytes_max.min(memory);
    let bytes_max = match settings.disk_bytes_max {
        0 => {
            let current = if uses_disk { totals.disk_bytes_max } else { u64::MAX };
            without_loss(hub.account.ledger.default_disk_limit, current, totals.disk_bytes)
        }
        set => set,
    };
    if totals.disk_bytes_max != bytes_max {
        commands.push(Command::UseDisk(bytes_max));
    }
    commands.extend(due_rules(hub));
    if let Some(cap) = catalog.operator_cap(hub.queue) {
        // A session must hold one message to deliver it.
        let capped = |own: u64, cap: Option<u64>| own.min(cap.unwrap_or(u64::MAX).max(1));
        limits.session_messages = capped(limits.session_messages, cap.messages);
        limits.session_bytes = capped(limits.session_bytes, cap.bytes);
    }
    if hub.machine().limits() != limits {
        commands.push(Command::Configure(limits));
    }
    commands
}

/// The commands that bring a log to the newest rules. Every log begins with the first.
fn due_rules(hub: &Hub) -> Vec<Command> {
    let rules = hub.machine().rules();
    let mut commands = Vec::new();
    if rules < Rules::V3 {
        commands.push(Command::UseRules3);
    }
    if rules < Rules::V4 {
        commands.push(Command::UseRules4);
    }
    commands
}

/// The limits for messages that wait in memory. They have lower defaults than those on disk.
pub(super) fn in_memory(mut limits: Limits) -> Limits {
    let on_disk = SessionLimits::default();
    if limits.session_messages == on_disk.messages_max {
        limits.session_messages = Limits::default().session_messages;
    }
    if limits.session_bytes == on_disk.bytes_max {
        limits.session_bytes = Limits::default().session_bytes;
    }
    limits
}

/// A limit that follows this broker's size. It falls only as the use does, so that a failover to a
/// smaller broker evicts nothing.
fn without_loss(own: u64, current: u64, used: u64) -> u64 {
    const STEPS: u64 = 8;
    let with_headroom = (used + used / 3).next_multiple_of((own / STEPS).max(1));
    own.max(current.min(with_headroom))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn smaller_broker_lowers_a_limit_only_as_far_as_it_is_unused() {
        const OWN: u64 = 800;
        let limits = [0, 1_500, 3_900].map(|used| without_loss(OWN, 4_000, used));
        assert_eq!(limits, [OWN, 2_000, 4_000]);
        assert_eq!(without_loss(OWN, OWN, OWN), OWN);
    }
}
