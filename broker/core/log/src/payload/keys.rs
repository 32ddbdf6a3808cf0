//! The payloads that hold keys. A screened enqueue wraps the payload of another enqueue kind:
//!
//! ```text
//! | kind: u8 | dropped: u32 | has_keys: u8 | parts: u8 | if parts & 1: (name: u128 | id: u64)
//! | if parts & 2: (is_native: u8 | user_bytes: u8 | user | ranges: u32 | (first: u64 | end: u64)… )
//! | if has_keys: count × key: u128 | payload |
//! ```
//!
//! A native origin with the range of every offset stands for [`Role::Restore`]. Another origin with
//! every offset but 0 is a link, which release 0.1.6 reads as a retrying client.
//!
//! A `Keys` record has one of these layouts:
//!
//! ```text
//! | 1 | a screened enqueue without messages |
//! | 2 | time_ms: u64 | ttl_ms: u64 | departed_max: u64 | keys_max: u64 | follows_messages: u8 |
//! | 3 | for each key: (key: u128 | time_ms: u64) |
//! | 4 | for each publisher: (name: u128 | id: u64) |
//! ```

use bellwether_protocol::deduplication::{Role, Sender};
use bellwether_protocol::ids::{Offset, OffsetRange};
use bellwether_protocol::publishing_ids::PublisherName;
use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::{
    PayloadReader, RANGE_BYTES, RANGES_FIXED_BYTES, encode_enqueue, encode_ranges, enqueue_length,
    ranges_length,
};
use crate::keys::{KeyRecord, KeyWindow, MessageKey, Screening};
use crate::record::{Enqueue, RecordError, RecordKind};

const OFFSETS_OF_LINK: OffsetRange = OffsetRange { first: Offset(1), ..Sender::EVERY_OFFSET };

const SCREENING_FIXED_BYTES: usize = 7;
const WINDOW_BYTES: usize = 33;
const PAIR_BYTES: usize = 24;
const ORIGIN_FIXED_BYTES: usize = 2;

const HAS_ID: u8 = 1;
const HAS_ORIGIN: u8 = 2;

const DROPPED: u8 = 1;
const WINDOW: u8 = 2;
const RESTORED_KEYS: u8 = 3;
const RESTORED_IDS: u8 = 4;

pub(super) fn screening_length(screening: &Screening) -> usize {
    SCREENING_FIXED_BYTES
        + screening.last_id.map_or(0, |_| PAIR_BYTES)
        + screening.origin.as_ref().map_or(0, origin_length)
        + screening.keys.len()
}

pub(super) fn encode_screening(screening: &Screening, inner: RecordKind, out: &mut BytesMut) {
    out.put_u8(inner as u8);
    out.put_u32(screening.dropped);
    out.put_u8(u8::from(!screening.keys.is_empty()));
    let has_id = if screening.last_id.is_some() { HAS_ID } else { 0 };
    let has_origin = if screening.origin.is_some() { HAS_ORIGIN } else { 0 };
    out.put_u8(has_id | has_origin);
    if let Some((name, id)) = screening.last_id {
        put_pair(name.0, id, out);
    }
    if let Some(origin) = &screening.origin {
        put_origin(origin, out);
    }
    out.put_slice(&screening.keys);
}

pub(super) fn decode_screened(
    payload: &mut PayloadReader,
    count: u32,
) -> Result<Enqueue, RecordError> {
    payload.require(SCREENING_FIXED_BYTES)?;
    let inner = RecordKind::from_number(payload.rest.get_u8());
    let dropped = payload.rest.get_u32();
    let length = if take_flag(payload)? { count as usize * MessageKey::BYTES } else { 0 };
    let parts = payload.rest.get_u8();
    if parts & !(HAS_ID | HAS_ORIGIN) != 0 {
        return Err(payload.error("unknown part of a screening"));
    }
    let last_id = if parts & HAS_ID == 0 { None } else { Some(take_pair(payload, PublisherName)?) };
    let origin = if parts & HAS_ORIGIN == 0 { None } else { Some(take_origin(payload)?) };
    payload.require(length)?;
    let keys = payload.rest.split_to(length);
    let mut enqueue = match inner {
        Some(RecordKind::EnqueueKeyed) => payload.keyed_enqueue(count)?,
        Some(kind) if kind.is_unwrapped_enqueue() => payload.enqueue(kind, count)?,
        Some(_) | None => return Err(payload.error("unknown enqueue layout")),
    };
    enqueue.screening = Some(Box::new(Screening { dropped, keys, last_id, origin }));
    let first = enqueue.producer.as_ref().map_or(0, |mark| mark.first.0);
    let numbers = enqueue.sequence_count();
    if numbers == 0 || first.checked_add(numbers).is_none() {
        return Err(payload.error("sequence numbers are missing or overflow"));
    }
    Ok(enqueue)
}

