//! The sessions of the web UI that began on this broker. They live in its memory.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::{Mutex, MutexGuard};
use sha2::{Digest, Sha256};

use crate::gateway::{Identity, Peer};

const SESSIONS_MAX: usize = 4_096;

/// One user's logins must not push out the sessions of others.
const SESSIONS_PER_USER_MAX: usize = 64;

const IDLE_TIMEOUT: Duration = Duration::from_hours(1);

/// An open page polls, so the idle timeout alone would never end its session.
const LIFETIME: Duration = Duration::from_hours(12);

/// The hash of a session's secret, so that the time of a look-up reveals nothing.
pub(super) type Key = [u8; 32];

#[derive(Clone)]
pub(super) struct Session {
    pub identity: Identity,
    pub csrf_token: String,
}

struct Entry {
    session: Session,
    /// Where the login came from.
    peer: Peer,
    started: Instant,
    last_used: Instant,
}

#[derive(Default)]
pub(super) struct Sessions(Mutex<HashMap<Key, Entry>>);

impl Sessions {
    /// Returns the secret and the session. At a limit, the least recently used one ends.
    pub fn start(&self, identity: Identity, peer: Peer, now: Instant) -> (String, Session) {
        let mut sessions = self.table();
        sessions.retain(|_, session| session.is_live(now));
        let is_own = |entry: &Entry| entry.session.identity.principal() == identity.principal();
        let has_too_many = sessions.values().filter(|s| is_own(s)).count() >= SESSIONS_PER_USER_MAX;
        if has_too_many || sessions.len() >= SESSIONS_MAX {
            let candidates = sessions.iter().filter(|(_, s)| !has_too_many || is_own(s));
            if let Some(oldest) = candidates.min_by_key(|(_, s)| s.last_used).map(|(key, _)| *key) {
                sessions.remove(&oldest);
            }
        }
        let session = Session { identity, csrf_token: token() };
        let secret = token();
        let entry = Entry { session: session.clone(), peer, started: now, last_used: now };
        sessions.insert(key(&secret), entry);
        (secret, session)
    }

    /// The session, and where its login came from.
    pub fn resume(&self, key: &Key, now: Instant) -> Option<(Session, Peer)> {
        let mut sessions = self.table();
        let entry = sessions.get_mut(key).filter(|entry| entry.is_live(now))?;
        entry.last_used = now;
        Some((entry.session.clone(), entry.peer))
    }

    pub fn end(&self, key: &Key) {
        self.table().remove(key);
    }

    fn table(&self) -> MutexGuard<'_, HashMap<Key, Entry>> {
        self.0.lock()
    }
}

impl Entry {
    fn is_live(&self, now: Instant) -> bool {
        now < self.last_used + IDLE_TIMEOUT && now < self.started + LIFETIME
    }
}

pub(super) fn token() -> String {
    URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>())
}

pub(super) fn key(secret: &str) -> Key {
    Sha256::digest(secret).into()
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use bellwether_client::admin::UserName;

    use super::*;

    const PEER: Peer = Peer {
        address: IpAddr::V4(Ipv4Addr::LOCALHOST),
        tls: false,
        local: true,
        may_log_in: true,
    };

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
        let (idle, _) = sessions.start(user("alice"), PEER, start);
        let (busy, _) = sessions.start(user("alice"), PEER, start);
        assert!(sessions.resume(&key(&idle), start + IDLE_TIMEOUT).is_none());
        let mut now = start;
        while now < start + LIFETIME {
            assert!(sessions.resume(&key(&busy), now).is_some());
            now += IDLE_TIMEOUT / 2;
        }
        assert!(sessions.resume(&key(&busy), now).is_none());
    }

    #[test]
    fn many_logins_of_one_user_end_only_that_users_sessions() {
        let (sessions, now) = (Sessions::default(), Instant::now());
        let (bob, _) = sessions.start(user("bob"), PEER, now);
        for _ in 0..2 * SESSIONS_PER_USER_MAX {
            sessions.start(user("alice"), PEER, now + Duration::from_secs(1));
        }
        assert_eq!(sessions.table().len(), SESSIONS_PER_USER_MAX + 1);
        assert!(sessions.resume(&key(&bob), now).is_some());
    }
}
