//! Queue browsing: returns messages without consuming them, truncating what the shard read to fit
//! one response.

use std::time::Instant;

use bellwether_log::Batch;
use bellwether_protocol::client::{
    BROWSE_BYTES_MAX, BROWSE_MESSAGES_MAX, Browse, Browsed, DeliveredRun, Response,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::{Offset, OffsetRange, QueueId};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::VirtualHost;
use bellwether_queue::BrowsedRun;
use bellwether_shard::shard::batch_slicer::slice_batch;
use bellwether_shard::shard::browse::{BrowseRange, BrowseResult, no_lease_error};
use bellwether_shard::shard::input::ShardInput;
use bytes::Bytes;
use tokio::sync::oneshot;

use super::Service;
use super::shard_requests::{ask_shard, await_shard};

/// Encoded size of a run, excluding its messages, exchange name and routing key.
const RUN_OVERHEAD_BYTES: usize = 64;

pub(super) async fn browse(
    service: &Service,
    host: &VirtualHost,
    request: Browse,
) -> Result<Response, ErrorBody> {
    let Browse { queue, from, until, messages_max, bytes_max } = request;
    if messages_max == 0 || until.is_some_and(|until| until < from) {
        let text = "a browse request must ask for at least one message, and `until` must not be below `from`";
        return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
    }
    let messages_max = u64::from(messages_max.min(BROWSE_MESSAGES_MAX));
    let bytes_max = bytes_max.min(BROWSE_BYTES_MAX) as usize;
    let bytes_max = bytes_max.min(service.limits.message_bytes_max as usize);
    let look = BrowseRange { from, until, messages_max, bytes_max };
    let ask = |queue, reply| ShardInput::Browse { queue, look, reply };
    let (id, browsing) = ask_shard(service, host, &queue, Outcome::NotDone, ask).await?;
    respond(service, id, look, *browsing)
}

/// Reads a range for another broker.
pub(super) async fn browse_relayed(
    service: &Service,
    queue: QueueId,
    range: OffsetRange,
) -> Result<Response, ErrorBody> {
    let look = BrowseRange {
        from: range.first,
        until: Some(range.end),
        messages_max: BROWSE_MESSAGES_MAX.into(),
        bytes_max: BROWSE_BYTES_MAX as usize,
    };
    let (reply, answered) = oneshot::channel();
    let input = ShardInput::Browse { queue, look, reply };
    service.shards.send(service.shards.shard_of(queue), input).await;
    let browsing = await_shard(service, queue, Outcome::NotDone, answered).await?;
    respond(service, queue, look, *browsing)
}

fn respond(
    service: &Service,
    id: QueueId,
    look: BrowseRange,
    browsing: BrowseResult,
) -> Result<Response, ErrorBody> {
    let BrowseRange { messages_max, bytes_max, .. } = look;
    let (lease, stream_offsets) = (browsing.lease.clone(), browsing.stream_offsets);
    let budget = ResponseBudget { messages: messages_max, bytes: bytes_max, is_empty: true };
    let mut browsed = build_response(id, browsing, budget)
        .map_err(|why| ErrorBody::not_done(ErrorCode::QueueStopped, why))?;
    // The read may have been slow. Recheck the lease so that a deposed leader does not show
    // messages that its successor has since settled.
    if !lease.is_valid(Instant::now()) {
        return Err(no_lease_error(service.display_name(id).as_str()));
    }
    if let Some(offsets) = stream_offsets {
        use_stream_offsets(&mut browsed, offsets);
    }
    Ok(Response::Browsed(browsed))
}

/// Replaces log offsets with those that a stream's readers see. Nothing in a stream is redelivered.
fn use_stream_offsets(browsed: &mut Browsed, OffsetRange { first, end }: OffsetRange) {
    (browsed.next, browsed.high_watermark) = (first, end);
    for run in &mut browsed.runs {
        (run.first, run.redelivered) = (browsed.next, false);
        browsed.next = run.first.plus(run.messages.count().into());
    }
}

/// The remaining capacity of a response.
struct ResponseBudget {
    messages: u64,
    bytes: usize,
    is_empty: bool,
}

impl ResponseBudget {
    /// Reserves capacity for the longest prefix of `run` that fits and returns its length.
    fn reserve(&mut self, run: &DeliveredRun) -> u32 {
        let names = run.exchange.as_str().len() + run.routing_key.as_str().len();
        let mut overhead = RUN_OVERHEAD_BYTES + names;
        let mut count = 0;
        for message in run.messages.iter() {
            // 16 bytes cover the message's array header and length prefixes.
            let bytes = message.size() + 16 + overhead;
            if self.messages == 0 || (bytes > self.bytes && !self.is_empty) {
                break;
            }
            self.bytes = self.bytes.saturating_sub(bytes);
            (self.is_empty, overhead) = (false, 0);
            self.messages -= 1;
            count += 1;
        }
        count
    }
}

/// Builds a response from the messages that were read and fit the budget, with the offset to
/// continue from.
fn build_response(
    queue: QueueId,
    browsing: BrowseResult,
    mut budget: ResponseBudget,
) -> Result<Browsed, String> {
    let BrowseResult { epoch, shown, next, high_watermark, batches, held, .. } = browsing;
    let (mut runs, mut at) = (Vec::new(), None);
    let mut complete = true;
    'shown: for BrowsedRun { run: range, redelivered, returns } in shown {
        let mut behind = range.first;
        let mut slices = Vec::new();
        for batch in overlapping(&batches, range.first, range.end) {
            slices.extend(slice_batch(
                batch,
                &browsing.clock_offsets,
                range,
                redelivered,
                returns,
            )?);
        }
        for mut run in slices {
            if run.first != behind {
                break;
            }
            if let Some(marker) = &browsing.marker {
                marker.mark(run.first, &mut run.messages);
            }
            let count = budget.reserve(&run);
            let all = run.messages.count();
            let end = Offset(run.first.0 + u64::from(count));
            if count > 0 {
                run.messages = copy_prefix(&run.messages, count);
                runs.push(run);
                (behind, at) = (end, Some(end));
            }
            if count < all {
                complete = false;
                break 'shown;
            }
        }
        if behind < range.end {
            // The shard's read ended here.
            complete = false;
            break;
        }
    }
    drop(held);
    let next = match (complete, at) {
        (true, _) => next,
        (false, Some(at)) => at,
        (false, None) => {
            let why = "unsettled messages are missing from their expected position in the log";
            return Err(why.to_owned());
        }
    };
    let mut states = browsing.states;
    if let Some(states) = &mut states {
        states.truncate(next);
    }
    Ok(Browsed { queue, epoch, runs, next, high_watermark, states })
}

/// The batches that overlap `first..end`. `batches` must be in offset order.
fn overlapping(batches: &[Batch], first: Offset, end: Offset) -> impl Iterator<Item = &Batch> {
    let from = batches.partition_point(|batch| batch.end() <= first);
    batches[from..].iter().take_while(move |batch| batch.base() < end)
}

/// Copies the first `count` messages. A slice would keep the whole read buffer, up to 1 MiB, alive
/// for a few bytes while the response waits for the client.
fn copy_prefix(messages: &MessageBlock, count: u32) -> MessageBlock {
    let part = messages.slice(0, count);
    MessageBlock::from_trusted(count, Bytes::copy_from_slice(part.bytes()))
}
