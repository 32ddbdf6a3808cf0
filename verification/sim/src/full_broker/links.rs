//! A full broker's peer connections. There is one per peer and side. They request and answer lease
//! grants, and withdraw a lease before the next frame is read.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use bellwether_protocol::ids::{BrokerIncarnation, StoreId};
use bellwether_protocol::peer::PeerFrame;
use bellwether_shard::shard::input::{self, ConnectionId, LeaseGrants, PeerEvent, ShardInput};

use super::process::FullBroker;
use crate::ports::{Output, Side};

/// A connection that is up.
pub(super) struct Link {
    /// The connection's number in the world.
    number: u64,
    peer: BrokerIncarnation,
    id: ConnectionId,
    promises: Arc<LeaseGrants>,
    /// The send time of each open lease grant request.
    asked: BTreeMap<u64, Instant>,
}

fn side_of(side: Side) -> input::Side {
    match side {
        Side::Dialed => input::Side::Dialed,
        Side::Accepted => input::Side::Accepted,
    }
}

impl FullBroker {
    /// Adds a connection. An older one with the same peer and side is reported down first.
    pub(super) fn up(&mut self, peer: BrokerIncarnation, side: Side, number: u64) {
        let key = (peer.broker, side as u8);
        if let Some(older) = self.links.remove(&key) {
            self.link_ends(older, side);
        }
        let promises = Arc::new(LeaseGrants::none());
        let link = Link {
            number,
            peer,
            id: ConnectionId::next(),
            promises: Arc::clone(&promises),
            asked: BTreeMap::new(),
        };
        self.links.insert(key, link);
        let mut asked = self.asked.lock();
        asked.up.insert(key, peer);
        asked.sent.remove(&peer);
        drop(asked);
        let up = PeerEvent::Up {
            peer,
            // The shard does not use this field.
            store: StoreId(uuid::Uuid::nil()),
            side: side_of(side),
            promises: (side == Side::Accepted).then_some(promises),
        };
        self.mailbox.push_back(ShardInput::Peer(up));
    }

    pub(super) fn down(&mut self, peer: BrokerIncarnation, side: Side, number: u64) {
        let key = (peer.broker, side as u8);
        if self.links.get(&key).is_some_and(|link| link.number == number)
            && let Some(link) = self.links.remove(&key)
        {
            self.link_ends(link, side);
        }
    }

    fn link_ends(&mut self, link: Link, side: Side) {
        link.promises.end();
        self.asked.lock().up.remove(&(link.peer.broker, side as u8));
        let (peer, connection) = (link.peer, link.id);
        let down = PeerEvent::Down { peer, side: side_of(side), connection };
        self.mailbox.push_back(ShardInput::Peer(down));
    }

    pub(super) fn frame(
        &mut self,
        peer: BrokerIncarnation,
        side: Side,
        number: u64,
        frame: PeerFrame,
    ) {
        let link = self.links.get_mut(&(peer.broker, side as u8));
        let Some(link) = link.filter(|link| link.number == number) else { return };
        match frame {
            PeerFrame::PromiseAsk { number } => {
                // The grant comes from this incarnation, and follows any unsubscribes that it has
                // sent.
                if self.incarnation.is_some() {
                    self.asked.lock().granted_at.insert(peer.broker, self.now);
                    let frame = PeerFrame::Promise { number };
                    self.asked.emit(Output::Send { peer, side, frame });
                }
            }
            PeerFrame::Promise { number } => {
                if let Some(sent) = link.asked.remove(&number) {
                    link.promises.extend(sent + self.lease_grant * 2 / 3);
                }
            }
            frame => {
                if let PeerFrame::Unsubscribe(queues) = &frame {
                    for (queue, _) in queues {
                        self.leases.withdraw(*queue, link.id);
                    }
                }
                let (side, connection) = (side_of(side), link.id);
                let frames = vec![frame];
                let update = PeerEvent::Frames { peer, side, connection, frames };
                self.mailbox.push_back(ShardInput::Peer(update));
            }
        }
    }

    /// Requests a lease grant from every inbound peer, six times per grant duration.
    pub(super) fn request_lease_grants(&mut self) {
        if self.now < self.ask_again_at {
            return;
        }
        self.ask_again_at = self.now + self.lease_grant / 6;
        for ((_, side), link) in &mut self.links {
            if *side != Side::Accepted as u8 {
                continue;
            }
            let number = self.next_ask;
            self.next_ask += 1;
            link.asked.insert(number, self.now);
            let forget = self.now - self.lease_grant;
            link.asked.retain(|_, sent| *sent >= forget);
            let (peer, side) = (link.peer, Side::Accepted);
            self.asked.emit(Output::Send { peer, side, frame: PeerFrame::PromiseAsk { number } });
        }
    }

    /// Reports full peer outboxes as drained.
    pub(super) fn outboxes_drain(&mut self) {
        let full = {
            let mut asked = self.asked.lock();
            asked.sent.clear();
            std::mem::take(&mut asked.full)
        };
        for peer in full {
            self.mailbox.push_back(ShardInput::Peer(PeerEvent::OutboxDrained { peer }));
        }
    }
}
