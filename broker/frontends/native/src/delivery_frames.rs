//! Encodes a delivery as frames that stay within the limit announced to the client.

use bellwether_protocol::Frame;
use bellwether_protocol::client::{BrokerFrame, Deliver, DeliveredRun};
use bytes::BytesMut;

/// The most bytes that a frame or a run takes for its numbers and length prefixes.
const OVERHEAD_BYTES: usize = 48;

/// Appends `deliver` to `out` as frames of at most `bytes_max` bytes. A single message that is
/// larger gets a frame of its own.
pub(super) fn encode(mut deliver: Deliver, bytes_max: usize, out: &mut BytesMut) {
    let room = bytes_max.saturating_sub(OVERHEAD_BYTES);
    let total: usize = deliver.runs.iter().map(size).sum();
    // A buffer that grew while it was filled would copy the messages again.
    out.reserve(OVERHEAD_BYTES + total);
    if total > room {
        let mut pending = std::mem::take(&mut deliver.runs);
        pending.reverse();
        let mut bytes = 0;
        while let Some(mut run) = pending.pop() {
            if size(&run) > room && run.messages.count() > 1 {
                let half = run.messages.count() / 2;
                let front = DeliveredRun { messages: run.messages.split_to(half), ..run.clone() };
                run.first = run.first.plus(u64::from(half));
                pending.extend([run, front]);
                continue;
            }
            if bytes > 0 && bytes + size(&run) > room {
                let runs = std::mem::take(&mut deliver.runs);
                BrokerFrame::Deliver(Deliver { runs, ..deliver }).encode(out);
                bytes = 0;
            }
            bytes += size(&run);
            deliver.runs.push(run);
        }
    }
    BrokerFrame::Deliver(deliver).encode(out);
}

fn size(run: &DeliveredRun) -> usize {
    let names = run.exchange.as_str().len() + run.routing_key.as_str().len();
    OVERHEAD_BYTES + names + run.messages.len()
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::ids::{ConsumerHandle, Epoch, Offset};
    use bellwether_protocol::message::MessageBlock;
    use bellwether_protocol::names::{ExchangeName, RoutingKey};
    use bellwether_protocol::{FrameCodec, Limits};
    use tokio_util::codec::Decoder;

    use super::*;

    /// Messages of 100 bytes, each filled with its offset.
    fn run(offsets: std::ops::Range<u8>) -> DeliveredRun {
        DeliveredRun {
            first: Offset(offsets.start.into()),
            redelivered: false,
            returns: 0,
            time_ms: u64::MAX,
            exchange: ExchangeName::new("e".repeat(255)).unwrap(),
            routing_key: RoutingKey::new("key").unwrap(),
            messages: MessageBlock::from_messages(offsets.map(|at| (None, vec![at; 100].into()))),
        }
    }

    #[test]
    fn a_client_with_a_small_frame_limit_reads_every_message_in_order() {
        let runs = (0..20).map(|at| run(at..at + 1)).chain([run(20..200)]).collect();
        let mut out = BytesMut::new();
        encode(Deliver { consumer: ConsumerHandle(1), epoch: Epoch(1), runs }, 1024, &mut out);
        let mut codec = FrameCodec::new(Limits { frame_bytes_max: 1024 });
        let mut seen = Vec::new();
        while let Some(BrokerFrame::Deliver(deliver)) = codec.decode(&mut out).unwrap() {
            for run in deliver.runs {
                seen.extend((run.first.0..).zip(run.messages.iter().map(|one| one.body[0])));
            }
        }
        assert_eq!(seen, (0..).zip(0..200).collect::<Vec<_>>());
    }
}
