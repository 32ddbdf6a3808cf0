//! Clears a queue's unclean-election mark (`tainted`) once an operator has dealt with the data
//! loss. This changes only the informational history in the queue's state. It is an ordinary
//! compare-and-set that races with the leader's, and the leader reads it like any other change.

use std::sync::Arc;

use bellwether_coordinator::coordinator::{Coordinator, Document, ReadError, Write};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{Cleared, ClearedBy, LeaderHistory, QueueState};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::Epoch;
use bellwether_protocol::names::{QueueName, UserName, VirtualHost};
use tokio::time::Instant;
use tracing::warn;

use super::Declarations;
use super::queues::{RACES_MAX, raced};
use super::writes::Decision;
use crate::cache::lookups::no_such_queue;
use crate::cache::refresh::REQUEST_TIMEOUT;
use crate::wall_clock::now_ms;

impl Declarations {
    /// Records that `user` has dealt with the unclean election of `epoch`. Idempotent.
    ///
    /// # Errors
    /// The queue has had no unclean election or has had a later one, or the coordinator is
    /// unreachable.
    pub async fn clear_taint(
        &self,
        host: &VirtualHost,
        name: &QueueName,
        epoch: Epoch,
        user: Option<&UserName>,
    ) -> Result<(), ErrorBody> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let gone = || no_such_queue(host, name);
        let id = self
            .catalog
            .queue_named(host, name)
            .ok_or_else(|| self.catalog.not_found_or_unavailable(gone()))?;
        let path = paths::queue_state(id);
        let by = ClearedBy::Operator(describe_operator(user, self.catalog.me().0));
        let cleared = Cleared { at_ms: now_ms(), by };
        let read = |session: Arc<dyn Coordinator>| {
            let path = path.clone();
            async move {
                session.sync().await?;
                session.read(&path).await
            }
        };
        for _ in 0..RACES_MAX {
            let document = self.catalog.read_with_retry(deadline, read).await?.ok_or_else(gone)?;
            let state = parse(&document)?;
            let Some(next) = next_state(name, &state, epoch, &cleared)? else { return Ok(()) };
            let write = Write::Set {
                path: path.clone(),
                bytes: next.to_bytes(),
                version: document.version,
            };
            let done = |session: Arc<dyn Coordinator>| {
                let read = session.clone();
                let path = path.clone();
                let cleared = &cleared;
                async move {
                    let Some(document) = read.read(&path).await? else { return Ok(false) };
                    let state = QueueState::parse(&document.bytes)
                        .map_err(|error| ReadError::Denied(error.to_string()))?;
                    Ok(state.history.unclean_election.and_then(|taint| taint.cleared).as_ref()
                        == Some(cleared))
                }
            };
            // On a refusal, the leader or another broker changed the state first: retry.
            if self.writer.decide(vec![write], deadline, done).await? == Decision::Done {
                warn!(
                    queue = %name, queue.id = %id, by = %cleared.by.as_str(),
                    "an operator cleared the queue's unclean-election mark (tainted)"
                );
                self.catalog.refresh_paths(vec![path], deadline).await;
                return Ok(());
            }
        }
        Err(raced())
    }
}

/// The state with the mark cleared, or `None` if it already is.
fn next_state(
    name: &QueueName,
    state: &QueueState,
    epoch: Epoch,
    cleared: &Cleared,
) -> Result<Option<QueueState>, ErrorBody> {
    let refused = |code, text| Err(ErrorBody::not_done(code, text));
    let Some(taint) = state.history.taint() else {
        let text = format!("queue {name} is not tainted: it has had no unclean leader election");
        return refused(ErrorCode::NothingToRecover, text);
    };
    if taint.epoch != epoch {
        let text = format!(
            "the last unclean leader election of queue {name} was in epoch {}, not {epoch}: the \
             queue has changed since it was shown; check it again",
            taint.epoch
        );
        return refused(ErrorCode::Changed, text);
    }
    let past = LeaderHistory::clone(&state.history).with_unclean_election_cleared(cleared.clone());
    Ok(past.map(|past| QueueState { history: Box::new(past), ..state.clone() }))
}

fn parse(document: &Document) -> Result<QueueState, ErrorBody> {
    QueueState::parse(&document.bytes)
        .map_err(|error| ErrorBody::not_done(ErrorCode::Internal, error.to_string()))
}

fn describe_operator(user: Option<&UserName>, broker: u32) -> String {
    match user {
        Some(user) => format!("user {user}"),
        None => format!("an operator without login, through broker {broker}"),
    }
}
