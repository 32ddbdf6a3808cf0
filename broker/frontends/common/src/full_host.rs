//! Publishing at a tenant's limits. A publisher that can be told of a refusal is refused by the
//! queue's leader. Any other waits at its own broker, which stops reading from it. Either goes on
//! while its [`Overshoot`] allows.

use bellwether_cluster::relay::AwaitedPublish;
use bellwether_protocol::ids::QueueId;
use bellwether_shard::names::QueueKind;
use bellwether_telemetry::overshoot::Overshoot;

use crate::outbound::{Message, Route, Terms};
use crate::socket::Socket;
use crate::topology::Client;

impl Client {
    /// Whether a publisher that cannot be told of a refusal must wait for `max-bytes`.
    #[inline]
    pub fn must_wait_for_room(&self, overshoot: &Overshoot) -> bool {
        let full = self.service.metrics.limits.full_host(&self.host);
        full.is_some_and(|host| !overshoot.allows_publish(&host) && !overshoot.has_grant(&host))
    }

    /// Notices that a client has left while its publish waits for room, and then lets its last
    /// publishes pass. Returns whether they may not, and the connection must end all the same,
    /// because it holds deliveries that others could process.
    pub fn check_departure(&self, socket: &mut Socket) -> bool {
        if !socket.read_ahead_to_end() {
            return false;
        }
        let overshoot = &self.inbox_budget.overshoot;
        overshoot.grant_last_publishes();
        overshoot.holds_any() && self.must_wait_for_room(overshoot)
    }

    /// Lets waiting publishes pass the limits if they would otherwise end with their connection.
    #[inline]
    pub fn check_ending(&self, socket: &Socket) {
        if socket.is_broken {
            self.inbox_budget.overshoot.grant_last_publishes();
        }
        if self.service.is_about_to_stop() {
            self.inbox_budget.overshoot.grant_before_stop();
        }
    }

    /// Counts a message against `overshoot`. `waits` says that its publisher has passed
    /// [`Client::must_wait_for_room`], and so must not be refused any more.
    #[inline]
    pub fn admit_bytes(
        &self,
        overshoot: &Overshoot,
        waits: bool,
        route: &Route,
        message: &Message<'_>,
    ) -> Terms {
        let delays_acks = waits && overshoot.holds_any();
        let Some(host) = self.service.metrics.limits.full_host(&self.host) else {
            return Terms { waits, delays_acks, may_overshoot: waits, ..Terms::default() };
        };
        let may_overshoot = waits || overshoot.allows_publish(&host);
        if may_overshoot {
            // A direct reply is never stored.
            let copies = route.queues.iter().filter(|it| !QueueKind::of(**it).is_reply()).count();
            let bytes = message.bytes().max(1) * copies as u64;
            if overshoot.has_grant(&host) && !overshoot.allows_publish(&host) {
                overshoot.use_grant(&host, bytes);
            } else {
                overshoot.note_published(&host, bytes);
            }
        }
        Terms { waits, delays_acks, may_overshoot, ..Terms::default() }
    }

    /// Makes later acks wait for a publish without a confirm. A queue that ends with its connection
    /// may lose the message anyway, so a server's acks do not wait for its replies.
    /// `begun` is set if acks have waited since the publish arrived.
    #[inline]
    pub fn await_publish(
        &self,
        route: &Route,
        begun: Option<AwaitedPublish>,
    ) -> Option<AwaitedPublish> {
        let lasts = |queue: &QueueId| {
            let kind = QueueKind::of(*queue);
            !kind.is_reply() && !kind.is_ephemeral()
        };
        if route.queues.iter().any(lasts) {
            return begun.or_else(|| self.inbox_budget.await_publish());
        }
        begun?.finish();
        None
    }
}
