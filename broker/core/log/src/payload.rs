//! Binary encoding of each record kind: the payload of a batch. All integers are big-endian.

mod annotate;
mod backup;
mod cursors;
mod extended;
mod forget;
mod keys;
mod progress;
mod steps;

use std::str::FromStr;

use bellwether_protocol::ids::{
    BrokerId, BrokerIncarnation, Incarnation, Offset, OffsetRange, QueueId, Seq,
};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{ExchangeName, NAME_BYTES_MAX, ProducerName, RoutingKey};
use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::record::{
    Attached, ClockOffset, Consumers, DelayedRun, Enqueue, MessageAttributes, ProducerSequence,
    Record, RecordError, RecordKind, RemovalReason, SettleKind, Transfer, TransferRun,
};

/// ```text
/// | broker: u32 | incarnation: u64 | time_ms: u64 |
/// ```
const EPOCH_START_BYTES: usize = 20;

/// ```text
/// | time_ms: u64 | first: u64 | producer_length: u8 | exchange_length: u8 | routing_key_length: u8
/// | producer | exchange | routing_key | messages: the rest |
/// ```
/// Names are UTF-8. A producer length of 0 means no producer, and `first` is then 0. The messages
/// are the bytes that the producing client wrote; the batch header holds their count.
const ENQUEUE_FIXED_BYTES: usize = 19;

/// A keyed enqueue begins with its keys, followed by the payload of one of the other enqueue kinds:
/// ```text
/// | kind: u8 | keys_length: u32 | for each message: (length: u8 | routing key) | payload |
/// ```
const KEYS_FIXED_BYTES: usize = 5;

/// Precedes the messages of an enqueue with attributes:
/// ```text
/// | number: u32 | number × (count: u32 | priority: u8 | expires_ms: u64) |
/// ```
/// An `expires_ms` of 0 means no expiry. The counts add up to the number of messages.
const ATTRIBUTES_FIXED_BYTES: usize = 4;
const ATTRIBUTE_BYTES: usize = 13;

/// Follows each attribute entry of an enqueue with sizes, whose entries cover all its messages:
/// ```text
/// | bytes: u32 |
/// ```
const ATTRIBUTE_SIZE_BYTES: usize = 4;

/// ```text
/// | kind: u8 | ranges |
/// ```
const SETTLE_FIXED_BYTES: usize = 1;

/// ```text
/// | below: u64 | ranges |
/// ```
const PURGE_FIXED_BYTES: usize = 8;

/// ```text
/// | below: u64 |
/// ```
const TRIM_BYTES: usize = 8;

/// ```text
/// | from_ms: u64 | offset_ms: i64 | provisional: u8 = 0 or 1 |
/// ```
const CLOCK_BYTES: usize = 17;

/// A dead-letter record has the same layout.
/// ```text
/// | why: u8 | ranges |
/// ```
const REMOVE_FIXED_BYTES: usize = 1;

/// ```text
/// | first: u64 | time_ms: u64 | routes: u32 | runs: u32
/// | routes × (queues: u32 | queues × id: 16 bytes)
/// | runs × (first: u64 | end: u64 | why: u8 | route: u32) |
/// ```
const TRANSFER_FIXED_BYTES: usize = 24;
const ROUTE_FIXED_BYTES: usize = 4;
const QUEUE_BYTES: usize = 16;
const TRANSFER_RUN_BYTES: usize = 21;

/// ```text
/// | number: u32 | number × (first: u64 | end: u64 | until_ms: u64) |
/// ```
const DELAYED_REQUEUE_FIXED_BYTES: usize = 4;
const DELAYED_RUN_BYTES: usize = 24;

/// ```text
/// | native: u32 | relayed: u8 = 0 or 1 | sealed: u8 = 0 or 1 | ranges, only if sealed |
/// ```
const CONSUMERS_FIXED_BYTES: usize = 6;

