//! The feature gates of AMQP, the stream protocol, ephemeral queues and RabbitMQ's metadata.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bellwether_coordinator::records::{FEATURE_LEVEL_AMQP, FEATURE_LEVEL_STREAM_PROTOCOL};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use tokio::time::Instant;
use tracing::debug;

use super::FeatureGates;
use crate::cache::refresh::unavailable;

/// The feature's name in error messages.
const FEATURE: &str = "AMQP or named exclusive queues";

/// How long a new connection waits for the cluster format to be raised.
const ADMIT_TIMEOUT: Duration = Duration::from_secs(2);

impl FeatureGates {
    /// Checks that every live broker supports AMQP, and raises the cluster format the first time.
    /// Without the coordinator the format stays as it is, and the next declaration raises it.
    ///
    /// # Errors
    /// A live broker is too old, or this broker has not loaded the cluster's metadata yet.
    pub async fn allow_amqp(&self) -> Result<(), ErrorBody> {
        let deadline = Instant::now() + ADMIT_TIMEOUT;
        let raised = tokio::time::timeout_at(deadline, self.require_amqp(deadline)).await;
        let Err(error) = raised.unwrap_or_else(|_elapsed| Err(unavailable())) else {
            return Ok(());
        };
        let is_away = matches!(error.code, ErrorCode::CoordinatorUnavailable | ErrorCode::TimedOut);
        if !is_away || !self.catalog.is_complete() {
            return Err(error);
        }
        debug!(error = %error.message, "the cluster format could not be raised for AMQP yet");
        self.catalog.check_live_feature_level(FEATURE_LEVEL_AMQP, FEATURE)
    }

    /// Ensures that all current and future brokers support the stream protocol. Only the first
    /// call in a cluster needs the coordinator.
    pub async fn allow_stream_protocol(&self) -> Result<(), ErrorBody> {
        if self.catalog.guarantees(FEATURE_LEVEL_STREAM_PROTOCOL) {
            return Ok(());
        }
        let deadline = Instant::now() + ADMIT_TIMEOUT;
        self.require_level(FEATURE_LEVEL_STREAM_PROTOCOL, "the stream protocol", deadline).await
    }

    /// Ensures that all brokers understand imported users, policy details and added virtual hosts.
    /// A dry run only checks the live brokers.
    pub(crate) async fn allow_rabbitmq_metadata(
        &self,
        what: &str,
        dry_run: bool,
        deadline: Instant,
    ) -> Result<(), ErrorBody> {
        self.catalog.check_live_feature_level(FEATURE_LEVEL_AMQP, what)?;
        if dry_run { Ok(()) } else { self.require_amqp(deadline).await }
    }

    /// Ensures that all current and future brokers support AMQP and ephemeral queues.
    pub(crate) async fn require_amqp(&self, deadline: Instant) -> Result<(), ErrorBody> {
        if self.amqp_allowed.load(Ordering::Acquire) {
            return self.catalog.check_live_feature_level(FEATURE_LEVEL_AMQP, FEATURE);
        }
        self.require_level(FEATURE_LEVEL_AMQP, FEATURE, deadline).await?;
        // A feature level includes all lower ones.
        for allowed in [&self.ttls_allowed, &self.moves_allowed, &self.amqp_allowed] {
            allowed.store(true, Ordering::Release);
        }
        Ok(())
    }
}
