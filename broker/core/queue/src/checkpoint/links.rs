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
    if links.origins.is_empty() {
        return None;
    }
    let origins = links.origins.iter().map(encode_origin).collect();
    Some(LinksV14 { origins, has_evicted: links.has_evicted })
}

/// The inverse of [`encode`]. `None` if the input is invalid.
pub(super) fn decode(stored: LinksV14) -> Option<LinkOrigins> {
    if stored.origins.len() > LINK_ORIGINS_MAX {
        return None;
    }
    let mut origins = Vec::with_capacity(stored.origins.len());
    for origin in stored.origins {
        origins.push(decode_origin(origin)?);
    }
    Some(LinkOrigins { origins, has_evicted: stored.has_evicted })
}

fn encode_origin(origin: &Origin) -> OriginV14 {
    let Origin { id, session, latest_s, ref newer, ref older, blocks, forgotten_below } = *origin;
    let newer = newer.to_parts();
    let older = older.to_parts();
    OriginV14 { id, session, latest_s, newer, older, blocks, forgotten_below }
}

fn decode_origin(stored: OriginV14) -> Option<Origin> {
    let OriginV14 { id, session, latest_s, newer, older, blocks, forgotten_below } = stored;
    let newer = OffsetSet::from_parts(newer)?;
    let older = OffsetSet::from_parts(older)?;
    Some(Origin { id, session, latest_s, newer, older, blocks, forgotten_below })
}