/// Ranges always come last in a payload. `Requeue`, `Release` and `CompleteTransfer` hold nothing
/// else.
/// ```text
/// | number: u32 | number × (first: u64 | end: u64) |
/// ```
const RANGES_FIXED_BYTES: usize = 4;
const RANGE_BYTES: usize = 16;

// A name's length is stored in one byte. Longer names would need a new layout.
const _: () = assert!(NAME_BYTES_MAX <= u8::MAX as usize);

/// Bytes that [`encode`] will write.
pub(crate) fn length(record: &Record) -> usize {
    match record {
        Record::EpochStart { .. } => EPOCH_START_BYTES,
        Record::Trim { .. } => TRIM_BYTES,
        Record::Clock(_) => CLOCK_BYTES,
        Record::Backup(step) => step.to_bytes().len(),
        Record::ForgetProducers(which) => forget::length(which),
        Record::Annotate(entries) => annotate::length(entries),
        Record::Cursors(changes) => cursors::length(changes),
        Record::Enqueue(enqueue) => enqueue_length(enqueue),
        Record::Keys(record) => keys::length(record),
        Record::Settle { ranges, .. } => SETTLE_FIXED_BYTES + ranges_length(ranges),
        Record::Requeue { ranges } | Record::Release { ranges } => ranges_length(ranges),
        Record::Purge { held, .. } => PURGE_FIXED_BYTES + ranges_length(held),
        Record::Remove { ranges, .. } | Record::DeadLetter { ranges, .. } => {
            REMOVE_FIXED_BYTES + ranges_length(ranges)
        }
        Record::Transfer(transfer) => {
            let routes =
                transfer.routes.iter().map(|route| ROUTE_FIXED_BYTES + route.len() * QUEUE_BYTES);
            TRANSFER_FIXED_BYTES + routes.sum::<usize>() + transfer.runs.len() * TRANSFER_RUN_BYTES
        }
        Record::CompleteTransfer { reroute } => ranges_length(reroute),
        Record::TransferProgress { targets, .. } => progress::length(targets),
        Record::Consumers(Consumers { delivered, .. }) => {
            CONSUMERS_FIXED_BYTES + delivered.as_deref().map_or(0, ranges_length)
        }
        Record::DelayedRequeue { runs } | Record::Keep { runs } => {
            DELAYED_REQUEUE_FIXED_BYTES + runs.len() * DELAYED_RUN_BYTES
        }
    }
}

fn enqueue_length(enqueue: &Enqueue) -> usize {
    let producer = enqueue.producer.as_ref().map_or(0, |mark| mark.name.as_str().len());
    let keys = enqueue.messages.encoded_keys();
    keys.map_or(0, |keys| KEYS_FIXED_BYTES + keys.len())
        + ENQUEUE_FIXED_BYTES
        + producer
        + enqueue.exchange.as_str().len()
        + enqueue.routing_key.as_str().len()
        + attributes_length(enqueue)
        + enqueue.messages.bytes().len()
        + enqueue.screening.as_deref().map_or(0, keys::screening_length)
        + enqueue.steps.as_deref().map_or(0, steps::length)
}

fn attributes_length(enqueue: &Enqueue) -> usize {
    let marks = &enqueue.attributes;
    match marks.first() {
        None => 0,
        Some(_) if enqueue.kind_without_keys() == RecordKind::EnqueueExtended => {
            extended::length(marks)
        }
        Some(first) => ATTRIBUTES_FIXED_BYTES + marks.len() * attribute_length(first.bytes > 0),
    }
}

fn attribute_length(sized: bool) -> usize {
    if sized { ATTRIBUTE_BYTES + ATTRIBUTE_SIZE_BYTES } else { ATTRIBUTE_BYTES }
}

fn ranges_length(ranges: &[OffsetRange]) -> usize {
    RANGES_FIXED_BYTES + ranges.len() * RANGE_BYTES
}

