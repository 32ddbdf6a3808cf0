//! Releases: giving back the messages that the application was never handed, which costs them no
//! attempt. A consumer does so when it stops, when its worker is slow, and when a buffered request
//! may have expired.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bellwether_protocol::amqp_properties::REPLY_TO;
use bellwether_protocol::client::{DeliveredRun, Release, Request, SETTLE_RANGES_MAX};
use bellwether_protocol::error::{ErrorCode, Outcome};
use bellwether_protocol::headers::find_header;
use bellwether_protocol::ids::{ConsumerHandle, Offset, OffsetRange};

use super::{Attachment, Inbox, State};
use crate::consumer::pace::{Pace, PrefetchChange, SAMPLE_INTERVAL, Sample};
use crate::consumer::ranges::Ranges;
use crate::link::{Answer, Link};

/// A request that is handed out this soon after its arrival is not checked for expiry.
const FRESH_TIME: Duration = Duration::from_millis(20);

/// What an attachment knows about its releases.
#[derive(Debug)]
pub(super) struct Releases {
    /// The prefetch that the broker was last given.
    prefetch: u32,
    /// The unanswered releases. They may take any buffered message, so none is handed out.
    in_flight: u8,
    /// The first buffered message may have expired, so the leader is to have them all back.
    wants_expiry_check: bool,
    /// The queue is of a kind that has no releases.
    is_unsupported: bool,
}

impl Releases {
    pub(super) fn new(prefetch: u32) -> Releases {
        Releases { prefetch, in_flight: 0, wants_expiry_check: false, is_unsupported: false }
    }

    pub(super) fn holds_back_deliveries(&self) -> bool {
        self.in_flight > 0 || self.wants_expiry_check
    }
}

impl Inbox {
    /// Stops handing out deliveries, and releases the rest.
    pub(in crate::consumer) fn stop(&self) {
        let mut state = self.state.lock();
        if std::mem::replace(&mut state.stopped, true) {
            return;
        }
        state.arrived.clear();
        state.buffered = 0;
        let wake = Vec::from_iter(state.reader.take());
        self.unlock_and_wake(state, wake);
        self.release_all();
    }

    /// Tells the attached broker to send nothing more, and to take back all unseen messages.
    pub(in crate::consumer) fn release_all(&self) {
        let state = self.state.lock();
        let Some(Attachment { link, handle, .. }) = &state.attachment else { return };
        if self.terms.chooses() {
            return;
        }
        let release = Release { consumer: *handle, prefetch: 0, keep: Some(state.to_keep(0)) };
        let link = Arc::clone(link);
        drop(state);
        link.send_and_forget(Request::Release(release));
    }

    /// Lets the prefetch follow the pace of a worker's handlers.
    pub(in crate::consumer) fn start_pacing(&self, concurrency: u32) {
        let mut state = self.state.lock();
        state.unsettled_max = state.unsettled_max.max(concurrency);
        state.pace = Some(Pace::new(concurrency, self.prefetch.max(concurrency)));
        self.unlock_and_wake(state, Vec::new());
    }

