//! Recent and running look-ups, by a keyed hash of the credentials. All connections of a user share
//! one bind, so a changed password costs one failed attempt per broker, and locks no account.

use std::collections::HashMap;
use std::time::{Duration, SystemTime};

use bellwether_protocol::names::UserName;
use parking_lot::{Mutex, MutexGuard};
use ring::hmac;
use tokio::sync::watch;
use tokio::time::Instant;

use super::queue::LookUpQueue;
use super::session::unavailable;
use crate::{Identity, LoginError};

/// Further look-ups are not cached.
const ENTRIES_MAX: usize = 4_096;

const REFUSAL_LIFETIME: Duration = Duration::from_secs(2);

type Outcome = Result<Identity, LoginError>;

/// The outcome and when it arrived, or `None` while the look-up runs.
type Entry = watch::Receiver<Option<(Outcome, Instant)>>;

#[derive(PartialEq, Eq, Hash)]
pub(super) struct CacheKey {
    name: UserName,
    hash: Vec<u8>,
}

pub(super) struct LoginCache {
    secret: hmac::Key,
    entries: Mutex<HashMap<CacheKey, Entry>>,
}

impl LoginCache {
    pub fn new() -> LoginCache {
        let secret = hmac::Key::new(hmac::HMAC_SHA256, &rand::random::<[u8; 32]>());
        LoginCache { secret, entries: Mutex::default() }
    }

    pub fn key(&self, name: &UserName, password: &str) -> CacheKey {
        let mut hash = hmac::Context::with_key(&self.secret);
        for part in [name.as_str(), "\0", password] {
            hash.update(part.as_bytes());
        }
        CacheKey { name: name.clone(), hash: hash.sign().as_ref().to_vec() }
    }

    pub async fn join_or_start(
        &self,
        key: CacheKey,
        queue: &LookUpQueue,
        look_up: impl Future<Output = Outcome> + Send + 'static,
    ) -> Outcome {
        let mut entry = self.entry(key, queue, look_up)?;
        if let Some(known) = outcome(&entry) {
            return known;
        }
        let _place = queue.outage.admit_login()?;
        entry.wait_for(Option::is_some).await.map_err(unavailable)?;
        outcome(&entry).expect("an outcome is never withdrawn")
    }

    fn entry(
        &self,
        key: CacheKey,
        queue: &LookUpQueue,
        look_up: impl Future<Output = Outcome> + Send + 'static,
    ) -> Result<Entry, LoginError> {
        let mut entries = self.entries();
        if let Some(entry) = entries.get(&key).filter(|entry| is_current(entry)) {
            return Ok(entry.clone());
        }
        let ticket = queue.join();
        // Forget the user's accepted password. Logins that fail in an outage are not throttled, so
        // the cache would otherwise confirm guesses at any rate. So would a running look-up, if only
        // its password waited while all others were refused at once.
        entries.retain(|other, entry| {
            other.name != key.name || outcome(entry).map_or(ticket.is_ok(), |ended| ended.is_err())
        });
        let ticket = ticket?;
        let (sender, entry) = watch::channel(None);
        tokio::spawn(async move {
            let outcome = ticket.run(look_up).await;
            sender.send_replace(Some((outcome, Instant::now())));
        });
        if entries.len() >= ENTRIES_MAX {
            entries.retain(|_, entry| is_current(entry));
        }
        if entries.len() < ENTRIES_MAX {
            entries.insert(key, entry.clone());
        }
        Ok(entry)
    }

    fn entries(&self) -> MutexGuard<'_, HashMap<CacheKey, Entry>> {
        self.entries.lock()
    }
}

fn outcome(entry: &Entry) -> Option<Outcome> {
    entry.borrow().as_ref().map(|(outcome, _)| outcome.clone())
}

fn is_current(entry: &Entry) -> bool {
    match &*entry.borrow() {
        None => true,
        Some((Ok(identity), _)) => {
            identity.recheck_at.is_some_and(|at| Instant::now() < at)
                && SystemTime::now() < identity.expires_at
        }
        Some((Err(LoginError::WrongCredentials(_) | LoginError::Refused(_)), at)) => {
            at.elapsed() < REFUSAL_LIFETIME
        }
        Some((Err(LoginError::Unavailable { .. }), _)) => false,
    }
}