pub(crate) fn encode(record: &Record, out: &mut BytesMut) {
    match record {
        Record::EpochStart { leader, time_ms } => {
            out.put_u32(leader.broker.0);
            out.put_u64(leader.incarnation.0);
            out.put_u64(*time_ms);
        }
        Record::Enqueue(enqueue) => encode_enqueue(enqueue, out),
        Record::Trim { below } => out.put_u64(below.0),
        Record::Clock(ClockOffset { from_ms, offset_ms, is_provisional }) => {
            out.put_u64(*from_ms);
            out.put_i64(*offset_ms);
            out.put_u8((*is_provisional).into());
        }
        Record::Backup(step) => out.put_slice(&step.to_bytes()),
        Record::ForgetProducers(which) => forget::encode(which, out),
        Record::Keys(record) => keys::encode(record, out),
        Record::Annotate(entries) => annotate::encode(entries, out),
        Record::Cursors(changes) => cursors::encode(changes, out),
        Record::Settle { kind, ranges } => {
            out.put_u8(*kind as u8);
            encode_ranges(ranges, out);
        }
        Record::Requeue { ranges } | Record::Release { ranges } => encode_ranges(ranges, out),
        Record::Purge { below, held } => {
            out.put_u64(below.0);
            encode_ranges(held, out);
        }
        Record::Remove { why, ranges } | Record::DeadLetter { why, ranges } => {
            out.put_u8(*why as u8);
            encode_ranges(ranges, out);
        }
        Record::Transfer(transfer) => encode_transfer(transfer, out),
        Record::CompleteTransfer { reroute } => encode_ranges(reroute, out),
        Record::TransferProgress { completes, targets } => {
            progress::encode(*completes, targets, out)
        }
        Record::Consumers(Consumers { attached, delivered }) => {
            out.put_u32(attached.native);
            out.put_u8(attached.relayed.into());
            out.put_u8(delivered.is_some().into());
            if let Some(delivered) = delivered {
                encode_ranges(delivered, out);
            }
        }
        Record::DelayedRequeue { runs } | Record::Keep { runs } => {
            out.put_u32(runs.len() as u32);
            for DelayedRun { run, until_ms } in runs {
                out.put_u64(run.first.0);
                out.put_u64(run.end.0);
                out.put_u64(*until_ms);
            }
        }
    }
}

fn encode_transfer(transfer: &Transfer, out: &mut BytesMut) {
    let Transfer { first, time_ms, routes, runs } = transfer;
    out.put_u64(first.0);
    out.put_u64(*time_ms);
    out.put_u32(routes.len() as u32);
    out.put_u32(runs.len() as u32);
    for route in routes {
        out.put_u32(route.len() as u32);
        for queue in route {
            out.put_slice(queue.0.as_bytes());
        }
    }
    for TransferRun { run, why, route } in runs {
        out.put_u64(run.first.0);
        out.put_u64(run.end.0);
        out.put_u8(*why as u8);
        out.put_u32(*route);
    }
}

fn encode_enqueue(enqueue: &Enqueue, out: &mut BytesMut) {
    let Enqueue {
        producer,
        time_ms,
        exchange,
        routing_key,
        messages,
        attributes,
        screening,
        steps,
    } = enqueue;
    if let Some(steps) = steps {
        steps::encode(steps, out);
    }
    if let Some(screening) = screening {
        keys::encode_screening(screening, enqueue.kind_without_screening(), out);
    }
    let (name, first) = match producer {
        Some(mark) => (mark.name.as_str(), mark.first),
        None => ("", Seq(0)),
    };
    if let Some(keys) = messages.encoded_keys() {
        out.put_u8(enqueue.kind_without_keys() as u8);
        out.put_u32(keys.len() as u32);
        out.put_slice(keys);
    }
    out.put_u64(*time_ms);
    out.put_u64(first.0);
    // The casts are lossless: see the assertion on `NAME_BYTES_MAX`.
    out.put_u8(name.len() as u8);
    out.put_u8(exchange.as_str().len() as u8);
    out.put_u8(routing_key.as_str().len() as u8);
    out.put_slice(name.as_bytes());
    out.put_slice(exchange.as_str().as_bytes());
    out.put_slice(routing_key.as_str().as_bytes());
    if enqueue.kind_without_keys() == RecordKind::EnqueueExtended {
        extended::encode(attributes, out);
    } else if let Some(first) = attributes.first() {
        out.put_u32(attributes.len() as u32);
        for mark in attributes {
            out.put_u32(mark.count);
            out.put_u8(mark.priority);
            out.put_u64(mark.expires_ms.unwrap_or(0));
            if first.bytes > 0 {
                out.put_u32(mark.bytes);
            }
        }
    }
    out.put_slice(messages.bytes());
}

