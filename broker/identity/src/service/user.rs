//! One login at the login service, and the questions about its permissions.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

use super::answers::{Answers, Lane, Questions, Wait};
use super::client::{Endpoint, Question, Verdict};
use crate::{LoginError, Permission};

/// The shortest time between two reports that write permissions have expired.
const EXPIRY_INTERVAL_MIN: Duration = Duration::from_secs(1);

pub struct ServiceUser {
    answers: Arc<Answers>,
    name: String,
    /// As the service gave them, including those that only it understands.
    tags: String,
    client_id: Option<String>,
    state: Mutex<State>,
    expiry_changed: Notify,
    ended: Notify,
}

#[derive(Default)]
struct State {
    /// The virtual hosts that this login has entered.
    vhosts: BTreeSet<String>,
    /// When the first of the write permissions expires that the connection may have cached.
    writes_expire_at: Option<Instant>,
    was_refused_by_status: bool,
    end_reason: Option<String>,
}

impl ServiceUser {
    pub(super) fn new(
        answers: Arc<Answers>,
        name: &str,
        tags: String,
        client_id: Option<&str>,
    ) -> ServiceUser {
        ServiceUser {
            answers,
            name: name.to_owned(),
            tags,
            client_id: client_id.map(str::to_owned),
            state: Mutex::default(),
            expiry_changed: Notify::new(),
            ended: Notify::new(),
        }
    }

    /// Asks for access to a virtual host. [`ServiceUser::has_vhost`] then has the verdict.
    ///
    /// # Errors
    /// The service is unavailable.
    pub async fn enter(&self, vhost: &str, from: Option<IpAddr>) -> Result<(), LoginError> {
        if self.answers.get(self.vhost_question(vhost, from)).await.is_allowed()? {
            self.state().vhosts.insert(vhost.to_owned());
        }
        Ok(())
    }

    /// Asks what [`ServiceUser::enter`] asks, for an operator.
    ///
    /// # Errors
    /// The service refuses, with its reason, or is unavailable.
    pub async fn explain_vhost(&self, vhost: &str, from: IpAddr) -> Result<(), LoginError> {
        let verdict = self.answers.ask(&self.vhost_question(vhost, Some(from))).await?;
        if matches!(verdict, Verdict::Allow { .. }) {
            return Ok(());
        }
        Err(LoginError::Refused(format!(
            "the login service allows the user, but not in virtual host {vhost}{}",
            verdict.explanation()
        )))
    }

    /// Waits until the cache has the answers, so that the checks that follow need no thread.
    pub async fn fetch(&self, questions: &Questions) {
        join_all(questions.take().into_iter().map(|question| self.answers.get(question))).await;
    }

    /// Whether a status has refused one of this login's permissions. It may be a proxy's, so nothing
    /// that is stored may be removed because of it.
    pub fn was_refused_by_status(&self) -> bool {
        self.state().was_refused_by_status
    }

    pub fn has_vhost(&self, vhost: &str) -> bool {
        self.state().vhosts.contains(vhost)
    }

    /// The MQTT client id.
    pub fn client_id(&self) -> Option<&str> {
        self.client_id.as_deref()
    }

