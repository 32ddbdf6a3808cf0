//! The cache of the login service's answers about permissions.
//!
//! Permission checks are synchronous on every protocol. After a miss, the connection's task hands
//! its worker's other tasks to a new thread and blocks, so that it alone waits. A login avoids that:
//! it [collects](Wait::Collect) its questions, and awaits their answers before it checks.
//!
//! *Invariants:* only a `deny`, a 401 or a 403 withdraws a permission. A failed request leaves the
//! last `allow` in force for `outage-grace`, and is otherwise reported as temporary. While the service
//! works, only a publish or a running consumer goes on under an expired `allow`.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use ring::digest::{SHA256, digest};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until, timeout};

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

/// How long a publish waits for the renewal of an `allow`, before it goes on with the old one.
const RENEWAL_WAIT_MAX: Duration = Duration::from_millis(250);

/// The concurrent requests of each [`Lane`]. The other connections stay free for logins.
const RECHECKS_MAX: usize = 8;

/// The digest of a question.
type Key = [u8; 32];

/// How a check waits for an answer that is not cached.
#[derive(Clone, Copy)]
pub enum Wait<'a> {
    ForAnswer,
    /// It goes on under an expired `allow`, if the renewal is slow.
    Briefly,
    /// Like `Briefly`, for a check whose denial refuses nothing. That denial lasts for `cache-ttl`.
    BrieflyUnlessDenied,
    /// It only notes its question, and passes. Its result must not be used.
    Collect(&'a Questions),
}

/// The two queues of rechecks. A message to a fleet of idle devices fills only the second.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Lane {
    Busy,
    Idle,
}

/// The questions that some checks are going to ask.
#[derive(Default)]
pub struct Questions(Mutex<Collected>);

#[derive(Default)]
struct Collected {
    missing: BTreeMap<Key, Question>,
    /// What [`Answers::recheck`] has fetched. The checks use these even once they have expired.
    rechecked: HashMap<Key, Answer>,
    /// When the first of the answers expires that the checks have used.
    expires_at: Option<Instant>,
}

#[derive(Clone, Copy)]
pub(super) struct Answer {
    outcome: Outcome,
    pub expires_at: Instant,
    /// A request that renews it is on its way until this time at most.
    renewing_until: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Allowed { grace_ends_at: Instant },
    Denied,
    RefusedByStatus,
    Failed,
}

/// What a check does about one question.
enum Step {
    Use(Answer),
    /// Send the request, wait this long, and otherwise use this answer.
    Ask(Duration, Answer),
}

pub(super) struct Answers {
    client: Arc<Client>,
    ttl: Duration,
    grace: Duration,
    entries: Mutex<Generations>,
    blocked_threads: Semaphore,
    /// In the order of [`Lane`].
    rechecks: [Semaphore; 2],
    /// When a recheck last got a verdict.
    rechecked_at: Mutex<Option<Instant>>,
}

/// When the newer generation is full, the older one is dropped.
#[derive(Default)]
struct Generations {
    newer: HashMap<Key, Answer>,
    older: HashMap<Key, Answer>,
}

impl Questions {
    pub(super) fn take(&self) -> Vec<Question> {
        std::mem::take(&mut self.lock().missing).into_values().collect()
    }

    /// When the first of the answers expires that the checks have used.
    #[must_use]
    pub fn expires_at(&self) -> Option<Instant> {
        self.lock().expires_at
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.lock().missing.is_empty()
    }

    fn lock(&self) -> MutexGuard<'_, Collected> {
        self.0.lock()
    }
}

impl std::fmt::Debug for Questions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Questions").finish_non_exhaustive()
    }
}

impl Answer {
    pub fn is_allowed(self) -> Result<bool, LoginError> {
        match self.outcome {
            Outcome::Allowed { .. } => Ok(true),
            Outcome::Denied | Outcome::RefusedByStatus => Ok(false),
            Outcome::Failed => Err(unavailable("the login service gave no verdict")),
        }
    }

    pub fn is_refusal_by_status(self) -> bool {
        self.outcome == Outcome::RefusedByStatus
    }

    fn brief(outcome: Outcome) -> Answer {
        Answer { outcome, expires_at: Instant::now() + REFUSAL_LIFETIME, renewing_until: None }
    }

