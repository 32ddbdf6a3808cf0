//! Request retry loop: sends a request to any broker or to a queue's leader, following redirects
//! until it gets a response.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_protocol::client::{Request, Response};
use bellwether_protocol::error::{BrokerAddress, ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::BrokerId;

use super::Cluster;
use crate::backoff::Backoff;
use crate::error::CallError;
use crate::link::{Answer, ConnectFailure, Link};

/// Redirects followed without a delay. More mean that brokers disagree about the leader and need
/// time to converge.
const HOPS_MAX: u32 = 3;

/// How long to wait for a connection to a redirect target before asking other brokers again. The
/// target may be a frozen or dead leader that they have not detected yet. A slow connection still
/// completes in the background.
const REDIRECT_TIMEOUT: Duration = Duration::from_millis(200);

/// Where to send a request first.
#[derive(Clone, Debug)]
pub(crate) enum Target {
    /// Any broker, preferably one already connected.
    Anywhere,
    /// This broker, the last known leader.
    Broker(BrokerAddress),
    /// Any broker except this one, which cannot serve the request now, unless it is the only one.
    Avoiding(BrokerId),
}

/// A request that may need per-connection setup.
pub(crate) trait PrepareRequest {
    /// Sets up `link` and builds the request for it.
    fn prepare(&mut self, link: &Arc<Link>) -> Request;

    /// Undoes the setup after a failed attempt. If `unanswered`, the broker may still apply the
    /// request.
    fn cancel(&mut self, link: &Arc<Link>, unanswered: bool);
}

impl PrepareRequest for Request {
    fn prepare(&mut self, _: &Arc<Link>) -> Request {
        self.clone()
    }

    fn cancel(&mut self, _: &Arc<Link>, _: bool) {}
}

/// A response and the connection it arrived on.
#[derive(Debug)]
pub(crate) struct BrokerResponse {
    pub(crate) link: Arc<Link>,
    pub(crate) response: Response,
}

/// The result of one attempt.
enum Attempt {
    Done(BrokerResponse),
    Failed(CallError),
    /// Not done; retry at this broker immediately.
    Redirected(BrokerAddress),
    /// Not done; retry after a delay, avoiding `avoid`.
    Retry {
        avoid: Option<BrokerId>,
        why: String,
    },
    /// The response was lost, so the request may have been applied.
    Lost {
        avoid: Option<BrokerId>,
        why: String,
    },
}

impl Cluster {
    /// Sends an idempotent request, retrying until the deadline.
    pub(crate) async fn call(
        &self,
        request: Request,
        at: Target,
    ) -> Result<BrokerResponse, CallError> {
        self.call_with(at, true, request).await
    }

    /// Sends a non-idempotent request. A lost response gives an unknown outcome instead of a retry.
    pub(crate) async fn call_once(&self, request: Request) -> Result<BrokerResponse, CallError> {
        self.call_with(Target::Anywhere, false, request).await
    }

    /// Sends a request once to one specific broker, for operations that only it can serve.
    pub(crate) async fn call_broker(
        &self,
        broker: &BrokerAddress,
        request: Request,
        timeout: Duration,
    ) -> Result<Response, CallError> {
        let started = Instant::now();
        let too_late =
            |last: String| CallError::DeadlineExceeded { waited: started.elapsed(), last };
        let link = match tokio::time::timeout(timeout, self.connect_to(broker)).await {
            Ok(Ok(link)) => link,
            Ok(Err(failure)) => {
                return Err(match &*failure {
                    ConnectFailure::Refused { error, .. } if !error.code.is_worth_retrying() => {
                        CallError::Refused(error.clone())
                    }
                    failure => too_late(failure.to_string()),
                });
            }
            Err(_) => return Err(too_late(format!("{} does not answer", broker.address))),
        };
        if link.broker() != broker.broker {
            let at = format!("{} is broker {} now", broker.address, link.broker());
            return Err(too_late(at));
        }
        match tokio::time::timeout(timeout, link.call(request)).await {
            Ok(Answer::Response(response)) => Ok(response),
            Ok(Answer::Failure(error)) if error.outcome == Outcome::Unknown => {
                Err(CallError::Unknown(error.message))
            }
            Ok(Answer::Failure(error)) => Err(CallError::Refused(error)),
            Ok(Answer::Lost { sent: false }) => Err(too_late(link.close_reason())),
            Ok(Answer::Lost { sent: true }) => Err(CallError::Unknown(link.close_reason())),
            Err(_) => Err(CallError::Unknown(format!("{} does not answer", broker.address))),
        }
    }

    /// Sends a request that is prepared again for each connection it is sent on.
    pub(crate) async fn call_with(
        &self,
        at: Target,
        repeatable: bool,
        question: impl PrepareRequest,
    ) -> Result<BrokerResponse, CallError> {
        let started = Instant::now();
        let mut asking = RetryLoop {
            cluster: self,
            repeatable,
            question,
            maybe_applied: false,
            last: "no broker has been contacted yet".to_owned(),
        };
        tokio::select! {
            answered = tokio::time::timeout(self.config.deadline, asking.run(at)) => {
                if let Ok(answered) = answered {
                    return answered;
                }
            }
            () = self.closed() => {
                return Err(asking.final_error(CallError::Closed, "the client was closed"));
            }
        }
        let waited = started.elapsed();
        let last = asking.last.clone();
        let why = format!("no answer within {waited:.1?}");
        Err(asking.final_error(CallError::DeadlineExceeded { waited, last }, &why))
    }
}

/// The retry state of one request.
struct RetryLoop<'a, Q> {
    cluster: &'a Cluster,
    repeatable: bool,
    question: Q,
    /// Whether a broker may have received the request without responding.
    maybe_applied: bool,
    last: String,
}