fn encode_ranges(ranges: &[OffsetRange], out: &mut BytesMut) {
    out.put_u32(ranges.len() as u32);
    for range in ranges {
        out.put_u64(range.first.0);
        out.put_u64(range.end.0);
    }
}

/// Decodes a record of `kind` that occupies `count` offsets.
pub(crate) fn decode(kind: RecordKind, count: u32, bytes: Bytes) -> Result<Record, RecordError> {
    let mut payload = PayloadReader { kind, rest: bytes };
    let record = match kind {
        RecordKind::EpochStart => {
            payload.require(EPOCH_START_BYTES)?;
            let broker = BrokerId(payload.rest.get_u32());
            let incarnation = Incarnation(payload.rest.get_u64());
            let time_ms = payload.rest.get_u64();
            Record::EpochStart { leader: BrokerIncarnation { broker, incarnation }, time_ms }
        }
        RecordKind::Enqueue
        | RecordKind::EnqueueWithAttributes
        | RecordKind::EnqueueWithSizes
        | RecordKind::EnqueueExtended => Record::Enqueue(payload.enqueue(kind, count)?),
        RecordKind::EnqueueKeyed => Record::Enqueue(payload.keyed_enqueue(count)?),
        RecordKind::EnqueueScreened => Record::Enqueue(keys::decode_screened(&mut payload, count)?),
        RecordKind::Steps => Record::Enqueue(steps::decode(&mut payload, count)?),
        RecordKind::Keys => Record::Keys(keys::decode(&mut payload)?),
        RecordKind::Settle => {
            payload.require(SETTLE_FIXED_BYTES)?;
            let kind = match payload.rest.get_u8() {
                1 => SettleKind::Ack,
                2 => SettleKind::Reject,
                _ => return Err(payload.error("unknown settle kind")),
            };
            Record::Settle { kind, ranges: payload.ranges()? }
        }
        RecordKind::Requeue => Record::Requeue { ranges: payload.ranges()? },
        RecordKind::Release => Record::Release { ranges: payload.ranges()? },
        RecordKind::Purge => {
            payload.require(PURGE_FIXED_BYTES)?;
            let below = Offset(payload.rest.get_u64());
            Record::Purge { below, held: payload.ranges()? }
        }
        RecordKind::Remove => {
            let why = payload.removal_reason()?;
            Record::Remove { why, ranges: payload.ranges()? }
        }
        RecordKind::DeadLetter => {
            let why = payload.removal_reason()?;
            Record::DeadLetter { why, ranges: payload.ranges()? }
        }
        RecordKind::Transfer | RecordKind::Move => Record::Transfer(payload.transfer()?),
        RecordKind::CompleteTransfer => Record::CompleteTransfer { reroute: payload.ranges()? },
        RecordKind::TransferProgress => progress::decode(&mut payload)?,
        RecordKind::DelayedRequeue => Record::DelayedRequeue { runs: payload.delayed_runs()? },
        RecordKind::Keep => Record::Keep { runs: payload.delayed_runs()? },
        RecordKind::Consumers => Record::Consumers(payload.consumers()?),
        RecordKind::Trim => {
            payload.require(TRIM_BYTES)?;
            Record::Trim { below: Offset(payload.rest.get_u64()) }
        }
        RecordKind::Clock => {
            payload.require(CLOCK_BYTES)?;
            let (from_ms, offset_ms) = (payload.rest.get_u64(), payload.rest.get_i64());
            let is_provisional = match payload.rest.get_u8() {
                0 => false,
                1 => true,
                _ => return Err(payload.error("unknown clock flag")),
            };
            Record::Clock(ClockOffset { from_ms, offset_ms, is_provisional })
        }
        RecordKind::Backup => Record::Backup(backup::decode(&mut payload)?),
        RecordKind::ForgetProducers => Record::ForgetProducers(forget::decode(&mut payload)?),
        RecordKind::ForgetSources => {
            Record::ForgetProducers(forget::decode_with_sources(&mut payload)?)
        }
        RecordKind::Annotate => Record::Annotate(annotate::decode(&mut payload)?),
        RecordKind::Cursors => Record::Cursors(cursors::decode(&mut payload, false)?),
        RecordKind::CursorsWithGaps => Record::Cursors(cursors::decode(&mut payload, true)?),
    };
    if payload.rest.has_remaining() {
        return Err(payload.error("trailing bytes"));
    }
    Ok(record)
}

