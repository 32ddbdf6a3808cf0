//! The fences that one named publisher may pass (G26); see the relay's `fences`.
//!
//! A crashed client can look connected while its last frames are unread. A publisher therefore gets
//! a pass only once its socket was found open and empty after the announcement, and the query goes
//! on only once its earlier messages are answered.

use bellwether_cluster::relay::{FenceNotice, NamedPublisher};
use bellwether_frontends_common::PublishingId;
use bellwether_frontends_common::topology::Client;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::publishing_ids::{Fence, PublisherName};

use crate::reader::Waker;
use crate::unconfirmed::Unconfirmed;

/// Only concurrent queries of one name need more than two.
const PASSES_MAX: usize = 8;

pub struct Passes {
    name: PublisherName,
    registration: NamedPublisher,
    fences: Vec<u64>,
    /// Each notice, with the connection's count of empty reads at its arrival.
    ungranted: Vec<(FenceNotice, u64)>,
    /// Each notice, with the number of the first message that has its pass.
    granted: Vec<(FenceNotice, u64)>,
}

impl Passes {
    pub async fn load(
        client: &Client,
        stream: QueueId,
        name: PublisherName,
        waker: Waker,
    ) -> Result<Passes, ErrorBody> {
        let relay = &client.service.relay;
        let registration = relay.register_publisher(stream, name, waker);
        let fences = vec![relay.fence_of(&client.host, stream, name).await?];
        Ok(Passes { name, registration, fences, ungranted: Vec::new(), granted: Vec::new() })
    }

    pub fn name(&self) -> PublisherName {
        self.name
    }

    pub fn id(&self, id: u64, continues: bool) -> PublishingId<'_> {
        PublishingId { name: self.name, passes: &self.fences, id, continues }
    }

    /// Handles the announced fences. No batch may be open.
    pub fn advance(&mut self, empty_reads: u64, unconfirmed: &Unconfirmed) {
        let arrived = self.registration.take_notices();
        self.ungranted.extend(arrived.into_iter().map(|notice| (notice, empty_reads)));
        for (notice, reads) in std::mem::take(&mut self.ungranted) {
            if notice.is_overdue() {
                continue;
            }
            if empty_reads > reads {
                self.grant(notice.fence);
                self.granted.push((notice, unconfirmed.next_number()));
            } else {
                self.ungranted.push((notice, reads));
            }
        }
        self.granted
            .retain(|(notice, first)| unconfirmed.answered() < *first && !notice.is_overdue());
    }

    pub fn awaits_empty_read(&self) -> bool {
        !self.ungranted.is_empty()
    }

    fn grant(&mut self, fence: Fence) {
        if self.fences.len() == PASSES_MAX {
            let oldest = usize::from(self.fences[0] == fence.previous);
            self.fences.remove(oldest);
        }
        self.fences.push(fence.number);
    }
}
