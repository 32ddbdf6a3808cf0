//! What connections and operators do with a topic log.

use std::collections::BTreeSet;
use std::sync::Arc;

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::QueueId;
use bellwether_topics::{
    Answer, Command, Connect, Content, Machine, Message, NameHash, Resumed, Totals,
};
use tokio::sync::Notify;

use super::hub::Hub;
use super::{Claimant, Session, barriers, skipping, takeover, unavailable};

/// How often a connect is repeated because another user's session has appeared or changed.
const TAKEOVER_RETRIES: u32 = 3;

/// Handle to the hub of one virtual host. Once that hub has failed, every request fails.
#[derive(Clone)]
pub struct TopicLog {
    pub(super) hub: Arc<Hub>,
}

impl TopicLog {
    /// The stream. A retained message must be published to it even while it is not bound.
    pub fn id(&self) -> QueueId {
        self.hub.queue
    }

    /// Opens a session without a client id, which nobody can take over. `wake` is notified when the
    /// session has something new, or has ended.
    pub async fn connect_anonymous(
        &self,
        user: String,
        wake: Arc<Notify>,
    ) -> Result<Session, ErrorBody> {
        let request = Connect { user, clean_start: true, ..Connect::default() };
        let (session, _) = self.open(request, None, wake).await?;
        Ok(session)
    }

    /// Opens or resumes a session, and closes its earlier connection on any broker. If that session
    /// is another user's, `claimant` decides.
    pub async fn connect(
        &self,
        request: Connect,
        claimant: &impl Claimant,
        wake: Arc<Notify>,
    ) -> Result<(Session, Resumed), ErrorBody> {
        let mut retries = 0;
        loop {
            // The older rules accept an unchecked clean start, so the check cannot wait for a
            // refusal.
            let is_foreign = self.hub.machine().foreign_session(&request).is_some();
            let mut checked = None;
            if is_foreign {
                checked = Box::pin(takeover::check(self, &request, claimant.clone())).await?;
            }
            match self.open(request.clone(), checked, Arc::clone(&wake)).await {
                Err(error) if error.code == ErrorCode::InUse && retries < TAKEOVER_RETRIES => {
                    retries += 1
                }
                result => return result,
            }
        }
    }

    /// See [`Machine::session_queues`].
    pub fn session_queues(&self, client_id: &str) -> BTreeSet<String> {
        self.hub.machine().session_queues(client_id)
    }

    /// Whether its publisher's share of the state has space for a retained message.
    pub fn may_retain(&self, content: &Content) -> bool {
        let message = Message::new(content.clone(), self.now_ms());
        self.hub.machine().may_retain(&message)
    }

    /// Whether a QoS 0 message need not enter the log, because it is not retained and no acknowledged
    /// subscription matches it.
    pub fn may_skip(&self, content: &Content) -> bool {
        skipping::may_skip(&self.hub, content)
    }

    /// Whether the stream refuses messages for lack of space. It still takes commands.
    pub fn lacks_space(&self) -> bool {
        self.hub.service.lacks_space(&self.hub.host, self.hub.queue)
    }

    /// Whether messages arrive faster than this broker can fan them out. Publishers should wait.
    pub fn is_behind(&self) -> bool {
        *self.hub.behind.borrow()
    }

    pub async fn caught_up(&self) {
        let mut behind = self.hub.behind.subscribe();
        behind.wait_for(|is_behind| !is_behind).await.expect("the hub holds the sender");
    }

    pub fn totals(&self) -> Totals {
        self.hub.machine().totals()
    }

    /// The log time, in which messages and sessions expire.
    pub fn now_ms(&self) -> u64 {
        self.hub.now_ms()
    }

    /// Reads the state once it includes everything that was confirmed before the call.
    pub async fn read<T>(&self, read: impl FnOnce(&Machine) -> T) -> Result<T, ErrorBody> {
        self.hub.commands.ask(&Command::Tick).await?;
        let result = read(&self.hub.machine());
        self.unless_closed(result)
    }

    /// Ends a session and closes its connection. Returns whether it existed.
    pub async fn remove_session(&self, client_id: &str) -> Result<bool, ErrorBody> {
        let removed = self.change(&Command::RemoveSession(client_id.to_owned())).await?;
        Ok(removed > 0)
    }

    /// Removes the retained messages that match a topic filter, and returns their number.
    pub async fn remove_retained(&self, filter: &str) -> Result<u64, ErrorBody> {
        self.change(&Command::RemoveRetained(filter.to_owned())).await
    }

    async fn open(
        &self,
        request: Connect,
        checked: Option<NameHash>,
        wake: Arc<Notify>,
    ) -> Result<(Session, Resumed), ErrorBody> {
        barriers::wait_for_previous_connection(&self.hub, &request.client_id).await;
        barriers::wait_for_previous_broker(&self.hub, &request.client_id).await?;
        let (mut session, commit) = Session::open(&self.hub, request, checked, wake)?;
        let Answer::Connected(resumed) = commit.answer().await? else { return Err(unavailable()) };
        session.with_will = true;
        Ok((session, resumed))
    }

    pub(super) async fn change(&self, command: &Command) -> Result<u64, ErrorBody> {
        let answer = self.hub.commands.ask(command).answer().await?;
        Ok(if let Answer::Changed(count) = answer { count } else { 0 })
    }

    /// A closed hub has an empty state, which must not pass for the real one.
    fn unless_closed<T>(&self, result: T) -> Result<T, ErrorBody> {
        if self.hub.commands.is_closed() { Err(unavailable()) } else { Ok(result) }
    }
}