    /// Adapts a worker's prefetch. Never returns.
    pub(in crate::consumer) async fn keep_pace(&self) {
        loop {
            let sample_if_active = |state: &mut State| {
                let (sample, target) = (state.sample()?, state.release_target()?);
                let pace = state.pace.as_mut().filter(|pace| !pace.is_idle(sample))?;
                Some((target, pace.on_sample(sample)))
            };
            match self.wait_until(sample_if_active).await {
                (_, None) => {}
                (target, Some(PrefetchChange::Lower(prefetch))) => {
                    self.release(target, prefetch, Some(prefetch)).await;
                }
                (target, Some(PrefetchChange::Raise(prefetch))) => {
                    self.release(target, prefetch, None).await;
                }
            }
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
    }

    /// Releases the buffer whenever its first request may have expired. The leader decides that by
    /// its own clock, and delivers the other messages again (guarantee G15). Never returns.
    pub(in crate::consumer) async fn check_expiry(&self) {
        loop {
            self.expiry_suspected.notified().await;
            let wanted = {
                let state = self.state.lock();
                let releases = state.attachment.as_ref().map(|here| &here.releases);
                let releases = releases.filter(|releases| releases.wants_expiry_check);
                state.release_target().zip(releases.map(|releases| releases.prefetch))
            };
            if let Some((target, prefetch)) = wanted {
                self.release(target, prefetch, Some(0)).await;
            }
        }
    }

    /// Sets the prefetch. With `unsettled_max`, also releases the buffered messages beyond it.
    async fn release(
        &self,
        (link, consumer): (Arc<Link>, ConsumerHandle),
        prefetch: u32,
        unsettled_max: Option<u32>,
    ) {
        let keep = {
            let mut state = self.state.lock();
            let keep = unsettled_max
                .map(|max| state.to_keep(u64::from(max).saturating_sub(state.held.count())));
            let Some(releases) = state.releases_of(&link, consumer) else { return };
            releases.prefetch = prefetch;
            releases.in_flight += u8::from(keep.is_some());
            keep
        };
        let request = Request::Release(Release { consumer, prefetch, keep });
        let answer = link.call_without_slot(request).await;
        let mut state = self.state.lock();
        let Some(releases) = state.releases_of(&link, consumer) else { return };
        match answer {
            Answer::Response(_) => {}
            // The release may still take place, so no buffered message can be handed out.
            Answer::Failure(error) if error.outcome == Outcome::Unknown => {
                drop(state);
                return self.reattach_after(&error.message);
            }
            Answer::Failure(error) => {
                tracing::debug!(%error.message, "a release was refused");
                releases.is_unsupported |= error.code != ErrorCode::ConnectionLimit;
            }
            // The attachment ends with its connection.
            Answer::Lost { .. } => return,
        }
        releases.in_flight -= u8::from(unsettled_max.is_some());
        releases.wants_expiry_check &= unsettled_max != Some(0) && !releases.is_unsupported;
        let wake = Vec::from_iter(state.reader.take());
        self.unlock_and_wake(state, wake);
    }

    fn reattach_after(&self, why: &str) {
        self.release_all();
        if let Some((link, consumer)) = self.detach(why) {
            link.send_and_forget(Request::DetachConsumer { consumer });
        }
        self.driver_wakeup.notify_one();
    }
}

impl State {
    /// Holds the buffer back if its first message is a request that may have expired. Returns
    /// whether it did. Each message is checked once, in case this machine's clock is ahead.
    pub(super) fn suspect_expiry(&mut self) -> bool {
        let Some(run) = self.arrived.iter().find(|run| run.messages.len() > 0) else {
            return false;
        };
        let is_due = run.expires_at.is_some_and(|at| at <= Instant::now());
        if !is_due || self.expiry_checked == Some(run.next) {
            return false;
        }
        let Some(here) = self.attachment.as_mut().filter(|here| here.claim_resolved) else {
            return false;
        };
        if here.releases.is_unsupported || here.releases.holds_back_deliveries() {
            return false;
        }
        here.releases.wants_expiry_check = true;
        self.expiry_checked = Some(run.next);
        true
    }

    fn sample(&self) -> Option<Sample> {
        Some(Sample {
            prefetch: self.attachment.as_ref()?.releases.prefetch,
            handed_out: self.handed_out,
            buffered: self.buffered,
            is_starved: self.buffered == 0 && self.reader.is_some(),
        })
    }

    /// The attachment, if a running consumer can release on it.
    fn release_target(&self) -> Option<(Arc<Link>, ConsumerHandle)> {
        let here = self.attachment.as_ref()?;
        let is_ready = here.claim_resolved && !here.releases.is_unsupported && !self.stopped;
        is_ready.then(|| (Arc::clone(&here.link), here.handle))
    }

    fn releases_of(&mut self, link: &Link, handle: ConsumerHandle) -> Option<&mut Releases> {
        let is_current = self.is_attached(link.id(), handle) && !self.stopped;
        self.attachment.as_mut().filter(|_| is_current).map(|here| &mut here.releases)
    }

    /// The offsets that the application holds or is settling, and the first `buffered` others.
    fn to_keep(&self, buffered: u64) -> Vec<OffsetRange> {
        let mut keep: Ranges = self.held.all().chain(self.settles.unconfirmed()).collect();
        let mut left = buffered;
        for run in &self.arrived {
            let count = left.min(run.messages.len() as u64);
            if count > 0 {
                keep.insert(OffsetRange::new(run.next, run.next.plus(count)));
            }
            left -= count;
        }
        let mut keep = keep.into_vec();
        // Keeping too much is safe, so the last range covers those beyond the limit.
        if keep.len() > SETTLE_RANGES_MAX {
            keep[SETTLE_RANGES_MAX - 1].end = Offset(u64::MAX);
            keep.truncate(SETTLE_RANGES_MAX);
        }
        keep
    }
}

/// When the first request in `run` expires, by this machine's clock.
pub(super) fn request_expiry(run: &DeliveredRun) -> Option<Instant> {
    if run.messages.is_plain() {
        return None;
    }
    let messages = run.messages.iter().zip(run.messages.properties());
    let request_ttls = messages.filter_map(|(message, properties)| {
        let ttl_ms = properties.ttl_ms?;
        find_header(message.headers.as_ref()?, REPLY_TO).map(|_| ttl_ms)
    });
    let ttl = Duration::from_millis(request_ttls.min()?);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let age = now.saturating_sub(Duration::from_millis(run.time_ms));
    Instant::now().checked_add(ttl.saturating_sub(age).max(FRESH_TIME))
}