/// A cursor over the unread part of a payload.
struct PayloadReader {
    kind: RecordKind,
    rest: Bytes,
}

impl PayloadReader {
    fn keyed_enqueue(&mut self, count: u32) -> Result<Enqueue, RecordError> {
        self.require(KEYS_FIXED_BYTES)?;
        let kind = RecordKind::from_number(self.rest.get_u8())
            .filter(|kind| kind.is_unwrapped_enqueue())
            .ok_or(self.error("unknown enqueue layout"))?;
        let length = self.rest.get_u32() as usize;
        self.require(length)?;
        let keys = self.rest.split_to(length);
        let enqueue = self.enqueue(kind, count)?;
        let messages = enqueue.messages.with_keys(keys);
        let messages = messages.map_err(|_| self.error("invalid routing keys"))?;
        Ok(Enqueue { messages, ..enqueue })
    }

    fn enqueue(&mut self, kind: RecordKind, count: u32) -> Result<Enqueue, RecordError> {
        self.require(ENQUEUE_FIXED_BYTES)?;
        let time_ms = self.rest.get_u64();
        let first = Seq(self.rest.get_u64());
        let [producer, exchange, routing_key] =
            [self.rest.get_u8(), self.rest.get_u8(), self.rest.get_u8()];
        let producer = match producer {
            0 if first == Seq(0) => None,
            0 => return Err(self.error("a sequence number without a producer")),
            length => {
                if first.0.checked_add(u64::from(count)).is_none() {
                    return Err(self.error("sequence numbers overflow"));
                }
                let name = self.name::<ProducerName>(length, "invalid producer name")?;
                Some(ProducerSequence { name, first })
            }
        };
        let exchange = self.name::<ExchangeName>(exchange, "invalid exchange name")?;
        let routing_key = self.name::<RoutingKey>(routing_key, "invalid routing key")?;
        let attributes = match kind {
            RecordKind::EnqueueWithAttributes => self.attributes(count, false)?,
            RecordKind::EnqueueWithSizes => self.attributes(count, true)?,
            RecordKind::EnqueueExtended => {
                extended::decode(&mut self.rest, count).map_err(|what| self.error(what))?
            }
            _ => Vec::new(),
        };
        // The messages were validated on arrival from a client or another broker
        // (`Batch::validate_received`), and the checksum shows that they are unchanged. Validating
        // each message on every read would dominate the cost of decoding.
        let messages = MessageBlock::from_trusted(count, std::mem::take(&mut self.rest));
        Ok(Enqueue {
            producer,
            time_ms,
            exchange,
            routing_key,
            messages,
            attributes,
            screening: None,
            steps: None,
        })
    }

