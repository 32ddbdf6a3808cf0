//! The `link` class, an extension of AMQP for shovels and federation between Bellwether clusters.
//! A source tells a link the id of each message, and a target deduplicates by it (G19).

use std::time::{Duration, Instant};

use bellwether_amqp::{Exception, Method};
use bellwether_cluster::metadata::now_ms;
use bellwether_cluster::relay::Taken;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::POSITION_MAX;
use bellwether_protocol::names::CursorName;
use bellwether_queue::LinkProducer;
use bellwether_shard::names::QueueKind;
use sha2::{Digest, Sha256};

use super::consumers::Consumer;
use super::{Channel, Completion};
use crate::connection::Context;
use bellwether_frontends_common::errors::{precondition, queue_name};
use bellwether_frontends_common::outbound::{ChannelId, Finished, Route, Stamp};

/// How often messages are offered again that wait for earlier acks to commit, or for the catalog.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// The state of a channel that a link has selected.
pub(super) struct LinkChannel {
    /// Also the name of its cursor in a stream.
    pub name: CursorName,
    /// When its consumer began, by the cluster time.
    session: u64,
    /// The stamp of the next publish.
    next: Option<Stamp>,
    /// A publish had no queue. Later ones are refused until `link.resume`, or they would overtake it.
    is_halted: bool,
    pub wake_at: Option<Instant>,
}

impl Channel {
    pub(super) fn select_link(&mut self, name: &str, cx: &mut Context) -> Result<(), Exception> {
        let name = CursorName::new(name).map_err(|error| precondition(error.to_string()))?;
        let link = LinkChannel { name, session: 0, next: None, is_halted: false, wake_at: None };
        self.link = Some(Box::new(link));
        cx.outbound.serve_link();
        self.reply(Method::LinkSelectOk { enabled: true }, false, cx)
    }

    pub(super) fn selected_link(&mut self) -> Result<&mut LinkChannel, Exception> {
        self.link.as_deref_mut().ok_or_else(|| precondition("'link.select' must come first"))
    }

    /// Unlike a passive declare, this waits for no commit and does not restart the queue's expiry.
    pub(super) fn inspect_queue(&mut self, queue: &str, cx: &mut Context) -> Result<(), Exception> {
        self.selected_link()?;
        let name = queue_name(queue)?;
        let client = cx.client.clone();
        client.permit_passive(queue)?;
        let reader = self.consumers.find(|one| one.queue_name == name);
        let read_to = reader.and_then(|(_, one)| one.subscription.read_position());
        self.start(cx, async move {
            let queue = client.usable_queue(&name).await?.queue;
            let counts =
                client.service.relay.request_counts(&client.host, queue, false, false).await;
            let counts = counts.map_err(|error| client.queue_exception(&name, error))?;
            let unread = read_to.map_or(u64::MAX, |next| counts.stream_end.saturating_sub(next.0));
            let backlog = counts.ready.min(unread);
            let has_demand = counts.has_demand;
            Ok(Completion::Reply(Some(Method::LinkInspectOk { backlog, has_demand })))
        });
        Ok(())
    }

    /// Tells a link what the confirms of a batch cannot say. Call it before [`Channel::finish`].
    pub fn report_to_link(&self, finished: &Finished, cx: &mut Context) {
        if self.link.is_none() || finished.receipt.channel != self.id {
            return;
        }
        if let Some(ErrorBody { code, message, .. }) = &finished.refusal {
            let reason = message.clone();
            let is_stale = *code == ErrorCode::Stale;
            cx.send(self.id, &Method::LinkRefused { reason, is_stale });
        } else if finished.may_repeat {
            cx.send(self.id, &Method::LinkRepeated { messages: finished.receipt.messages });
        }
    }
}

impl LinkChannel {
    /// Starts a session, and returns the id that keeps the link's other runners from the queue.
    pub fn begin_consuming(&mut self, cx: &Context) -> u64 {
        let agreed = cx.client.service.cluster_time.agreed();
        self.session = agreed.map_or_else(now_ms, |agreed| agreed.time_ms(cx.now));
        self.digest("", cx) as u64
    }

    /// Takes a consumer's next run, and announces its ids.
    ///
    /// An unclean election reuses offsets, so the origin names the last one. The catalog knows it
    /// only for the epochs from that election to the latest that it has seen.
    pub fn take(
        &mut self,
        channel: ChannelId,
        consumer: &Consumer,
        max: u32,
        cx: &mut Context,
    ) -> Option<Taken> {
        let Consumer { subscription, queue, .. } = consumer;
        let epochs = cx.client.service.catalog.clean_epochs(*queue)?;
        let Some((taken, id)) = subscription.take_for_link(max, &epochs) else {
            if subscription.has_messages() {
                self.wake_at = Some(cx.now + RETRY_INTERVAL);
            }
            return None;
        };
        let position = Method::LinkPosition {
            origin: format!("{queue}/{}", epochs.start()),
            session: self.session,
            stored_s: taken.run.time_ms / 1_000,
            id,
            resent: taken.run.redelivered || QueueKind::of(*queue).is_stream(),
        };
        cx.send(channel, &position);
        Some(taken)
    }

    /// Sets the stamp of the next publish. Later ones count up from it.
    pub fn set_position(
        &mut self,
        (origin, session, stored_s): (&str, u64, u64),
        (id, resent): (u64, bool),
        cx: &Context,
    ) -> Result<(), Exception> {
        if !(1..POSITION_MAX / 2).contains(&id) {
            return Err(precondition(format!("message id {id} is not one that a source gives")));
        }
        let producer = LinkProducer { origin: self.digest(origin, cx), session, stored_s };
        self.next = Some(Stamp { producer, id, resent });
        Ok(())
    }

    pub fn next_stamp(&mut self) -> Option<Stamp> {
        let stamp = self.next?;
        self.next.replace(stamp.plus(1))
    }

    /// Ends a halt, and the numbering of publishes.
    pub fn resume(&mut self) {
        self.is_halted = false;
        self.next = None;
    }

    /// Whether a publish must be nacked. `needs_queue` is false if it may be dropped as unroutable.
    pub fn refuses(
        &mut self,
        channel: ChannelId,
        route: &Route,
        is_unwanted: bool,
        needs_queue: bool,
        cx: &mut Context,
    ) -> bool {
        // Without the coordinator the cache may lack a binding, and a drop cannot be undone (G19).
        let catalog = &cx.client.service.catalog;
        if is_unwanted && (needs_queue || !catalog.is_up_to_date()) && !self.is_halted {
            let Route { exchange, routing_key, .. } = route;
            let reason = format!("exchange '{exchange}' routes key '{routing_key}' to no queue");
            cx.send(channel, &Method::LinkRefused { reason, is_stale: false });
            self.is_halted = true;
        }
        self.is_halted
    }

    /// Covers the user, so that nobody can make another user's messages look like duplicates.
    fn digest(&self, origin: &str, cx: &Context) -> u128 {
        let mut digest = Sha256::new();
        let user = cx.client.admission.rights().user_name().map_or("", |user| user.as_str());
        for part in [user, self.name.as_str(), origin] {
            digest.update((part.len() as u64).to_be_bytes());
            digest.update(part);
        }
        digest.finalize()[..16].iter().fold(0, |sum, byte| (sum << 8) | u128::from(*byte))
    }
}
