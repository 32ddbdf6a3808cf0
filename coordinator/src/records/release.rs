//! Releases: how this one tells itself from the previous one, and from all earlier ones.
//!
//! A broker states its *feature level* when it registers, and the cluster record states the
//! *metadata format*. No broker joins a cluster whose format is above its own.
//!
//! | Format | Brokers that may be live | Set by |
//! |---|---|---|
//! | Below [`FORMAT_PREVIOUS`] | None of this release | An earlier release |
//! | [`FORMAT_PREVIOUS`] | This release and the previous one | The previous release's `cluster finalize-upgrade`, or this release's first broker in a stopped cluster |
//! | [`FORMAT`] | This release | `cluster finalize-upgrade`, or the creation of a cluster |

use super::BrokerRecord;

/// The feature level of this release.
pub const FEATURE_LEVEL: u32 = 14;

/// The feature level of the previous release.
pub const FEATURE_LEVEL_PREVIOUS: u32 = 13;

/// The newest metadata format that this release reads and writes.
pub const FORMAT: u32 = 15;

/// The metadata format until the upgrade is finalized. Under it, brokers store and send only what
/// the previous release can read, and every feature of that release is on.
pub const FORMAT_PREVIOUS: u32 = 14;

/// The only earlier release whose brokers may run beside this one. The text is for messages alone:
/// levels and formats decide, because "0.1.10" sorts before "0.1.9".
pub const PREVIOUS_RELEASE: &str = "0.1.9";

impl BrokerRecord {
    /// Whether this broker has every feature of this release.
    #[must_use]
    pub fn is_upgraded(&self) -> bool {
        self.feature_level >= FEATURE_LEVEL
    }

    /// Whether this broker is older than [`PREVIOUS_RELEASE`].
    #[must_use]
    pub fn is_too_old(&self) -> bool {
        self.feature_level < FEATURE_LEVEL_PREVIOUS
    }
}
