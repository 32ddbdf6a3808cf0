//! An import in progress. It stages the export's messages in the log as they arrive, and adds the
//! missing sessions and retained messages at the end, all or none.

use std::collections::BTreeSet;
use std::sync::Arc;

use bellwether_protocol::client::SnapshotPart;
use bellwether_protocol::deduplication::widen_marks;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::message::MESSAGE_BYTES_MAX;
use bellwether_topics::export::{Decoder, Frame};
use bellwether_topics::{Command, Content, Filter, LogError, Machine, Part, SessionInfo};
use bytes::Bytes;
use futures::future::try_join_all;
use tokio::sync::OwnedMutexGuard;
use tokio::task::spawn_blocking;

use super::transfers::stale;
use crate::steward::PART_BYTES;
use crate::{TopicLog, barriers, compaction, limits, no_space, quota, unavailable};

/// No frame with a message is this large.
const MESSAGE_FRAME_BYTES_MAX: u64 = 2 * MESSAGE_BYTES_MAX as u64;

pub(super) struct Import {
    log: TopicLog,
    decoder: Decoder,
    received: u64,
    /// What the export has and the log lacks, once its snapshot has arrived.
    missing: Option<Box<Machine>>,
    _turn: OwnedMutexGuard<()>,
}

impl Import {
    pub async fn begin(log: TopicLog) -> Import {
        let turn = Arc::clone(&log.hub.importing).lock_owned().await;
        limits::await_settings(&log.hub).await;
        Import { log, decoder: Decoder::default(), received: 0, missing: None, _turn: turn }
    }

    /// Takes a part, which may be a repeated one.
    pub async fn append(&mut self, part: &SnapshotPart) -> Result<(), ErrorBody> {
        let repeated = self.received.checked_sub(part.offset).ok_or_else(stale)?;
        let new = part.bytes.get(repeated as usize..).unwrap_or_default();
        self.decoder.push(new);
        self.received += new.len() as u64;
        self.check_space()?;
        let mut commits = Vec::new();
        while let Some(frame) = self.decoder.next_frame(part.is_last()).map_err(invalid)? {
            match frame {
                Frame::Snapshot(bytes) => self.missing = Some(self.find_missing(bytes).await?),
                Frame::Message(id, content) => {
                    let needed = self.missing.as_ref().and_then(|missing| missing.message(id));
                    if needed.is_some_and(|it| it.place().is_some()) {
                        let content = compaction::carried(with_widened_marks(content))?;
                        let command = Command::Stage(id, content);
                        commits.push(self.log.hub.commands.ask(&command));
                    }
                }
            }
        }
        try_join_all(commits).await.map(drop)
    }

    /// Returns the number of sessions and retained messages that it has added.
    pub async fn finish(mut self) -> Result<u64, ErrorBody> {
        let missing = self.missing.take().ok_or_else(|| invalid(LogError::Malformed))?;
        let snapshot =
            spawn_blocking(move || missing.snapshot()).await.map_err(|_| unavailable())?;
        let mut added = 0;
        for part in Part::split(snapshot, PART_BYTES) {
            self.check_space()?;
            added = self.log.change(&Command::Import(part)).await?;
        }
        let hub = &self.log.hub;
        // The state may now exceed its quota, which would refuse the returning clients.
        quota::apply(hub).await?;
        // Also without a subscription: a restored delayed message may have to be retained.
        hub.feed.ensure(&hub.service, &hub.host).await?;
        let needed = hub.machine().offset();
        barriers::propagate(hub).await;
        barriers::await_skipping_brokers(hub, needed).await;
        Ok(added)
    }

    fn check_space(&self) -> Result<(), ErrorBody> {
        if self.log.lacks_space() {
            return Err(no_space());
        }
        let limit = self.log.totals().bytes_max;
        if self.decoder.buffered() <= limit.max(MESSAGE_FRAME_BYTES_MAX) {
            return Ok(());
        }
        let text = format!(
            "the saved sessions take more memory than the limit of {limit} bytes; raise \
             mqtt-state-bytes-max, and memory-limit to eight times as much"
        );
        Err(ErrorBody::not_done(ErrorCode::LimitReached, text))
    }

    async fn find_missing(&self, snapshot: Bytes) -> Result<Box<Machine>, ErrorBody> {
        let hub = &self.log.hub;
        let node = hub.node;
        let saved = spawn_blocking(move || Machine::restore(node, &snapshot)).await;
        let saved = saved.map_err(|_| unavailable())?.map_err(invalid)?;
        if saved.rules() > hub.machine().rules() {
            let text =
                "the topic log has yet to switch to the rules of the saved sessions; try again";
            return Err(ErrorBody::not_done(ErrorCode::NotAllowed, text));
        }
        let compare = move |machine: &Machine| {
            check_none_is_hidden(&saved, machine)?;
            saved.missing_from(machine).map(Box::new).map_err(invalid)
        };
        let missing = hub.read_paused(compare).await??;
        if !hub.machine().budget_takes_import(&missing, &hub.account.sharing()) {
            let text = "other virtual hosts leave too little space for the saved sessions; see \
                        `bellwether session totals`, and delete sessions or raise memory-limit or \
                        mqtt-disk-bytes-max";
            return Err(ErrorBody::not_done(ErrorCode::LimitReached, text));
        }
        Ok(missing)
    }
}

impl Drop for Import {
    fn drop(&mut self) {
        let hub = &self.log.hub;
        if hub.machine().uses_disk() {
            hub.commands.tell(&Command::Unstage);
        }
    }
}

/// A restore skips the sessions that exist. An import of definitions, as at a broker's start, creates
/// empty ones, which must not cost the saved sessions their messages and subscriptions.
fn check_none_is_hidden(saved: &Machine, present: &Machine) -> Result<(), ErrorBody> {
    let is_unused = |session: &SessionInfo| session.user.is_empty() && session.pending == 0;
    let is_imported = |session: &SessionInfo| {
        session.subscriptions.iter().any(|it| matches!(it.filter, Filter::Queue(_)))
    };
    let used: BTreeSet<_> =
        saved.sessions("").filter(|it| !is_unused(it)).map(|it| it.client_id).collect();
    let mut hiding = present.sessions("").filter(|it| {
        is_unused(it) && is_imported(it) && it.broker.is_none() && used.contains(&it.client_id)
    });
    let Some(first) = hiding.next() else { return Ok(()) };
    let text = format!(
        "an import of definitions has created {} of the saved sessions without their messages, such \
         as {:?}. Delete those with `bellwether session delete`, or all sessions of a new cluster \
         with `bellwether session prune --offline-for 0s`, and restore again",
        1 + hiding.count(),
        first.client_id,
    );
    Err(ErrorBody::not_done(ErrorCode::NotAllowed, text))
}

fn invalid(error: LogError) -> ErrorBody {
    let text = format!("the saved sessions are corrupt or from a newer release: {error}");
    ErrorBody::not_done(ErrorCode::InvalidOption, text)
}

/// A subscriber may publish the message again as a retry, into a queue that was restored too (G26).
fn with_widened_marks(mut content: Content) -> Content {
    if let Some(widened) = content.headers.as_ref().and_then(widen_marks) {
        content.headers = Some(widened);
    }
    content
}