    /// Reads the attributes of `count` messages. Checks the entry count against the remaining bytes
    /// before allocating.
    fn attributes(
        &mut self,
        count: u32,
        sized: bool,
    ) -> Result<Vec<MessageAttributes>, RecordError> {
        self.require(ATTRIBUTES_FIXED_BYTES)?;
        let number = self.rest.get_u32() as usize;
        if number == 0 || number.saturating_mul(attribute_length(sized)) > self.rest.remaining() {
            return Err(self.error("attribute count does not match the payload length"));
        }
        let mut marks = Vec::with_capacity(number);
        let mut marked = 0_u64;
        for _ in 0..number {
            let count = self.rest.get_u32();
            let priority = self.rest.get_u8();
            let expires_ms = Some(self.rest.get_u64()).filter(|at| *at > 0);
            let bytes = if sized { self.rest.get_u32() } else { 0 };
            if count == 0 {
                return Err(self.error("attribute entry covers no messages"));
            }
            if sized && bytes == 0 {
                return Err(self.error("message size is zero"));
            }
            marked += u64::from(count);
            marks.push(MessageAttributes {
                count,
                expires_ms,
                bytes,
                priority,
                due_ms: None,
                group: None,
            });
        }
        if marked != u64::from(count) {
            return Err(self.error("attributes do not match the message count"));
        }
        Ok(marks)
    }

    fn removal_reason(&mut self) -> Result<RemovalReason, RecordError> {
        self.require(REMOVE_FIXED_BYTES)?;
        match self.rest.get_u8() {
            1 => Ok(RemovalReason::Expired),
            2 => Ok(RemovalReason::Undeliverable),
            3 => Ok(RemovalReason::Dropped),
            4 => Ok(RemovalReason::Rejected),
            _ => Err(self.error("unknown removal reason")),
        }
    }

    /// Only a move record holds moved messages.
    fn transfer_reason(&mut self) -> Result<RemovalReason, RecordError> {
        if self.kind != RecordKind::Move && self.rest[0] == RemovalReason::Step as u8 {
            self.rest.advance(1);
            return Ok(RemovalReason::Step);
        }
        if self.kind != RecordKind::Move {
            return self.removal_reason();
        }
        match self.rest.get_u8() {
            5 => Ok(RemovalReason::Moved),
            _ => Err(self.error("dead letter in a move record")),
        }
    }

    /// Allocates no more than the remaining bytes could fill.
    fn transfer(&mut self) -> Result<Transfer, RecordError> {
        self.require(TRANSFER_FIXED_BYTES)?;
        let (first, time_ms) = (Seq(self.rest.get_u64()), self.rest.get_u64());
        let (route_count, run_count) = (self.rest.get_u32(), self.rest.get_u32());
        if self.kind == RecordKind::Move && run_count == 0 {
            return Err(self.error("move record has no messages"));
        }
        let mut routes = Vec::with_capacity(self.bounded_capacity(route_count, ROUTE_FIXED_BYTES));
        for _ in 0..route_count {
            self.require(ROUTE_FIXED_BYTES)?;
            let count = self.rest.get_u32();
            let mut route = Vec::with_capacity(self.bounded_capacity(count, QUEUE_BYTES));
            for _ in 0..count {
                self.require(QUEUE_BYTES)?;
                route.push(QueueId(uuid::Uuid::from_u128(self.rest.get_u128())));
            }
            routes.push(route);
        }
        let mut runs: Vec<TransferRun> =
            Vec::with_capacity(self.bounded_capacity(run_count, TRANSFER_RUN_BYTES));
        for _ in 0..run_count {
            self.require(TRANSFER_RUN_BYTES)?;
            let run = OffsetRange::new(Offset(self.rest.get_u64()), Offset(self.rest.get_u64()));
            let (why, route) = (self.transfer_reason()?, self.rest.get_u32());
            if run.count() == 0 || runs.last().is_some_and(|last| run.first < last.run.end) {
                return Err(self.error("transfer runs are empty, overlapping or out of order"));
            }
            if route >= route_count {
                return Err(self.error("route index out of range"));
            }
            let is_step = |why| why == RemovalReason::Step;
            if runs.first().is_some_and(|first| is_step(first.why) != is_step(why)) {
                return Err(self.error("a transfer mixes dead letters with messages of steps"));
            }
            runs.push(TransferRun { run, why, route });
        }
        Ok(Transfer { first, time_ms, routes, runs })
    }

