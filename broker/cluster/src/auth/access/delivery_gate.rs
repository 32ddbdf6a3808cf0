//! The delivery gate of a login service's consumer. The service reports no change, so the gate asks
//! again when a message is due and the last answer has expired. An idle consumer costs no request.
//!
//! *Invariants:*
//! - The gate never blocks its caller, and drops no message: the caller keeps what it holds back.
//! - While the service answers, an expired answer keeps it open for at most the service's `timeout`,
//!   and only for a busy consumer or after an outage. Silence for `timeout` counts as an outage.
//! - After a denial, only an `allow` opens it.
//! - Only a second denial, `cache-ttl` after the first and with no `allow` between, ends a consumer.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bellwether_identity::{Lane, Questions, ServiceUser};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::Rights;

/// A consumer is busy if a message is due for it this soon after its answer has expired.
const BUSY_WITHIN: Duration = Duration::from_secs(1);

/// How long a busy consumer waits for an answer, before it goes on under the expired one. Any other
/// consumer may have been revoked long ago, so it waits for as long as the service answers.
const BUSY_WAIT_MAX: Duration = Duration::from_secs(1);

/// The pause after a check that got no verdict.
const OUTAGE_PAUSE: Duration = Duration::from_secs(5);

/// The shortest pause between the checks of a denied consumer.
const DENIAL_PAUSE_MIN: Duration = Duration::from_secs(1);

/// The shortest time that a check opens the gate for, so that the woken consumer finds it open.
const OPEN_MIN: Duration = Duration::from_millis(100);

/// The permissions that a consumer needs. It must only read.
pub type ReadCheck = Arc<dyn Fn(&Rights) -> Result<(), ErrorBody> + Send + Sync>;

/// How a gate reaches its consumer. Neither function may block.
pub struct GateOwner {
    /// Called when the gate has opened.
    pub wake: Arc<dyn Fn() + Send + Sync>,
    /// Called once a denial has lasted. The gate then stays closed.
    pub end: Box<dyn Fn(ErrorBody) + Send + Sync>,
}

/// Dropping it stops its requests.
pub struct DeliveryGate(Arc<Shared>);

struct Shared {
    rights: Arc<Rights>,
    service: Arc<ServiceUser>,
    owner: GateOwner,
    state: Mutex<State>,
    /// A shard asks the gate from its own thread.
    runtime: Handle,
    dropped: CancellationToken,
}

struct State {
    check: ReadCheck,
    phase: Phase,
}

/// A task asks the service in the phases `Holding` and `Overdue`.
#[derive(Clone, Copy)]
enum Phase {
    Answered {
        until: Instant,
    },
    /// Closed, because no cached answer passes the check.
    Unanswered,
    /// Closed, for a first answer or after a denial.
    Holding,
    /// Open, because the service is slow or down.
    Overdue,
}

enum Verdict {
    Allowed { until: Instant },
    Denied(ErrorBody),
    Unavailable,
}

impl DeliveryGate {
    /// `None` unless a login service decides for this user. The consumer has just passed `check`.
    #[must_use]
    pub fn new(rights: &Arc<Rights>, check: ReadCheck, owner: GateOwner) -> Option<DeliveryGate> {
        let service = Arc::clone(rights.outside()?.identity.service.as_ref()?);
        let phase = cached_phase(rights, &check);
        Some(DeliveryGate(Arc::new(Shared {
            rights: Arc::clone(rights),
            service,
            owner,
            state: Mutex::new(State { check, phase }),
            runtime: Handle::current(),
            dropped: CancellationToken::new(),
        })))
    }

    /// Whether the consumer may be sent messages now. An expired answer is renewed if `is_due`.
    pub fn admits(&self, is_due: impl FnOnce() -> bool) -> bool {
        let phase = self.0.state.lock().phase;
        match phase {
            Phase::Answered { until } => Instant::now() < until || is_due() && self.begin_check(),
            Phase::Unanswered => is_due() && self.begin_check(),
            Phase::Holding => false,
            Phase::Overdue => true,
        }
    }

    /// Replaces the check. A denial of the former check stays in force, because the messages that
    /// it holds back would otherwise pass.
    pub fn set_check(&self, check: ReadCheck) {
        let cached = cached_phase(&self.0.rights, &check);
        let mut state = self.0.state.lock();
        state.check = check;
        if matches!(state.phase, Phase::Answered { .. } | Phase::Unanswered) {
            state.phase = cached;
        }
    }