pub(super) fn length(record: &KeyRecord) -> usize {
    1 + match record {
        KeyRecord::Dropped(enqueue) => enqueue_length(enqueue),
        KeyRecord::Window { .. } => WINDOW_BYTES,
        KeyRecord::RestoredKeys(keys) => keys.len() * PAIR_BYTES,
        KeyRecord::RestoredIds(ids) => ids.len() * PAIR_BYTES,
    }
}

pub(super) fn encode(record: &KeyRecord, out: &mut BytesMut) {
    match record {
        KeyRecord::Dropped(enqueue) => {
            out.put_u8(DROPPED);
            encode_enqueue(enqueue, out);
        }
        KeyRecord::Window { window, time_ms } => {
            out.put_u8(WINDOW);
            out.put_u64(*time_ms);
            out.put_u64(window.ttl_ms);
            out.put_u64(window.departed_max);
            out.put_u64(window.keys_max);
            out.put_u8(window.follows_messages.into());
        }
        KeyRecord::RestoredKeys(keys) => {
            out.put_u8(RESTORED_KEYS);
            for (key, time_ms) in keys {
                put_pair(key.0, *time_ms, out);
            }
        }
        KeyRecord::RestoredIds(ids) => {
            out.put_u8(RESTORED_IDS);
            for (name, id) in ids {
                put_pair(name.0, *id, out);
            }
        }
    }
}

pub(super) fn decode(payload: &mut PayloadReader) -> Result<KeyRecord, RecordError> {
    payload.require(1)?;
    match payload.rest.get_u8() {
        DROPPED => Ok(KeyRecord::Dropped(Box::new(decode_screened(payload, 0)?))),
        WINDOW => {
            payload.require(WINDOW_BYTES)?;
            let time_ms = payload.rest.get_u64();
            let window = KeyWindow {
                ttl_ms: payload.rest.get_u64(),
                departed_max: payload.rest.get_u64(),
                keys_max: payload.rest.get_u64(),
                follows_messages: take_flag(payload)?,
            };
            Ok(KeyRecord::Window { window, time_ms })
        }
        RESTORED_KEYS => take_pairs(payload, MessageKey).map(KeyRecord::RestoredKeys),
        RESTORED_IDS => take_pairs(payload, PublisherName).map(KeyRecord::RestoredIds),
        _ => Err(payload.error("unknown key record")),
    }
}

impl KeyRecord {
    /// The record's payload, which is also a page of a backup.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(length(self));
        encode(self, &mut out);
        out.freeze()
    }

    /// The inverse of [`KeyRecord::to_bytes`].
    ///
    /// # Errors
    /// [`RecordError`] if the bytes are malformed.
    pub fn from_bytes(bytes: Bytes) -> Result<KeyRecord, RecordError> {
        decode(&mut PayloadReader { kind: RecordKind::Keys, rest: bytes })
    }
}

fn user_of(origin: &Sender) -> &str {
    origin.user.as_ref().map_or("", |user| user.as_str())
}

fn origin_length(origin: &Sender) -> usize {
    ORIGIN_FIXED_BYTES + user_of(origin).len() + ranges_length(ranges_of(origin))
}

fn ranges_of(origin: &Sender) -> &[OffsetRange] {
    if origin.role == Role::Restore {
        &[Sender::EVERY_OFFSET]
    } else if origin.is_link_from_elsewhere {
        &[OFFSETS_OF_LINK]
    } else {
        &origin.held
    }
}

fn put_origin(origin: &Sender, out: &mut BytesMut) {
    let user = user_of(origin);
    out.put_u8(u8::from(matches!(origin.role, Role::NativeClient | Role::Restore)));
    // The cast is lossless: see the assertion on `NAME_BYTES_MAX`.
    out.put_u8(user.len() as u8);
    out.put_slice(user.as_bytes());
    encode_ranges(ranges_of(origin), out);
}

