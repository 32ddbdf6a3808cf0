//! Reads request bodies within limits on size, time and total memory.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::http::StatusCode;
use bellwether_client::admin::UserName;
use bellwether_protocol::pace::{Pace, is_slow};
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use crate::error::ApiError;

const KIB: usize = 1024;

/// The limit for most routes.
const ORDINARY: Limit = Limit { bytes: 256 * KIB, time: Duration::from_secs(15) };

/// The limit for definitions and messages.
const LARGE: Limit = Limit { bytes: 32 * KIB * KIB, time: Duration::from_mins(2) };

/// The limit before login.
pub(super) const LOGIN: Limit = Limit { bytes: 8 * KIB, time: Duration::from_secs(15) };

/// The total size of the bodies over the ordinary limit that may be in memory at once. One user
/// may have half of it.
const LARGE_TOTAL_BYTES: usize = 2 * LARGE.bytes;

#[derive(Clone, Copy)]
pub(super) struct Limit {
    bytes: usize,
    /// The time over which the body must keep the lowest [`Pace`].
    time: Duration,
}

/// A body that is being read.
struct Arriving {
    body: Body,
    limit: Limit,
    received: BytesMut,
    pace: Pace,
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
        if expected <= ORDINARY.bytes {
            return Ok((limit.read(body).await?, None));
        }
        // Fast bodies that reserved only what has arrived could wait for each other.
        let mut held = self.reserve(user, expected).await?;
        let began = Instant::now();
        let mut arriving = Arriving::new(limit, body);
        while arriving.read_part().await? {
            let arrived = arriving.received.len();
            let reserved = held[0].num_permits();
            if arrived > reserved {
                let more = self.reserve(user, arrived - reserved).await?;
                for (permit, more) in held.iter_mut().zip(more) {
                    permit.merge(more);
                }
            } else if is_slow(arrived as u64, began.elapsed()) {
                for permit in &mut held {
                    drop(permit.split(reserved - arrived));
                }
            }
        }
        Ok((arriving.received.freeze(), Some(held)))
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
        let mut arriving = Arriving::new(self, body);
        while arriving.read_part().await? {}
        Ok(arriving.received.freeze())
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

impl Arriving {
    fn new(limit: Limit, body: Body) -> Arriving {
        let pace = Pace::new(limit.time, Instant::now().into_std(), 0);
        Arriving { body, limit, received: BytesMut::new(), pace }
    }

    /// Returns `false` at the end of the body.
    async fn read_part(&mut self) -> Result<bool, ApiError> {
        let Ok(next) = timeout_at(self.pace.deadline().into(), self.body.frame()).await else {
            let time = self.limit.time;
            let reason = format!("the body arrived at less than 1 kB a second for {time:?}");
            return Err(ApiError::new(StatusCode::REQUEST_TIMEOUT, "request_timeout", reason));
        };
        let Some(frame) = next else { return Ok(false) };
        let frame =
            frame.map_err(|error| ApiError::bad_request(format!("unreadable body: {error}")))?;
        let data = frame.into_data().unwrap_or_default();
        if self.received.len() + data.len() > self.limit.bytes {
            return Err(self.limit.too_large());
        }
        self.received.extend_from_slice(&data);
        self.pace.record(Instant::now().into_std(), self.received.len() as u64);
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;

    use super::*;

    /// A chunked body that arrives in `parts` of `bytes`, one each second.
    fn paced(parts: usize, bytes: usize) -> Body {
        Body::from_stream(futures::stream::iter(0..parts).then(move |_| async move {
            tokio::time::sleep(Duration::from_secs(1)).await;
            Ok::<_, std::io::Error>(vec![0; bytes])
        }))
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_body_arrives_and_does_not_delay_a_fast_one() {
        let reader = BodyReader::default();
        let user = UserName::new("camera").unwrap();
        let read = async |body| reader.read(&user, "/api/definitions", body).await;
        let fast = async {
            tokio::time::sleep(Duration::from_secs(5)).await;
            read(Body::from(vec![0; LARGE.bytes / 2])).await.unwrap().0.len()
        };
        let (slow, fast) = tokio::join!(read(paced(500, 2_000)), fast);
        assert_eq!((slow.unwrap().0.len(), fast), (1_000_000, LARGE.bytes / 2));
        assert!(read(paced(500, 900)).await.is_err());
        assert!(ORDINARY.read(paced(2, ORDINARY.bytes)).await.is_err());
    }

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
