//! Feature-level checks for consumer options, such as moving messages between queues.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bellwether_coordinator::records::FEATURE_LEVEL_MOVES;
use bellwether_protocol::client::ConsumerTerms;
use bellwether_protocol::error::ErrorBody;
use tokio::time::Instant;

use super::FeatureGates;

impl FeatureGates {
    /// Ensures, within `time`, that any future leader of the queue supports these consumer options.
    /// Older versions cannot read the log records of moved messages, so the first consumer that
    /// moves messages keeps them from joining.
    ///
    /// # Errors
    /// `NotAllowed` if a live broker is too old. The first consumer that moves messages also fails
    /// if the coordinator is unreachable.
    pub async fn allow_terms(&self, terms: ConsumerTerms, time: Duration) -> Result<(), ErrorBody> {
        if terms == ConsumerTerms::default() {
            return Ok(());
        }
        if !terms.moves {
            let what = "consumers that pull or have an ack timeout";
            return self.catalog.check_live_feature_level(FEATURE_LEVEL_MOVES, what);
        }
        let what = "moving messages between queues";
        // Raise the format only once, so that consumers can reattach to a new leader while the
        // coordinator is unreachable.
        if self.moves_allowed.load(Ordering::Acquire) {
            return self.catalog.check_live_feature_level(FEATURE_LEVEL_MOVES, what);
        }
        self.require_level(FEATURE_LEVEL_MOVES, what, Instant::now() + time).await?;
        self.moves_allowed.store(true, Ordering::Release);
        Ok(())
    }
}