fn take_origin(payload: &mut PayloadReader) -> Result<Sender, RecordError> {
    payload.require(ORIGIN_FIXED_BYTES)?;
    let role = if take_flag(payload)? { Role::NativeClient } else { Role::Client };
    let user = match payload.rest.get_u8() {
        0 => None,
        length => Some(payload.name(length, "invalid user name")?),
    };
    payload.require(RANGES_FIXED_BYTES)?;
    let ranges = payload.rest.clone().get_u32() as usize;
    let length = ranges.saturating_mul(RANGE_BYTES).saturating_add(RANGES_FIXED_BYTES);
    payload.require(length)?;
    let held =
        PayloadReader { kind: payload.kind, rest: payload.rest.split_to(length) }.ranges()?;
    if role == Role::NativeClient && held == [Sender::EVERY_OFFSET] {
        return Ok(Sender { role: Role::Restore, user, ..Sender::default() });
    }
    if role == Role::Client && held == [OFFSETS_OF_LINK] {
        return Ok(Sender { user, is_link_from_elsewhere: true, ..Sender::default() }.retrying());
    }
    Ok(Sender { role, user, held, ..Sender::default() })
}

fn put_pair(digest: u128, number: u64, out: &mut BytesMut) {
    out.put_u128(digest);
    out.put_u64(number);
}

fn take_pair<T>(payload: &mut PayloadReader, wrap: fn(u128) -> T) -> Result<(T, u64), RecordError> {
    payload.require(PAIR_BYTES)?;
    Ok((wrap(payload.rest.get_u128()), payload.rest.get_u64()))
}

fn take_pairs<T>(
    payload: &mut PayloadReader,
    wrap: fn(u128) -> T,
) -> Result<Vec<(T, u64)>, RecordError> {
    let mut pairs = Vec::with_capacity(payload.rest.len() / PAIR_BYTES);
    while payload.rest.has_remaining() {
        pairs.push(take_pair(payload, wrap)?);
    }
    Ok(pairs)
}

fn take_flag(payload: &mut PayloadReader) -> Result<bool, RecordError> {
    match payload.rest.get_u8() {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(payload.error("a flag is neither 0 nor 1")),
    }
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::ids::Offset;

    use super::*;

    #[test]
    fn origins_of_a_retry_a_redrive_and_a_link_are_read_back() {
        let redrive = Sender { role: Role::Restore, ..Sender::default() };
        let link = Sender { is_link_from_elsewhere: true, ..Sender::default() }.retrying();
        for origin in [Sender::default().retrying(), redrive, link] {
            let mut out = BytesMut::new();
            put_origin(&origin, &mut out);
            assert_eq!(out.len(), origin_length(&origin));
            let mut payload = PayloadReader { kind: RecordKind::Keys, rest: out.freeze() };
            assert_eq!(take_origin(&mut payload).unwrap(), origin);
        }
    }

    #[test]
    fn own_ttl_keeps_its_stored_form_and_is_rounded_down() {
        let key = MessageKey(u128::MAX);
        assert_eq!(key.with_ttl(4_097).0, 0xffff_ffff_ffff_ffff_ffff_9e37_79b9_1400);
        for ttl_ms in [0, 1, 2_047, 2_049, 86_400_000, 1 << 40] {
            let stored = key.with_ttl(ttl_ms).ttl_ms().unwrap();
            assert!(stored <= ttl_ms && ttl_ms - stored <= ttl_ms / 1_000, "{ttl_ms}: {stored}");
            assert_eq!(key.with_ttl(ttl_ms).identity(), key.with_ttl(0));
        }
        assert_eq!((key.ttl_ms(), key.identity()), (None, key));
    }

    #[test]
    fn origin_keeps_its_stored_form_and_is_refused_when_cut_short() {
        let stored = [&b"\x01\x03ann\0\0\0\x01"[..], &2_u64.to_be_bytes(), &5_u64.to_be_bytes()];
        let stored = Bytes::from(stored.concat());
        let origin = Sender {
            role: Role::NativeClient,
            user: Some("ann".parse().unwrap()),
            held: vec![OffsetRange::new(Offset(2), Offset(5))],
            ..Sender::default()
        };
        let mut out = BytesMut::new();
        put_origin(&origin, &mut out);
        assert_eq!((&out[..], origin_length(&origin)), (&stored[..], stored.len()));
        for end in 0..=stored.len() {
            let mut payload = PayloadReader { kind: RecordKind::Keys, rest: stored.slice(..end) };
            let read = take_origin(&mut payload).ok();
            assert_eq!(read.as_ref(), (end == stored.len()).then_some(&origin), "{end} bytes");
        }
    }
}
