//! Taking another user's session, as after a rotation of credentials. This file shows the session
//! and its waiting messages to the new user's permissions. If they refuse, the session stays as it
//! is.

use bellwether_protocol::error::ErrorBody;
use bellwether_topics::{Connect, ForeignSession, Message, NameHash};

use super::hub::Hub;
use super::{TopicLog, contents};

/// The permissions of a user who asks for another user's session.
pub trait Claimant: Clone + Send + Sync {
    /// Checks the subscriptions and the will. Messages that match those filters are then permitted.
    fn claim_session(
        &mut self,
        request: &Connect,
        session: &ForeignSession,
    ) -> Result<(), ErrorBody>;

    /// Whether [`Claimant::claim_message`] permits every message, so that none needs to be read.
    fn reads_every_topic(&self) -> bool;

    fn claim_message(&self, client_id: &str, message: &Message) -> Result<(), ErrorBody>;
}

/// Returns the hash of what it has checked, if the connect must carry one.
pub(super) async fn check(
    log: &TopicLog,
    request: &Connect,
    mut claimant: impl Claimant,
) -> Result<Option<NameHash>, ErrorBody> {
    // This waits for the log, so that a session that has just ended causes no refusal.
    let Some(session) = log.read(|machine| machine.foreign_session(request)).await? else {
        return Ok(None);
    };
    claimant.claim_session(request, &session)?;
    if !claimant.reads_every_topic() {
        check_backlog(&log.hub, &request.client_id, &claimant).await?;
    }
    Ok(session.hash)
}

/// Checks the waiting messages of subscriptions that have ended.
async fn check_backlog(
    hub: &Hub,
    client_id: &str,
    claimant: &impl Claimant,
) -> Result<(), ErrorBody> {
    let mut next_seq = 0;
    loop {
        let page = {
            let machine = hub.machine();
            contents::page(&mut machine.orphans(client_id, next_seq).map(|(seq, message)| {
                next_seq = seq + 1;
                message
            }))
        };
        if page.is_empty() {
            return Ok(());
        }
        for (_, content) in contents::read_current(hub, page).await? {
            let Some(content) = content else { continue };
            claimant.claim_message(client_id, &Message::new(content, 0))?;
        }
    }
}
