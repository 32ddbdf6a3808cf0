//! The attributes of an extended enqueue, which precede its messages. Only the columns that some
//! message needs are stored.
//!
//! ```text
//! | columns: u8 | number: u32 | number × (count: u32 | each column whose bit is set) |
//! ```
//!
//! | Bit | Column | 0 means |
//! |---|---|---|
//! | 0 | priority: u8 | |
//! | 1 | expires_ms: u64 | no expiry |
//! | 2 | bytes: u32 | invalid |
//! | 3 | due_ms: u64 | not scheduled |
//! | 4 | group: u64 | no group |

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::record::{GroupId, MessageAttributes};

const FIXED_BYTES: usize = 5;
const COUNT_BYTES: usize = 4;
const COLUMN_BYTES: [usize; 5] = [1, 8, 4, 8, 8];
const SIZES: u8 = 1 << 2;
const GROUPS: u8 = 1 << 4;

/// Bytes that [`encode`] will write.
pub(super) fn length(marks: &[MessageAttributes]) -> usize {
    FIXED_BYTES + marks.len() * entry_length(columns(marks))
}

pub(super) fn encode(marks: &[MessageAttributes], out: &mut BytesMut) {
    let columns = columns(marks);
    out.put_u8(columns);
    out.put_u32(marks.len() as u32);
    for mark in marks {
        out.put_u32(mark.count);
        let values = values(mark);
        stored(columns).for_each(|column| out.put_uint(values[column], COLUMN_BYTES[column]));
    }
}

/// Reads the attributes of `count` messages. Checks the entry count against the remaining bytes
/// before allocating.
pub(super) fn decode(rest: &mut Bytes, count: u32) -> Result<Vec<MessageAttributes>, &'static str> {
    let mut bytes = &rest[..];
    if bytes.len() < FIXED_BYTES {
        return Err("too short");
    }
    let (columns, number) = (bytes.get_u8(), bytes.get_u32() as usize);
    if columns >> COLUMN_BYTES.len() != 0 {
        return Err("unknown attribute column");
    }
    if number.saturating_mul(entry_length(columns)) > bytes.len() {
        return Err("attribute count does not match the payload length");
    }
    let marks: Vec<_> = (0..number).map(|_| decode_entry(&mut bytes, columns)).collect();
    rest.advance(FIXED_BYTES + number * entry_length(columns));
    if marks.iter().any(|mark| mark.count == 0 || columns & SIZES != 0 && mark.bytes == 0) {
        return Err("an attribute entry has no messages or no size");
    }
    if marks.iter().map(|mark| u64::from(mark.count)).sum::<u64>() != u64::from(count) {
        return Err("attributes do not match the message count");
    }
    Ok(marks)
}

fn decode_entry(bytes: &mut &[u8], columns: u8) -> MessageAttributes {
    let (count, mut values) = (bytes.get_u32(), [0; COLUMN_BYTES.len()]);
    stored(columns).for_each(|column| values[column] = bytes.get_uint(COLUMN_BYTES[column]));
    let [priority, expires_ms, size, due_ms, group] = values;
    // Each cast is to the width of its column.
    MessageAttributes {
        count,
        priority: priority as u8,
        expires_ms: (expires_ms > 0).then_some(expires_ms),
        bytes: size as u32,
        due_ms: (due_ms > 0).then_some(due_ms),
        group: (columns & GROUPS != 0).then_some(GroupId(group)),
    }
}

fn values(mark: &MessageAttributes) -> [u64; COLUMN_BYTES.len()] {
    let MessageAttributes { count: _, priority, expires_ms, bytes, due_ms, group } = *mark;
    let group = group.unwrap_or(GroupId::NONE).0;
    [priority.into(), expires_ms.unwrap_or(0), bytes.into(), due_ms.unwrap_or(0), group]
}

fn columns(marks: &[MessageAttributes]) -> u8 {
    let needed = |mark: &MessageAttributes| {
        let bits = values(mark).into_iter().enumerate();
        let grouped = if mark.group.is_some() { GROUPS } else { 0 };
        bits.fold(grouped, |all, (column, value)| all | u8::from(value > 0) << column)
    };
    marks.iter().fold(0, |all, mark| all | needed(mark))
}

fn stored(columns: u8) -> impl Iterator<Item = usize> {
    (0..COLUMN_BYTES.len()).filter(move |column| columns >> column & 1 == 1)
}

fn entry_length(columns: u8) -> usize {
    COUNT_BYTES + stored(columns).map(|column| COLUMN_BYTES[column]).sum::<usize>()
}
