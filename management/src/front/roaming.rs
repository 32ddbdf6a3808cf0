//! Roaming: a session of the web UI works on every broker, so a proxy needs no sticky sessions.
//!
//! The cookie names the session's *home*, the broker that checked the login. Other brokers ask the
//! home for each request.
//!
//! *Invariant:* no other broker keeps a copy, so a session that ends at its home ends everywhere.

use std::sync::Arc;
use std::time::Instant;

use bellwether_client::BrokerId;
use bellwether_client::admin::UserName;
use serde::{Deserialize, Serialize};

use super::sessions::{self, Key, Session, Sessions};
use crate::gateway::{Gateway, Identity, LoginError, Peer};

/// The sessions of all brokers, by the value of their cookie.
pub(super) struct ClusterSessions {
    gateway: Arc<dyn Gateway>,
    own: Sessions,
}

#[derive(Serialize, Deserialize)]
enum Question {
    Resume(Key),
    End(Key),
}

/// `None` if the session has ended.
type Answer = Result<Option<SharedSession>, LoginError>;

/// What another broker needs to check the user itself. It has no `Debug`, so that it cannot reach a
/// log.
#[derive(Serialize, Deserialize)]
struct SharedSession {
    csrf_token: String,
    login: SharedLogin,
}

#[derive(Serialize, Deserialize)]
enum SharedLogin {
    Stored { name: String, credentials_id: [u8; 32], unrestricted: bool },
    Outside { name: String, secret: String },
}

impl ClusterSessions {
    pub fn new(gateway: Arc<dyn Gateway>) -> ClusterSessions {
        ClusterSessions { gateway, own: Sessions::default() }
    }

    /// Returns the cookie's value and the session.
    pub fn start(&self, identity: Identity, peer: Peer) -> (String, Session) {
        let (secret, session) = self.own.start(identity, peer, Instant::now());
        (format!("{}.{secret}", self.gateway.node().broker.0), session)
    }

    /// The session, with the user's present tags and permissions.
    pub async fn resume(&self, cookie: &str, peer: Peer) -> Result<Session, LoginError> {
        let (home, key) = parse(cookie).ok_or_else(ended)?;
        if home == self.gateway.node().broker {
            return self.resume_own(&key, Some(peer)).await;
        }
        let shared = self.ask(home, Question::Resume(key)).await?.ok_or_else(ended)?;
        let checked = self.check(shared.login, peer).await;
        // Repeating an outdated password would make a directory lock the account.
        if matches!(checked, Err(LoginError::Refused(_))) {
            self.ask(home, Question::End(key)).await?;
        }
        Ok(Session { identity: checked?, csrf_token: shared.csrf_token })
    }

    pub async fn end(&self, cookie: &str) -> Result<(), LoginError> {
        let Some((home, key)) = parse(cookie) else { return Ok(()) };
        if home == self.gateway.node().broker {
            self.own.end(&key);
        } else {
            self.ask(home, Question::End(key)).await?;
        }
        Ok(())
    }

    /// Answers another broker.
    pub async fn answer(&self, question: &[u8]) -> String {
        let answer: Answer = match serde_json::from_slice(question) {
            Ok(Question::Resume(key)) => self.share(&key).await.map(Some),
            Ok(Question::End(key)) => {
                self.own.end(&key);
                Ok(None)
            }
            Err(_) => Err(LoginError::Unavailable("the session request is malformed".to_owned())),
        };
        serde_json::to_string(&answer).expect("an answer has no map keys")
    }

    /// Without a `peer`, the user is checked against the address of the login.
    async fn resume_own(&self, key: &Key, peer: Option<Peer>) -> Result<Session, LoginError> {
        let (session, login_peer) = self.own.resume(key, Instant::now()).ok_or_else(ended)?;
        let refreshed = self.gateway.refresh(&session.identity, peer.unwrap_or(login_peer)).await;
        if matches!(refreshed, Err(LoginError::Refused(_))) {
            self.own.end(key);
        }
        Ok(Session { identity: refreshed?, ..session })
    }

    async fn share(&self, key: &Key) -> Result<SharedSession, LoginError> {
        let Session { identity, csrf_token } = self.resume_own(key, None).await?;
        let login = match self.gateway.roaming().ok_or_else(ended)?.outside_login(&identity)? {
            Some((name, secret)) => SharedLogin::Outside { name, secret },
            None => SharedLogin::Stored {
                name: identity.name.as_str().to_owned(),
                credentials_id: identity.credentials_id,
                unrestricted: identity.unrestricted,
            },
        };
        Ok(SharedSession { csrf_token, login })
    }

    async fn ask(&self, home: BrokerId, question: Question) -> Answer {
        let Some(roaming) = self.gateway.roaming() else { return Ok(None) };
        let question = serde_json::to_string(&question).expect("a question has no map keys");
        let unavailable = |why: &str| {
            LoginError::Unavailable(format!(
                "broker {home} holds this session and did not answer ({why}); try again, or log \
                 in again"
            ))
        };
        match roaming.ask(home, question).await.map_err(|why| unavailable(&why))? {
            // The parser's message is left out, because it can quote a password.
            Some(answer) => serde_json::from_slice::<Answer>(&answer)
                .map_err(|_| unavailable("a malformed response"))?,
            None => Ok(None),
        }
    }

    async fn check(&self, login: SharedLogin, peer: Peer) -> Result<Identity, LoginError> {
        match login {
            SharedLogin::Outside { name, secret } => self.gateway.login(&name, &secret, peer).await,
            SharedLogin::Stored { name, credentials_id, unrestricted } => {
                let earlier = Identity {
                    name: UserName::new(name).map_err(|_| ended())?,
                    tags: Vec::new(),
                    permissions: Vec::new(),
                    unrestricted,
                    credentials_id,
                    outside: None,
                };
                self.gateway.refresh(&earlier, peer).await
            }
        }
    }
}

fn parse(cookie: &str) -> Option<(BrokerId, Key)> {
    let (home, secret) = cookie.split_once('.')?;
    Some((BrokerId(home.parse().ok()?), sessions::key(secret)))
}

fn ended() -> LoginError {
    LoginError::Refused("the session has ended; log in again".to_owned())
}
