//! Unreleased QoS 2 publishes, as a resumed session finds them.
//!
//! The log can lose a release without any broker knowing. The client then reuses a packet id that
//! the session still has, so the id alone must not make a publish a repeat (guarantee G20).

use crate::Content;
use crate::store::fingerprint;

/// A QoS 2 publish of an earlier connection whose PUBREL is not in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unreleased {
    pub packet_id: u16,
    /// `None` if it was published before [`crate::Rules::V3`].
    pub(crate) hash: Option<u32>,
}

impl Unreleased {
    /// Whether `content` can be a resend of it.
    #[must_use]
    pub fn matches(self, content: &Content) -> bool {
        self.hash.is_none_or(|hash| hash == resend_hash(content))
    }
}

/// Leaves out the headers, because a resend may have a shorter expiry. This is a stored format.
pub(crate) fn resend_hash(content: &Content) -> u32 {
    fingerprint(&Content { headers: None, ..content.clone() }) as u32
}
