//! Reads request bodies within limits on size, time and total memory.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::http::StatusCode;
use bellwether_client::admin::UserName;
use bytes::Bytes;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::error::ApiError;

const KIB: usize = 1024;

/// The limit for most routes.
const ORDINARY: Limit = Limit { bytes: 256 * KIB, time: Duration::from_secs(15) };

/// The limit for definitions and messages.
const LARGE: Limit = Limit { bytes: 32 * KIB * KIB, time: Duration::from_secs(120) };

/// The limit before login.
pub(super) const LOGIN: Limit = Limit { bytes: 8 * KIB, time: Duration::from_secs(15) };

/// The total size of the bodies over the ordinary limit that may be in memory at once. One user
/// may have half of it.
const LARGE_TOTAL_BYTES: usize = 2 * LARGE.bytes;

#[derive(Clone, Copy)]
pub(super) struct Limit {
    bytes: usize,
    time: Duration,
}

pub(super) struct BodyReader {
    memory: Arc<Semaphore>,
    /// The share of each user who has a large request. Unused ones are removed by the next request.
    shares: Mutex<HashMap<UserName, Weak<Semaphore>>>,
}

/// Memory that is taken from a user's share and from the total.
type Reservation = [OwnedSemaphorePermit; 2];

impl Default for BodyReader {
    fn default() -> BodyReader {
        BodyReader { memory: Arc::new(Semaphore::new(LARGE_TOTAL_BYTES)), shares: Mutex::default() }
    }
}

impl BodyReader {
    /// Reads the body of an authenticated request. Hold the reservation while it is in use.
    pub async fn read(
        &self,
        user: &UserName,
        path: &str,
        body: Body,
    ) -> Result<(Bytes, Option<Reservation>), ApiError> {
        let is_large = path.starts_with("/api/definitions")
            || path.ends_with("/publish")
            || path.ends_with("/import");
        let limit = if is_large { LARGE } else { ORDINARY };
        let expected = limit.expected_bytes(&body)?;
        let permit = match expected > ORDINARY.bytes {
            true => Some(self.reserve(user, expected).await?),
            false => None,
        };
        Ok((limit.read(body).await?, permit))
    }

    async fn reserve(&self, user: &UserName, bytes: usize) -> Result<Reservation, ApiError> {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let reserving = async {
            let own = self.share_of(user).acquire_many_owned(bytes).await;
            let total = Arc::clone(&self.memory).acquire_many_owned(bytes).await;
            own.and_then(|own| Ok([own, total?]))
        };
        match tokio::time::timeout(ORDINARY.time, reserving).await {
            Ok(Ok(permit)) => Ok(permit),
            _ => Err(ApiError::unavailable("other large requests are in progress; try again")),
        }
    }

    fn share_of(&self, user: &UserName) -> Arc<Semaphore> {
        let mut shares = self.shares.lock();
        shares.retain(|_, share| share.strong_count() > 0);
        shares.get(user).and_then(Weak::upgrade).unwrap_or_else(|| {
            let share = Arc::new(Semaphore::new(LARGE.bytes));
            shares.insert(user.clone(), Arc::downgrade(&share));
            share
        })
    }
}

impl Limit {
    pub async fn read(self, body: Body) -> Result<Bytes, ApiError> {
        self.expected_bytes(&body)?;
        match tokio::time::timeout(self.time, Limited::new(body, self.bytes).collect()).await {
            Ok(Ok(body)) => Ok(body.to_bytes()),
            Ok(Err(error)) if error.is::<LengthLimitError>() => Err(self.too_large()),
            Ok(Err(error)) => Err(ApiError::bad_request(format!("unreadable body: {error}"))),
            Err(_) => {
                let reason = format!("the body did not arrive within {:?}", self.time);
                Err(ApiError::new(StatusCode::REQUEST_TIMEOUT, "request_timeout", reason))
            }
        }
    }

    /// The announced length, or the limit for a chunked body.
    fn expected_bytes(self, body: &Body) -> Result<usize, ApiError> {
        let Some(announced) = body.size_hint().exact() else { return Ok(self.bytes) };
        let allowed = usize::try_from(announced).ok().filter(|bytes| *bytes <= self.bytes);
        allowed.ok_or_else(|| self.too_large())
    }

    fn too_large(self) -> ApiError {
        let reason = format!("the body is over this route's limit of {} bytes", self.bytes);
        ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "payload_too_large", reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_user_leaves_room_for_the_largest_body_of_another() {
        let reader = BodyReader::default();
        let [slow, other] = ["slow", "other"].map(|name| UserName::new(name).unwrap());
        let held = reader.reserve(&slow, LARGE.bytes).await.unwrap();
        assert!(reader.reserve(&slow, 1).await.is_err());
        assert!(reader.reserve(&other, LARGE.bytes).await.is_ok());
        drop(held);
        assert!(reader.reserve(&slow, LARGE.bytes).await.is_ok());
        assert_eq!(reader.shares.lock().len(), 1);
    }
}
