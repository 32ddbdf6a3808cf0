//! The sessions of the web UI. They live in the memory of one broker.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use sha2::{Digest, Sha256};

use crate::gateway::Identity;

const SESSIONS_MAX: usize = 4_096;

/// One user's logins must not push out the sessions of others.
const SESSIONS_PER_USER_MAX: usize = 64;

const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);

/// An open page polls, so the idle timeout alone would never end its session.
const LIFETIME: Duration = Duration::from_secs(12 * 3600);

#[derive(Clone)]
pub(super) struct Session {
    pub identity: Identity,
    pub csrf_token: String,
    started: Instant,
    last_used: Instant,
}

/// Sessions by the hash of their cookie, so that the time of a look-up reveals nothing.
#[derive(Default)]
pub(super) struct Sessions(Mutex<HashMap<[u8; 32], Session>>);

impl Sessions {
    /// Returns the cookie's value and the session. At a limit, the least recently used one ends.
    pub fn start(&self, identity: Identity, now: Instant) -> (String, Session) {
        let mut sessions = self.table();
        sessions.retain(|_, session| session.is_live(now));
        let is_own = |session: &Session| session.identity.principal() == identity.principal();
        let has_too_many = sessions.values().filter(|s| is_own(s)).count() >= SESSIONS_PER_USER_MAX;
        if has_too_many || sessions.len() >= SESSIONS_MAX {
            let candidates = sessions.iter().filter(|(_, s)| !has_too_many || is_own(s));
            if let Some(oldest) = candidates.min_by_key(|(_, s)| s.last_used).map(|(key, _)| *key) {
                sessions.remove(&oldest);
            }
        }
        let session = Session { identity, csrf_token: token(), started: now, last_used: now };
        let cookie = token();
        sessions.insert(key(&cookie), session.clone());
        (cookie, session)
    }

    pub fn resume(&self, cookie: &str, now: Instant) -> Option<Session> {
        let mut sessions = self.table();
        let session = sessions.get_mut(&key(cookie)).filter(|session| session.is_live(now))?;
        session.last_used = now;
        Some(session.clone())
    }

    pub fn end(&self, cookie: &str) {
        self.table().remove(&key(cookie));
    }

    fn table(&self) -> MutexGuard<'_, HashMap<[u8; 32], Session>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Session {
    fn is_live(&self, now: Instant) -> bool {
        now < self.last_used + IDLE_TIMEOUT && now < self.started + LIFETIME
    }
}

pub(super) fn token() -> String {
    URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>())
}

fn key(cookie: &str) -> [u8; 32] {
    Sha256::digest(cookie).into()
}

#[cfg(test)]
mod tests {
    use bellwether_client::UserName;

    use super::*;

    fn user(name: &str) -> Identity {
        Identity {
            name: UserName::new(name).unwrap(),
            tags: vec![],
            permissions: vec![],
            unrestricted: false,
            credentials_id: [0; 32],
            outside: None,
        }
    }

    #[test]
    fn a_session_ends_when_idle_and_at_the_end_of_its_lifetime() {
        let (sessions, start) = (Sessions::default(), Instant::now());
        let (idle, _) = sessions.start(user("alice"), start);
        let (busy, _) = sessions.start(user("alice"), start);
        assert!(sessions.resume(&idle, start + IDLE_TIMEOUT).is_none());
        let mut now = start;
        while now < start + LIFETIME {
            assert!(sessions.resume(&busy, now).is_some());
            now += IDLE_TIMEOUT / 2;
        }
        assert!(sessions.resume(&busy, now).is_none());
    }

    #[test]
    fn many_logins_of_one_user_end_only_that_users_sessions() {
        let (sessions, now) = (Sessions::default(), Instant::now());
        let (bob, _) = sessions.start(user("bob"), now);
        for _ in 0..2 * SESSIONS_PER_USER_MAX {
            sessions.start(user("alice"), now + Duration::from_secs(1));
        }
        assert_eq!(sessions.table().len(), SESSIONS_PER_USER_MAX + 1);
        assert!(sessions.resume(&bob, now).is_some());
    }
}
