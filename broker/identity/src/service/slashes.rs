//! The check of a routing key with slashes, which subscribers get as if it had dots. It takes
//! several requests but has one verdict, which is cached and outlasts an outage like any other.

use tokio::time::Instant;

use super::client::{Client, Question, Verdict};
use crate::LoginError;

/// The most requests of one check that follow each other, without repetitions.
pub(super) const ROUNDS_MAX: u32 = 3;

/// The other forms of a routing key with slashes.
pub struct KeyForms<T> {
    /// With dots for the slashes.
    pub dotted: T,
    /// With other text for the slashes. A permission that is written with slashes allows neither.
    pub controls: [T; 2],
}

/// Allows if the service allows the dotted form, or else the published key but no control.
pub(super) async fn ask(
    client: &Client,
    published: &Question,
    forms: &KeyForms<Question>,
) -> Result<Verdict, LoginError> {
    let dotted = probe(client, &forms.dotted).await?;
    if let Some(allow @ Verdict::Allow { .. }) = dotted {
        return Ok(allow);
    }
    // A service that is down, or that has revoked the user, no longer allows the published key.
    let [first, second] = &forms.controls;
    let (first, second, again) =
        tokio::join!(probe(client, first), probe(client, second), probe(client, published));
    let allows_control =
        [first?, second?].iter().any(|it| matches!(it, Some(Verdict::Allow { .. })));
    let (question, verdict) =
        if allows_control { (&forms.dotted, dotted) } else { (published, again?) };
    match verdict {
        Some(verdict) => {
            client.log_denial(question, &verdict);
            Ok(verdict)
        }
        None => client.ask_once(question).await,
    }
}

/// `None` if the service has crashed twice. Unlike a passing fault, a crash on the key repeats.
async fn probe(client: &Client, question: &Question) -> Result<Option<Verdict>, LoginError> {
    let began = Instant::now();
    match client.probe(question).await {
        Ok(Some(verdict)) => Ok(Some(verdict)),
        Err(timeout) if began.elapsed() >= client.timeout() => Err(timeout),
        Ok(None) | Err(_) => client.probe(question).await,
    }
}