    /// Allocates no more than the remaining bytes could fill.
    fn delayed_runs(&mut self) -> Result<Vec<DelayedRun>, RecordError> {
        self.require(DELAYED_REQUEUE_FIXED_BYTES)?;
        let count = self.rest.get_u32();
        let mut runs: Vec<DelayedRun> =
            Vec::with_capacity(self.bounded_capacity(count, DELAYED_RUN_BYTES));
        for _ in 0..count {
            self.require(DELAYED_RUN_BYTES)?;
            let run = OffsetRange::new(Offset(self.rest.get_u64()), Offset(self.rest.get_u64()));
            let until_ms = self.rest.get_u64();
            if run.count() == 0 || runs.last().is_some_and(|last| run.first < last.run.end) {
                return Err(self.error("ranges are empty, overlapping or out of order"));
            }
            if until_ms == 0 {
                return Err(self.error("requeue deadline is zero"));
            }
            runs.push(DelayedRun { run, until_ms });
        }
        Ok(runs)
    }

    fn consumers(&mut self) -> Result<Consumers, RecordError> {
        self.require(CONSUMERS_FIXED_BYTES)?;
        let (native, relayed, sealed) =
            (self.rest.get_u32(), self.rest.get_u8(), self.rest.get_u8());
        if relayed > 1 || sealed > 1 {
            return Err(self.error("a flag is neither 0 nor 1"));
        }
        let delivered = if sealed == 1 { Some(self.ranges()?) } else { None };
        Ok(Consumers { attached: Attached { native, relayed: relayed == 1 }, delivered })
    }

    /// `count`, capped at the number of items of at least `bytes` bytes that fit in the rest of the
    /// payload.
    fn bounded_capacity(&self, count: u32, bytes: usize) -> usize {
        (count as usize).min(self.rest.remaining() / bytes)
    }

    fn name<N: FromStr>(&mut self, length: u8, what: &'static str) -> Result<N, RecordError> {
        self.require(usize::from(length))?;
        let bytes = self.rest.split_to(usize::from(length));
        let text = std::str::from_utf8(&bytes).map_err(|_| self.error(what))?;
        text.parse().map_err(|_| self.error(what))
    }

    /// Reads ranges up to the end of the payload. Checks their count against the remaining bytes
    /// before allocating.
    fn ranges(&mut self) -> Result<Vec<OffsetRange>, RecordError> {
        self.require(RANGES_FIXED_BYTES)?;
        let number = self.rest.get_u32() as usize;
        if number.checked_mul(RANGE_BYTES) != Some(self.rest.remaining()) {
            return Err(self.error("range count does not match the payload length"));
        }
        let mut ranges = Vec::with_capacity(number);
        let mut previous_end = Offset(0);
        for _ in 0..number {
            let range = OffsetRange::new(Offset(self.rest.get_u64()), Offset(self.rest.get_u64()));
            if range.first < previous_end || range.count() == 0 {
                return Err(self.error("ranges are empty, overlapping or out of order"));
            }
            previous_end = range.end;
            ranges.push(range);
        }
        Ok(ranges)
    }

    fn require(&self, bytes: usize) -> Result<(), RecordError> {
        if self.rest.remaining() < bytes { Err(self.error("too short")) } else { Ok(()) }
    }

    fn error(&self, what: &'static str) -> RecordError {
        RecordError { kind: self.kind as u8, what }
    }
}
