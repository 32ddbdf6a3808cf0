//! The state-loss guard. It keeps a broker with data from registering in a coordinator that has
//! lost the cluster's state. An unregistered broker leads nothing and declares nothing, so it
//! confirms no message that restoring the state would lose (G1, G12).

use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_coordinator::coordinator::Coordinator;
use bellwether_coordinator::state_loss;
use bellwether_protocol::ids::{BrokerId, ClusterId, QueueId};
use bellwether_shard::names::QueueKind;
use bellwether_telemetry::health::{Health, HealthIssue};
use bellwether_telemetry::log_rate_limit::LogRateLimiter;
use tracing::{error, info, warn};

use super::copy_check::CopyCheck;
use super::registration::{RegisterError, ignore_exists};
use super::upgrade_guard;

/// How often a waiting broker checks for the operator's decision.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Checks each new session. No session outlives a loss or a rollback of the tree.
pub struct LossGuard {
    broker: BrokerId,
    health: Arc<Health>,
    known_queues: Box<dyn Fn() -> Vec<QueueId> + Send + Sync>,
    copy: Option<CopyCheck>,
    expects_rebuild: bool,
}

impl LossGuard {
    /// `known_queues` returns the queues that this broker last knew to exist.
    pub fn new(
        broker: BrokerId,
        health: Arc<Health>,
        known_queues: impl Fn() -> Vec<QueueId> + Send + Sync + 'static,
    ) -> LossGuard {
        LossGuard {
            broker,
            health,
            known_queues: Box::new(known_queues),
            copy: None,
            expects_rebuild: false,
        }
    }

    /// Also compares the tree with the broker's metadata copy.
    pub fn with_copy(self, check: CopyCheck) -> LossGuard {
        LossGuard { copy: Some(check), ..self }
    }

    /// Whether a standalone broker is moving into a cluster, so that an empty tree is no fault.
    pub fn expecting_rebuild(self, expects_rebuild: bool) -> LossGuard {
        LossGuard { expects_rebuild, ..self }
    }

    /// Returns once this broker may run beside every live one.
    pub(super) async fn await_recent_peers(
        &self,
        session: &dyn Coordinator,
    ) -> Result<(), RegisterError> {
        upgrade_guard::await_recent_peers(session, &self.health).await
    }

    /// Returns once this broker may run beside every live one, and the tree holds the state of
    /// `cluster` or an operator has accepted its loss.
    ///
    /// # Errors
    /// The session has ended, as it does when the state is restored, or the broker must restart.
    pub(super) async fn wait(
        &self,
        session: &dyn Coordinator,
        cluster: ClusterId,
    ) -> Result<(), RegisterError> {
        self.await_recent_peers(session).await?;
        let mut queues = (self.known_queues)();
        // An ephemeral queue leaves no trace in an intact tree either.
        queues.retain(|queue| !QueueKind::of(*queue).is_ephemeral());
        let (mut lost_log, mut failure_log) = <(LogRateLimiter, LogRateLimiter)>::default();
        let mut announced = false;
        loop {
            match self.check(session, cluster, &queues, &mut announced).await {
                Ok(None) => break,
                Ok(Some(state_loss::StateLoss::Stray)) => {
                    self.health.raise(HealthIssue::Stray);
                    self.health.clear(&HealthIssue::CoordinatorStateLost);
                    if lost_log.record(Instant::now()).is_some() {
                        let broker = self.broker;
                        error!(
                            %cluster,
                            "this broker is stray: it has run on another copy of the coordinator, \
                             while other brokers went on with this one. It keeps its data and \
                             serves nothing; the others are not affected. If this coordinator is \
                             the right one, run `bellwether cluster rejoin {broker}`"
                        );
                    }
                }
                Ok(Some(loss)) => {
                    self.health.clear(&HealthIssue::Stray);
                    self.health.raise(HealthIssue::CoordinatorStateLost);
                    let is_due = lost_log.record(Instant::now()).is_some();
                    if is_due && self.expects_rebuild {
                        info!(
                            %cluster, evidence = %loss,
                            "ready to move into the cluster: the coordinator lacks the state of \
                             this standalone broker until you run `bellwether cluster rebuild`"
                        );
                    } else if is_due {
                        error!(
                            %cluster, evidence = %loss,
                            "the coordinator lacks the state of this data directory's cluster: it \
                             was restored empty, it was restored to an older state, or the chroot \
                             is wrong. This broker keeps its data and serves nothing. Check \
                             --zookeeper, start all brokers and run `bellwether cluster rebuild`. \
                             To give up all data instead, run `bellwether cluster accept-empty`"
                        );
                    }
                }
                Err(RegisterError::Refused(why)) => {
                    if let Some(times) = failure_log.record(Instant::now()) {
                        warn!(%why, times, "the cluster record cannot be read yet");
                    }
                }
                Err(error) => return Err(error),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        if announced {
            info!("the coordinator's state was restored or its loss accepted: joining the cluster");
        }
        self.health.clear(&HealthIssue::CoordinatorStateLost);
        self.health.clear(&HealthIssue::Stray);
        Ok(())
    }

    /// Looks for a loss, and makes this broker's announcement match the result.
    async fn check(
        &self,
        session: &dyn Coordinator,
        cluster: ClusterId,
        queues: &[QueueId],
        announced: &mut bool,
    ) -> Result<Option<state_loss::StateLoss>, RegisterError> {
        // A stale read must not raise a false alarm. Later it only prolongs the wait.
        if !*announced {
            session.sync().await?;
        }
        let mut loss = state_loss::detect(session, cluster, self.broker, queues).await?;
        if let Some(copy) = &self.copy {
            loss = copy
                .compare_and_act(session, cluster, !queues.is_empty(), loss, &self.health)
                .await?;
            if loss.is_none() && *announced {
                copy.withdraw(session).await?;
            }
        }
        if loss.is_some() {
            *announced = true;
            ignore_exists(state_loss::announce(session, cluster, self.broker).await)?;
        } else if *announced {
            ignore_exists(state_loss::withdraw(session, self.broker).await)?;
        }
        Ok(loss)
    }
}

#[cfg(test)]
mod tests;
