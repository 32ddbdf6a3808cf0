//! The broker at the other end of a relay connection. Once its coordinator session has expired, its
//! consumers must soon release their messages (guarantee G13), so it may be silent only briefly.

use std::time::Duration;

use crate::Service;

/// How long the relay connection of a broker without a coordinator session may be silent. A broker
/// that has only lost the coordinator sends heartbeats more often, and keeps its consumers.
const EXPIRED_RELAY_SILENCE_MAX: Duration = Duration::from_millis(1500);

/// How long a connection from this broker may be silent. The broker is evidently not frozen, and
/// sends itself few heartbeats.
const LOCAL_RELAY_SILENCE_MAX: Duration = Duration::from_hours(1);

/// What the catalog last showed of that broker. On a client's connection it never expires.
#[derive(Default)]
pub(super) struct RelayOrigin {
    /// A broker that the catalog has never listed may just have registered.
    was_registered: bool,
    is_expired: bool,
}

impl RelayOrigin {
    /// Reads the catalog. Call it after each change of the catalog.
    pub fn refresh(&mut self, service: &Service) {
        let Some(origin) = service.relay_origin else { return };
        let live = service.catalog.live_brokers();
        let is_registered = live.iter().any(|record| record.incarnation.broker == origin);
        self.was_registered |= is_registered;
        self.is_expired = self.was_registered && !is_registered;
    }

    pub fn is_expired(&self) -> bool {
        self.is_expired
    }

    /// How long the connection may be silent.
    pub fn silence_max(&self, service: &Service) -> Duration {
        if service.relay_origin == Some(service.catalog.me()) {
            return LOCAL_RELAY_SILENCE_MAX;
        }
        if self.is_expired { EXPIRED_RELAY_SILENCE_MAX } else { service.heartbeat * 2 }
    }
}
