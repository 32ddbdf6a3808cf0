//! Detects that ZooKeeper has lost data. Each broker keeps a copy of the metadata on its disk.
//! Before it registers, it compares ZooKeeper's tree with that copy. `Evidence::verdict` makes the
//! comparison, and this file acts on the result:
//!
//! | Verdict | The tree | A starting broker |
//! |---|---|---|
//! | `Join` | Has all that the broker has written | Registers |
//! | `Outdated` | Lacks such a write | Writes the `Mark` znode, which stops all brokers, and waits |
//! | `Empty`, `Replaced`, `Marked` | Is known to be lost | Waits for `cluster rebuild` |
//! | `Stray`, `Diverged` | Went on while the broker used a fork of it | Waits alone |
//! | `LeftOut` | Was rebuilt without the broker's logs | Refuses to start |
//!
//! A running broker restarts on any verdict but `Join`, and after a rebuild. A rebuild resets every
//! document's version, and needs logs that do not change.
//!
//! While it waits, a broker serves the operator's `cluster rebuild`, in two steps:
//!
//! 1. It uploads a report of its metadata copy and its logs. From all reports, the command builds
//!    the tree's next *generation*, which is to the tree what an epoch is to a queue.
//! 2. It stores that generation's number as a fence, and from then on refuses all older trees.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bellwether_coordinator::coordinator::{Coordinator, WriteError};
use bellwether_coordinator::rebuild::RebuildError;
use bellwether_coordinator::rebuild::copy::Position;
use bellwether_coordinator::rebuild::generation::{Head, Mark};
use bellwether_coordinator::rebuild::report::{LogReport, Report, Upload};
use bellwether_coordinator::rebuild::superseded::{self, Superseded};
use bellwether_coordinator::rebuild::verdict::{Evidence, Verdict};
use bellwether_coordinator::records::FORMAT_PREVIOUS;
use bellwether_coordinator::state_loss::StateLoss;
use bellwether_protocol::ids::ClusterId;
use bellwether_telemetry::health::Health;
use tracing::{error, warn};
use uuid::Uuid;

use super::registration::RegisterError;
use super::upgrade_guard;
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
    /// The logs that conflict with the last rebuild, and are replaced. Set when the broker may
    /// join.
    pub superseded: Arc<OnceLock<Superseded>>,
}

enum Next {
    Register,
    Wait(StateLoss),
    /// The copy or the tree has changed since the evidence was read.
    CheckAgain,
}

impl CopyCheck {
    /// Returns the loss for which the broker must wait, if there is one. `detected` is what was found
    /// without the copy. The session must have synced.
    pub(super) async fn compare_and_act(
        &self,
        session: &dyn Coordinator,
        cluster: ClusterId,
        has_logs: bool,
        detected: Option<StateLoss>,
        health: &Health,
    ) -> Result<Option<StateLoss>, RegisterError> {
        loop {
            let me = self.copy.member();
            let position = self.copy.position();
            let evidence = Evidence::read(session, me, position, self.copy.history()).await?;
            if evidence.head.cluster.as_ref().is_some_and(|found| found.cluster != cluster) {
                // Another cluster's tree has lost nothing. The registration refuses it next.
                return Ok(None);
            }
            let verdict = match (evidence.verdict(has_logs), detected) {
                (Verdict::Join, Some(loss)) => Verdict::Wait(loss),
                (verdict, _) => verdict,
            };
            if verdict == Verdict::Wait(StateLoss::Outdated) {
                stop_all_brokers(session, &evidence.head).await?;
            }
            let next = match &self.starting {
                Some(starting) => {
                    self.check_starting(session, starting, &evidence, verdict).await?
                }
                None => self.check_running(session, &evidence.head, verdict, health).await?,
            };
            match next {
                Next::Register => return Ok(None),
                Next::Wait(loss) => return Ok(Some(loss)),
                Next::CheckAgain => {}
            }
        }
    }

    async fn check_starting(
        &self,
        session: &dyn Coordinator,
        starting: &Starting,
        evidence: &Evidence,
        verdict: Verdict,
    ) -> Result<Next, RegisterError> {
        match verdict {
            Verdict::Join => {
                let superseded = superseded::read(session).await?;
                starting.superseded.get_or_init(|| superseded);
                Ok(Next::Register)
            }
            Verdict::LeftOut => Err(RegisterError::LeftOut),
            Verdict::Wait(loss) => {
                if loss == StateLoss::Stray && self.rejoin(session).await? {
                    return Ok(Next::CheckAgain);
                }
                self.serve_rebuild(session, starting, evidence).await?;
                Ok(Next::Wait(loss))
            }
        }
    }

    async fn check_running(
        &self,
        session: &dyn Coordinator,
        head: &Head,
        verdict: Verdict,
        health: &Health,
    ) -> Result<Next, RegisterError> {
        if verdict != Verdict::Join || self.is_other_generation(head) {
            return Err(RegisterError::Restart);
        }
        if head.cluster.as_ref().is_some_and(|record| record.format < FORMAT_PREVIOUS) {
            upgrade_guard::raise_early_format(session, health).await?;
            return Ok(Next::CheckAgain);
        }
        let has_joined = self.copy.join(session, head).await?;
        Ok(if has_joined { Next::Register } else { Next::CheckAgain })
    }

    fn is_other_generation(&self, head: &Head) -> bool {
        let found = head.generation.map(|(generation, _)| generation);
        self.copy.generation().is_some_and(|own| Some(own) != found)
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

    /// Uploads the report and stores the fence, each once the operator's command asks for it.
    async fn serve_rebuild(
        &self,
        session: &dyn Coordinator,
        starting: &Starting,
        evidence: &Evidence,
    ) -> Result<(), RegisterError> {
        let me = self.copy.member();
        let mark = evidence.head.mark.as_ref().map(|(mark, _)| mark);
        // The tree is marked, yet has all of this broker's writes: the broker went on with the
        // outdated tree. The rebuild must know that its copy may conflict with the others.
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
        match mark {
            Some(mark) if mark.brokers.contains(&me.broker.0) => {
                self.store_fence(session, mark, &upload).await
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Stores and confirms the fence, once the rebuild has chosen its generation. It is on disk
    /// before the confirmation, so this broker cannot return to the old tree after the rebuild has
    /// relied on its report. A fence never moves back.
    async fn store_fence(
        &self,
        session: &dyn Coordinator,
        mark: &Mark,
        upload: &Upload,
    ) -> Result<(), RegisterError> {
        let Some(next) = mark.next else { return Ok(()) };
        // A lineage identifies a tree and all its rebuilds.
        let without_copy = Position { lineage: next.lineage, ..Position::default() };
        let position = self.copy.position().unwrap_or(without_copy);
        let is_fenced_by_later_rebuild = position.fenced_below > next.number;
        if position.lineage == next.lineage && !is_fenced_by_later_rebuild {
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

async fn stop_all_brokers(session: &dyn Coordinator, head: &Head) -> Result<(), RegisterError> {
    error!(
        "the coordinator lacks writes that this broker has made, or was replaced: stopping all \
         brokers that use it until `bellwether cluster rebuild` has run"
    );
    head.set_mark(session, &Mark::default()).await?;
    Ok(())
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
