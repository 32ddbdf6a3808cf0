//! The cache of the login service's answers about permissions.
//!
//! Permission checks are synchronous on every protocol. After a miss, the connection's task hands
//! its worker's other tasks to a new thread and blocks, so that it alone waits.
//!
//! *Invariant:* only the service's `deny` withdraws a permission. A failed request leaves the last
//! `allow` in force for `outage-grace`, and is otherwise reported as temporary.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::Duration;

use ring::digest::{SHA256, digest};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::client::{Client, Question, Verdict};
use super::unavailable;
use crate::LoginError;
use crate::settings::{ServiceSettings, duration};

/// The connections that may wait for an answer at once. The runtime must be multi-threaded, and
/// allow this many more blocking threads.
pub const BLOCKED_THREADS_MAX: usize = 1_024;

/// The entries in each of the cache's two generations.
const GENERATION_ENTRIES_MAX: usize = 100_000;

/// How long a denial or a failure is cached. A new permission works almost at once.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(1);

/// How long a check waits for the renewal of an `allow`, before it goes on with the old one.
const RENEWAL_WAIT_MAX: Duration = Duration::from_millis(250);

/// The digest of a question.
type Key = [u8; 32];

#[derive(Clone, Copy)]
pub(super) struct Answer {
    outcome: Outcome,
    pub expires_at: Instant,
}

#[derive(Clone, Copy)]
enum Outcome {
    Allowed { grace_ends_at: Instant },
    Denied,
    Failed,
}

pub(super) struct Answers {
    client: Arc<Client>,
    ttl: Duration,
    grace: Duration,
    entries: Mutex<Generations>,
    blocked_threads: Semaphore,
}

/// When the newer generation is full, the older one is dropped.
#[derive(Default)]
struct Generations {
    newer: HashMap<Key, Answer>,
    older: HashMap<Key, Answer>,
}

impl Answer {
    pub fn is_allowed(self) -> Result<bool, LoginError> {
        match self.outcome {
            Outcome::Allowed { .. } => Ok(true),
            Outcome::Denied => Ok(false),
            Outcome::Failed => Err(unavailable("the login service gave no verdict")),
        }
    }

    fn refusal(outcome: Outcome) -> Answer {
        Answer { outcome, expires_at: Instant::now() + REFUSAL_LIFETIME }
    }
}

impl Answers {
    pub fn new(settings: &ServiceSettings, client: Arc<Client>) -> Result<Answers, String> {
        let ttl = settings.cache_ttl.as_deref().unwrap_or("1m");
        let grace = settings.outage_grace.as_deref().unwrap_or("15m");
        Ok(Answers {
            client,
            ttl: duration("cache-ttl", ttl, 1..=86_400)?,
            grace: duration("outage-grace", grace, 0..=604_800)?,
            entries: Mutex::default(),
            blocked_threads: Semaphore::new(BLOCKED_THREADS_MAX),
        })
    }

    pub async fn get(&self, question: Question) -> Answer {
        let key = key_of(&question);
        match self.unexpired(&key) {
            Some(answer) => answer,
            None => self.fetch(key, question).await,
        }
    }

    /// Like [`Answers::get`]. The caller must hold no lock that another task takes.
    pub fn get_blocking(self: &Arc<Self>, question: Question) -> Answer {
        let key = key_of(&question);
        if let Some(answer) = self.unexpired(&key) {
            return answer;
        }
        // Other checks use the old `allow` while this one renews it.
        let (fallback, wait) = match self.extend_allow(key) {
            Some(extended) => (extended, RENEWAL_WAIT_MAX),
            None => (Answer::refusal(Outcome::Failed), self.client.timeout() + REFUSAL_LIFETIME),
        };
        let Ok(_thread) = self.blocked_threads.try_acquire() else { return fallback };
        let (sender, receiver) = mpsc::sync_channel(1);
        let answers = Arc::clone(self);
        tokio::spawn(async move {
            let _stopped_waiting = sender.send(answers.fetch(key, question).await);
        });
        tokio::task::block_in_place(|| receiver.recv_timeout(wait)).unwrap_or(fallback)
    }

    async fn fetch(&self, key: Key, question: Question) -> Answer {
        let answer = match self.client.ask(&question).await {
            Ok(Verdict::Allow { .. }) => {
                let expires_at = Instant::now() + self.ttl;
                let outcome = Outcome::Allowed { grace_ends_at: expires_at + self.grace };
                Answer { outcome, expires_at }
            }
            Ok(Verdict::Deny) => Answer::refusal(Outcome::Denied),
            Err(_logged) => self.extend_allow(key).unwrap_or(Answer::refusal(Outcome::Failed)),
        };
        self.entries().insert(key, answer);
        answer
    }

    fn unexpired(&self, key: &Key) -> Option<Answer> {
        self.entries().get(key).filter(|answer| Instant::now() < answer.expires_at)
    }

    /// Keeps an `allow` for the time of one more request, unless its grace has ended.
    fn extend_allow(&self, key: Key) -> Option<Answer> {
        let mut entries = self.entries();
        let outcome = entries.get(&key)?.outcome;
        let Outcome::Allowed { grace_ends_at } = outcome else { return None };
        let now = Instant::now();
        if grace_ends_at <= now {
            return None;
        }
        let expires_at = grace_ends_at.min(now + self.ttl.min(self.client.timeout()));
        let extended = Answer { outcome, expires_at };
        entries.insert(key, extended);
        Some(extended)
    }

    fn entries(&self) -> MutexGuard<'_, Generations> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Generations {
    fn get(&self, key: &Key) -> Option<Answer> {
        self.newer.get(key).or_else(|| self.older.get(key)).copied()
    }

    fn insert(&mut self, key: Key, answer: Answer) {
        if self.newer.len() >= GENERATION_ENTRIES_MAX {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(key, answer);
    }
}

fn key_of(question: &Question) -> Key {
    digest(&SHA256, question.query.as_bytes()).as_ref().try_into().expect("SHA-256 has 32 bytes")
}
