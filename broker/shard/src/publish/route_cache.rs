//! A per-connection route cache, valid until the topology changes.

use std::collections::HashMap;
use std::sync::Arc;

use bellwether_protocol::client::Publish;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{ExchangeName, RoutingKey};
use bellwether_routing::{Route, Targets};

use bellwether_telemetry::memory::free_if_large;

/// Maximum cached addresses. The cache is cleared when it is full.
const ROUTES_MAX: usize = 4_096;

/// The cached route of an exchange and routing key.
#[derive(Clone, Debug)]
pub enum CachedRoute {
    /// All messages go to these targets.
    To(Arc<Targets>),
    /// All messages go to these targets, split into runs within the limit.
    InRuns(Arc<Targets>, RunLimit),
    /// Each message must be routed by its headers.
    ByHeaders,
}

/// The largest run to publish at once to a queue that rejects publishes on overflow. A run is
/// accepted or rejected as a whole, so without this limit a frame of 1,000 messages could enter a
/// queue limited to 10.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunLimit {
    pub messages: u64,
    pub bytes: u64,
}

impl RunLimit {
    pub const UNLIMITED: RunLimit = RunLimit { messages: u64::MAX, bytes: u64::MAX };
    pub const ONE_MESSAGE: RunLimit = RunLimit { messages: 1, bytes: u64::MAX };

    /// The limit that satisfies both.
    #[must_use]
    pub fn and(self, other: RunLimit) -> RunLimit {
        RunLimit { messages: self.messages.min(other.messages), bytes: self.bytes.min(other.bytes) }
    }

    /// How many of the frame's messages go into one run; at least one.
    #[must_use]
    pub fn messages_per_run(self, frame: &Publish) -> u32 {
        self.messages_of(&frame.messages)
    }

    /// How many of `messages` go into one run; at least one.
    #[must_use]
    pub fn messages_of(self, messages: &MessageBlock) -> u32 {
        let count = u64::from(messages.count());
        let fit = self.bytes.saturating_mul(count) / (messages.len() as u64).max(1);
        u32::try_from(self.messages.min(fit).max(1)).unwrap_or(u32::MAX)
    }

    /// Splits `count` messages for `targets` into runs.
    pub fn split(self, frame: &Publish, count: u32, targets: &Targets) -> Vec<(u32, Targets)> {
        let limit = self.messages_per_run(frame);
        let runs = (0..count).step_by(limit as usize);
        runs.map(|from| (limit.min(count - from), targets.clone())).collect()
    }
}

impl CachedRoute {
    /// Converts a routing result. `limit` returns the targets' run limit, if any.
    pub fn new(route: Route, limit: impl FnOnce(&Targets) -> Option<RunLimit>) -> CachedRoute {
        match route {
            Route::To(targets) => match limit(&targets) {
                Some(limit) => CachedRoute::InRuns(Arc::new(targets), limit),
                None => CachedRoute::To(Arc::new(targets)),
            },
            Route::ByHeaders => CachedRoute::ByHeaders,
        }
    }
}

/// Routes by address, for one version of the topology.
#[derive(Debug, Default)]
pub struct RouteCache {
    version: u64,
    cached: HashMap<(ExchangeName, RoutingKey), CachedRoute>,
}

impl RouteCache {
    /// Returns the route of an address, calling `look_up` on a cache miss or after a topology
    /// change. Errors are not cached, because the exchange may be declared at any moment.
    ///
    /// # Errors
    /// Any error from `look_up`.
    pub fn route(
        &mut self,
        version: u64,
        exchange: &ExchangeName,
        key: &RoutingKey,
        look_up: impl FnOnce() -> Result<CachedRoute, ErrorBody>,
    ) -> Result<CachedRoute, ErrorBody> {
        if version != self.version || self.cached.len() >= ROUTES_MAX {
            self.cached.clear();
            self.version = version;
        }
        let address = (exchange.clone(), key.clone());
        if let Some(known) = self.cached.get(&address) {
            return Ok(known.clone());
        }
        let known = look_up()?;
        self.cached.insert(address, known.clone());
        Ok(known)
    }

    /// Frees the cache if it has grown large.
    pub fn shrink(&mut self) {
        free_if_large(&mut self.cached, HashMap::capacity);
    }
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::message::MessageBlock;

    use super::*;

    #[test]
    fn a_route_is_looked_up_once_for_each_version_of_the_topology() {
        let mut routes = RouteCache::default();
        let (exchange, key) = (ExchangeName::default(), RoutingKey::new("orders").unwrap());
        let mut look_ups = 0;
        for version in [1, 1, 1, 2, 2] {
            let route = routes.route(version, &exchange, &key, || {
                look_ups += 1;
                Ok(CachedRoute::To(Arc::default()))
            });
            let Ok(CachedRoute::To(targets)) = route else { panic!("{route:?}") };
            assert!(targets.queues.is_empty());
        }
        assert_eq!(look_ups, 2);
    }

    #[test]
    fn frame_is_split_into_runs_within_the_run_limit() {
        let body = bytes::Bytes::from_static(&[0; 96]);
        let frame = Publish {
            producer: bellwether_protocol::ids::ProducerHandle(1),
            first: bellwether_protocol::ids::Seq(1),
            resent: false,
            exchange: ExchangeName::default(),
            routing_key: RoutingKey::new("jobs").unwrap(),
            messages: MessageBlock::from_messages((0..10).map(|_| (None, body.clone()))),
            mandatory: false,
            route: None,
            waited_ms: 0,
            expected_route: None,
            age_ms: None,
            is_retry: None,
        };
        let counts = |messages, bytes| -> Vec<u32> {
            let runs = RunLimit { messages, bytes }.split(&frame, 10, &Targets::default());
            runs.iter().map(|(count, _)| *count).collect()
        };
        assert_eq!(counts(4, u64::MAX), [4, 4, 2]);
        assert_eq!(counts(u64::MAX, 600), [6, 4]);
        assert_eq!(counts(0, 0), [1; 10]);
    }
}