    /// Returns whether the gate stays open meanwhile.
    fn begin_check(&self) -> bool {
        let is_down = self.0.service.is_down();
        let mut state = self.0.state.lock();
        let lane = match state.phase {
            Phase::Answered { until } if until.elapsed() < BUSY_WITHIN => Lane::Busy,
            Phase::Answered { .. } | Phase::Unanswered => Lane::Idle,
            Phase::Holding | Phase::Overdue => return false,
        };
        state.phase = if is_down { Phase::Overdue } else { Phase::Holding };
        let (shared, check) = (Arc::clone(&self.0), Arc::clone(&state.check));
        self.0.runtime.spawn(async move {
            shared.dropped.run_until_cancelled(shared.check_again(&check, lane)).await;
        });
        is_down
    }
}

impl Drop for DeliveryGate {
    fn drop(&mut self) {
        self.0.dropped.cancel();
    }
}

impl Shared {
    async fn check_again(&self, check: &ReadCheck, lane: Lane) {
        let verdict = tokio::select! {
            biased;
            verdict = self.ask(check, lane) => verdict,
            never = self.bound_wait(lane) => match never {},
        };
        match verdict {
            Verdict::Allowed { until } => self.open(check, until),
            Verdict::Unavailable => {
                self.open(check, Instant::now() + OUTAGE_PAUSE.min(self.service.cache_ttl()));
            }
            Verdict::Denied(refusal) => {
                self.state.lock().phase = Phase::Holding;
                info!(reason = refusal.message, "holding the deliveries of a denied consumer");
                self.follow_denial(check).await;
            }
        }
    }

    /// Opens the gate while a verdict is overdue. The rechecks take turns in the order of their
    /// arrival, so a service that answers gets to each of them.
    async fn bound_wait(&self, lane: Lane) -> Infallible {
        let mut since = Instant::now();
        let is_holding = matches!(self.state.lock().phase, Phase::Holding);
        if is_holding && lane == Lane::Busy {
            sleep(BUSY_WAIT_MAX).await;
        } else if is_holding {
            self.service.silence(since).await;
            since = Instant::now();
        }
        loop {
            self.state.lock().phase = Phase::Overdue;
            (self.owner.wake)();
            sleep_until(since + self.service.timeout()).await;
            // If the service is still silent, the gate opens again at once.
            self.state.lock().phase = Phase::Holding;
            self.service.silence(since).await;
            since = Instant::now();
        }
    }

    /// Asks with growing pauses, because a service that has lost its database denies a whole fleet.
    async fn follow_denial(&self, check: &ReadCheck) {
        let (since, ttl) = (Instant::now(), self.service.cache_ttl());
        loop {
            let left = ttl.checked_sub(since.elapsed()).unwrap_or(OUTAGE_PAUSE);
            sleep((since.elapsed() / 2).min(left).max(DENIAL_PAUSE_MIN)).await;
            match self.ask(check, Lane::Idle).await {
                Verdict::Allowed { until } => return self.open(check, until),
                Verdict::Denied(refusal) if since.elapsed() >= ttl => {
                    return (self.owner.end)(refusal);
                }
                Verdict::Denied(_) | Verdict::Unavailable => {}
            }
        }
    }

    /// Each round adds an answer that `questions` keeps, so the rounds end.
    async fn ask(&self, check: &ReadCheck, lane: Lane) -> Verdict {
        let questions = Arc::new(Questions::default());
        loop {
            if let Some(verdict) = known_verdict(&self.rights, check, &questions) {
                return verdict;
            }
            self.service.recheck(&questions, lane).await;
        }
    }

    fn open(&self, checked: &ReadCheck, until: Instant) {
        let until = until.max(Instant::now() + OPEN_MIN);
        let mut state = self.state.lock();
        let is_current = Arc::ptr_eq(checked, &state.check);
        state.phase = if is_current { Phase::Answered { until } } else { Phase::Unanswered };
        drop(state);
        (self.owner.wake)();
    }
}

/// Whether the cached answers pass `check`, and until when.
fn cached_phase(rights: &Rights, check: &ReadCheck) -> Phase {
    match known_verdict(rights, check, &Arc::default()) {
        Some(Verdict::Allowed { until }) => Phase::Answered { until },
        Some(Verdict::Denied(_) | Verdict::Unavailable) | None => Phase::Unanswered,
    }
}

/// `None` if an answer is missing. `questions` then has its question.
fn known_verdict(
    rights: &Rights,
    check: &ReadCheck,
    questions: &Arc<Questions>,
) -> Option<Verdict> {
    let checked = check(&Rights { questions: Some(Arc::clone(questions)), ..rights.clone() });
    questions.is_empty().then(|| match checked {
        Ok(()) => Verdict::Allowed { until: questions.expires_at().unwrap_or_else(Instant::now) },
        Err(error) if error.code == ErrorCode::AccessRefused => Verdict::Denied(error),
        Err(_) => Verdict::Unavailable,
    })
}
