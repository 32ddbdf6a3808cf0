//! A broker's own producers: the names under which it publishes for AMQP, MQTT and STOMP clients.
//! Native clients may not choose names that begin with `@`.
//!
//! ```text
//! @a<number: 16 hex digits>           the clients' messages
//! @dead/<the number as a UUID>        the dead letters of refused messages
//! number: | process: 40 bits | slot: 24 bits |
//! ```
//!
//! Releases up to 0.1.3 use random numbers, so each of their names counts as a process of its own.

use std::ops::Range;

use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::ProducerName;
use uuid::Uuid;

const PREFIX: &str = "@a";
const DIGITS: usize = 16;
const SLOT_BITS: u32 = 24;

/// No queue's id begins like this, because its version would be 0.
const DEAD_LETTER_PREFIX: &str = "@dead/00000000-0000-0000-";

/// One of a broker's own producers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OwnProducer {
    /// One of [`OwnProducer::PROCESSES`], which a broker draws at each start.
    pub process: u64,
    /// Unique within the process.
    pub slot: u64,
    pub sends_dead_letters: bool,
}

impl OwnProducer {
    /// The numbers of processes. Restored dead letters have a name with 0.
    pub const PROCESSES: Range<u64> = 1..1 << (u64::BITS - SLOT_BITS);

    /// The inverse of [`OwnProducer::name`].
    #[must_use]
    pub fn of(name: &ProducerName) -> Option<OwnProducer> {
        let hex = |digits| u64::from_str_radix(digits, 16).ok();
        let number = match name.as_str().strip_prefix(PREFIX) {
            Some(digits) => hex(digits).filter(|_| digits.len() == DIGITS)?,
            None => {
                let (high, low) =
                    name.as_str().strip_prefix(DEAD_LETTER_PREFIX)?.split_once('-')?;
                Some(hex(high)? << 48 | hex(low)?).filter(|number| number >> SLOT_BITS > 0)?
            }
        };
        Some(OwnProducer {
            process: number >> SLOT_BITS,
            slot: number % (1 << SLOT_BITS),
            sends_dead_letters: name.is_of_dead_letters(),
        })
    }

    /// The name that queues know it by.
    ///
    /// # Panics
    /// If the slot does not fit into its bits.
    #[must_use]
    pub fn name(self) -> ProducerName {
        assert!(self.slot < 1 << SLOT_BITS, "a process has more producers than names");
        let number = self.process << SLOT_BITS | self.slot;
        if self.sends_dead_letters {
            return ProducerName::of_dead_letters(QueueId(Uuid::from_u128(number.into())));
        }
        ProducerName::new(format!("{PREFIX}{number:0DIGITS$x}")).expect("18 plain characters")
    }
}
