//! Queue leaders according to the cache, and the redirects that send a client to them.

use bellwether_protocol::error::{BrokerAddress, ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerId, QueueId};
use bellwether_protocol::names::{QueueName, RoutingKey, VirtualHost};
use bellwether_shard::names::shell_quote::{quote_for_shell, vhost_flag};
use bellwether_shard::publish::{LeaderLookup, Leadership};

use super::Catalog;
use super::lookups::no_such_queue;

impl Catalog {
    /// Whether this broker leads any queue other than an ephemeral one. Scans every queue.
    #[must_use]
    pub fn leads_any_queue(&self) -> bool {
        self.is_any_queue_led_by(self.me())
    }

    /// Whether `broker` leads a queue.
    #[must_use]
    pub fn is_any_queue_led_by(&self, broker: bellwether_protocol::ids::BrokerId) -> bool {
        self.shared.tree().leads_any_queue(broker)
    }

    /// Whether the queue's state names a leader that is live.
    #[must_use]
    pub fn has_live_leader(&self, queue: QueueId) -> bool {
        let tree = self.shared.tree();
        tree.queue(queue).is_some_and(|(_, state, _)| tree.is_led(state))
    }

    /// The client address of a queue's leader, if it has a registered one.
    #[must_use]
    pub fn leader_address(&self, queue: QueueId) -> Option<BrokerAddress> {
        let tree = self.shared.tree();
        match tree.leader(queue) {
            Leadership::Led(lead) => {
                tree.brokers.get(&lead.incarnation).map(|record| record.address())
            }
            Leadership::Vacant | Leadership::Stopped | Leadership::Deleted => None,
        }
    }

    /// Looks up a queue that this broker leads.
    ///
    /// # Errors
    /// There is no such queue, it has stopped, or it is not led here. The error names the leader,
    /// if known.
    pub fn led_here(&self, host: &VirtualHost, name: &QueueName) -> Result<QueueId, ErrorBody> {
        let unknown = || self.not_found_or_unavailable(no_such_queue(host, name));
        let queue = self.queue_named(host, name).ok_or_else(unknown)?;
        match self.leader(queue) {
            Leadership::Led(lead) if lead.incarnation.broker == self.shared.config.me => {
                return Ok(queue);
            }
            Leadership::Led(_) | Leadership::Vacant => {}
            Leadership::Stopped => return Err(self.stopped_error(queue)),
            Leadership::Deleted => return Err(unknown()),
        }
        Err(self.not_leader(queue, name))
    }

    /// A `NotLeader` error, with the leader's address if known.
    #[must_use]
    pub fn not_leader(&self, queue: QueueId, name: &QueueName) -> ErrorBody {
        let leader = self.leader_address(queue);
        let text = match &leader {
            Some(leader) => {
                format!("queue {name} is led by broker {} at {}", leader.broker, leader.address)
            }
            None => self.awaited_brokers(queue).unwrap_or_else(|| {
                format!("queue {name} has no leader at the moment; try again shortly")
            }),
        };
        ErrorBody { leader, ..ErrorBody::not_done(ErrorCode::NotLeader, text) }
    }

    /// Adds a redirect address to a `NotLeader` error that has none.
    #[must_use]
    pub fn with_leader(&self, queue: QueueId, mut error: ErrorBody) -> ErrorBody {
        if error.code == ErrorCode::NotLeader && error.leader.is_none() {
            error.leader = self.alternative_broker(queue);
        }
        error
    }
}

impl LeaderLookup for Catalog {
    fn leader(&self, queue: QueueId) -> Leadership {
        self.shared.tree().leader(queue)
    }

    fn stopped_error(&self, queue: QueueId) -> ErrorBody {
        let Some(definition) = self.effective_queue(queue) else {
            return ErrorBody::not_done(ErrorCode::NoSuchQueue, "the queue was deleted");
        };
        let name = &definition.name;
        let host = vhost_flag(&definition.virtual_host);
        let text = format!(
            "queue {name} has stopped, because no in-sync replica is usable; run `bellwether queue \
             explain{host} {}`",
            quote_for_shell(name.as_str())
        );
        ErrorBody::not_done(ErrorCode::QueueStopped, text)
    }

    fn awaited_brokers(&self, queue: QueueId) -> Option<String> {
        let tree = self.shared.tree();
        let (definition, state, _) = tree.queue(queue)?;
        let members = state.isr.iter().map(|member| member.broker);
        let is_down = |broker: &BrokerId| tree.broker_by_id(*broker).is_none();
        let down: Vec<String> = members.filter(is_down).map(|broker| broker.to_string()).collect();
        if tree.is_led(state) || down.is_empty() || !self.is_up_to_date() {
            return None;
        }
        let name = &definition.name;
        Some(format!(
            "queue {name} has no leader, and waits for broker {}, which is down; start it, or run \
             `bellwether queue explain{} {}`",
            down.join(" or "),
            vhost_flag(&definition.virtual_host),
            quote_for_shell(name.as_str())
        ))
    }

    fn is_current(&self) -> bool {
        self.shared.in_touch()
    }

    fn default_routing_key(&self, queue: QueueId) -> Option<RoutingKey> {
        let tree = self.shared.tree();
        RoutingKey::new(tree.queue(queue)?.0.name.as_str()).ok()
    }

    fn alternative_broker(&self, queue: QueueId) -> Option<BrokerAddress> {
        let (me, tree) = (self.shared.config.me, self.shared.tree());
        let address = |broker| tree.broker_by_id(broker).map(|record| record.address());
        if let Leadership::Led(lead) = tree.leader(queue)
            && lead.incarnation.broker != me
        {
            return address(lead.incarnation.broker);
        }
        // This broker was the last known leader. Any successor is one of the in-sync replicas.
        let (_, state, _) = tree.queue(queue).filter(|_| !self.shared.in_touch())?;
        state
            .isr
            .iter()
            .map(|member| member.broker)
            .filter(|broker| *broker != me)
            .find_map(address)
    }
}