impl<Q: PrepareRequest> RetryLoop<'_, Q> {
    /// The final error: `not_done`, or an unknown outcome if the request may have been applied.
    fn final_error(&self, not_done: CallError, why: &str) -> CallError {
        match self.maybe_applied {
            true => CallError::Unknown(format!("{why}; {}", self.last)),
            false => not_done,
        }
    }

    async fn run(&mut self, at: Target) -> Result<BrokerResponse, CallError> {
        let mut backoff = Backoff::default();
        let avoided = match at {
            Target::Avoiding(broker) => Some(broker),
            Target::Anywhere | Target::Broker(_) => None,
        };
        let (mut at, mut avoid, mut hops) = (at, avoided, 0);
        loop {
            let attempt = self.attempt(&at, avoid).await;
            at = Target::Anywhere;
            match attempt {
                Attempt::Done(found) => return Ok(found),
                Attempt::Failed(trouble) => return Err(trouble),
                Attempt::Redirected(leader) => {
                    self.last =
                        format!("brokers disagree about the leader; {} was named", leader.address);
                    at = Target::Broker(leader);
                    hops += 1;
                    if hops <= HOPS_MAX {
                        continue;
                    }
                }
                Attempt::Retry { avoid: whom, why } => (avoid, self.last) = (whom, why),
                Attempt::Lost { why, .. } if !self.repeatable => {
                    return Err(CallError::Unknown(why));
                }
                Attempt::Lost { avoid: whom, why } => {
                    self.maybe_applied = true;
                    (avoid, self.last) = (whom, why);
                }
            }
            hops = 0;
            let pause = backoff.next();
            tracing::debug!(obstacle = self.last, ?pause, "request failed, retrying");
            tokio::time::sleep(pause).await;
        }
    }

    async fn attempt(&mut self, at: &Target, avoid: Option<BrokerId>) -> Attempt {
        let link = match self.connect_to(at, avoid).await {
            Ok(link) => link,
            Err(attempt) => return attempt,
        };
        let request = self.question.prepare(&link);
        let question = &mut self.question;
        let mut undoing = CancelGuard { link: &link, question, unanswered: true, armed: true };
        // If the deadline passes before the response arrives, the outcome is unknown.
        let before = std::mem::replace(&mut self.maybe_applied, true);
        let answer = link.call(request).await;
        self.maybe_applied = before;
        undoing.unanswered = matches!(answer, Answer::Lost { .. });
        let attempt = classify(&link, answer);
        undoing.armed = !matches!(attempt, Attempt::Done(_));
        drop(undoing);
        attempt
    }

    #[expect(clippy::result_large_err, reason = "the caller returns the attempt by value")]
    async fn connect_to(
        &mut self,
        at: &Target,
        avoid: Option<BrokerId>,
    ) -> Result<Arc<Link>, Attempt> {
        let connected = match at {
            Target::Anywhere | Target::Avoiding(_) => self.cluster.connect_any(avoid).await,
            Target::Broker(broker) => {
                match tokio::time::timeout(REDIRECT_TIMEOUT, self.cluster.connect_to(broker)).await
                {
                    Ok(connected) => connected,
                    Err(_) => {
                        self.cluster.suspect(&broker.address);
                        let why =
                            format!("the reported leader {} is not responding", broker.address);
                        return Err(Attempt::Retry { avoid: Some(broker.broker), why });
                    }
                }
            }
        };
        connected.map_err(|failure| match &*failure {
            ConnectFailure::Refused { error, .. } if !error.code.is_worth_retrying() => {
                Attempt::Failed(CallError::Refused(error.clone()))
            }
            failure => Attempt::Retry { avoid: None, why: failure.to_string() },
        })
    }
}

