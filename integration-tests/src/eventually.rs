//! Polls for a condition.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};

/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Polls until `fact` returns a value. After `within`, fails with the last error.
pub async fn eventually<T>(
    what: &str,
    within: Duration,
    mut fact: impl AsyncFnMut() -> Result<T>,
) -> Result<T> {
    let begun = Instant::now();
    let mut last_error = None;
    loop {
        // A hanging attempt must not outlast the timeout.
        let left = within.saturating_sub(begun.elapsed()).max(POLL_INTERVAL);
        let attempt = match tokio::time::timeout(left, fact()).await {
            Ok(attempt) => attempt,
            Err(_) => {
                // The last attempt often has too little time, and the one before it says more.
                let silence = format!("no answer within {left:?}");
                Err(match last_error.take() {
                    Some(earlier) => anyhow::Error::context(earlier, format!("{silence}, after")),
                    None => anyhow::anyhow!(silence),
                })
            }
        };
        match attempt {
            Ok(value) => return Ok(value),
            Err(why) if begun.elapsed() >= within => {
                return Err(why).with_context(|| format!("waited {within:?} for {what}"));
            }
            Err(why) => {
                last_error = Some(why);
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }
}
