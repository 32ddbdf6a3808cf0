//! Shedding: closing some of a crowded broker's connections, so that their clients move.

use crate::ids::BrokerId;

/// The most connections that one [`ShedRequest`] may close.
pub const SHED_COUNT_MAX: u32 = 1_000;

record! {
    /// The clients of one broker on one kind of AMQP, MQTT, STOMP or WebSocket port.
    PortLoad {
        /// The broker.
        broker: BrokerId,
        /// The kind of port, as in the broker's list of listeners, such as `amqp` or `wss`.
        port: String,
        /// The open connections.
        connections: u64,
        /// A number above those of these connections. A broker numbers its connections in order.
        end: u64,
    }
    with_defaults {}
}

record! {
    /// Asks a broker to close connections, oldest first. It spares those whose end would delete a
    /// queue or publish a will.
    ShedRequest {
        /// The broker.
        broker: BrokerId,
        /// See [`PortLoad::port`].
        port: String,
        /// The lowest connection number to consider: 0, or the previous [`ShedOutcome::next`].
        from: u64,
        /// Connections from this number on stay open. See [`PortLoad::end`].
        end: u64,
        /// How many to close, up to [`SHED_COUNT_MAX`].
        count: u32,
    }
    with_defaults {
        /// Only count them.
        dry_run: bool,
    }
}

record! {
    /// The answer to a [`ShedRequest`].
    #[derive(Default)]
    ShedOutcome {
        /// The connections that were closed.
        closed: u32,
        /// The connections that were considered and stay open.
        spared: u32,
        /// Where the next request starts; `None` if no connection is left to consider.
        next: Option<u64>,
    }
}
