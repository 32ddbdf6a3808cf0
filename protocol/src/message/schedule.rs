//! Scheduled messages: a delay or a due time, encoded after a message's [`Properties`].

use super::{
    CHECKED, MessageBlock, MessageBlockBuilder, Properties, TTL_AT, TTL_MS_MAX, take_fields,
};
use crate::wire::{Reader, put_nil, put_uint};

/// The longest delay in milliseconds: ten years, with their leap days.
pub const DELAY_MS_MAX: u64 = TTL_MS_MAX + 3 * 24 * 60 * 60 * 1000;

/// Zero-based field indexes of the delay and the due time. A due time overrides a delay.
const DELAY_AT: u32 = TTL_AT + 1;
const DUE_AT: u32 = TTL_AT + 2;

/// When a message may first be delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Schedule {
    /// This many milliseconds after its queue has accepted it.
    After(u64),
    /// At this Unix time in milliseconds, by the clock of its queue's leader.
    At(u64),
}

impl Schedule {
    /// The milliseconds to wait if the message is accepted at the Unix time `now_ms`.
    #[must_use]
    pub fn delay_ms(self, now_ms: u64) -> u64 {
        match self {
            Schedule::After(delay_ms) => delay_ms,
            Schedule::At(due_ms) => due_ms.saturating_sub(now_ms),
        }
    }
}

impl MessageBlock {
    /// Each message's schedule, in order.
    pub fn schedules(&self) -> impl Iterator<Item = Option<Schedule>> + use<> {
        let mut reader = Reader::new(self.bytes.clone());
        (0..self.count).map(move |_| {
            let mut schedule = None;
            take_fields(&mut reader, |at, value| match at {
                DELAY_AT => schedule = Some(Schedule::After(value)),
                DUE_AT => schedule = Some(Schedule::At(value)),
                _ => {}
            })
            .expect(CHECKED);
            schedule
        })
    }

    /// Whether any message has a schedule.
    #[must_use]
    pub fn has_schedules(&self) -> bool {
        !self.plain && self.schedules().any(|schedule| schedule.is_some())
    }
}

impl MessageBlockBuilder {
    /// Adds a message with properties and, optionally, a schedule. A broker that did not announce
    /// [`Welcome::schedules`](crate::client::Welcome::schedules) would ignore the schedule.
    #[inline]
    pub fn push_scheduled(
        &mut self,
        headers: Option<&[u8]>,
        body: &[u8],
        properties: Properties,
        schedule: Option<Schedule>,
    ) {
        let (last, delay_ms, due_ms) = match schedule {
            None => return self.push_with_properties(headers, body, properties),
            Some(Schedule::After(delay_ms)) => (DELAY_AT, Some(delay_ms), None),
            Some(Schedule::At(due_ms)) => (DUE_AT, None, Some(due_ms)),
        };
        self.put(last + 1, headers, body);
        let priority = (properties.priority > 0).then_some(properties.priority.into());
        for field in [priority, properties.ttl_ms, delay_ms].into_iter().chain(due_ms.map(Some)) {
            match field {
                Some(value) => put_uint(&mut self.bytes, value),
                None => put_nil(&mut self.bytes),
            }
        }
        self.has_properties = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schedules_round_trip_beside_the_other_properties() {
        let properties = Properties { ttl_ms: Some(5), priority: 3 };
        let sent = [
            (Properties::default(), Some(Schedule::After(300))),
            (properties, None),
            (properties, Some(Schedule::At(1_800_000_000_000))),
        ];
        let mut builder = MessageBlock::builder();
        for (properties, schedule) in sent {
            builder.push_scheduled(None, b"m", properties, schedule);
        }
        let block = MessageBlock::validate(builder.finish().bytes().clone(), 3).unwrap();
        assert_eq!(block.properties().zip(block.schedules()).collect::<Vec<_>>(), sent);
        assert!(block.has_schedules() && !block.slice(1, 1).has_schedules());
        // [nil, "m", nil, nil, 300]
        assert_eq!(block.slice(0, 1).bytes()[..], *b"\x95\xc0\xc4\x01m\xc0\xc0\xcd\x01\x2c");
    }
}
