//! The publishes of the stream protocol's named publishers. Their ids travel beside the batch,
//! which the connection's own producer numbers as usual. A retry therefore cannot be overtaken by
//! a higher id, which would make it look like a duplicate (G26).

use std::sync::Arc;
use std::time::Instant;

use bellwether_protocol::error::{ErrorBody, Outcome};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::publishing_ids::{PublisherName, PublishingIds};

use super::{ChannelId, Lane, Message, Outbound, Route};

/// Maximum ids of a batch, which take at most 26 KiB of a frame.
const BATCH_IDS_MAX: usize = 2048;

/// What a named publisher says about one message.
#[derive(Clone, Copy, Debug)]
pub struct PublishingId<'a> {
    pub name: PublisherName,
    /// See [`PublishingIds::passes`]. It may change only between two dispatches.
    pub passes: &'a [u64],
    pub id: u64,
    /// The message shares the id with the previous one, as in a sub-entry batch.
    pub continues: bool,
}

impl Outbound {
    /// Like [`Outbound::publish`]. The messages of one id join one batch whatever its size, so the
    /// caller bounds them, and passes them in a row with the same route.
    pub fn publish_with_id(
        &mut self,
        now: Instant,
        (channel, tag): (ChannelId, Option<u64>),
        route: &Arc<Route>,
        message: &Message<'_>,
        PublishingId { name, passes, id, continues }: PublishingId<'_>,
    ) {
        let accepts = |at: &usize| {
            let Some(batch) = &self.open[*at] else { return false };
            let Some(ids) = batch.ids.as_ref().filter(|ids| ids.name == name) else { return false };
            // A keyed block could not hold a large sub-entry batch.
            let has_space = ids.entries.len() < BATCH_IDS_MAX
                && batch.route.routing_key == route.routing_key
                && batch.accepts(channel, route, message.body.len());
            continues || has_space
        };
        let open = self.lanes.get(&route.queues[0]).and_then(|lane| lane.open).filter(accepts);
        let at = open.unwrap_or_else(|| self.open_batch(now, channel, route));
        self.add_to_batch(at, tag, route, message);
        let batch = self.open[at].as_mut().expect("lanes name only unsealed batches");
        let ids = batch.ids.get_or_insert_with(|| PublishingIds {
            name,
            entries: Vec::new(),
            passes: passes.to_vec(),
        });
        match ids.entries.last_mut() {
            Some((_, count)) if continues => *count += 1,
            Some(_) | None => ids.entries.push((id, 1)),
        }
    }

    /// Refuses all messages for `queue`. If only some were refused, a later id could be stored, and
    /// their resends would then look like duplicates.
    pub fn give_up(&mut self, now: Instant, queue: QueueId, error: &ErrorBody) {
        if let Some(open) = self.lanes.get(&queue).and_then(|lane| lane.open) {
            self.seal(now, open);
        }
        let Some((batches, tokens)) = self.lanes.get_mut(&queue).map(Lane::clear) else { return };
        self.forget(tokens);
        for batch in batches {
            let refusal = ErrorBody { outcome: Outcome::Unknown, ..error.clone() };
            self.answer(queue, &batch, Some(refusal));
        }
    }
}
