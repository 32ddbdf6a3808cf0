//! Automatic queue deletion: queue expiry and auto-delete.

use serde::{Deserialize, Serialize};

use crate::wire::wire_struct;

/// When a queue and its messages are deleted automatically. The default is never.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Lifetime {
    /// Delete the queue after this many milliseconds without a consumer or a redeclaration. `None`
    /// disables expiry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
    /// Delete the queue when its last consumer detaches.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub auto_delete: bool,
}

wire_struct!(Lifetime { expires_ms; auto_delete });
