//! Judges a tree by this broker's metadata copy, and takes part in a rebuild while the broker waits.
//!
//! Only a starting broker waits. A rebuild resets every document's version, and needs logs that do
//! not change, so a running broker restarts first.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bellwether_coordinator::coordinator::{Coordinator, WriteError};
use bellwether_coordinator::rebuild::RebuildError;
use bellwether_coordinator::rebuild::copy::Position;
use bellwether_coordinator::rebuild::generation::Mark;
use bellwether_coordinator::rebuild::report::{LogReport, Report, Upload};
use bellwether_coordinator::rebuild::superseded::{self, Superseded};
use bellwether_coordinator::rebuild::verdict::{Evidence, Verdict};
use bellwether_coordinator::state_loss::StateLoss;
use bellwether_protocol::ids::ClusterId;
use tracing::{error, warn};
use uuid::Uuid;

use super::registration::RegisterError;
use crate::metadata::copy::MetadataCopy;

/// The check of a starting or a running broker.
pub struct CopyCheck {
    pub copy: Arc<MetadataCopy>,
    /// `None` once the shards run.
    pub starting: Option<Starting>,
}

/// What a starting broker contributes to a rebuild, and learns from one.
pub struct Starting {
    pub logs: Box<dyn Fn() -> BTreeMap<Uuid, LogReport> + Send + Sync>,
    /// Set when the broker may join.
    pub superseded: Arc<OnceLock<Superseded>>,
}

impl CopyCheck {
    /// Returns why the broker must wait, if it must. `detected` is what was found without the copy.
    /// The session must have synced.
    pub(super) async fn check(
        &self,
        session: &dyn Coordinator,
        cluster: ClusterId,
        has_logs: bool,
        detected: Option<StateLoss>,
    ) -> Result<Option<StateLoss>, RegisterError> {
        loop {
            let me = self.copy.member();
            let position = self.copy.position();
            let evidence = Evidence::read(session, me, position, self.copy.history()).await?;
            let head = &evidence.head;
            if head.cluster.as_ref().is_some_and(|found| found.cluster != cluster) {
                // Joining reports this.
                return Ok(None);
            }
            let verdict = match evidence.verdict(has_logs) {
                Verdict::Join => detected.map_or(Verdict::Join, Verdict::Wait),
                verdict => verdict,
            };
            if verdict == Verdict::Wait(StateLoss::Outdated) {
                error!(
                    "the coordinator lacks writes that this broker has made, or was replaced: \
                     stopping all brokers that use it until `bellwether cluster rebuild` has run"
                );
                head.set_mark(session, &Mark::default()).await?;
            }
            if let Some(starting) = &self.starting {
                if verdict == Verdict::Wait(StateLoss::Stray) && self.rejoin(session).await? {
                    continue;
                }
                return self.act(session, starting, &evidence, verdict).await;
            }
            let found = head.generation.map(|(generation, _)| generation);
            let is_other_generation = self.copy.generation().is_some_and(|own| Some(own) != found);
            if verdict != Verdict::Join || is_other_generation {
                return Err(RegisterError::Restart);
            }
            if self.copy.join(session, head).await? {
                return Ok(None);
            }
        }
    }

    /// Removes the report of a broker that no longer waits.
    pub(super) async fn withdraw(&self, session: &dyn Coordinator) -> Result<(), RegisterError> {
        Ok(Upload::of(session, self.copy.member().broker).withdraw(session).await?)
    }

    /// Discards the copy of a stray broker, if `cluster rejoin` has ruled out its forked logs.
    async fn rejoin(&self, session: &dyn Coordinator) -> Result<bool, RegisterError> {
        if !Upload::of(session, self.copy.member().broker).is_permitted(session).await? {
            return Ok(false);
        }
        self.copy.discard().await.map_err(not_saved)?;
        warn!(
            "`bellwether cluster rejoin` has run: this broker gives up what it did on the other copy of the coordinator"
        );
        Ok(true)
    }

    async fn act(
        &self,
        session: &dyn Coordinator,
        starting: &Starting,
        evidence: &Evidence,
        verdict: Verdict,
    ) -> Result<Option<StateLoss>, RegisterError> {
        match verdict {
            Verdict::Join => {
                let superseded = superseded::read(session).await?;
                starting.superseded.get_or_init(|| superseded);
                Ok(None)
            }
            Verdict::LeftOut => Err(RegisterError::LeftOut),
            Verdict::Wait(loss) => {
                self.take_part(session, starting, evidence).await?;
                Ok(Some(loss))
            }
        }
    }

    /// Uploads the report and stores the fence, each once the operator's command asks for it.
    async fn take_part(
        &self,
        session: &dyn Coordinator,
        starting: &Starting,
        evidence: &Evidence,
    ) -> Result<(), RegisterError> {
        let me = self.copy.member();
        let mark = evidence.head.mark.as_ref().map(|(mark, _)| mark);
        if let Some(position) = self.copy.position()
            && mark.is_some()
            && evidence.has_own_writes()
        {
            self.store(Position { followed_outdated: true, ..position }).await?;
        }
        let upload = Upload::of(session, me.broker);
        let report = async {
            let copy = self.copy.decrypted().await;
            Report { broker: me.broker.0, store: me.store.0, copy, logs: (starting.logs)() }
        };
        upload.answer(session, report).await?;
        let Some(mark) = mark else { return Ok(()) };
        if !mark.brokers.contains(&me.broker.0) {
            return Ok(());
        }
        let Some(next) = mark.next else { return Ok(()) };
        let without_copy = Position { lineage: next.lineage, ..Position::default() };
        let position = self.copy.position().unwrap_or(without_copy);
        if position.lineage == next.lineage && position.fenced_below <= next.number {
            self.store(Position { fenced_below: next.number, ..position }).await?;
            upload.confirm_fence(session, next.number).await?;
        }
        Ok(())
    }

    async fn store(&self, position: Position) -> Result<(), RegisterError> {
        self.copy.set_position(position);
        self.copy.save().await.map_err(not_saved)
    }
}

fn not_saved(error: std::io::Error) -> RegisterError {
    RegisterError::Refused(format!("the metadata copy cannot be saved: {error}"))
}

impl From<RebuildError> for RegisterError {
    fn from(error: RebuildError) -> RegisterError {
        match error {
            RebuildError::Read(error) => error.into(),
            RebuildError::Write(WriteError::SessionOver) => RegisterError::SessionOver,
            RebuildError::Record(error) => RegisterError::Unreadable(error.to_string()),
            error => RegisterError::Refused(error.to_string()),
        }
    }
}