/// Undoes the per-connection setup, even if the caller is dropped at its deadline.
struct CancelGuard<'a, Q: PrepareRequest> {
    link: &'a Arc<Link>,
    question: &'a mut Q,
    unanswered: bool,
    armed: bool,
}

impl<Q: PrepareRequest> Drop for CancelGuard<'_, Q> {
    fn drop(&mut self) {
        if self.armed {
            self.question.cancel(self.link, self.unanswered);
        }
    }
}

fn classify(link: &Arc<Link>, answer: Answer) -> Attempt {
    match answer {
        Answer::Response(response) => {
            Attempt::Done(BrokerResponse { link: Arc::clone(link), response })
        }
        Answer::Failure(error) => classify_failure(link, error),
        Answer::Lost { sent: false } => {
            Attempt::Retry { avoid: Some(link.broker()), why: link.close_reason() }
        }
        Answer::Lost { sent: true } => {
            Attempt::Lost { avoid: Some(link.broker()), why: link.close_reason() }
        }
    }
}

fn classify_failure(link: &Arc<Link>, error: ErrorBody) -> Attempt {
    match error {
        // Another broker may complete what this one timed out on.
        ErrorBody { outcome: Outcome::Unknown, code: ErrorCode::TimedOut, message, .. } => {
            Attempt::Lost { avoid: Some(link.broker()), why: message }
        }
        ErrorBody { outcome: Outcome::Unknown, message, .. } => {
            Attempt::Lost { avoid: None, why: message }
        }
        ErrorBody { code: ErrorCode::NotLeader, leader: Some(leader), .. }
            if leader.broker != link.broker() =>
        {
            Attempt::Redirected(leader)
        }
        ErrorBody {
            code: ErrorCode::NotLeader | ErrorCode::ShuttingDown | ErrorCode::CoordinatorUnavailable,
            message,
            ..
        } => Attempt::Retry { avoid: Some(link.broker()), why: message },
        error if error.code.is_worth_retrying() && error.code != ErrorCode::TooFewBrokers => {
            Attempt::Retry { avoid: None, why: error.message }
        }
        error => Attempt::Failed(CallError::Refused(error)),
    }
}
