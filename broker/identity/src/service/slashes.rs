//! The check of a routing key with slashes, which subscribers get as if it had dots. It takes several
//! requests but has one verdict, which is cached and outlasts an outage like any other.

use super::client::{Client, Question, Verdict};
use crate::LoginError;

const CONTROLS: usize = 2;

/// The most requests of one check.
pub(super) const REQUESTS_MAX: u32 = CONTROLS as u32 + 2;

/// The other forms of a routing key with slashes.
pub struct KeyForms<T> {
    /// With dots for the slashes.
    pub dotted: T,
    /// With other text for the slashes. A permission that is written with slashes allows neither.
    pub controls: [T; CONTROLS],
}

/// Allows if the service allows the dotted form, or else the published key but no control.
pub(super) async fn ask(
    client: &Client,
    published: &Question,
    forms: &KeyForms<Question>,
) -> Result<Verdict, LoginError> {
    let dotted = client.probe(&forms.dotted).await?;
    if let Some(allow @ Verdict::Allow { .. }) = dotted {
        return Ok(allow);
    }
    for control in &forms.controls {
        let needs_slashes = match client.probe(control).await? {
            Some(Verdict::Allow { .. }) => false,
            Some(Verdict::Deny { .. } | Verdict::Forbidden(_) | Verdict::Rejected(_)) => true,
            // A service for slashes alone fails on every form. A failure overrules no denial.
            None => dotted.is_none(),
        };
        if !needs_slashes {
            return client.ask_once(&forms.dotted).await;
        }
    }
    // A service that is down, or that has revoked the user, does not allow this form either.
    client.ask_once(published).await
}
