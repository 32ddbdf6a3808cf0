//! The status of shovels and federation links.

use std::fmt;

use super::Rate;
use crate::ids::BrokerId;
use crate::names::VirtualHost;
use crate::wire::wire_enum;

/// What a link does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum LinkKind {
    /// A shovel.
    Shovel,
    /// One upstream of a federated exchange.
    Exchange,
    /// One upstream of a federated queue.
    Queue,
}

wire_enum!(LinkKind "kind of link" { Shovel = 1, Exchange = 2, Queue = 3 });

impl LinkKind {
    /// Its name in listings and metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            LinkKind::Shovel => "shovel",
            LinkKind::Exchange => "exchange",
            LinkKind::Queue => "queue",
        }
    }
}

/// Whether a link works.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum LinkState {
    /// It makes its first connections on this broker.
    #[default]
    Starting,
    /// It forwards messages, or waits for some.
    Running,
    /// It holds messages that the target does not take.
    Blocked,
    /// It cannot connect, or may not run.
    Down,
    /// Its broker did not answer.
    Unknown,
}

wire_enum!(LinkState "link state" { Starting = 1, Running = 2, Blocked = 3, Down = 4, Unknown = 5 });

impl LinkState {
    /// Its name in listings.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            LinkState::Starting => "starting",
            LinkState::Running => "running",
            LinkState::Blocked => "blocked",
            LinkState::Down => "down",
            LinkState::Unknown => "unknown",
        }
    }
}

record! {
    /// Where a link reads or writes.
    #[derive(Default)]
    LinkEnd {
        /// The broker's address, without a login.
        uri: String,
        /// The queue.
        queue: Option<String>,
        /// The exchange.
        exchange: Option<String>,
        /// The binding key or routing key.
        key: Option<String>,
    }
}

impl LinkEnd {
    /// The name of the queue or exchange, if one is set.
    #[must_use]
    pub fn resource(&self) -> &str {
        self.queue.as_deref().or(self.exchange.as_deref()).unwrap_or_default()
    }
}

record! {
    /// What a link's broker reports. The counts start at zero when the link restarts or moves.
    #[derive(Default)]
    LinkActivity {
        /// For how long the link has been in its state.
        state_ms: u64,
        /// Messages that the target has confirmed.
        forwarded: u64,
        /// The recent rate of `forwarded`.
        rate: Rate,
        /// Messages that were taken from the source and are not confirmed yet.
        pending: u64,
        /// Ready messages at the source, as last seen.
        backlog: Option<u64>,
        /// Forwarded messages that the target may have stored before.
        possible_duplicates: u64,
        /// Whether the target deduplicates what the link resends.
        exactly_once: bool,
    }
    added {
        /// Forwarded messages that the target exchange dropped, because no binding matched.
        unroutable: u64,
    }
}

record! {
    /// One link.
    LinkStats {
        /// The virtual host that defines it.
        virtual_host: VirtualHost,
        /// What it does.
        kind: LinkKind,
        /// The name of the shovel or of the upstream.
        name: String,
    }
    with_defaults {
        /// Identifies it in the cluster.
        id: String,
        /// Where it reads.
        source: LinkEnd,
        /// Where it writes.
        target: LinkEnd,
        /// The broker that runs it.
        broker: Option<BrokerId>,
        /// Whether it works.
        state: LinkState,
        /// Why it is blocked or down.
        reason: Option<String>,
        /// `None` until its broker has reported it.
        activity: Option<LinkActivity>,
    }
    added {
        /// It is down because a restore has stopped it, and waits for an operator.
        is_stopped: bool,
    }
}

impl LinkStats {
    /// The name of its state in listings, where a stopped link is not merely `down`.
    #[must_use]
    pub fn state_name(&self) -> &'static str {
        if self.is_stopped { "stopped" } else { self.state.name() }
    }
}

impl fmt::Display for LinkStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, name) = (self.kind.name(), &self.name);
        match self.kind {
            LinkKind::Shovel => write!(f, "{kind} {name}"),
            LinkKind::Exchange | LinkKind::Queue => {
                write!(f, "upstream {name} of {kind} {}", self.target.resource())
            }
        }
    }
}