    /// `kind` is `queue` or `exchange`. This blocks unless the answer is cached.
    ///
    /// # Errors
    /// The service is unavailable.
    pub fn permits(
        &self,
        (permission, wait): (Permission, Wait<'_>),
        vhost: &str,
        kind: &str,
        name: &str,
    ) -> Result<bool, LoginError> {
        let question = self
            .question(Endpoint::Resource, vhost)
            .with("resource", kind)
            .with("name", name)
            .with("client_id", self.client_id())
            .with("permission", permission.name());
        Ok(self.has_vhost(vhost) && self.decide(permission, wait, question)?)
    }

    /// Like [`ServiceUser::permits`], for a routing key of a topic exchange.
    ///
    /// # Errors
    /// The service is unavailable.
    pub fn permits_key(
        &self,
        (permission, wait): (Permission, Wait<'_>),
        vhost: &str,
        exchange: &str,
        key: &str,
    ) -> Result<bool, LoginError> {
        self.decide(permission, wait, self.key_question(permission, vhost, exchange, key))
    }

    /// Like [`ServiceUser::fetch`], for a running consumer. It yields to logins.
    pub async fn recheck(&self, questions: &Questions, lane: Lane) {
        self.answers.recheck(questions, lane).await;
    }

    /// Resolves once the service has answered no recheck for one `timeout` after `since`.
    pub async fn silence(&self, since: Instant) {
        self.answers.silence(since).await;
    }

    /// How long an `allow` is cached.
    pub fn cache_ttl(&self) -> Duration {
        self.answers.ttl()
    }

    /// The limit for one request.
    pub fn timeout(&self) -> Duration {
        self.answers.timeout()
    }

    /// Whether the last requests to the service have failed.
    pub fn is_down(&self) -> bool {
        self.answers.is_down()
    }

    /// Ends this login, and with it its connection.
    pub fn end(&self, reason: String) {
        self.state().end_reason = Some(reason);
        self.ended.notify_one();
    }

    /// Resolves with the reason for [`ServiceUser::end`]. Cancel-safe.
    pub async fn ended(&self) -> String {
        loop {
            if let Some(reason) = self.state().end_reason.take() {
                return reason;
            }
            self.ended.notified().await;
        }
    }

    /// Resolves when the connection must forget the addresses that it may publish to. It never does
    /// for an idle connection, which therefore costs the service nothing.
    pub async fn write_permissions_expired(&self) {
        sleep(EXPIRY_INTERVAL_MIN).await;
        loop {
            let expiry = self.state().writes_expire_at;
            let changed = self.expiry_changed.notified();
            let Some(expiry) = expiry else {
                changed.await;
                continue;
            };
            if timeout_at(expiry, changed).await.is_err() {
                self.state().writes_expire_at = None;
                return;
            }
        }
    }

    fn question(&self, endpoint: Endpoint, vhost: &str) -> Question {
        Question::new(endpoint)
            .with("username", self.name.as_str())
            .with("vhost", vhost)
            .with("tags", self.tags.as_str())
    }

    fn key_question(
        &self,
        permission: Permission,
        vhost: &str,
        exchange: &str,
        key: &str,
    ) -> Question {
        self.question(Endpoint::Topic, vhost)
            .with("resource", "topic")
            .with("name", exchange)
            .with("routing_key", key)
            .with("variable_map.client_id", self.client_id())
            .with("variable_map.username", self.name.as_str())
            .with("variable_map.vhost", vhost)
            .with("permission", permission.name())
    }

    fn vhost_question(&self, vhost: &str, from: Option<IpAddr>) -> Question {
        let ip = from.map(|ip| ip.to_canonical().to_string()).unwrap_or_default();
        self.question(Endpoint::Vhost, vhost)
            .with("ip", ip.as_str())
            .with("client_id", self.client_id())
    }

    fn decide(
        &self,
        permission: Permission,
        wait: Wait<'_>,
        question: Question,
    ) -> Result<bool, LoginError> {
        let Some(answer) = self.answers.get_blocking(question, wait) else { return Ok(true) };
        let is_allowed = answer.is_allowed()?;
        let mut state = self.state();
        state.was_refused_by_status |= answer.is_refusal_by_status();
        let expires_first = state.writes_expire_at.is_none_or(|at| answer.expires_at < at);
        if is_allowed && permission == Permission::Write && expires_first {
            state.writes_expire_at = Some(answer.expires_at);
            self.expiry_changed.notify_one();
        }
        Ok(is_allowed)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl fmt::Debug for ServiceUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServiceUser").field("name", &self.name).finish_non_exhaustive()
    }
}