    /// This `allow` for at most `time` from now, unless its grace has ended.
    fn extended(self, time: Duration) -> Option<Answer> {
        let Outcome::Allowed { grace_ends_at } = self.outcome else { return None };
        let now = Instant::now();
        let expires_at = grace_ends_at.min(now + time);
        (now < grace_ends_at).then_some(Answer { expires_at, renewing_until: None, ..self })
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
            rechecks: [RECHECKS_MAX; 2].map(Semaphore::new),
            rechecked_at: Mutex::default(),
        })
    }

    pub fn ttl(&self) -> Duration {
        self.ttl
    }

    pub fn timeout(&self) -> Duration {
        self.client.timeout()
    }

    pub fn is_down(&self) -> bool {
        self.client.is_down()
    }

    /// Fetches the missing answers one by one, behind the requests that a client waits for.
    pub async fn recheck(&self, questions: &Questions, lane: Lane) {
        let turns = &self.rechecks[lane as usize];
        let _turn = turns.acquire().await.expect("the semaphore is never closed");
        for question in questions.take() {
            self.client.await_free_connection().await;
            let key = key_of(&question);
            let answer = if let Some(answer) = self.unexpired(&key) {
                answer
            } else {
                let verdict = self.client.ask(&question).await;
                if verdict.is_ok() {
                    *self.rechecked_at.lock() = Some(Instant::now());
                }
                self.store(key, &verdict)
            };
            questions.lock().rechecked.insert(key, answer);
        }
    }

    /// Resolves once no recheck has got a verdict for one `timeout`, counted from `since` at the
    /// earliest.
    pub async fn silence(&self, mut since: Instant) {
        loop {
            sleep_until(since + self.timeout()).await;
            let Some(later) = self.rechecked_at.lock().filter(|at| *at > since) else { return };
            since = later;
        }
    }

    pub async fn get(self: &Arc<Self>, question: Question) -> Answer {
        let key = key_of(&question);
        match self.next_step(key, Wait::ForAnswer) {
            Step::Use(answer) => answer,
            Step::Ask(limit, fallback) => {
                let answers = Arc::clone(self);
                let fetched = tokio::spawn(async move { answers.fetch(key, question).await });
                timeout(limit, fetched).await.ok().and_then(Result::ok).unwrap_or(fallback)
            }
        }
    }

    /// Like [`Answers::get`]. The caller must hold no lock that another task takes. `None` if the
    /// question is only collected.
    pub fn get_blocking(self: &Arc<Self>, question: Question, wait: Wait<'_>) -> Option<Answer> {
        let key = key_of(&question);
        if let Wait::Collect(questions) = wait {
            return self.collect(key, question, &mut questions.lock());
        }
        let (limit, fallback) = match self.next_step(key, wait) {
            Step::Use(answer) => return Some(answer),
            Step::Ask(limit, fallback) => (limit, fallback),
        };
        let (sender, receiver) = mpsc::sync_channel(1);
        let thread = self.blocked_threads.try_acquire().ok().filter(|_| !limit.is_zero());
        if thread.is_some() || fallback.outcome != Outcome::Failed {
            let answers = Arc::clone(self);
            tokio::spawn(async move {
                let _stopped_waiting = sender.send(answers.fetch(key, question).await);
            });
        }
        let block = |_thread| tokio::task::block_in_place(|| receiver.recv_timeout(limit)).ok();
        Some(thread.and_then(block).unwrap_or(fallback))
    }

    fn collect(&self, key: Key, question: Question, collected: &mut Collected) -> Option<Answer> {
        let known = collected.rechecked.get(&key).copied().or_else(|| self.unexpired(&key));
        let Some(answer) = known else {
            collected.missing.insert(key, question);
            return None;
        };
        let first = collected.expires_at.get_or_insert(answer.expires_at);
        *first = answer.expires_at.min(*first);
        Some(answer)
    }

    fn unexpired(&self, key: &Key) -> Option<Answer> {
        self.entries().get(key).filter(|answer| Instant::now() < answer.expires_at)
    }

    fn next_step(&self, key: Key, wait: Wait<'_>) -> Step {
        let (now, is_down) = (Instant::now(), self.client.is_down());
        let limit = self.client.timeout() + REFUSAL_LIFETIME;
        let mut entries = self.entries();
        let known = entries.get(&key);
        let keeps_denial = matches!(wait, Wait::BrieflyUnlessDenied);
        let is_current = |answer: &Answer| {
            let is_kept = keeps_denial && matches!(answer.is_allowed(), Ok(false));
            now < answer.expires_at + if is_kept { self.ttl } else { Duration::ZERO }
        };
        if let Some(answer) = known.filter(is_current) {
            return Step::Use(answer);
        }
        let is_publish = matches!(wait, Wait::Briefly | Wait::BrieflyUnlessDenied);
        let usable = known.filter(|_| is_publish || is_down);
        let Some((old, extended)) = usable.zip(usable.and_then(|it| it.extended(REFUSAL_LIFETIME)))
        else {
            return Step::Ask(limit, Answer::brief(Outcome::Failed));
        };
        if old.renewing_until.is_some_and(|until| now < until) {
            return Step::Use(extended);
        }
        entries.insert(key, Answer { renewing_until: Some(now + limit), ..old });
        Step::Ask(if is_down { Duration::ZERO } else { RENEWAL_WAIT_MAX }, extended)
    }

    async fn fetch(&self, key: Key, question: Question) -> Answer {
        self.store(key, &self.client.ask(&question).await)
    }

    fn store(&self, key: Key, verdict: &Result<Verdict, LoginError>) -> Answer {
        let mut entries = self.entries();
        let old_or = |outcome| {
            let time = self.ttl.min(self.client.timeout());
            entries.get(&key).and_then(|old| old.extended(time)).unwrap_or(Answer::brief(outcome))
        };
        let answer = match verdict {
            Ok(Verdict::Allow { .. }) => {
                let expires_at = Instant::now() + self.ttl;
                let outcome = Outcome::Allowed { grace_ends_at: expires_at + self.grace };
                Answer { outcome, expires_at, renewing_until: None }
            }
            Ok(Verdict::Deny { .. }) => Answer::brief(Outcome::Denied),
            Ok(Verdict::Forbidden(_)) => Answer::brief(Outcome::RefusedByStatus),
            Ok(Verdict::Rejected(_)) => old_or(Outcome::RefusedByStatus),
            Err(_logged) => old_or(Outcome::Failed),
        };
        entries.insert(key, answer);
        answer
    }

    /// Asks the service, whatever is cached.
    pub async fn ask(&self, question: &Question) -> Result<Verdict, LoginError> {
        self.client.ask(question).await
    }

    fn entries(&self) -> MutexGuard<'_, Generations> {
        self.entries.lock()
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
