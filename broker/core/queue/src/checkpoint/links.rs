//! The origins of links in a checkpoint:
//!
//! ```text
//! | version: u8 = 14 | LinksV14 in postcard | a checkpoint of version 1 to 13 |
//! ```

use serde::{Deserialize, Serialize};

use super::OffsetsV1;
use crate::link_origins::{LINK_ORIGINS_MAX, LinkOrigins, Origin};
use crate::offset_set::OffsetSet;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct LinksV14 {
    origins: Vec<OriginV14>,
    has_evicted: bool,
}

#[derive(Serialize, Deserialize)]
struct OriginV14 {
    id: u128,
    session: u64,
    latest_s: u64,
    newer: OffsetsV1,
    older: OffsetsV1,
    blocks: u32,
    forgotten_below: u64,
}

/// `None` if no link has published to the queue.
pub(super) fn encode(links: &LinkOrigins) -> Option<LinksV14> {
    let stored = |origin: &Origin| {
        let Origin { id, session, latest_s, ref newer, ref older, blocks, forgotten_below } =
            *origin;
        let (newer, older) = (newer.to_parts(), older.to_parts());
        OriginV14 { id, session, latest_s, newer, older, blocks, forgotten_below }
    };
    let origins: Vec<_> = links.origins.iter().map(stored).collect();
    (!origins.is_empty()).then_some(LinksV14 { origins, has_evicted: links.has_evicted })
}

/// The inverse of [`encode`]. `None` if the input is invalid.
pub(super) fn decode(LinksV14 { origins, has_evicted }: LinksV14) -> Option<LinkOrigins> {
    let origin = |OriginV14 { id, session, latest_s, newer, older, blocks, forgotten_below }| {
        let (newer, older) = (OffsetSet::from_parts(newer)?, OffsetSet::from_parts(older)?);
        Some(Origin { id, session, latest_s, newer, older, blocks, forgotten_below })
    };
    let origins: Vec<_> = origins.into_iter().map(origin).collect::<Option<_>>()?;
    (origins.len() <= LINK_ORIGINS_MAX).then_some(LinkOrigins { origins, has_evicted })
}
