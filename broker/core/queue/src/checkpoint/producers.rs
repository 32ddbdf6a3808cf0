//! What remains of forgotten producers in a checkpoint:
//!
//! ```text
//! | version: u8 = 15 | RemainsV15 in postcard | a checkpoint of version 1 to 14 |
//! ```

use bellwether_protocol::ids::Seq;
use serde::{Deserialize, Serialize};

use crate::producers::{Fence, Remains};

#[derive(Default, Serialize, Deserialize)]
pub(super) struct RemainsV15 {
    /// (Process, floor, record time).
    fences: Vec<(u64, u64, u64)>,
    displaced_until_ms: Option<u64>,
}

/// `None` if the queue needs no such section.
pub(super) fn encode(remains: &Remains) -> Option<RemainsV15> {
    let fences = remains.fences.iter().map(|(process, it)| (*process, it.floor.0, it.time_ms));
    let stored =
        RemainsV15 { fences: fences.collect(), displaced_until_ms: remains.displaced_until_ms };
    (*remains != Remains::default()).then_some(stored)
}

pub(super) fn decode(RemainsV15 { fences, displaced_until_ms }: RemainsV15) -> Remains {
    let fence = |(process, floor, time_ms)| (process, Fence { floor: Seq(floor), time_ms });
    Remains { fences: fences.into_iter().map(fence).collect(), displaced_until_ms }
}
